//! The progress of one service as a stream that survives leader changes and restarts of the daemon.

use crate::{Client, Exit, Failure, pb, rejected};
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
pub(super) struct Retries {
    failing_since: Option<Instant>,
}

impl Retries {
    /// Sleeps before a retry.
    ///
    /// # Errors
    /// If the error is not transient, or the cluster has been unreachable for too long.
    pub(super) async fn after(&mut self, status: &Status) -> Result<(), Failure> {
        let is_transient = matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::DeadlineExceeded
        );
        if !is_transient {
            return Err(rejected(status));
        }
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() > CONTACT_TIMEOUT {
            let what =
                format!("the request was accepted, but its outcome is not known: {}", rejected(status));
            return Err(Failure::new(Exit::TimedOut, what).help("see `rswarm status`"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(())
    }
}

struct Watch {
    client: Client,
    request: pb::WatchServiceRequest,
    stream: Option<Streaming<pb::ServiceProgress>>,
}

/// A service's progress messages, up to the first final one.
pub(super) fn messages(
    client: Client,
    request: pb::WatchServiceRequest,
) -> LocalBoxStream<'static, Result<pb::ServiceProgress, Failure>> {
    let next = |watch: Option<Watch>| async move {
        let mut watch = watch?;
        let message = watch.next().await;
        let continues = |it: &pb::ServiceProgress| {
            matches!(it.state(), State::Unspecified | State::Converging | State::Running)
        };
        let watch = Some(watch).filter(|_| message.as_ref().is_ok_and(continues));
        Some((message, watch))
    };
    stream::unfold(Some(Watch { client, request, stream: None }), next).boxed_local()
}

impl Watch {
    async fn next(&mut self) -> Result<pb::ServiceProgress, Failure> {
        let mut retries = Retries::default();
        loop {
            match self.receive().await {
                Ok(message) => return Ok(message),
                Err(status) if status.code() == Code::NotFound => {
                    return Ok(pb::ServiceProgress { state: State::Removed.into(), ..Default::default() });
                }
                Err(status) => retries.after(&status).await?,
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
