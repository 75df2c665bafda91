//! Waits for managers to apply a change of the unlock key.

use crate::{Client, Result};
use rswarm_proto::v1 as pb;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for the online managers to apply an unlock key change. Returns messages about the managers that have not
/// applied it.
///
/// # Errors
/// If the cluster has no leader by the end of the timeout.
pub async fn wait_for_managers(client: &mut Client) -> Result<Vec<String>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        // Keep polling after an error, because calls fail briefly while the leader reopens its Raft log.
        let pending = client.autolock.list_pending_managers(pb::ListPendingManagersRequest {}).await;
        if pending.as_ref().is_ok_and(|pending| !pending.get_ref().is_progressing)
            || Instant::now() > deadline
        {
            return Ok(pending?.into_inner().messages);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
