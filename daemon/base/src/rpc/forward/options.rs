//! Rejects a request with options that some managers do not support. A current leader checks this too, but an older
//! leader cannot decode the options and would silently ignore them.

use super::{FindLeader, RetryableRequest};
use rswarm_control::level::{self, Requirement};
use rswarm_control::model::{DEFAULT_NAMESPACE, IdentityKind};
use rswarm_control::rules::access::Caller;
use rswarm_proto::request_level;
use std::sync::Arc;
use tonic::Status;

/// The gRPC services that even a leader at feature level 6 implements.
const OLDER_SERVICES: [&str; 4] =
    ["/rswarm.v1.Control/", "/rswarm.v1.Insight/", "/rswarm.v1.Join/", "/rswarm.v1.Tasks/"];

/// Checks that the cluster's feature level supports a call before it is forwarded to the leader.
pub(super) async fn check_supported(finder: &dyn FindLeader, call: &RetryableRequest) -> Result<(), Status> {
    let path = call.head.uri.path();
    let is_restricted = call.head.extensions.get::<Arc<Caller>>().is_some_and(|it| needs_identity(it, path));
    if is_restricted {
        finder.check_feature_level(Requirement::new(level::NAMESPACES, "roles and namespaces")).await?;
    }
    if !OLDER_SERVICES.iter().any(|service| path.starts_with(service)) {
        finder.check_feature_level(Requirement::new(level::NAMESPACES, "this command")).await?;
    }
    let body = call.buffered.as_deref().unwrap_or_default();
    match request_level::requirement(path, body) {
        None => Ok(()),
        Some(needed) => finder.check_feature_level(needed).await,
    }
}

/// Whether the leader must enforce the caller's identity. An older leader treats every forwarded call as a cluster
/// admin's, and would allow too much.
fn needs_identity(caller: &Caller, path: &str) -> bool {
    // Exempt log reads from a service's API socket, because older clusters let every such socket read all logs anyway.
    let reads_logs = caller.identity.kind == IdentityKind::Service && path == "/rswarm.v1.Control/Logs";
    !(caller.is_cluster_admin() || reads_logs)
        || caller.scope.as_ref().is_some_and(|it| it != DEFAULT_NAMESPACE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::AccessRole;

    #[test]
    fn an_older_leader_gets_no_restricted_or_namespaced_call() {
        let logs = "/rswarm.v1.Control/Logs";
        let ask = "/rswarm.v1.Tasks/Ask";
        let mut root = Caller::root();
        let mut viewer = Caller::user("ann", AccessRole::Viewer, "*");
        assert!(!needs_identity(&root, ask) && needs_identity(&viewer, logs));
        root.scope = Some("shop".into());
        viewer.identity.kind = IdentityKind::Service;
        assert!(needs_identity(&root, ask) && needs_identity(&viewer, ask) && !needs_identity(&viewer, logs));
    }
}
