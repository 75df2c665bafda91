//! The part of BuildKit's API that buildx needs to build a Dockerfile.
//!
//! buildx upgrades two kinds of connections to HTTP/2. On `/grpc` it calls us. On `/session` the roles are reversed,
//! and we call it for files, secrets, credentials and SSH agents.

mod agents;
mod control;
mod diff_copy;
mod directory;
mod grpc;
mod hashes;
mod jobs;
mod messages;
mod options;
mod progress;
mod session;
mod solve;

pub(super) use agents::Agents;
pub(super) use directory::Directory;
pub(super) use hashes::HashCache;
pub(super) use session::{Session, Sessions};

use super::authorized_client;
use crate::{Api, Call, Failure, Reply};
use futures_util::future::BoxFuture;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;

pub(crate) async fn open_control(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let client = authorized_client(api).await?;
    let builds = api.shared.builds.clone();
    upgrade(api, call, Box::new(|connection| Box::pin(control::serve(connection, client, builds))))
}

pub(crate) async fn open_session(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    authorized_client(api).await?;
    let identity = session::SessionIdentity::read(&call.headers)?;
    let sessions = api.shared.builds.sessions.clone();
    upgrade(
        api,
        call,
        Box::new(|connection| Box::pin(sessions.serve(Box::new(TokioIo::new(connection)), identity))),
    )
}

type Serve = Box<dyn FnOnce(Upgraded) -> BoxFuture<'static, hyper::Result<()>> + Send>;

/// Switches to HTTP/2, and serves the connection until it or the API's socket closes.
fn upgrade(api: &Api, call: &mut Call, serve: Serve) -> Result<Reply, Failure> {
    let upgrade =
        call.upgrade().filter(|_| call.headers.get(UPGRADE).is_some_and(|protocol| protocol == "h2c"));
    let upgrade = upgrade.ok_or_else(|| Failure::invalid("the header `Upgrade: h2c` is required"))?;
    let busy = || {
        Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "too many builds and terminals are open; try again later",
        )
    };
    let permit = api.shared.limits.streams.try_acquire().ok_or_else(busy)?;
    let mut lifetime = api.shared.lifetime.subscribe();
    tokio::spawn(async move {
        let _permit = permit;
        tokio::select! {
            _ = lifetime.changed() => {}
            served = async { serve(upgrade.await?).await } => if let Err(error) = served {
                tracing::debug!(%error, "BuildKit connection failed");
            },
        }
    });
    Ok(Reply::empty(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, HeaderValue::from_static("Upgrade"))
        .header(UPGRADE, HeaderValue::from_static("h2c")))
}
