//! The second API socket, which gives the members of a Unix group a restricted role.

use super::file::GroupSocketTable;
use anyhow::{Context, Result, ensure};
use rswarm_control::model::{ALL_NAMESPACES, AccessRole, Grant, is_namespace_name};
use std::path::PathBuf;

/// The settings in `[group-socket]`.
#[derive(Clone, Debug)]
pub struct GroupSocket {
    /// The path of the Unix socket.
    pub path: PathBuf,
    /// The name or ID of the group that owns the socket.
    pub group: String,
    /// The role and namespace granted to the socket's clients.
    pub grant: Grant,
}

impl GroupSocket {
    pub(super) fn new(table: GroupSocketTable) -> Result<Self> {
        let GroupSocketTable { path, group, role, namespace } = table;
        let path = path.unwrap_or_else(|| "/run/rswarm-group.sock".into());
        ensure!(path.is_absolute(), "group-socket.path must be absolute");
        let role = AccessRole::of(role.as_deref().unwrap_or("viewer"));
        let role = role.context("group-socket.role must be viewer, operator, editor or admin")?;
        let namespace = namespace.as_deref().unwrap_or(ALL_NAMESPACES);
        ensure!(
            namespace == ALL_NAMESPACES || is_namespace_name(namespace),
            "group-socket.namespace must be the name of a namespace, or `*`"
        );
        Ok(Self { path, group, grant: Grant::new(role, namespace) })
    }
}
