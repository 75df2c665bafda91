//! Decides which API socket a container gets when it mounts the Docker socket.

use super::Rejection;
use super::validate::invalid;
use crate::level;
use crate::model::{
    ALL_NAMESPACES, API_LABEL, API_NAMESPACES_LABEL, ApiSocket, ContainerSpec, DEFAULT_NAMESPACE, Mount,
    ServiceSpec, is_namespace_name, namespace_of,
};
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of namespaces that a label can list for a container's API socket.
const NAMESPACES_MAX: usize = 64;

/// Chooses the API socket for each of a service's containers. `before` is the service's previous spec.
///
/// A service that mounted its node's Docker socket before API roles existed keeps that socket, because it may depend
/// on it.
pub(super) fn assign_api_sockets(
    state: &State,
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let has_api_sockets = state.feature_level() >= level::API_SOCKETS && !before.is_some_and(has_node_socket);
    let default = if has_api_sockets { ApiSocket::Viewer } else { ApiSocket::Node };
    let is_upgraded = state.feature_level() >= level::DOCKER_CLIENTS;
    // During an upgrade, only a service that already has unrestricted access can keep it. Other services need a
    // restricted socket, which requires the new feature level, so their requests are rejected until the upgrade ends.
    let is_restricted = is_upgraded || !before.is_some_and(has_unrestricted_socket);
    for (index, container) in spec.task.clone().containers.iter().enumerate() {
        let mut options = container.options.clone();
        (options.api, options.replaces_any_socket) =
            select_socket(spec, container, default, is_upgraded, is_restricted)?;
        options.api_namespaces = match options.api {
            ApiSocket::Node => Vec::new(),
            _ => select_namespaces(spec, container, before)?,
        };
        // Ignore the client's value of `restricts_volumes`. Keep the previous value, unless the mounts have changed.
        let previous = before.and_then(|before| before.task.matching_container(index, &container.name));
        options.restricts_volumes =
            previous.is_some_and(|it| it.options.restricts_volumes && it.mounts == container.mounts);
        if options != container.options {
            Arc::make_mut(&mut spec.task).containers[index].options = options;
        }
    }
    Ok(())
}

/// Returns the namespaces that a container's API socket can access. Without a label, a new socket in `default` can
/// access all namespaces, unless [`admit_as`](super::admit_as) restricts it.
fn select_namespaces(
    spec: &ServiceSpec,
    container: &ContainerSpec,
    before: Option<&ServiceSpec>,
) -> Result<Vec<String>, Rejection> {
    let Some(label) = spec.labels.get(API_NAMESPACES_LABEL).or(container.labels.get(API_NAMESPACES_LABEL))
    else {
        let own_namespace = namespace_of(&spec.name);
        let mut previous_containers = before.into_iter().flat_map(|before| &before.task.containers);
        let is_confined = own_namespace != DEFAULT_NAMESPACE
            || previous_containers.any(|it| !it.options.api_namespaces.is_empty());
        return Ok(is_confined.then(|| own_namespace.to_owned()).into_iter().collect());
    };
    let names: BTreeSet<&str> = label.split(',').map(str::trim).collect();
    if names.len() > NAMESPACES_MAX
        || !names.iter().all(|name| *name == ALL_NAMESPACES || is_namespace_name(name))
    {
        return invalid(format!(
            "label {API_NAMESPACES_LABEL}: invalid value `{}`; expected `*`, or up to {NAMESPACES_MAX} namespaces \
             separated by commas",
            sanitize_for_display(label)
        ));
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// Whether a service uses its node's Docker socket without having requested it by label.
fn has_node_socket(spec: &ServiceSpec) -> bool {
    let has_socket = |container: &ContainerSpec| {
        container.options.api == ApiSocket::Node
            && container.mounts.iter().any(Mount::is_docker_socket)
            && ApiSocket::role_from_labels(&spec.labels, &container.labels).is_none()
    };
    spec.task.containers.iter().any(has_socket)
}

/// Whether a service has full access through a read-only mount of rswarm's socket, as earlier versions allowed.
fn has_unrestricted_socket(spec: &ServiceSpec) -> bool {
    let has_socket = |container: &ContainerSpec| container.mounts.iter().any(is_read_only_rswarm_socket);
    spec.task.containers.iter().any(has_socket)
}

fn is_read_only_rswarm_socket(mount: &Mount) -> bool {
    mount.is_rswarm_socket() && matches!(mount, Mount::Bind { read_only: true, .. })
}

/// Chooses a container's socket. Also returns whether it replaces mounts of any file named `docker.sock`.
fn select_socket(
    spec: &ServiceSpec,
    container: &ContainerSpec,
    default: ApiSocket,
    is_upgraded: bool,
    is_restricted: bool,
) -> Result<(ApiSocket, bool), Rejection> {
    let mounts = &container.mounts;
    let label = ApiSocket::role_from_labels(&spec.labels, &container.labels);
    let role = label.and_then(ApiSocket::from_name);
    if let (
        Some(role @ (ApiSocket::Viewer | ApiSocket::Operator | ApiSocket::Editor)),
        Some(Mount::Bind { source, .. }),
    ) = (role, mounts.iter().find(|mount| mount.exposes_daemon()))
    {
        return invalid(format!(
            "the role {} cannot be enforced: the mount of {source} contains the daemon's socket, which gives full \
             access to the cluster\nhelp: remove that mount, and mount /var/run/docker.sock instead",
            role.name()
        ));
    }
    let has_docker = mounts.iter().any(Mount::is_docker_socket);
    let has_rswarm = mounts.iter().any(Mount::is_rswarm_socket);
    let is_read_only = mounts.iter().any(is_read_only_rswarm_socket);
    let replaces_any = match role {
        // The daemon's directory is configurable, so any `docker.sock` could be the daemon's socket.
        Some(ApiSocket::Viewer | ApiSocket::Operator | ApiSocket::Editor) => {
            mounts.iter().any(|it| it.is_named_docker_sock() && !it.is_docker_socket())
        }
        Some(ApiSocket::Admin) => has_rswarm && (is_read_only || is_upgraded),
        Some(ApiSocket::Node) | None => is_read_only && is_restricted,
    };
    if let (Some(name), None, true) = (label, role, has_docker || has_rswarm) {
        return invalid(format!(
            "label {API_LABEL}: unknown role `{}`; valid roles: {}",
            name.escape_debug().take(80).collect::<String>(),
            ApiSocket::ALL.map(ApiSocket::name).join(", ")
        ));
    }
    let socket = match role.unwrap_or(default) {
        _ if !has_docker && !replaces_any => ApiSocket::default(),
        ApiSocket::Node if has_docker && replaces_any => {
            return invalid(
                "a container that uses its node's Docker cannot have restricted access to rswarm's socket\nhelp: \
                 use two services, or mount rswarm's socket writable to give it full access",
            );
        }
        ApiSocket::Node if replaces_any => ApiSocket::Viewer,
        ApiSocket::Operator | ApiSocket::Editor | ApiSocket::Admin if container.has_read_only_socket() => {
            ApiSocket::Viewer
        }
        role => role,
    };
    Ok((socket, replaces_any))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Request;
    use crate::model::Propagation;
    use crate::testing::{Testbed, spec, with_task};

    fn spec_with_socket(source: &str, read_only: bool, label: Option<&str>) -> ServiceSpec {
        let source = source.to_owned();
        let target = "/var/run/docker.sock".to_owned();
        let mount = Mount::Bind {
            source,
            target,
            read_only,
            propagation: Propagation::default(),
            scope: Default::default(),
        };
        let mut spec = with_task(spec("web", 1), |task| task.containers[0].mounts.push(mount));
        spec.labels.extend(label.map(|label| (API_LABEL.to_owned(), label.to_owned())));
        spec
    }

    fn given(testbed: &Testbed) -> ApiSocket {
        testbed.state.service_by_name("web").expect("it was made").spec.task.containers[0].options.api
    }

    #[test]
    fn a_service_has_read_only_access_unless_it_has_a_role() {
        use ApiSocket::{Admin, Node, Viewer};
        for (source, read_only, label, expected) in [
            ("/var/run/docker.sock", false, None, Viewer),
            ("/run/docker.sock", false, Some("viewer"), Viewer),
            ("/run/docker.sock", false, Some("admin"), Admin),
            ("/run/docker.sock", true, Some("admin"), Viewer),
            ("/run/docker.sock", true, Some("node"), Node),
            ("/srv/docker.sock", false, Some("admin"), Node),
        ] {
            let mut testbed = Testbed::new();
            testbed.upgrade();
            testbed.service(spec_with_socket(source, read_only, label));
            assert_eq!(given(&testbed), expected, "{source} {read_only} {label:?}");
        }
    }

    #[test]
    fn the_real_socket_is_restricted_by_a_role_or_a_read_only_mount() {
        use ApiSocket::{Admin, Viewer};
        for (source, read_only, label, expected) in [
            ("/run/rswarm/docker.sock", false, None, None),
            ("/run/rswarm/docker.sock", false, Some("node"), None),
            ("/run/rswarm/docker.sock", true, None, Some(Viewer)),
            ("/run/rswarm/docker.sock", true, Some("node"), Some(Viewer)),
            ("/run/rswarm/docker.sock", true, Some("admin"), Some(Viewer)),
            ("/run/rswarm/docker.sock", false, Some("admin"), Some(Admin)),
            ("/run/rswarm/docker.sock", false, Some("viewer"), Some(Viewer)),
            ("/var/run//rswarm/./docker.sock", true, None, Some(Viewer)),
            ("/srv/run/docker.sock", false, Some("viewer"), Some(Viewer)),
        ] {
            let mut testbed = Testbed::new();
            testbed.upgrade();
            let id = testbed.service(spec_with_socket(source, read_only, label));
            let container = &testbed.state.service(id).expect("it exists").spec.task.containers[0];
            let role = container.replaces_socket_mount(&container.mounts[0]).then_some(container.options.api);
            assert_eq!(role, expected, "{source} {read_only} {label:?}");
        }
    }

    #[test]
    fn during_an_upgrade_a_new_read_only_mount_is_rejected_instead_of_getting_full_access() {
        let mut testbed = Testbed::new();
        let spec = spec_with_socket("/run/rswarm/docker.sock", true, None);
        assert!(
            testbed.submit(&Request::CreateService { spec: spec.clone(), networks: Vec::new() }).is_err()
        );
        let mut existing = spec.clone();
        assign_api_sockets(&testbed.state, &mut existing, Some(&spec)).expect("it may keep its mount");
        assert_eq!(existing, spec);
    }

    #[test]
    fn a_role_that_cannot_be_enforced_is_rejected() {
        let mut testbed = Testbed::new();
        testbed.upgrade();
        for source in ["/run/rswarm", "/var/run/rswarm/", "/run/rswarm/rswarm.sock", "/var/run", "/"] {
            let spec = spec_with_socket(source, true, Some("viewer"));
            let error = testbed.message(&Request::CreateService { spec, networks: Vec::new() });
            assert!(error.contains("the role viewer cannot be enforced"), "{source}: {error}");
        }
    }

    #[test]
    fn an_unknown_role_is_rejected_by_name() {
        let mut testbed = Testbed::new();
        testbed.upgrade();
        let spec = spec_with_socket("/run/docker.sock", false, Some("root"));
        let message = testbed.message(&Request::CreateService { spec, networks: Vec::new() });
        assert_eq!(
            message,
            "Invalid: label rswarm.api: unknown role `root`; valid roles: viewer, operator, editor, admin, node"
        );
    }

    #[test]
    fn an_existing_service_keeps_its_nodes_socket() {
        let mut testbed = Testbed::new();
        testbed.service(spec_with_socket("/run/docker.sock", false, None));
        assert_eq!(given(&testbed), ApiSocket::Node, "the managers do not know others yet");
        testbed.upgrade();
        let mut changed = spec_with_socket("/run/docker.sock", false, None);
        changed.labels.insert("tier".into(), "front".into());
        testbed.update(changed);
        assert_eq!(given(&testbed), ApiSocket::Node);
        testbed.update(spec_with_socket("/run/docker.sock", false, Some("viewer")));
        assert_eq!(given(&testbed), ApiSocket::Viewer);
        testbed.update(spec_with_socket("/run/docker.sock", false, None));
        assert_eq!(given(&testbed), ApiSocket::Viewer, "it has a socket of its own by now");
    }
}
