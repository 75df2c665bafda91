//! Waits for managers to apply a change of the unlock key.

use crate::{Client, Result};
use rswarm_proto::v1 as pb;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for the managers that are online, and describes all that have not applied the change.
///
/// # Errors
/// If the cluster has no leader by the end of the timeout.
pub async fn wait_for_managers(client: &mut Client) -> Result<Vec<String>> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        // Calls fail for a moment while the leader reopens its log.
        let pending = client.autolock.list_pending_managers(pb::ListPendingManagersRequest {}).await;
        if pending.as_ref().is_ok_and(|pending| !pending.get_ref().is_progressing)
            || Instant::now() > deadline
        {
            return Ok(pending?.into_inner().messages);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
