//! The spec of a task: one or more containers that share a network namespace.

use super::{HealthSpec, Labels, Placement, Readiness, RuntimeOptions, VolumeScope, VolumeSpec};
use crate::ids::{NetworkId, PayloadId};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

declare! {
    /// The spec of a task. A running task is out of date when any of this changes.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TaskSpec [level 1, and Self::feature_level_for_containers] [wire TaskSpec] [json "TaskSpec"] {
        /// The containers. The first is a main container; see [`TaskSpec::start_stages`] for their order.
        pub containers: Vec<ContainerSpec>
            [json always "ContainerSpec" by main_container, "Sidecars" by render_sidecars],
        /// The resources of the first container. The limits in `bounds` apply to each container separately.
        pub resources: TaskResources [json "Resources"],
        /// Whether and when a task that has exited is replaced.
        pub restart: RestartPolicy [json always "RestartPolicy"],
        /// The nodes that may run the task.
        pub placement: Placement [json "Placement"],
        /// The networks that the task joins. Admission adds the default network if the user specified none, unless the
        /// task [uses host networking](TaskSpec::uses_host_network).
        pub networks: Vec<NetworkId> [json "Networks" from networks],
        /// A counter that is incremented to replace all tasks although nothing else has changed.
        pub force: u64 [json always "ForceUpdate"],
        /// What happens to the task's slot when its node is lost; for `None`, [`TaskSpec::node_loss_policy`] decides.
        pub on_node_loss: Option<OnNodeLoss> [json "OnNodeLoss"],
        /// The task's static addresses, by network. On other networks, it gets any free address.
        pub addresses: BTreeMap<NetworkId, Ipv4Addr> [level 7] [json elsewhere],
    }
}

declare! {
    /// What happens to a task's slot when the task's node is lost.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum OnNodeLoss [level 1] [wire OnNodeLoss] {
        /// The task is replaced immediately. If the node was only partitioned, both tasks run for a while.
        Replace = "replace",
        /// The task is replaced only once it is guaranteed to have stopped. A node that cannot reach the managers stops
        /// its fenced tasks itself, and the managers wait out the worst-case time for that.
        Fence = "fence",
        /// The slot waits until the node is back or removed.
        Wait = "wait",
    }
}

impl TaskSpec {
    /// What happens to the task's slot when its node is lost. By default, a task with a local volume waits
    /// for its node, since its data is nowhere else.
    pub fn node_loss_policy(&self) -> OnNodeLoss {
        let local = self.volumes().next().is_some();
        self.on_node_loss.unwrap_or(if local { OnNodeLoss::Wait } else { OnNodeLoss::Replace })
    }

    /// The mounts of all containers.
    pub fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.containers.iter().flat_map(|container| &container.mounts)
    }

    /// The names, as the user wrote them, of volumes whose files exist only on the task's node.
    pub fn volumes(&self) -> impl Iterator<Item = &str> {
        self.mounts().filter_map(Mount::local_volume_name)
    }

    /// Whether a replacement task must run on the node that holds its predecessor's data. This is true if the task has
    /// local volumes and its node loss policy is to wait.
    pub fn is_pinned_to_data(&self) -> bool {
        self.node_loss_policy() == OnNodeLoss::Wait && self.volumes().next().is_some()
    }

    /// Whether a running task with this spec can be updated in place to `other`: they differ only in resource
    /// amounts and in the versions of files that can be replaced in a running container.
    pub fn can_update_in_place_to(&self, other: &Self) -> bool {
        let can_update = |(this, that): (&ContainerSpec, &ContainerSpec)| {
            this.options.can_update_in_place_to(&that.options)
                && ContainerSpec { options: that.options.clone(), resources: that.resources, ..this.clone() }
                    == *that
        };
        self.resources.can_update_in_place_to(&other.resources)
            && self.containers.len() == other.containers.len()
            && self.containers.iter().zip(&other.containers).all(can_update)
            && Self {
                resources: other.resources.clone(),
                containers: other.containers.clone(),
                ..self.clone()
            } == *other
    }

    /// The payloads of the task's secrets and configs.
    pub fn payload_ids(&self) -> impl Iterator<Item = PayloadId> {
        let files = self.containers.iter().flat_map(|container| container.options.file_references());
        files.map(|(_, file)| file.payload)
    }

    /// Whether the task is fenced: its node stops it when it cannot reach the managers.
    pub fn is_fenced(&self) -> bool {
        self.node_loss_policy() == OnNodeLoss::Fence
    }

    /// Whether the task uses host networking instead of cluster networks.
    pub fn uses_host_network(&self) -> bool {
        self.containers.iter().any(|container| container.options.host_network)
    }

    /// Turns host networking on or off.
    pub fn set_host_network(&mut self, is_on_host: bool) {
        for container in &mut self.containers {
            container.options.host_network = is_on_host;
        }
    }
}

declare! {
    /// One container.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ContainerSpec [level 1] [wire ContainerSpec] [json "ContainerSpec"] {
        /// The container's name, unique within the task.
        pub name: String [json elsewhere],
        /// When the container runs, relative to the others.
        pub role: super::ContainerRole [level 7] [json elsewhere],
        /// Whether this main container starts only once those listed before it are healthy.
        pub awaits_healthy: bool [level 7] [json elsewhere],
        /// The container's CPU and memory. Those of the first container are in [`TaskSpec::resources`].
        pub resources: super::ContainerResources [level 7] [json elsewhere],
        /// The image as the user wrote it.
        pub image: String [json always "Image" from pinned_image],
        /// The image's digest, `sha256:…`, once resolved.
        pub image_digest: Option<String> [json elsewhere],
        /// Whether the image name may refer to a private image of the namespace. The leader sets this.
        pub uses_private_images: bool [level 7] [json elsewhere],
        /// Labels of the container, as opposed to those of the service.
        pub labels: Labels [json "Labels"],
        /// Replaces the image's entrypoint, unless empty.
        pub command: Vec<String> [json "Command"],
        /// Replaces the image's arguments, unless empty.
        pub args: Vec<String> [json "Args"],
        /// Hostname inside the container; by default the task's id.
        pub hostname: Option<String> [json "Hostname"],
        /// Variables added to those of the image, in this order.
        pub env: Vec<EnvVar> [json "Env"],
        /// Working directory, absolute; by default the image's.
        pub workdir: Option<String> [json "Dir"],
        /// `user[:group]`, by name or number; by default the image's.
        pub user: Option<String> [json "User"],
        /// Whether a small init process runs as the container's PID 1.
        pub init: bool [json "Init"],
        /// Signal that stops the container: `SIGTERM`, `15`, …; by default the image's, else SIGTERM.
        pub stop_signal: Option<String> [json "StopSignal"],
        /// Whether the container gets a terminal.
        pub tty: bool [json "TTY"],
        /// Whether the root file system is mounted read-only.
        pub read_only: bool [json "ReadOnly"],
        /// Volumes, directories and other file systems mounted into the container.
        pub mounts: Vec<Mount> [json "Mounts"],
        /// Time between the stop signal and SIGKILL.
        pub stop_grace: Duration [wire stop_grace_ns] [json always "StopGracePeriod"],
        /// The health check.
        pub health: HealthSpec [json "Healthcheck"],
        /// Whether an unhealthy container keeps running instead of being replaced, as under Docker Compose. It gets
        /// connections only while the service has no healthy task.
        pub keeps_unhealthy: bool [level 7] [json "KeepUnhealthy"],
        /// The readiness probe, which decides whether the container gets connections.
        pub readiness: Option<Readiness> [json "Readiness" by render_readiness],
        /// All other container options.
        pub options: RuntimeOptions [json flat],
    }
}

impl ContainerSpec {
    /// Creates a container spec for `image` with default settings.
    pub fn new(image: impl Into<String>) -> Self {
        Self {
            name: "main".into(),
            role: Default::default(),
            awaits_healthy: false,
            resources: Default::default(),
            image: image.into(),
            image_digest: None,
            uses_private_images: false,
            command: Vec::new(),
            args: Vec::new(),
            env: Vec::new(),
            labels: Labels::new(),
            hostname: None,
            user: None,
            workdir: None,
            mounts: Vec::new(),
            stop_signal: None,
            stop_grace: Duration::from_secs(10),
            read_only: false,
            init: false,
            tty: false,
            health: HealthSpec::default(),
            keeps_unhealthy: false,
            readiness: None,
            options: RuntimeOptions::default(),
        }
    }

    /// The image with its digest, if that is known.
    pub fn pinned_image(&self) -> String {
        match &self.image_digest {
            Some(digest) if !self.image.contains('@') => format!("{}@{digest}", self.image),
            _ => self.image.clone(),
        }
    }
}

declare! {
    /// One environment variable.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct EnvVar [level 1] [wire EnvVar] {
        /// The variable's name: not empty, without `=`.
        pub name: String,
        /// The value: any text without NUL.
        pub value: String,
    }
}

declare! {
    /// A mount in a container, at the absolute path `target`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[allow(missing_docs, reason = "the names and types are self-explanatory")]
    pub enum Mount [level 1, and Self::feature_level_for_source] [wire Mount, kind: mount::Kind] {
        /// A directory or file of the node.
        Bind {
            /// Absolute path on the node.
            source: String,
            target: String,
            read_only: bool,
            /// Whether later submounts propagate between the host and the container.
            propagation: Propagation [level 6],
            /// Whether the path is on storage that the nodes share.
            scope: VolumeScope [level 7],
        },
        /// A volume of the node, created on first use.
        Volume {
            /// The volume's name; may be a template. Empty: an anonymous volume, which is removed with the task.
            source: String,
            target: String,
            read_only: bool,
            /// Whether a new volume stays empty, instead of being filled with the image's files at the target.
            no_copy: bool,
            /// The properties of a new volume.
            spec: VolumeSpec [level 5] [wire labels, options],
            /// Whether each node has its own copy.
            scope: VolumeScope [level 7],
            /// Uploaded project files. They are merged into a named volume; an unnamed volume holds nothing else.
            upload: Option<super::Upload> [level 7],
        },
        /// A file system in memory.
        Tmpfs {
            target: String,
            /// Maximum size; half of the node's memory by default.
            size_bytes: Option<u64>,
            /// Permission bits of the root directory; 0o1777 by default.
            mode: Option<u32>,
            /// Whether binaries on the tmpfs can be executed.
            exec: bool [level 6],
            /// The owner of the root directory.
            uid: u32 [level 7],
            /// The group of the root directory.
            gid: u32 [level 7],
        },
    }
}

declare! {
    /// The mount propagation mode of a bind mount.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum Propagation [level 6] {
        /// No propagation.
        #[default]
        Private [level 0],
        /// From the host to the container.
        Slave,
        /// In both directions.
        Shared,
    }
}

impl Propagation {
    /// Docker's name for the mode.
    pub fn name(self) -> &'static str {
        match self {
            Self::Private => "rprivate",
            Self::Slave => "rslave",
            Self::Shared => "rshared",
        }
    }

    /// Parses a mode name. Docker treats the names without the `r` prefix as non-recursive; here they are synonyms for
    /// the recursive modes.
    pub fn from_name(text: &str) -> Option<Self> {
        let variants = [Self::Private, Self::Slave, Self::Shared];
        variants.into_iter().find(|mode| mode.name() == text || mode.name()[1..] == *text)
    }
}

impl Mount {
    /// An anonymous volume, which belongs to one task and starts with the image's files at `target`.
    pub fn anonymous(target: &str) -> Self {
        let source = String::new();
        let target = target.to_owned();
        let spec = VolumeSpec::default();
        Self::Volume {
            source,
            target,
            read_only: false,
            no_copy: false,
            spec,
            scope: Default::default(),
            upload: None,
        }
    }

    /// The name, as the user wrote it, of a volume whose files exist only on the task's node. For an anonymous volume
    /// backed by a directory or disk, whose files outlive the task, returns its `device` option instead.
    pub fn local_volume_name(&self) -> Option<&str> {
        let Self::Volume { source, spec, .. } = self else { return None };
        let name = if source.is_empty() { spec.options.get("device")? } else { source };
        (!spec.is_node_independent()).then_some(name.as_str())
    }

    /// The mount's uploaded project files, with the name of their volume. The name is empty if the mount is an
    /// immutable copy of the files.
    pub fn upload(&self) -> Option<(&str, &super::Upload)> {
        let Self::Volume { source, upload, .. } = self else { return None };
        Some((source, upload.as_ref()?))
    }

    /// The declared scope of the mount's data.
    pub fn scope(&self) -> VolumeScope {
        match self {
            Self::Bind { scope, .. } | Self::Volume { scope, .. } => *scope,
            Self::Tmpfs { .. } => VolumeScope::Auto,
        }
    }

    /// The source of a writable bind mount, unless it is a system path that never holds application data.
    pub fn writable_data_path(&self) -> Option<&str> {
        self.application_bind_source(false)
    }

    /// Like [`writable_data_path`](Self::writable_data_path), for a read-only bind mount.
    pub fn read_only_data_path(&self) -> Option<&str> {
        self.application_bind_source(true)
    }

    fn application_bind_source(&self, is_read_only: bool) -> Option<&str> {
        const SYSTEM_PATHS: [&str; 7] =
            ["/dev", "/etc/localtime", "/etc/timezone", "/proc", "/run", "/sys", "/var/run"];
        let Self::Bind { source, read_only, .. } = self else { return None };
        let is_system = SYSTEM_PATHS.iter().any(|system| std::path::Path::new(source).starts_with(system));
        (*read_only == is_read_only && !is_system && !source.ends_with(".sock")).then_some(source.as_str())
    }

    /// Absolute path in the container.
    pub fn target(&self) -> &str {
        match self {
            Self::Bind { target, .. } | Self::Volume { target, .. } | Self::Tmpfs { target, .. } => target,
        }
    }

    /// Anonymous volumes require a higher feature level than named ones.
    fn feature_level_for_source(&self) -> u32 {
        if matches!(self, Self::Volume { source, .. } if source.is_empty()) { 6 } else { 0 }
    }
}

declare! {
    /// An amount of a node's basic resources.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Resources [level 1] [json "Resources"] {
        /// Billionths of a CPU.
        pub nano_cpus: u64 [json "NanoCPUs"],
        /// Bytes of memory.
        pub memory_bytes: u64 [json "MemoryBytes"],
    }
}

declare! {
    /// The limits and reservations of a task. Zero means no limit, or no reservation.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TaskResources [level 1] [wire TaskResources, or default] [json "ResourceRequirements"] {
        /// The maximum that the task may use.
        pub limits: Resources [json "Limits" from render_limits],
        /// The amount that the scheduler reserves for the task.
        pub reservations: Resources [json "Reservations" from render_reservations],
        /// Generic resources that the task needs, by kind, with their number.
        pub generic: BTreeMap<String, u64> [json elsewhere],
        /// Limits other than CPU and memory.
        pub bounds: Bounds [level 3] [json elsewhere],
    }
}

impl TaskResources {
    /// Whether a running task with these resources can be updated in place to `other`. Its generic resources, which
    /// were assigned by name, and its writable layer limit must stay the same.
    pub fn can_update_in_place_to(&self, other: &Self) -> bool {
        self.generic == other.generic && self.bounds.layer_bytes == other.bounds.layer_bytes
    }
}

declare! {
    /// Task limits that have no corresponding reservation.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Bounds [level 3] [wire Bounds, unless default] [json "Bounds"] {
        /// Maximum number of processes and threads; zero means unlimited, `None` the node's default.
        pub pids: Option<u64> [json "Pids" by render_pids_limit],
        /// Swap space that the task may use in addition to its memory limit.
        pub swap: Swap [wire swap_bytes] [json "SwapBytes"],
        /// The relative block I/O weight, from 10 to 1000. Zero leaves it unset, which gives the default weight of 100.
        pub io_weight: u16 [max 1000] [json "BlkioWeight"],
        /// Read and write bandwidth limits, by device.
        pub io: Vec<IoBound> [json "BlkioDevices"],
        /// Limits of memory in huge pages, in bytes, by page size in bytes. Sizes that are not listed have no
        /// limit.
        pub huge_pages: BTreeMap<u64, u64> [level 5] [json "HugepageLimits" by huge_page_limits],
        /// Maximum number of bytes that a container may write into its own layer, excluding mounts; `None` means
        /// no limit. It cannot be changed while a task runs.
        pub layer_bytes: Option<u64> [level 5] [json "StorageBytes"],
    }
}

declare! {
    /// The swap space that a task with a memory limit can use. Tasks without a memory limit have unlimited swap.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum Swap [level 3] {
        /// No swap.
        #[default]
        None [level 0],
        /// All of the node's swap space.
        Unlimited,
        /// This number of bytes.
        Bytes(bytes: u64),
    }
}

declare! {
    /// A task's read and write bandwidth limits for a block device on its node; zero means no limit.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct IoBound [level 3] [wire IoBound] [json "ThrottleDevice"] {
        /// Absolute path of the device on the node.
        pub device: String [json always "Path"],
        /// Bytes read per second.
        pub read_bps: u64 [json "ReadBps"],
        /// Bytes written per second.
        pub write_bps: u64 [json "WriteBps"],
    }
}

declare! {
    /// Whether and when a task that has exited is replaced. A task lost with its node is always replaced, at once.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RestartPolicy [level 1] [wire RestartPolicy, or default] [json "RestartPolicy"] {
        /// The kinds of exit after which a task is replaced.
        pub condition: RestartCondition [json always "Condition"],
        /// Delay before the first restart; doubles up to five minutes while the task keeps failing.
        pub delay: Duration [wire delay_ns] [json always "Delay"],
        /// Number of restarts after which a slot is no longer restarted; `None` means unlimited.
        pub max_attempts: Option<u32> [json always "MaxAttempts" by or_zero],
        /// Period in which restarts are counted; zero counts all recorded restarts.
        pub window: Duration [wire window_ns] [json "Window"],
        /// Whether the node restarts a container itself, so that the task keeps its addresses and scratch volumes.
        pub in_place: bool [level 7] [json "InPlace"],
        /// Whether the slots of a job share `max_attempts`, and the whole job stops once they have used it up.
        pub shares_attempts: bool [level 7] [json "SharedAttempts"],
    }
}

impl Default for RestartPolicy {
    fn default() -> Self {
        let condition = RestartCondition::Any;
        let delay = Duration::from_secs(5);
        Self {
            condition,
            delay,
            max_attempts: None,
            window: Duration::ZERO,
            in_place: false,
            shares_attempts: false,
        }
    }
}

declare! {
    /// The kinds of exit after which a task is replaced.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum RestartCondition [level 1] [wire RestartCondition] {
        /// Any exit.
        Any,
        /// Any exit except with code 0.
        OnFailure,
        /// The task is never restarted.
        None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::level;
    use crate::testing::{spec, with_task};

    #[test]
    fn a_task_waits_for_its_node_if_files_there_outlive_it() {
        let device = [("type", "none"), ("device", "/srv"), ("o", "bind")];
        let options = device.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let directory = VolumeSpec { options, ..VolumeSpec::default() };
        for (source, volume, expected, needed) in [
            ("db", VolumeSpec::default(), Some("db"), level::OLDEST),
            ("", VolumeSpec::default(), None, 6),
            ("", directory, Some("/srv"), 6),
        ] {
            let source = source.to_owned();
            let target = "/data".to_owned();
            let mount = Mount::Volume {
                source,
                target,
                read_only: false,
                no_copy: false,
                spec: volume,
                scope: Default::default(),
                upload: None,
            };
            let task = with_task(spec("web", 1), |task| task.containers[0].mounts.push(mount)).task;
            assert_eq!(task.volumes().next(), expected);
            assert_eq!(task.node_loss_policy() == OnNodeLoss::Wait, expected.is_some(), "{expected:?}");
            assert_eq!(level::required_by_task(&task), needed, "{expected:?}");
        }
    }
}
