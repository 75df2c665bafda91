//! The progress of one service as a stream that survives leader changes and restarts of the daemon.

use crate::{Client, ExitStatus, Failure, failure_from_status, pb};
use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use pb::service_progress::State;
use std::time::{Duration, Instant};
use tonic::{Code, Status, Streaming};

/// How long to keep waiting without contact with a leader.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Retries calls until the cluster has been unreachable for too long.
#[derive(Default)]
pub(super) struct RetryState {
    failing_since: Option<Instant>,
}

impl RetryState {
    /// Sleeps before a retry.
    ///
    /// # Errors
    /// If the error is not transient, or the cluster has been unreachable for too long.
    pub(super) async fn wait_before_retry(&mut self, status: &Status) -> Result<(), Failure> {
        let is_transient = matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::DeadlineExceeded
        );
        if !is_transient {
            return Err(failure_from_status(status));
        }
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() > CONTACT_TIMEOUT {
            let message = format!(
                "the request was accepted, but its outcome is not known: lost contact with the cluster: {}",
                failure_from_status(status)
            );
            return Err(Failure::new(ExitStatus::TimedOut, message).with_help("see `rswarm status`"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}

struct ServiceWatch {
    client: Client,
    request: pb::WatchServiceRequest,
    stream: Option<Streaming<pb::ServiceProgress>>,
}

/// Streams a service's progress messages until one reports a terminal state.
pub(super) fn progress_stream(
    client: Client,
    request: pb::WatchServiceRequest,
) -> LocalBoxStream<'static, Result<pb::ServiceProgress, Failure>> {
    let next = |watch: Option<ServiceWatch>| async move {
        let mut watch = watch?;
        let message = watch.next().await;
        let is_in_progress = |it: &pb::ServiceProgress| {
            matches!(it.state(), State::Unspecified | State::Converging | State::Running)
        };
        let watch = Some(watch).filter(|_| message.as_ref().is_ok_and(is_in_progress));
        Some((message, watch))
    };
    stream::unfold(Some(ServiceWatch { client, request, stream: None }), next).boxed_local()
}

impl ServiceWatch {
    async fn next(&mut self) -> Result<pb::ServiceProgress, Failure> {
        let mut retries = RetryState::default();
        loop {
            match self.receive().await {
                Ok(message) => return Ok(message),
                Err(status) if status.code() == Code::NotFound => {
                    return Ok(pb::ServiceProgress { state: State::Removed.into(), ..Default::default() });
                }
                Err(status) => retries.wait_before_retry(&status).await?,
            }
        }
    }

    async fn receive(&mut self) -> Result<pb::ServiceProgress, Status> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.client.control.watch_service(self.request.clone()).await?.into_inner(),
        };
        let message = stream
            .message()
            .await?
            .ok_or_else(|| Status::unavailable("the manager has closed the stream"))?;
        self.stream = Some(stream);
        Ok(message)
    }
}
