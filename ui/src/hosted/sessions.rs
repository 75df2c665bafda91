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
/// A session counts once for each address. A further one replaces the account's oldest.
const SESSIONS_PER_ACCOUNT_MAX: usize = 16;
/// How often open streams are checked. The daemon ends the API calls behind them by itself.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Sessions {
    connect: ConnectToApi,
    /// For short calls. Each session has its own connection, so that a stalled stream blocks no other user.
    shared: Connection,
    active: Mutex<Vec<Session>>,
}

struct Session {
    browser: Browser,
    caller: pb::WhoAmIResponse,
    app: App,
    used_at: Instant,
    /// Its receivers are the open requests, whose streams end when it is dropped.
    requests: watch::Sender<()>,
}

impl Sessions {
    pub(super) fn new(connect: ConnectToApi) -> Self {
        Self { shared: new_connection(connect.clone()), connect, active: Mutex::default() }
    }

    pub(super) fn client_for(&self, browser: &Browser) -> Box<Client> {
        Box::new(browser.add_to(self.shared.clone()).client(None))
    }

    /// Looks up the browser's account and roles, and forgets what was read with other ones.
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
        // Polling has its own connection, because other users depend on it.
        app.background.spawn(app.feed.live.clone().follow(connect(), Some(audience)));
        app.background.spawn(self.clone().watch_session(browser.clone()));
        let ((requests, open), router) = (watch::channel(()), app.router.clone());
        active.push(Session { browser, caller, app, used_at: Instant::now(), requests });
        Ok((router, open))
    }

    /// Runs until the session is dropped, because it is idle or no longer valid.
    async fn watch_session(self: Arc<Self>, browser: Browser) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.active()
                .retain(|it| it.requests.receiver_count() > 0 || it.used_at.elapsed() < IDLE_TIMEOUT);
            // During an election, pages stay connected and receive nothing new.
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
