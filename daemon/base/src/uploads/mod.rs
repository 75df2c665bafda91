//! Moves the files of relative bind mounts from clients to managers, and from managers to the nodes that mount them.
//! `rswarm_control::rules::uploads` decides which node needs which upload.

mod fetch;

pub use fetch::{Fetcher, client};

use anyhow::{Context as _, Result};
use rswarm_containers::upload::{MANIFEST_BYTES_MAX, Store};
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Status, Streaming};

/// The prefix of the container labels for mounted immutable uploads. The upload's digest follows the prefix.
pub const LABEL: &str = "rswarm.upload.";
/// The largest message, in bytes.
pub const MESSAGE_MAX: usize = MANIFEST_BYTES_MAX + (1 << 20);
/// The idle timeout of a blob transfer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Stores the blobs from a stream. Fails if `is_wanted` rejects any chunk.
pub async fn receive(
    store: Arc<Store>,
    mut batches: Streaming<pb::UploadBatch>,
    mut is_wanted: impl FnMut(&pb::upload_batch::Chunk) -> bool,
) -> Result<()> {
    let mut receiver = blocking(move || store.receive()).await?;
    while let Some(batch) = next(&mut batches).await? {
        anyhow::ensure!(
            batch.chunks.iter().all(&mut is_wanted),
            "the node sent files that were not requested"
        );
        let add = move || {
            batch
                .chunks
                .iter()
                .try_for_each(|chunk| receiver.add(&chunk.digest, &chunk.data, chunk.is_last))?;
            Ok(receiver)
        };
        receiver = blocking(add).await?;
    }
    blocking(move || receiver.commit()).await
}

async fn next(batches: &mut Streaming<pb::UploadBatch>) -> Result<Option<pb::UploadBatch>> {
    let batch =
        tokio::time::timeout(IDLE_TIMEOUT, batches.message()).await.context("the transfer has stalled")?;
    batch.map_err(remote_error)
}

/// Runs an operation of the store on a blocking thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T> {
    Ok(crate::background::spawn_blocking(work).await.context("the upload store panicked")??)
}

/// Converts a gRPC status from another node to an error.
pub fn remote_error(status: Status) -> anyhow::Error {
    anyhow::anyhow!("{}", status.message())
}

/// Converts a local error to a gRPC status.
pub fn error_status(error: anyhow::Error) -> Status {
    Status::failed_precondition(format!("{error:#}"))
}
