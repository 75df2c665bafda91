//! Decides which socket a container gets where it mounts that of Docker.

use super::Refused;
use super::validate::invalid;
use crate::level;
use crate::model::{API_LABEL, ApiSocket, ContainerSpec, Mount, ServiceSpec};
use crate::state::State;
use std::sync::Arc;

/// Fills in the sockets of a service's containers. `before` is the spec that this one replaces.
///
/// A service that mounted the socket of its nodes' Docker before there were others keeps it, since it may need just that
/// one.
pub(super) fn complete(
    state: &State,
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Refused> {
    let is_usual = state.level() >= level::API_SOCKETS && !before.is_some_and(has_node_socket);
    let usual = if is_usual { ApiSocket::Viewer } else { ApiSocket::Node };
    let sockets = spec.task.containers.iter().map(|container| socket(spec, container, usual));
    let sockets: Vec<ApiSocket> = sockets.collect::<Result<_, _>>()?;
    if spec.task.containers.iter().map(|container| container.profile.api).ne(sockets.iter().copied()) {
        let containers = &mut Arc::make_mut(&mut spec.task).containers;
        containers.iter_mut().zip(sockets).for_each(|(container, socket)| container.profile.api = socket);
    }
    Ok(())
}

/// Whether a service has the socket of its nodes' Docker without having asked for it by name.
fn has_node_socket(spec: &ServiceSpec) -> bool {
    let has = |container: &ContainerSpec| {
        container.profile.api == ApiSocket::Node
            && container.mounts.iter().any(Mount::is_docker_socket)
            && ApiSocket::label(&spec.labels, &container.labels).is_none()
    };
    spec.task.containers.iter().any(has)
}

fn socket(spec: &ServiceSpec, container: &ContainerSpec, usual: ApiSocket) -> Result<ApiSocket, Refused> {
    if !container.mounts.iter().any(Mount::is_docker_socket) {
        return Ok(ApiSocket::default());
    }
    let asked = match ApiSocket::label(&spec.labels, &container.labels) {
        None => usual,
        Some(name) => match ApiSocket::named(name) {
            Some(asked) => asked,
            None => {
                return invalid(format!(
                    "label {API_LABEL}: `{}` is no role; there are {}",
                    name.escape_debug().take(80).collect::<String>(),
                    ApiSocket::ALL.map(ApiSocket::name).join(", ")
                ));
            }
        },
    };
    Ok(match asked {
        ApiSocket::Admin if container.has_read_only_socket() => ApiSocket::Viewer,
        asked => asked,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Request;
    use crate::model::Propagation;
    use crate::testing::{Testbed, spec, with_task};

    fn asking(source: &str, read_only: bool, label: Option<&str>) -> ServiceSpec {
        let (source, target) = (source.to_owned(), "/var/run/docker.sock".to_owned());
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
        testbed.state.service_named("web").expect("it was made").spec.task.containers[0].profile.api
    }

    #[test]
    fn a_service_may_only_look_unless_it_was_given_a_role() {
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
            testbed.service(asking(source, read_only, label));
            assert_eq!(given(&testbed), expected, "{source} {read_only} {label:?}");
        }
    }

    #[test]
    fn an_unknown_role_is_refused_by_name() {
        let mut testbed = Testbed::new();
        testbed.upgrade();
        let spec = asking("/run/docker.sock", false, Some("root"));
        let words = testbed.words(&Request::CreateService { spec, networks: Vec::new() });
        assert_eq!(words, "Invalid: label rswarm.api: `root` is no role; there are viewer, admin, node");
    }

    #[test]
    fn a_service_of_before_keeps_the_socket_of_its_node() {
        let mut testbed = Testbed::new();
        testbed.service(asking("/run/docker.sock", false, None));
        assert_eq!(given(&testbed), ApiSocket::Node, "the managers do not know others yet");
        testbed.upgrade();
        let mut changed = asking("/run/docker.sock", false, None);
        changed.labels.insert("tier".into(), "front".into());
        testbed.update(changed);
        assert_eq!(given(&testbed), ApiSocket::Node);
        testbed.update(asking("/run/docker.sock", false, Some("viewer")));
        assert_eq!(given(&testbed), ApiSocket::Viewer);
        testbed.update(asking("/run/docker.sock", false, None));
        assert_eq!(given(&testbed), ApiSocket::Viewer, "it has a socket of its own by now");
    }
}
