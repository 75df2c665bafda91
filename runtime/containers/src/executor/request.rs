//! The parameters for creating a container, and their validation.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use rswarm_shim::cgroup::{IoLimit, Limits};
pub use rswarm_shim::protocol::{LogDriver, LogOptions};

use rswarm_shim::protocol::JOURNAL_SOCKET;

use super::{Error, MemoryFile, bundle, seccomp};
use rswarm_control::model::{Propagation, RuntimeOptions, ScratchMount, Seccomp, is_namespaced, is_subpath};

/// The parameters for creating a container. All host paths must be absolute.
#[derive(Clone, Debug, Default)]
pub struct ContainerRequest {
    /// The container's id: letters, digits, `-`, `_` and `.`; at most 128 bytes; unique on this machine while
    /// the container exists.
    pub id: String,
    /// The image's layers, topmost first; at least one, which may be an empty directory.
    pub lower_dirs: Vec<PathBuf>,
    /// The executable and its arguments: the image's entrypoint followed by its command.
    pub args: Vec<String>,
    /// Environment variables as `NAME=value`. `PATH`, `HOSTNAME` and `HOME` are added if missing.
    pub env: Vec<String>,
    /// The user: `""` (root), `uid[:gid]` or `name[:group]`, looked up in the image's files.
    pub user: String,
    /// The absolute working directory, created if missing; `""` means `/`.
    pub workdir: String,
    /// The hostname, at most 64 bytes; `""` takes the first 12 bytes of the ID.
    pub hostname: String,
    /// The container's addresses, for `/etc/hosts`.
    pub addresses: Vec<IpAddr>,
    /// Where probes and hooks connect; `None` for the loopback device.
    pub probe_address: Option<IpAddr>,
    /// Mounts, in this order, after the file systems that every container has.
    pub mounts: Vec<Mount>,
    /// In-memory files (secrets and configs), which are mounted after all other mounts.
    pub memory_files: Vec<MemoryFile>,
    /// The container paths at which the socket of [`Executor::listen`](super::Executor::listen) is mounted. The socket
    /// must exist before the container starts.
    pub api_socket_paths: Vec<String>,
    /// The propagation mode of bind mounts, by target; private for those not listed.
    pub propagation: BTreeMap<String, Propagation>,
    /// The path of a network namespace to join. If `None`, the container gets a new namespace with only a loopback
    /// device, which is down, or shares the daemon's namespace if it uses the host network.
    pub netns: Option<PathBuf>,
    /// Resource limits.
    pub limits: Limits,
    /// The size limit of the container's writable layer, in bytes; `None` means unlimited.
    pub layer_bytes: Option<u64>,
    /// If set, the writable layer never refers to files of the lower layers, so it can become an image layer. The
    /// overlay is mounted without `metacopy`, `redirect_dir` and `index`, whatever the kernel's defaults are.
    pub self_contained_layer: bool,
    /// The number of the stop signal.
    pub stop_signal: i32,
    /// The grace period if the container's shim has to stop it without the daemon.
    pub stop_grace: Duration,
    /// The caller's labels, which are kept with the container.
    pub labels: BTreeMap<String, String>,
    /// Annotations in the container's OCI specification.
    pub annotations: BTreeMap<String, String>,
    /// Log settings. They take precedence over the log driver in `options`.
    pub log_options: LogOptions,
    /// Fields added to every entry when the container logs to journald.
    pub journal_fields: Vec<(String, String)>,
    /// The container's options. Devices are given by their paths on this machine.
    pub options: RuntimeOptions,
    /// Privilege settings that `options` does not cover.
    pub privileges: Privileges,
    /// PID 1 is rswarm's init, which forwards signals and reaps zombies.
    pub init: bool,
    /// The container gets a terminal.
    pub tty: bool,
    /// OCI hooks, which an external runtime runs on the host. Shims do not support them.
    pub hooks: Vec<Hook>,
    /// The container is killed this long after its start, unless [`extend_lease`](super::Executor::extend_lease) is
    /// called. This works even when the daemon is dead.
    pub lease_duration: Option<Duration>,
    /// The ID of the sandbox (as in a Kubernetes pod), with the same syntax as `id`. Containers in one sandbox share
    /// IPC, `/dev/shm`, scratch volumes and their range of user IDs. They can be [reset](super::Executor::reset) until
    /// the sandbox is [closed](super::Executor::close_sandbox).
    pub sandbox: Option<String>,
    /// The names and paths of the volumes that the `fs_group` option applies to.
    pub local_volumes: Vec<(String, PathBuf)>,
}

impl ContainerRequest {
    /// A request with default settings.
    pub fn new(id: impl Into<String>, lower: Vec<PathBuf>, args: Vec<String>) -> Self {
        Self {
            id: id.into(),
            lower_dirs: lower,
            args,
            limits: Limits { pids: Some(1024), ..Limits::default() },
            stop_signal: nix::libc::SIGTERM,
            stop_grace: rswarm_control::dispatch::shutdown::DEFAULT_GRACE_PERIOD,
            ..Self::default()
        }
    }

    /// The sources of the bind mounts and devices.
    pub fn host_paths(&self) -> Vec<PathBuf> {
        let binds = self.mounts.iter().filter_map(|mount| match mount {
            Mount::Bind { source, .. } => Some(source.clone()),
            Mount::Tmpfs { .. } | Mount::Scratch(_) | Mount::Empty { .. } => None,
        });
        binds.chain(self.options.devices.iter().map(|device| (&device.source).into())).collect()
    }
}

/// An OCI hook: a command that runs on the host at a point in a container's lifecycle.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hook {
    /// The event, by its OCI name: `createContainer`, `poststop`, …
    pub hook_name: String,
    /// The executable's absolute path.
    pub path: PathBuf,
    /// The arguments, including `argv[0]`.
    #[serde(default)]
    pub args: Vec<String>,
    /// The hook's complete environment.
    #[serde(default)]
    pub env: Vec<String>,
    /// The timeout in seconds.
    pub timeout: Option<u32>,
}

impl Hook {
    /// The lifecycle events to which an OCI hook can be attached.
    pub const EVENT_NAMES: [&str; 6] =
        ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"];
}

/// Whether a device is a block device, and its major and minor number.
///
/// # Errors
/// If the path does not exist or is not a device.
pub fn device_numbers(path: &Path) -> std::io::Result<(bool, u32, u32)> {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};
    let data = std::fs::metadata(path)?;
    let block = data.file_type().is_block_device();
    let character = data.file_type().is_char_device();
    if !block && !character {
        return Err(std::io::Error::other("not a device"));
    }
    let number = data.rdev();
    Ok((block, rustix::fs::major(number), rustix::fs::minor(number)))
}

/// A file system or file that is mounted in a container.
#[derive(Clone, Debug)]
pub enum Mount {
    /// A file or directory of this machine.
    Bind {
        /// The absolute path on the host, which must exist.
        source: PathBuf,
        /// The absolute path in the container; created if missing.
        target: String,
        /// The mount is read-only.
        readonly: bool,
    },
    /// A file system in memory.
    Tmpfs {
        /// The absolute path in the container; created if missing.
        target: String,
        /// The size in bytes; `None` means half of the machine's memory.
        size_bytes: Option<u64>,
        /// The directory's permissions, for example `0o1777`.
        mode: u32,
        /// Whether files in the tmpfs can be executed.
        exec: bool,
        /// The UID and GID that own the root directory of the tmpfs.
        owner: (u32, u32),
    },
    /// A scratch volume (like a Kubernetes `emptyDir`) declared in the container's options.
    Scratch(ScratchMount),
    /// A read-only directory that contains only the mounts below it.
    Empty {
        /// The absolute path in the container; created if missing.
        target: String,
    },
}

impl Mount {
    /// The path in the container.
    pub fn target(&self) -> &str {
        match self {
            Self::Bind { target, .. } | Self::Tmpfs { target, .. } | Self::Empty { target } => target,
            Self::Scratch(mount) => &mount.target,
        }
    }
}

/// Privilege settings that are not part of the container options in `RuntimeOptions`.
#[derive(Clone, Debug, Default)]
pub struct Privileges {
    /// The root file system is read-only.
    pub read_only_root: bool,
}

pub(super) fn validate(request: &ContainerRequest) -> Result<(), Error> {
    let reject = |reason: String| Err(Error::Invalid { id: request.id.clone(), reason });
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_id =
        |id: &String| (1..=128).contains(&id.len()) && id.bytes().all(is_allowed) && !id.starts_with('.');
    if !is_id(&request.id) || !request.sandbox.iter().all(is_id) {
        return reject(
            "the ID must be 1 to 128 letters, digits, '-', '_' and '.', and cannot start with '.'".into(),
        );
    }
    if request.lower_dirs.is_empty() {
        return reject("the image has no layers".into());
    }
    if request.hostname.len() > 64 || !request.hostname.bytes().all(is_allowed) {
        return reject(format!("{:?} is not a valid hostname of at most 64 bytes", request.hostname));
    }
    if request.args.first().is_none_or(String::is_empty) {
        return reject("no command was given, and the image has none".into());
    }
    let texts = request.args.iter().chain(&request.env).chain([&request.workdir, &request.user]);
    if texts.into_iter().any(|text| text.contains('\0')) {
        return reject("the command, environment, user or workdir contains a NUL byte".into());
    }
    if let Some(entry) = request.env.iter().find(|entry| entry.find('=').is_none_or(|at| at == 0)) {
        return reject(format!("environment entry {entry:?} is not NAME=value"));
    }
    if !request.workdir.is_empty() && !is_valid_container_path(&request.workdir) {
        return reject(format!("workdir {:?} is not an absolute path", request.workdir));
    }
    for mount in &request.mounts {
        let target = mount.target();
        if !is_valid_container_path(target) || Path::new(target) == Path::new("/") {
            return reject(format!("mount target {target:?} is not an absolute path below /"));
        }
        if hides_proc_or_sys(mount) {
            return reject(format!("mount target {target:?} is reserved for the kernel"));
        }
        if let Mount::Bind { source, .. } = mount {
            if !source.is_absolute() {
                return reject(format!("bind source {:?} is not an absolute path", source.display()));
            }
            if let Err(error) = std::fs::symlink_metadata(source) {
                return reject(format!("bind source {}: {error}", source.display()));
            }
        }
    }
    if let Some(mount) = request.options.scratch.iter().find(|mount| !ScratchMount::is_name(&mount.name)) {
        return reject(format!("{:?} is not a valid name for a scratch volume", mount.name));
    }
    if let Some(path) = request.options.subpaths.values().find(|path| !is_subpath(path)) {
        return reject(format!("subpath {path:?} is not a relative path without `..`"));
    }
    let files = request
        .memory_files
        .iter()
        .filter(|file| !file.has_overrides())
        .map(|file| (&file.target, "secret or config"));
    for (target, kind) in files.chain(request.api_socket_paths.iter().map(|target| (target, "socket"))) {
        if !is_valid_container_path(target) || target.ends_with('/') || Path::new(target).starts_with("/proc")
        {
            return reject(format!("{target:?} is not a valid path for a {kind}"));
        }
    }
    if request.log_options.driver == LogDriver::Journald && !Path::new(JOURNAL_SOCKET).exists() {
        return reject(format!(
            "this node has no journal at {JOURNAL_SOCKET}: choose another log driver, or a node with systemd"
        ));
    }
    for device in &request.options.devices {
        if !is_valid_container_path(&device.target) || device.target.ends_with('/') {
            return reject(format!("device target {:?} is not an absolute path", device.target));
        }
        if let Err(error) = device_numbers(Path::new(&device.source)) {
            return reject(format!("device {}: {error}", device.source));
        }
    }
    if let Some(hook) =
        request.hooks.iter().find(|hook| !Hook::EVENT_NAMES.contains(&hook.hook_name.as_str()))
    {
        return reject(format!("unknown hook name {:?}", hook.hook_name));
    }
    if let Some(name) = request.options.sysctls.keys().find(|name| !is_namespaced(name)) {
        return reject(format!("sysctl {name:?} is not namespaced"));
    }
    for name in request.options.cap_add.iter().chain(&request.options.cap_drop) {
        if bundle::canonical_capability(name).is_none() {
            return reject(format!("unknown capability {name:?}"));
        }
    }
    if let Seccomp::Custom(text) = &request.options.seccomp
        && let Err(why) = seccomp::check_seccomp(text)
    {
        return reject(format!("invalid seccomp profile: {why}"));
    }
    if !(1..=64).contains(&request.stop_signal) {
        return reject(format!("invalid stop signal {}", request.stop_signal));
    }
    Ok(())
}

/// Files in `/proc` that may be mounted over, as in runc. lxcfs uses them to show per-container values.
const MOUNTABLE_PROC_FILES: [&str; 9] =
    ["cpuinfo", "diskstats", "loadavg", "meminfo", "net/dev", "slabinfo", "stat", "swaps", "uptime"];

/// Whether the mount would hide the kernel's `/proc` or `/sys`. Monitoring agents may bind-mount the host's `/sys`.
fn hides_proc_or_sys(mount: &Mount) -> bool {
    let target = Path::new(mount.target());
    match mount {
        Mount::Bind { .. } => is_reserved_for_binds(target),
        Mount::Tmpfs { .. } | Mount::Scratch(_) | Mount::Empty { .. } => is_kernel_path(target),
    }
}

/// Whether no host path or volume can be mounted at a path in a container.
pub fn is_reserved_for_binds(target: &Path) -> bool {
    target
        .strip_prefix("/proc")
        .is_ok_and(|file| !MOUNTABLE_PROC_FILES.iter().any(|name| file == Path::new(name)))
}

/// Whether a path in a container belongs to the kernel, so that no new file system can be mounted there.
pub fn is_kernel_path(target: &Path) -> bool {
    target.starts_with("/proc") || target.starts_with("/sys")
}

fn is_valid_container_path(path: &str) -> bool {
    path.starts_with('/') && !path.contains('\0') && !path.split('/').any(|name| name == "..")
}
