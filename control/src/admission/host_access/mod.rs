//! Prevents users with the editor role from becoming root on a node. Settings that give host access require a cluster
//! admin or a namespace exception, and so does controlling a service that has them. See `docs/host-access.md`.

mod backups;
mod fields;
mod file_objects;
mod guard;
mod settings;
mod volumes;

pub use backups::{check_backup_credentials, check_backup_destination, snapshots_visible_since};
pub(crate) use guard::Guard;
pub use settings::raises_priority;
pub use volumes::check_mounted_volume;

use crate::model::{ServiceSpec, Task, VolumeSpec, namespace_of};
use crate::rejection::Rejection;
use crate::rules::access::{Action, Caller};
use crate::state::State;
use settings::Setting;

named_enum! {
    /// A kind of access to a node, for which a namespace can have an exception.
    HostAccess {
        /// Bind mounts.
        BindMount = "bind-mount",
        /// Volumes in a directory or on a device of the node.
        HostVolume = "host-volume",
        /// NFS and CIFS volumes, which the node mounts with its own address.
        RemoteVolume = "remote-volume",
        /// Capabilities beyond the default ones.
        Capability = "capability",
        /// Changes to the container's confinement.
        SecurityOption = "security-opt",
        /// Privileged containers.
        Privileged = "privileged",
        /// Devices, by path or CDI name.
        Device = "device",
        /// The node's network namespace.
        HostNetwork = "host-network",
        /// The node's PID namespace.
        HostPid = "host-pid",
        /// The node's IPC namespace.
        HostIpc = "host-ipc",
        /// The socket of the node's Docker daemon.
        NodeSocket = "node-socket",
        /// Published ports that are reserved for host or cluster services, such as SSH and the API.
        HostPort = "host-port",
        /// User-supplied addresses that the daemon connects to, such as node-local DNS servers and custom S3 endpoints.
        HostAddress = "host-address",
        /// Precedence over the node's processes, in the scheduler or the OOM killer.
        ProcessPriority = "process-priority",
        /// Logging to the node's systemd journal.
        Journal = "journal",
        /// Tolerations, which let tasks run on tainted nodes.
        Toleration = "toleration",
    }
}

impl HostAccess {
    /// Whether code in the container can use the access. The other kinds are checked only when they are added.
    fn is_usable_from_container(self) -> bool {
        !matches!(
            self,
            Self::HostPort | Self::HostAddress | Self::ProcessPriority | Self::Journal | Self::Toleration
        )
    }
}

/// Checks that a caller may use a kind of host access in a namespace.
pub fn check_kind(
    state: &State,
    caller: &Caller,
    namespace: &str,
    kind: HostAccess,
) -> Result<(), Rejection> {
    Guard::new(state, caller).check_setting(namespace, &Setting::new(kind, "host access", kind))
}

/// Checks that a caller may enter a task's container: run commands, copy files, attach or forward ports.
pub fn check_exec_access(state: &State, caller: &Caller, task: &Task) -> Result<(), Rejection> {
    caller.require(Action::Exec, namespace_of(&task.service_name))?;
    let labels = state.service(task.service).map(|service| &service.spec.labels);
    Guard::new(state, caller).check_no_escalation(&task.service_name, &task.spec, labels)
}

/// Checks that a caller may choose the code that a service with this stored spec runs.
pub fn check_spec(state: &State, caller: &Caller, spec: &ServiceSpec) -> Result<(), Rejection> {
    Guard::new(state, caller).check_no_escalation(&spec.name, &spec.task, Some(&spec.labels))
}

/// Checks that a caller may create a volume with these options.
pub fn check_volume(state: &State, caller: &Caller, name: &str, spec: &VolumeSpec) -> Result<(), Rejection> {
    let guard = Guard::new(state, caller);
    if let Some(setting) = volumes::classify(name, spec) {
        guard.check_setting(namespace_of(name), &setting)?;
    }
    guard.check_volume_users(name)
}

/// Checks that a caller may read or change a volume's files, given the services that use it.
pub fn check_volume_use(state: &State, caller: &Caller, name: &str) -> Result<(), Rejection> {
    let guard = Guard::new(state, caller);
    // The record of a writable bind mount is named `OWNER:PATH`.
    if let Some((_, path)) = name.split_once(':') {
        guard
            .check_setting(namespace_of(name), &Setting::new(HostAccess::BindMount, "the host path", path))?;
    }
    guard.check_volume_users(name)
}
