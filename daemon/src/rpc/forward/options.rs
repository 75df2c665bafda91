//! Rejects a request with options that some managers do not support. A current leader checks this too, but an older
//! leader cannot decode the options and would silently ignore them.

use super::{FindLeader, RetryableRequest};
use rswarm_control::level;
use rswarm_proto::request_level;
use tonic::Status;

/// Checks a call that is about to be sent to the leader.
pub(super) async fn check(finder: &dyn FindLeader, call: &RetryableRequest) -> Result<(), Status> {
    let path = call.head.uri.path();
    if ["/rswarm.v1.Backups/", "/rswarm.v1.CronJobs/"].iter().any(|service| path.starts_with(service)) {
        return finder.check_feature_level(level::VOLUME_OBJECTS).await;
    }
    let body = call.buffered.as_deref().unwrap_or_default();
    match request_level::required_level(path, body) {
        level::OLDEST => Ok(()),
        needed => finder.check_feature_level(needed).await,
    }
}
