//! Opens streams into containers, through the leader.

use crate::error::{ApiError, Result};
use http::StatusCode;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

const QUEUED_INPUTS_MAX: usize = 4;
/// Limits the streams of all clients together.
static STREAMS: Semaphore = Semaphore::const_new(1_024);

pub(super) fn input_channel() -> (mpsc::Sender<Input>, mpsc::Receiver<Input>) {
    mpsc::channel(QUEUED_INPUTS_MAX)
}

/// The output of a process or a port.
pub(super) struct TaskOutput {
    messages: Streaming<pb::EnterOutput>,
    _permit: SemaphorePermit<'static>,
}

impl TaskOutput {
    pub async fn open(
        mut client: Client,
        container: String,
        kind: StreamKind,
        input: mpsc::Receiver<Input>,
    ) -> Result<Self> {
        let busy = |_| {
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, "too many streams into containers; try again later")
        };
        let permit = STREAMS.try_acquire().map_err(busy)?;
        let open = Input::Open(pb::EnterOpen { task: container, stream_kind: Some(kind) });
        let input = tokio_stream::once(open)
            .chain(ReceiverStream::new(input))
            .map(|payload| pb::EnterInput { what: Some(payload) });
        Ok(Self { messages: client.tasks.enter(input).await?.into_inner(), _permit: permit })
    }

    /// The next message, or `None` after the last. A failure in the container is an error.
    pub async fn next(&mut self) -> Result<Option<Output>> {
        match self.messages.message().await?.and_then(|message| message.what) {
            Some(Output::Failed(failed)) => Err(ApiError::internal(failed.message)),
            other => Ok(other),
        }
    }
}
