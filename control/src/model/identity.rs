//! Roles, grants, and the identity of a client.

use crate::time::WallTime;

declare! {
    /// A fixed set of permissions. Each role includes the earlier ones.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum AccessRole [level 7] [wire AccessRole] {
        /// Reads objects, events and logs.
        Viewer = "viewer",
        /// Also reads environment values, and restarts, scales and rolls back services.
        Operator = "operator",
        /// Also changes objects and can exec into containers.
        Editor = "editor",
        /// Also manages access. An admin of all namespaces is a cluster admin.
        Admin = "admin",
    }
}

declare! {
    /// One role in one namespace, or in all.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Grant [level 7] [wire Grant] {
        /// A namespace, or [`ALL_NAMESPACES`](super::ALL_NAMESPACES).
        pub namespace: String,
        /// The role in the granted namespace.
        pub role: AccessRole,
        /// Whether the grant excludes access to logs.
        pub excludes_logs: bool,
        /// Whether the grant comes from RoleBindings.
        pub is_bound: bool [level 8],
    }
}

declare! {
    /// How a client was authenticated.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum IdentityKind [level 7] [wire IdentityKind] {
        /// Authenticated by having access to a Unix socket, or to the `docker-addr` listener.
        Socket = "socket",
        /// Authenticated by a user's certificate.
        User = "user",
        /// Authenticated by an API token.
        Token = "token",
        /// Authenticated by using the API socket in a service's container.
        Service = "service",
        /// Authenticated by a worker's certificate.
        Node = "node",
        /// The client is a git sync, which runs inside the leader.
        Sync = "sync",
        /// Not authenticated.
        Anonymous = "anonymous",
    }
}

declare! {
    /// A client's identity, as established by the node that accepted its connection. It is forwarded with each call.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Identity [level 7] [wire Identity] {
        /// How the client was authenticated.
        pub kind: IdentityKind,
        /// The name of the user, token, service or node. For a socket, the Unix user, if known.
        pub name: String,
        /// Distinguishes credentials from those of an earlier account with the same name.
        pub generation: u64,
        /// A user's groups at the time of the login.
        pub groups: Vec<String>,
        /// When the credential expires.
        pub expires_at: Option<WallTime> [wire expires_at_ms],
        /// The default namespace for calls that specify none; empty means all namespaces that the client can see.
        pub home_namespace: String,
        /// The grants of a socket, service or node. Those of users and tokens are looked up for each call.
        pub grants: Vec<Grant>,
        /// The front end: `api`, `docker` or `ui`.
        pub front_end: String,
        /// The client's IP address, or the hostname of the node whose socket it uses.
        pub address: String,
    }
}
