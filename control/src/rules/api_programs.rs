//! Well-known applications that modify the cluster through the Docker socket. The socket is read-only unless the
//! service has an API role, so users of these applications get a warning that says what to add.

use crate::ids::ServiceId;
use crate::model::{API_LABEL, ApiSocket, ContainerSpec, Mount, ServiceSpec};
use crate::state::State;

/// Substrings of the image names of well-known applications that need write access to the Docker socket.
const WRITE_ACCESS_IMAGES: [&str; 6] = [
    "portainer/agent",
    "portainer/portainer",
    "shepherd",
    "swarm-cronjob",
    "swarmpit/swarmpit",
    "watchtower",
];

/// A warning that a service runs one of [`WRITE_ACCESS_IMAGES`] without the API role that it needs.
pub(crate) fn missing_role_warning(state: &State, service: ServiceId) -> Option<String> {
    let spec = &state.service(service)?.spec;
    let lacks_write_access = |container: &&ContainerSpec| {
        container.options.api == ApiSocket::Viewer
            && WRITE_ACCESS_IMAGES.iter().any(|part| container.image.contains(part))
    };
    let container = spec.task.containers.iter().find(lacks_write_access)?;
    let label = format!(
        "add `--label {API_LABEL}=admin` (in a Compose file: `deploy: {{labels: {{{API_LABEL}: admin}}}}`)"
    );
    let writable = "mount the socket without `readonly` or `ro`";
    let fix =
        match ApiSocket::role_from_labels(&spec.labels, &container.labels).and_then(ApiSocket::from_name) {
            None if container.has_read_only_socket() => format!("{label}, and {writable}"),
            None => label,
            Some(ApiSocket::Operator | ApiSocket::Editor | ApiSocket::Admin) => writable.to_owned(),
            Some(ApiSocket::Viewer | ApiSocket::Node) => return None,
        };
    let image = &container.image;
    Some(format!(
        "{image} needs write access to the Docker socket but has read-only access; to grant it, {fix}"
    ))
}

/// A warning that a service mounts the daemon's directory or one of its sockets.
pub(crate) fn full_access_warning(state: &State, service: ServiceId) -> Option<String> {
    let spec = &state.service(service)?.spec;
    let has_real_socket = |container: &ContainerSpec| {
        container
            .mounts
            .iter()
            .any(|mount| mount.is_rswarm_socket() && !container.replaces_socket_mount(mount))
    };
    if spec.task.containers.iter().any(has_real_socket) {
        return Some(format!(
            "the mount of /run/rswarm/docker.sock gives service {} full access to the cluster, and stops working \
             when the daemon restarts; add the label {API_LABEL}=admin for a socket that survives restarts",
            spec.name
        ));
    }
    let mut mounts = spec.task.containers.iter().flat_map(|container| &container.mounts);
    // Do not warn about mounts of `/` or `/run`, which monitoring agents need for reasons unrelated to the daemon's
    // socket.
    let is_deliberate = |mount: &Mount| mount.host_path_components().is_some_and(|path| path.len() > 1);
    let Mount::Bind { source, .. } = mounts.find(|it| it.exposes_daemon() && is_deliberate(it))? else {
        return None;
    };
    Some(format!(
        "the mount of {source} gives service {} full access to the cluster, even if it is read-only; mount \
         /var/run/docker.sock for restricted access",
        spec.name
    ))
}

/// A warning that a service has more access than its spec suggests. Only earlier versions accepted such specs.
pub(crate) fn unenforced_role_warning(spec: &ServiceSpec) -> Option<String> {
    spec.task.containers.iter().find_map(|container| {
        let is_viewer =
            ApiSocket::role_from_labels(&spec.labels, &container.labels) == Some(ApiSocket::Viewer.name());
        container.mounts.iter().find_map(|mount| {
            let Mount::Bind { source, read_only, .. } = mount else { return None };
            let is_open = mount.is_rswarm_socket() && !container.replaces_socket_mount(mount);
            (is_open && (is_viewer || *read_only) || is_viewer && mount.exposes_daemon()).then(|| {
                format!("the mount of {source} gives full access to the cluster instead of viewer access")
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Propagation;
    use crate::testing::{Testbed, spec, with_task};

    #[test]
    fn unrestricted_access_to_the_daemon_is_reported() {
        let mounting = |source: &str| {
            let source = source.to_owned();
            let target = "/host".to_owned();
            let (propagation, scope) = Default::default();
            let mount = Mount::Bind { source, target, read_only: true, propagation, scope };
            with_task(spec("web", 1), |task| task.containers[0].mounts.push(mount))
        };
        for (source, warns) in [("/run/rswarm", true), ("/run/rswarm/docker.sock", false), ("/", false)] {
            let mut testbed = Testbed::new();
            testbed.upgrade();
            let id = testbed.service(mounting(source));
            assert_eq!(full_access_warning(&testbed.state, id).is_some(), warns, "{source}");
            assert_eq!(unenforced_role_warning(&testbed.state.service(id).expect("it exists").spec), None);
        }
        let mut testbed = Testbed::new();
        testbed.upgrade();
        let id = testbed.service(with_task(mounting("/run/rswarm/docker.sock"), |task| {
            if let Mount::Bind { read_only, .. } = &mut task.containers[0].mounts[0] {
                *read_only = false;
            }
        }));
        let warning = full_access_warning(&testbed.state, id).expect("a warning");
        assert!(warning.contains("stops working when the daemon restarts"), "{warning}");
        assert!(
            unenforced_role_warning(&mounting("/run/rswarm/docker.sock")).is_some(),
            "an earlier version stored it"
        );
    }

    fn warning_for(image: &str, read_only: bool, role: Option<&str>) -> Option<String> {
        let socket = "/var/run/docker.sock".to_owned();
        let source = socket.clone();
        let target = socket;
        let propagation = Propagation::default();
        let mut spec = with_task(spec("tool", 1), |task| {
            task.containers[0].image = image.to_owned();
            task.containers[0].mounts.push(Mount::Bind {
                source,
                target,
                read_only,
                propagation,
                scope: Default::default(),
            });
        });
        spec.labels.extend(role.map(|role| (API_LABEL.to_owned(), role.to_owned())));
        let mut testbed = Testbed::new();
        testbed.upgrade();
        let service = testbed.service(spec);
        missing_role_warning(&testbed.state, service)
    }

    #[test]
    fn images_that_need_write_access_get_a_warning_with_the_fix() {
        let label = "add `--label rswarm.api=admin`";
        let mount = "mount the socket without";
        let has = |image: &str, read_only: bool, role: Option<&str>| {
            let report = warning_for(image, read_only, role).unwrap_or_default();
            [report.contains(label), report.contains(mount)]
        };
        assert_eq!(has("portainer/agent:2.21", false, None), [true, false]);
        assert_eq!(has("containrrr/shepherd", true, None), [true, true]);
        assert_eq!(has("crazymax/swarm-cronjob", true, Some("admin")), [false, true]);
        for (image, read_only, role) in [
            ("portainer/agent:2.21", false, Some("admin")),
            ("portainer/agent:2.21", false, Some("viewer")),
            ("traefik:v3", true, None),
        ] {
            assert_eq!(warning_for(image, read_only, role), None, "{image} {role:?}");
        }
    }
}
