//! The web UI's routes. Static files are open to all local users; everything else needs the cookie.

use super::access::{Access, check_site};
use super::board::Cursor;
use super::error::HttpError;
use super::live::Live;
use super::query::Query;
use super::reply::{self, Reply};
use super::{changes, deploy, history, logs, owner, page, updates};
use bytes::Bytes;
use http::header::SET_COOKIE;
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use rswarm_cli::for_ui::why_view;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use std::net::SocketAddr;
use std::sync::Arc;

/// The maximum size of a request body, in bytes.
const BODY_BYTES_MAX: usize = 8 << 20;

/// The state that handlers share.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) access: Access,
    pub(super) client: Client,
    pub(super) live: Arc<Live>,
}

impl Site {
    /// Handles a request from `peer`.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Result<Reply, HttpError> {
        let (head, body) = request.into_parts();
        check_site(&head.method, &head.headers)?;
        if let Some(file) = page::file(head.uri.path()).filter(|_| head.method == Method::GET) {
            return Ok(file);
        }
        if (&head.method, head.uri.path()) == (&Method::POST, "/enter") {
            return self.enter(&read(body).await?, peer);
        }
        self.access.check_cookie(&head.headers)?;
        let body = read(body).await?;
        self.handle_authenticated(&head, &body).await
    }

    /// Handles an authenticated request.
    async fn handle_authenticated(&self, head: &Parts, body: &[u8]) -> Result<Reply, HttpError> {
        let query = Query(head.uri.query().unwrap_or_default());
        match (head.method.as_str(), head.uri.path()) {
            ("GET", "/session") => Ok(reply::done()),
            ("GET", "/changes") => {
                // A browser that reconnects automatically sends the ID of the last event.
                let again = head.headers.get("last-event-id").and_then(|id| id.to_str().ok());
                let seen = again.or_else(|| query.all("after").next());
                let seen = seen.and_then(|seen| seen.parse::<Cursor>().ok());
                Ok(changes::stream(self.live.clone(), seen))
            }
            ("GET", "/history") => history::answer(self.client.clone(), query).await,
            ("GET", "/logs") => logs::answer(self.client.clone(), query).await,
            ("GET", "/why") => self.why(query).await,
            ("POST", "/plan") => deploy::plan(self.client.clone(), body).await,
            ("POST", "/apply") => deploy::apply(self.client.clone(), body).await,
            ("POST", "/update") => updates::answer(self.client.clone(), body).await,
            _ => Err(HttpError::new(StatusCode::NOT_FOUND, "not found")),
        }
    }

    fn enter(&self, token: &[u8], peer: SocketAddr) -> Result<Reply, HttpError> {
        // The server listens on IPv4 only.
        if !matches!(peer, SocketAddr::V4(peer) if owner::is_trusted(peer)) {
            let message = "Only the user who ran `rswarm ui` can open this page.";
            return Err(HttpError::new(StatusCode::FORBIDDEN, message));
        }
        let cookie = self.access.enter(&String::from_utf8_lossy(token))?;
        let mut reply = reply::done();
        let cookie = HeaderValue::from_str(&cookie).map_err(HttpError::invalid)?;
        reply.headers_mut().insert(SET_COOKIE, cookie);
        Ok(reply)
    }

    /// The explanation of an object's state, as `rswarm why --format json` prints it.
    async fn why(&self, query: Query<'_>) -> Result<Reply, HttpError> {
        let value = |name| query.all(name).next().unwrap_or_default().to_owned();
        let request = pb::WhyRequest { of: value("of"), r#type: value("type") };
        let response = self.client.clone().insight.why(request).await?.into_inner();
        Ok(reply::json(why_view(&response).to_json()))
    }
}

async fn read(body: Incoming) -> Result<Bytes, HttpError> {
    let whole = Limited::new(body, BODY_BYTES_MAX).collect().await;
    Ok(whole.map_err(HttpError::invalid)?.to_bytes())
}
