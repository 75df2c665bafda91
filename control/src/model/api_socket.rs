//! The Docker API socket inside a container. A container that mounts its node's Docker socket gets a dedicated socket
//! instead, which grants it a role in the cluster.

use super::{
    ALL_NAMESPACES, AccessRole, ContainerSpec, DEFAULT_NAMESPACE, Grant, Identity, IdentityKind, Labels,
    Mount, RuntimeOptions, namespace_of,
};

/// The service or container label that selects an [`ApiSocket`] by name.
pub const API_LABEL: &str = "rswarm.api";
/// The label that lists the namespaces which the socket's role covers: `NAME,NAME` or `*`.
pub const API_NAMESPACES_LABEL: &str = "rswarm.api.namespaces";

/// The paths of the node's Docker socket.
const DOCKER_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
const SOCKET_NAME: &str = "docker.sock";

declare! {
    /// The socket that a container gets when it mounts the Docker socket.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum ApiSocket [level 6] {
        /// The socket of the node's Docker daemon, if one is running.
        #[default]
        Node [level 0],
        /// A dedicated socket with read-only access.
        Viewer,
        /// A dedicated socket with the operator role.
        Operator [level 7],
        /// A dedicated socket with the editor role.
        Editor [level 7],
        /// A dedicated socket with full access.
        Admin,
    }
}

impl ApiSocket {
    /// All kinds.
    pub const ALL: [Self; 5] = [Self::Viewer, Self::Operator, Self::Editor, Self::Admin, Self::Node];

    /// The name that selects this socket kind in the `rswarm.api` label.
    pub fn name(self) -> &'static str {
        self.role().map_or("node", AccessRole::word)
    }

    /// The role of a dedicated socket.
    pub fn role(self) -> Option<AccessRole> {
        match self {
            Self::Node => None,
            Self::Viewer => Some(AccessRole::Viewer),
            Self::Operator => Some(AccessRole::Operator),
            Self::Editor => Some(AccessRole::Editor),
            Self::Admin => Some(AccessRole::Admin),
        }
    }

    /// The kind with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The role name in the labels of a service or one of its containers. The service's label takes precedence.
    pub fn role_from_labels<'a>(service: &'a Labels, container: &'a Labels) -> Option<&'a str> {
        service.get(API_LABEL).or_else(|| container.get(API_LABEL)).map(String::as_str)
    }
}

impl RuntimeOptions {
    /// The identity of the clients of the container's dedicated socket, if it has one.
    pub fn socket_identity(&self, service_name: &str) -> Option<Identity> {
        let role = self.api.role()?;
        let namespaces = match (&self.api_namespaces[..], namespace_of(service_name)) {
            ([], DEFAULT_NAMESPACE) => vec![ALL_NAMESPACES],
            ([], own) => vec![own],
            (listed, _) => listed.iter().map(String::as_str).collect(),
        };
        let home_namespace = match namespaces[..] {
            [only] if only != ALL_NAMESPACES => only.to_owned(),
            _ => String::new(),
        };
        Some(Identity {
            grants: namespaces.into_iter().map(|namespace| Grant::new(role, namespace)).collect(),
            home_namespace,
            front_end: "docker".into(),
            ..Identity::new(IdentityKind::Service, service_name)
        })
    }
}

impl Mount {
    /// Whether this mounts the socket of a node's own Docker.
    pub fn is_docker_socket(&self) -> bool {
        matches!(self, Self::Bind { source, .. } if DOCKER_SOCKETS.contains(&source.as_str()))
    }

    /// Whether this mounts the host socket on which rswarm serves the Docker API.
    pub fn is_rswarm_socket(&self) -> bool {
        self.host_path_components().is_some_and(|path| path == ["run", "rswarm", SOCKET_NAME])
    }

    /// Whether this mounts a file named `docker.sock`.
    pub fn is_named_docker_sock(&self) -> bool {
        self.host_path_components().is_some_and(|path| path.last() == Some(&SOCKET_NAME))
    }

    /// Whether this mounts the daemon's gRPC socket or a directory that contains it, which bypasses role restrictions.
    pub fn exposes_daemon(&self) -> bool {
        self.host_path_components()
            .is_some_and(|path| ["run", "rswarm"].starts_with(&path) || path.last() == Some(&"rswarm.sock"))
    }

    /// The components of a bind mount's source, with `.`, `..` and the link `/var/run` resolved.
    pub(crate) fn host_path_components(&self) -> Option<Vec<&str>> {
        let Self::Bind { source, .. } = self else { return None };
        let mut path = Vec::new();
        for name in source.split('/') {
            match name {
                "" | "." => {}
                ".." => drop(path.pop()),
                "run" if path == ["var"] => path = vec![name],
                _ => path.push(name),
            }
        }
        Some(path)
    }
}

impl ContainerSpec {
    /// Whether the container gets a socket of its own in place of this mount.
    pub fn replaces_socket_mount(&self, mount: &Mount) -> bool {
        self.options.api != ApiSocket::Node
            && (mount.is_docker_socket() || self.options.replaces_any_socket && mount.is_named_docker_sock())
    }

    /// Whether the container mounts a Docker API socket read-only, and so expects read-only access.
    pub fn has_read_only_socket(&self) -> bool {
        let is_read_only = |mount: &&Mount| matches!(mount, Mount::Bind { read_only: true, .. });
        self.mounts.iter().filter(is_read_only).any(|it| it.is_docker_socket() || it.is_rswarm_socket())
    }
}
