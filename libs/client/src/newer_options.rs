//! Avoids sending new options to an older daemon, which would ignore them and report success: the binary on a machine
//! may be newer than its running daemon. Newer daemons check for themselves that all managers support a request.

use crate::Connection;
use rswarm_proto::request_level;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::local_client::LocalClient;
use tonic::Status;

/// The feature level of daemons that do not report one.
const DEFAULT_FEATURE_LEVEL: u32 = 5;

/// Checks that the daemon supports all options of a call.
///
/// # Errors
/// If the daemon is too old.
pub async fn check_daemon_support(channel: Connection, path: &str, body: &[u8]) -> Result<(), Status> {
    let needed = request_level::requirement(path, body).filter(|needed| needed.level > DEFAULT_FEATURE_LEVEL);
    let Some(needed) = needed else { return Ok(()) };
    // If this request fails, the call itself will fail too and report the reason.
    match LocalClient::new(channel).status(pb::StatusRequest { brief: true, ..Default::default() }).await {
        Ok(status) if status.get_ref().level_max.max(DEFAULT_FEATURE_LEVEL) < needed.level => {
            Err(Status::failed_precondition(format!(
                "the daemon on this machine runs an earlier version of rswarm, which would ignore {}: \
                 upgrade all managers, and restart their daemons",
                needed.feature
            )))
        }
        _ => Ok(()),
    }
}
