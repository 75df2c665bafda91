//! Applies a planned action, and streams its progress and final outcome as the equivalent CLI command would report
//! them.

use super::plan::PendingAction;
use super::preview::preview;
use super::{Api, Result, jobs};
use crate::error::HttpError;
use crate::live::lock;
use crate::{reply, to_json};
use axum::body::Bytes;
use axum::extract::State;
use axum::response::Response;
use futures_util::stream::{StreamExt as _, once, unfold};
use http::StatusCode;
use rswarm_cli::embedded::Job;
use rswarm_proto::v1 as pb;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// An idle stream sends an empty line at this interval, so that proxies keep it open.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a command keeps running after the browser disconnects, which gives it time to submit its change.
const DISCONNECT_GRACE: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
struct Request {
    token: String,
}

pub(super) async fn apply(State(api): State<Arc<Api>>, body: Bytes) -> Result<Response> {
    let Request { token } = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
    let permit = api.actions.clone().try_acquire_owned();
    let permit = permit
        .map_err(|_| HttpError::new(StatusCode::TOO_MANY_REQUESTS, "too many actions are in progress"))?;
    let job = Box::pin(submit(&api, &token)).await?;
    let (sender, lines) = mpsc::unbounded_channel();
    let work = tokio::spawn(async move {
        let _permit = permit;
        let abandoned = async {
            sender.closed().await;
            sleep(DISCONNECT_GRACE).await;
        };
        let outcome = tokio::select! {
            outcome = jobs::run(api.connection.clone(), job, sender.clone(), true) => Some(outcome),
            () = abandoned => None,
        };
        api.live.invalidate();
        outcome
    });
    let progress = unfold(lines, |mut lines| async move {
        match timeout(KEEPALIVE_INTERVAL, lines.recv()).await {
            Ok(line) => Some((to_json(&json!({ "line": line? })), lines)),
            Err(_) => Some((String::new(), lines)),
        }
    });
    let outcome = once(async move {
        let (ok, message) = match work.await {
            Ok(Some(Ok(()))) => (true, "Completed.".to_owned()),
            Ok(Some(Err(error))) => (false, error.message),
            Ok(None) | Err(_) => (false, "The outcome is unknown.".to_owned()),
        };
        to_json(&json!({ "done": true, "ok": ok, "message": message }))
    });
    Ok(reply::stream("application/x-ndjson", progress.chain(outcome).map(|line| line + "\n")))
}

/// Checks that the plan is still current, commits it if it came from a dry run, and returns the job that remains to be
/// run.
async fn submit(api: &Api, token: &str) -> Result<Job> {
    let stale = |reason: &str| HttpError::new(StatusCode::PRECONDITION_FAILED, reason);
    let found = {
        let mut plans = lock(&api.plans);
        plans.iter().position(|(it, _)| it == token).and_then(|at| plans.remove(at))
    };
    match found.ok_or_else(|| stale("the plan has expired, or was already applied"))?.1 {
        PendingAction::Simulated(plan, wait) => {
            match api.client().diagnostics.apply_plan(pb::ApplyPlanRequest { plan }).await {
                Ok(applied) => Ok(wait.unwrap_or_else(|| Job::Rollout(Box::new(applied.into_inner())))),
                // The dry run succeeded, so these errors mean that the cluster has changed since and the plan is stale.
                Err(status)
                    if matches!(status.code(), Code::FailedPrecondition | Code::Aborted | Code::NotFound) =>
                {
                    Err(stale(&rswarm_client::Error::from(status).message))
                }
                Err(status) => Err(status.into()),
            }
        }
        PendingAction::Previewed(request, planned) if preview(api, &request).await? == planned => {
            Ok(Job::Command(planned.args))
        }
        PendingAction::Previewed(_, planned) => {
            Err(stale(&format!("the plan is out of date: {} has changed", planned.name)))
        }
    }
}
