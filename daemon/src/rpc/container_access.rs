//! The calls that a container may make through its [socket](rswarm_control::model::ApiSocket).
//!
//! A node reads a local container's role from the container itself. A worker forwards cluster calls to a manager, along
//! with the task ID. The manager checks that the task runs on the calling worker, and looks up the task's role in the
//! cluster state.
//!
//! A call without a task ID comes from a Docker API client on the worker's host. It can read the state and events as a
//! viewer, and the logs of the worker's own tasks. The receiving manager handles such a call locally, because
//! forwarding it would lose the worker's identity.

use super::access::{self, Peer, Roles, check, is_for_operators};
use http::{HeaderValue, Request};
use rswarm_control::ids::{NodeId, TaskId};
use rswarm_control::model::ApiSocket;
use rswarm_proto::headers::{is_open_to_workers, is_read};
use tonic::Status;

/// Header with the task on whose behalf a worker forwards a call.
pub const TASK_HEADER: &str = "rswarm-task";

/// Marks a request from a read-only client. Values that look like secrets are masked in the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Viewer {
    /// A container whose service has the viewer role.
    Container,
    /// A worker. It was never explicitly granted a role, so config contents are also hidden from it.
    Worker,
}

/// Calls that read-only clients are allowed to make in addition to state reads.
const READ_ONLY_CALLS: [&str; 11] = [
    // The handler for this call allows only some queries.
    "/rswarm.v1.Containers/Ask",
    "/rswarm.v1.Containers/ListContainers",
    "/rswarm.v1.Containers/TaskLogs",
    "/rswarm.v1.Containers/WatchActivity",
    "/rswarm.v1.Containers/WatchContainers",
    "/rswarm.v1.Control/Logs",
    "/rswarm.v1.EventLog/Events",
    "/rswarm.v1.Local/InspectImages",
    "/rswarm.v1.Local/ListImages",
    "/rswarm.v1.Local/ListVolumes",
    "/rswarm.v1.Local/Status",
];

/// Whether a request comes from a read-only client.
pub fn is_viewer<T>(request: &tonic::Request<T>) -> bool {
    request.extensions().get::<Viewer>().is_some()
}

/// Whether a request comes from a worker itself, and not from one of its containers.
pub fn is_worker<T>(request: &tonic::Request<T>) -> bool {
    is_marked_as_worker(request.extensions())
}

/// The worker that sent a request on behalf of its local clients; `None` if the request comes from another client.
pub fn forwarding_worker<T>(request: &tonic::Request<T>) -> Result<Option<NodeId>, Status> {
    if is_worker(request) { access::calling_node(request).map(Some) } else { Ok(None) }
}

/// Like [`is_worker`], for a request that is not decoded yet.
pub fn is_marked_as_worker(extensions: &http::Extensions) -> bool {
    extensions.get::<Viewer>() == Some(&Viewer::Worker)
}

/// The error for a read-only client that tries to modify something or read sensitive data.
pub fn read_only_error() -> Status {
    Status::permission_denied(
        "this container has read-only access to the cluster\nhelp: add the label rswarm.api=admin to its service for full access",
    )
}

/// Authorizes a call, and marks the request if the client is read-only.
pub fn admit<B>(request: &mut Request<B>, peer: &Peer, roles: &dyn Roles) -> Result<(), Status> {
    // The header is meant for this manager only, and must not be forwarded to the leader.
    let task = request.headers_mut().remove(TASK_HEADER);
    if let Some(viewer) = authorize_call(request.uri().path(), peer, task, roles)? {
        request.extensions_mut().insert(viewer);
    }
    Ok(())
}

/// Authorizes a call. Returns a `Viewer` marker if the client is read-only.
fn authorize_call(
    path: &str,
    peer: &Peer,
    task: Option<HeaderValue>,
    roles: &dyn Roles,
) -> Result<Option<Viewer>, Status> {
    let (socket, is_here) = match (peer, task) {
        (Peer::Container { socket, .. }, _) => (*socket, true),
        (Peer::Remote { node: Some(node), expired: false, .. }, Some(task)) => {
            // Only cluster calls are forwarded.
            if !is_for_operators(path) {
                return Err(Status::permission_denied(format!(
                    "a container on node {node} may not call {path}"
                )));
            }
            (task_socket(*node, &task, roles), false)
        }
        (Peer::Remote { node: Some(node), expired: false, .. }, None)
            if is_open_to_workers(path) && is_worker_now(*node, roles) =>
        {
            return Ok(Some(Viewer::Worker));
        }
        _ => return check(path, peer, roles).map(|()| None),
    };
    match socket {
        ApiSocket::Admin if is_here => check(path, &Peer::Local, roles).map(|()| None),
        ApiSocket::Admin => Ok(None),
        ApiSocket::Viewer if is_read(path) || READ_ONLY_CALLS.contains(&path) => Ok(Some(Viewer::Container)),
        ApiSocket::Viewer => Err(read_only_error()),
        ApiSocket::Node => {
            Err(Status::permission_denied("this task has no access to the cluster, or has stopped"))
        }
    }
}

fn is_worker_now(node: NodeId, roles: &dyn Roles) -> bool {
    roles.is_member(node) && !roles.is_removed(node) && !roles.is_manager(node)
}

/// The API socket kind of the task named in a forwarded call's header.
fn task_socket(node: NodeId, task: &HeaderValue, roles: &dyn Roles) -> ApiSocket {
    let task: Option<TaskId> = task.to_str().ok().and_then(|text| text.parse().ok());
    match task {
        Some(task) if !roles.is_removed(node) => roles.socket(node, task),
        _ => ApiSocket::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Task 1 has read-only access and task 2 has full access. Both run on node 5.
    struct Cluster;

    impl Roles for Cluster {
        fn is_member(&self, _: NodeId) -> bool {
            true
        }

        fn is_removed(&self, node: NodeId) -> bool {
            node.0 == 6
        }

        fn is_manager(&self, _: NodeId) -> bool {
            false
        }

        fn is_raft_member(&self, _: NodeId) -> bool {
            false
        }

        fn socket(&self, node: NodeId, task: TaskId) -> ApiSocket {
            match (node.0, task.0) {
                (5 | 6, 1) => ApiSocket::Viewer,
                (5 | 6, 2) => ApiSocket::Admin,
                _ => ApiSocket::Node,
            }
        }
    }

    /// Whether the client of a call is read-only; `None` if the call was rejected.
    fn access_for(call: &str, peer: &Peer, task: Option<u64>) -> Option<bool> {
        let mut request = Request::new(());
        *request.uri_mut() = format!("http://rswarm.local/rswarm.v1.{call}").parse().expect("an address");
        if let Some(task) = task {
            let task = TaskId(task).to_string().parse().expect("it is ASCII");
            request.headers_mut().insert(TASK_HEADER, task);
        }
        admit(&mut request, peer, &Cluster).ok()?;
        assert!(
            !request.headers().contains_key(TASK_HEADER),
            "the leader would look for the task on this manager"
        );
        Some(request.extensions().get::<Viewer>().is_some())
    }

    #[test]
    fn a_container_has_read_only_or_admin_access() {
        let at = |socket| Peer::Container { task: TaskId(9), socket };
        let (viewer, admin, node) = (at(ApiSocket::Viewer), at(ApiSocket::Admin), at(ApiSocket::Node));
        for (call, may_viewer_call) in [
            ("Control/ListServices", true),
            ("Control/Logs", true),
            ("Containers/ListContainers", true),
            ("Control/CreateService", false),
            ("Control/GetJoinTokens", false),
            ("Builds/Build", false),
            ("Builds/ListCache", false),
            ("Containers/Enter", false),
            ("Local/SaveImages", false),
            ("Join/IssueCertificate", false),
            ("Tasks/Enter", false),
        ] {
            assert_eq!(access_for(call, &viewer, None), may_viewer_call.then_some(true), "{call}");
            assert_eq!(
                (access_for(call, &admin, None), access_for(call, &node, None)),
                (Some(false), None),
                "{call}"
            );
        }
    }

    #[test]
    fn a_worker_is_trusted_only_for_its_own_tasks() {
        let from = |node: u64| Peer::Remote {
            addr: ([127, 0, 0, 1], 1).into(),
            node: Some(NodeId(node)),
            expired: false,
        };
        let (list, create) = ("Control/ListServices", "Control/CreateService");
        assert_eq!(access_for(list, &from(5), Some(1)), Some(true));
        assert_eq!(access_for(create, &from(5), Some(1)), None, "it may only look");
        assert_eq!(
            (access_for(list, &from(5), Some(2)), access_for(create, &from(5), Some(2))),
            (Some(false), Some(false))
        );
        assert_eq!(
            access_for(list, &from(5), Some(3)),
            None,
            "this task has another socket, or is elsewhere"
        );
        assert_eq!(access_for(list, &from(4), Some(1)), None, "the task is on node 5");
        assert_eq!(access_for(list, &from(6), Some(2)), None, "the node was removed");
        assert_eq!(access_for(list, &from(6), None), None, "the node was removed");
        assert_eq!(
            access_for("Local/Leave", &from(5), Some(2)),
            None,
            "the manager's machine is not the cluster"
        );
        assert_eq!(access_for("Raft/Append", &from(5), Some(2)), None);
    }

    #[test]
    fn a_worker_itself_reads_and_does_nothing_else() {
        let worker =
            |expired| Peer::Remote { addr: ([127, 0, 0, 1], 1).into(), node: Some(NodeId(5)), expired };
        for (call, may_call) in [
            ("Control/ListServices", true),
            ("Control/ListContents", true),
            ("Control/Logs", true),
            ("EventLog/Events", true),
            ("Control/CreateService", false),
            ("Control/GetJoinTokens", false),
            ("Containers/ListContainers", false),
            ("Tasks/Enter", false),
        ] {
            assert_eq!(access_for(call, &worker(false), None), may_call.then_some(true), "{call}");
            assert_eq!(access_for(call, &worker(true), None), None, "{call} with an old certificate");
        }
    }
}
