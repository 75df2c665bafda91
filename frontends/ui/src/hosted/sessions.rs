//! The routes and cached data of each active browser. Sessions with the same roles share the live snapshot and nothing
//! else, and nothing cached is served before a manager has confirmed that the session still has the same roles.

use super::{Browser, ConnectToApi, public_error, signed_out_error};
use crate::error::HttpError;
use crate::live::Audience;
use crate::routes::App;
use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::Response;
use futures_util::StreamExt as _;
use http::StatusCode;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use rswarm_client::{Client, Connection};
use rswarm_proto::v1 as pb;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::Code;

const SESSIONS_MAX: usize = 256;
/// The maximum number of active sessions per account, counting a session once per client address. Beyond that, the
/// account's oldest session is evicted.
const SESSIONS_PER_ACCOUNT_MAX: usize = 16;
/// How often each session is revalidated, so that its open streams are closed once it is invalid. The daemon cancels
/// the underlying API calls on its own.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Sessions {
    connect: ConnectToApi,
    /// The shared daemon connection, for short calls only. Each session also has its own connection, so that a stalled
    /// stream blocks no other user.
    shared: Connection,
    active: Mutex<Vec<Session>>,
}

struct Session {
    browser: Browser,
    caller: pb::WhoAmIResponse,
    app: App,
    used_at: Instant,
    /// Each open request holds a receiver of this channel. Dropping the sender closes their response streams.
    requests: watch::Sender<()>,
}

impl Sessions {
    pub(super) fn new(connect: ConnectToApi) -> Self {
        Self { shared: new_connection(connect.clone()), connect, active: Mutex::default() }
    }

    pub(super) fn client_for(&self, browser: &Browser) -> Box<Client> {
        Box::new(browser.add_to(self.shared.clone()).client(None))
    }

    /// Looks up the browser's account and roles. If they have changed, drops the browser's session state, including its
    /// cached data.
    pub(super) async fn authenticate(&self, browser: &Browser) -> Result<pb::WhoAmIResponse, HttpError> {
        let caller = match self.client_for(browser).accounts.who_am_i(pb::WhoAmIRequest {}).await {
            Ok(response) => Some(response.into_inner()),
            Err(status) if status.code() == Code::Unauthenticated => None,
            Err(status) => return Err(public_error(status)),
        };
        self.active().retain(|it| it.browser != *browser || Some(&it.caller) == caller.as_ref());
        caller.ok_or_else(signed_out_error)
    }

    pub(super) async fn serve_request(
        self: Arc<Self>,
        browser: Browser,
        request: Request,
    ) -> Result<Response, HttpError> {
        let caller = self.authenticate(&browser).await?;
        let (router, mut open) = self.activate(browser, caller)?;
        let response = TowerToHyperService::new(router).call(request);
        let Ok(response) = response.await;
        if response.body().size_hint().exact().is_some() {
            return Ok(response);
        }
        let closed = async move { open.changed().await };
        Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(closed))))
    }

    fn activate(
        self: &Arc<Self>,
        browser: Browser,
        caller: pb::WhoAmIResponse,
    ) -> Result<(Router, watch::Receiver<()>), HttpError> {
        let mut active = self.active();
        if let Some(session) = active.iter_mut().find(|it| it.browser == browser && it.caller == caller) {
            session.used_at = Instant::now();
            return Ok((session.app.router.clone(), session.requests.subscribe()));
        }
        let account = |it: &pb::WhoAmIResponse| it.identity.as_ref().map(|it| (it.kind, it.name.clone()));
        let account_sessions =
            Vec::from_iter((0..active.len()).filter(|at| account(&active[*at].caller) == account(&caller)));
        if account_sessions.len() >= SESSIONS_PER_ACCOUNT_MAX {
            active.remove(account_sessions[0]);
        }
        if active.len() >= SESSIONS_MAX {
            let message = format!("The web UI already serves its maximum of {SESSIONS_MAX} browsers.");
            return Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, message));
        }
        let connect = || browser.add_to(new_connection(self.connect.clone()));
        let audience = Audience::from(&caller);
        let peer = active.iter().find(|it| Audience::from(&it.caller) == audience);
        let mut app = App::with_feed(connect(), peer.map(|it| it.app.feed.clone()).unwrap_or_default());
        // Poll on a separate connection, because other users may share the resulting snapshot.
        app.background.spawn(app.feed.live.clone().follow(connect(), Some(audience)));
        app.background.spawn(self.clone().watch_session(browser.clone()));
        let (requests, open) = watch::channel(());
        let router = app.router.clone();
        active.push(Session { browser, caller, app, used_at: Instant::now(), requests });
        Ok((router, open))
    }

    /// Periodically evicts idle sessions and revalidates this browser's session. Runs until that session is dropped.
    async fn watch_session(self: Arc<Self>, browser: Browser) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.active()
                .retain(|it| it.requests.receiver_count() > 0 || it.used_at.elapsed() < IDLE_TIMEOUT);
            // Ignore errors, so that browsers stay connected during a leader election, although they receive no
            // updates.
            let _ = self.authenticate(&browser).await;
        }
    }

    fn active(&self) -> MutexGuard<'_, Vec<Session>> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn new_connection(connect: ConnectToApi) -> Connection {
    Connection::with_connector(Box::new(move || connect()))
}
