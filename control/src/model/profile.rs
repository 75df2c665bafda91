//! Container options: groups, names, capabilities, sysctls, devices, streams and logging.

use super::{
    ApiSocket, FieldFile, FileObjectKind, FileReference, LifecycleHook, Readiness, ScratchMount, TaskField,
};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// A placeholder for the address of the container's own node in `/etc/hosts` entries (Docker's `host-gateway`). No real
/// machine has this address.
pub const HOST_GATEWAY_ADDR: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);

declare! {
    /// The options of a container other than its image and command; none by default.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct RuntimeOptions [level 3, and Self::feature_level_for_hosts] [wire RuntimeOptions, unless default] [json "Profile"] {
        /// Supplementary groups of the container's process, by name or number.
        pub groups: Vec<String> [json "Groups"],
        /// Whether standard input stays open, for clients that attach.
        pub stdin: bool [json "OpenStdin"],
        /// Entries for `/etc/hosts`: a name and its address, which may be
        /// [`HOST_GATEWAY_ADDR`](crate::model::HOST_GATEWAY_ADDR).
        pub hosts: Vec<(String, IpAddr)> [json "Hosts" by render_hosts],
        /// How names outside the cluster are resolved.
        pub dns: DnsConfig [wire dns_servers, dns_search, dns_options] [json "DNSConfig"],
        /// Namespaced sysctls, by name.
        pub sysctls: BTreeMap<String, String> [json "Sysctls"],
        /// Capabilities in addition to the default ones, without `CAP_`; `ALL` means all.
        pub cap_add: Vec<String> [json "CapabilityAdd" by render_capabilities],
        /// Capabilities to remove, without `CAP_`; `ALL` means all except the added ones.
        pub cap_drop: Vec<String> [json "CapabilityDrop" by render_capabilities],
        /// Limits of the container's processes, by the names of `ulimit`: `nofile`, `core`, …
        pub ulimits: BTreeMap<String, Ulimit> [json "Ulimits" by render_ulimits],
        /// Devices of the node that the container may use.
        pub devices: Vec<Device> [json "Devices"],
        /// Size of `/dev/shm`; 64 MiB by default.
        pub shm_bytes: Option<u64> [json "ShmSize"],
        /// Adjusts how likely the OOM killer is to choose the container, from -1000 (never) to 1000 (first).
        pub oom_score_adj: i32 [json "OomScoreAdj"],
        /// The user namespace of the container.
        pub userns: Userns [wire userns_auto] [json "UsernsMode"],
        /// Domain that completes the container's hostname; empty for none.
        pub domainname: String [level 6] [json "Domainname"],
        /// The container's seccomp filter.
        pub seccomp: Seccomp [level 6] [json "Privileges" from render_privileges],
        /// Whether processes in the container may gain privileges on exec, as `sudo` does.
        pub new_privileges: bool [level 6] [json "NewPrivileges"],
        /// The container's AppArmor profile: empty for the default, `unconfined`, or one that is loaded on the node.
        pub apparmor: String [level 7] [json "AppArmorProfile" by apparmor_profile],
        /// Whether the container has all capabilities and devices of its node, and is not confined.
        pub privileged: bool [level 7] [json "Privileged"],
        /// Whether the container shares its node's PID namespace.
        pub host_pid: bool [level 7] [json "HostPID"],
        /// Whether the container shares its node's System V IPC objects, message queues and `/dev/shm`.
        pub host_ipc: bool [level 7] [json "HostIPC"],
        /// Secrets as files in the container.
        pub secrets: Vec<FileReference> [level 6] [json "Secrets" by secret_files],
        /// Configs as files in the container.
        pub configs: Vec<FileReference> [level 6] [json "Configs" by config_files],
        /// The destination of the container's output.
        pub log: LogDriver [json elsewhere],
        /// Whether this is a standalone container rather than part of a service. It joins attachable networks only.
        pub standalone: bool [json elsewhere],
        /// Whether the container's output is held back for up to ten seconds, until the first client attaches. That
        /// client receives all of it, however slowly it reads.
        pub awaits_listener: bool [json elsewhere],
        /// Whether the container uses host networking, which `inspect` shows among the networks.
        pub host_network: bool [level 6] [json elsewhere],
        /// The socket that the container gets when it mounts the Docker socket. `inspect` shows the label that
        /// requests it.
        pub api: ApiSocket [level 6] [wire api_admin, api_role] [json elsewhere],
        /// Whether the `api` socket also replaces any other mounted file named `docker.sock`, such as rswarm's own.
        pub replaces_any_socket: bool [level 7] [json elsewhere],
        /// The namespaces that the role of the `api` socket covers; empty for all. Set by admission.
        pub api_namespaces: Vec<String> [level 7] [json elsewhere],
        /// Whether the node refuses to mount a named volume whose driver options differ from the mount's, or another
        /// container's anonymous volume. Set by admission if the deployer has no host access.
        pub restricts_volumes: bool [level 7] [json elsewhere],
        /// Mounts of the task's scratch volumes.
        pub scratch: Vec<ScratchMount> [level 7] [json "Scratch"],
        /// Maps a mount's target to the subpath of its source to mount, like Kubernetes' `subPath`.
        pub subpaths: BTreeMap<String, String> [level 7] [json "Subpaths"],
        /// Read-only directories that hide the image's files, and contain only what is mounted in them.
        pub content_directories: Vec<String> [level 7] [json "ContentDirectories"],
        /// Environment variables whose values come from task fields (Kubernetes' downward API), by name.
        pub field_env: BTreeMap<String, TaskField> [level 7] [json "FieldEnv"],
        /// Files whose contents come from task fields (Kubernetes' downward API).
        pub field_files: Vec<FieldFile> [level 7] [json "FieldFiles"],
        /// Whether `$(NAME)` is expanded in environment values, arguments and subpaths. If so, `{{` in environment
        /// values does not start a template.
        pub expands_variables: bool [level 7] [json "ExpandVariables"],
        /// Hooks that must succeed, in order, before the container counts as running.
        pub post_start: Vec<LifecycleHook> [level 7] [json "PostStart"],
        /// Hooks that run before the stop signal, within the grace period.
        pub pre_stop: Vec<LifecycleHook> [level 7] [json "PreStop"],
        /// A probe that must succeed once, within its retries, before health and readiness are checked.
        pub startup_probe: Option<Readiness> [level 7] [json "StartupProbe"],
        /// Whether the container counts as healthy before its first health check.
        pub liveness_only: bool [level 7] [json "LivenessOnly"],
        /// A supplementary group that owns scratch volumes, secrets, configs and empty volumes.
        pub fs_group: Option<u32> [level 7] [json "FSGroup" by render_group],
        /// The primary group, which replaces that of the user.
        pub run_as_group: Option<u32> [level 7] [json "RunAsGroup" by render_group],
        /// Whether the container fails to start if its user is root.
        pub run_as_non_root: bool [level 7] [json "RunAsNonRoot"],
        /// Time from the container's start to its first readiness probe.
        pub ready_delay: Duration [level 7] [wire ready_delay_ns] [json "ReadyDelay"],
        /// The size of the writable layer beyond which the container is stopped. It is polled, and needs no disk quotas.
        pub ephemeral_bytes: Option<u64> [level 7] [json "EphemeralBytes"],
        /// The sources of bind mounts that the node creates as directories if they are missing.
        pub created_sources: Vec<String> [level 7] [json "CreatedSources"],
        /// Whether the task has one address, like a pod. Probes and hooks connect to its first address instead of the
        /// loopback device, and connections to its other addresses arrive there.
        pub one_address: bool [level 8] [json "OneAddress"],
        /// The ports that are probed on the loopback device in spite of `one_address`.
        pub loopback_ports: Vec<u16> [level 8] [json "LoopbackPorts"],
        /// Whether the container gets variables for the Kubernetes Services that its namespace has when it is created.
        pub service_links: bool [level 8] [json "ServiceLinks"],
        /// Whether each new task asks the registry which image has the tag now.
        pub follows_tag: bool [level 8] [json "FollowTag"],
        /// Whether every user may write to a volume that is still empty.
        pub opens_empty_volumes: bool [level 8] [json "OpenEmptyVolumes"],
    }
}

impl RuntimeOptions {
    /// The value of `apparmor` for a container without a profile.
    pub const UNCONFINED: &str = "unconfined";

    /// All secrets and configs, with their kinds.
    pub fn file_references(&self) -> impl Iterator<Item = (FileObjectKind, &FileReference)> {
        let secrets = self.secrets.iter().map(|file| (FileObjectKind::Secret, file));
        secrets.chain(self.configs.iter().map(|file| (FileObjectKind::Config, file)))
    }

    /// All secrets and configs, as mutable references.
    pub fn file_references_mut(&mut self) -> impl Iterator<Item = (FileObjectKind, &mut FileReference)> {
        let secrets = self.secrets.iter_mut().map(|file| (FileObjectKind::Secret, file));
        secrets.chain(self.configs.iter_mut().map(|file| (FileObjectKind::Config, file)))
    }

    /// The container paths of `scratch`, `content_directories` and `field_files`, which are mounted in addition to the
    /// ordinary mounts.
    pub fn extra_mount_targets(&self) -> impl Iterator<Item = &String> {
        let scratch = self.scratch.iter().map(|mount| &mount.target);
        scratch.chain(&self.content_directories).chain(self.field_files.iter().map(|file| &file.target))
    }

    /// The environment variables of all lifecycle hooks.
    pub fn hook_env(&self) -> impl Iterator<Item = &super::EnvVar> {
        self.post_start.iter().chain(&self.pre_stop).flat_map(|hook| &hook.env)
    }

    /// Whether a running container with these options can be updated in place to `other`.
    pub fn can_update_in_place_to(&self, other: &Self) -> bool {
        let can_update = |old_files: &[FileReference], new_files: &[FileReference]| {
            old_files.len() == new_files.len()
                && old_files.iter().zip(new_files).all(|(this, that)| this.can_update_in_place_to(that))
        };
        let secrets = other.secrets.clone();
        let configs = other.configs.clone();
        can_update(&self.secrets, &secrets)
            && can_update(&self.configs, &configs)
            && Self { secrets, configs, ..self.clone() } == *other
    }

    /// `host-gateway` entries require a higher feature level than other entries of `/etc/hosts`.
    fn feature_level_for_hosts(&self) -> u32 {
        if self.hosts.iter().any(|(_, at)| *at == HOST_GATEWAY_ADDR) { 6 } else { 0 }
    }
}

declare! {
    /// The user namespace of a container.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum Userns [level 3] {
        /// The host's user namespace: the container's root is the node's root, with fewer privileges.
        #[default]
        Host = "host" [level 0],
        /// A separate user namespace, with an ID range that the node chooses. The container's root is unprivileged on
        /// the host.
        Auto = "auto",
    }
}

declare! {
    /// The seccomp filter of a container.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub enum Seccomp [level 6] {
        /// Docker's default filter, plus the system calls that the container's capabilities allow.
        #[default]
        Default [level 0],
        /// No seccomp filter.
        Unconfined,
        /// A custom filter, in the format of Docker's seccomp profiles.
        Custom(text: String),
    }
}

impl Seccomp {
    /// Maximum size of a seccomp profile, in bytes. It is stored with each version of a service.
    pub const TEXT_MAX: usize = 64 << 10;
}

declare! {
    /// How a container resolves names outside the cluster. Names in the cluster are always resolved.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct DnsConfig [level 3] [json "DNSConfig"] {
        /// DNS servers, queried in this order instead of the node's own.
        pub servers: Vec<IpAddr> [json "Nameservers"],
        /// Search domains.
        pub search: Vec<String> [json "Search"],
        /// Options as in `resolv.conf`.
        pub options: Vec<String> [json "Options"],
    }
}

declare! {
    /// A process resource limit (rlimit).
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Ulimit [level 3] [wire Ulimit] {
        /// The limit in force.
        pub soft: u64,
        /// The highest value to which the process may raise the soft limit; can be [`Ulimit::UNLIMITED`].
        pub hard: u64,
    }
}

impl Ulimit {
    /// No limit.
    pub const UNLIMITED: u64 = u64::MAX;
    /// The known names of limits.
    pub const NAMES: [&str; 15] = [
        "core",
        "cpu",
        "data",
        "fsize",
        "locks",
        "memlock",
        "msgqueue",
        "nice",
        "nofile",
        "nproc",
        "rss",
        "rtprio",
        "rttime",
        "sigpending",
        "stack",
    ];
}

declare! {
    /// A device of the node in a container, given by its path or by its name in the node's CDI files.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Device [level 3] [wire Device] [json "DeviceMapping"] {
        /// Absolute path on the node, or `KIND=NAME` for a CDI device.
        pub source: String [json always "PathOnHost"],
        /// Absolute path in the container; empty for a CDI device.
        pub target: String [json "PathInContainer"],
        /// Permitted access: some of `r`, `w` and `m`; empty for a CDI device.
        pub access: String [json "CgroupPermissions"],
    }
}

impl Device {
    /// Whether the device is specified by its Container Device Interface (CDI) name, so that the CDI spec files define
    /// everything else.
    pub fn is_cdi(&self) -> bool {
        !self.source.starts_with('/')
    }

    /// A device specified by its CDI name.
    pub fn from_cdi_name(name: impl Into<String>) -> Self {
        Self { source: name.into(), target: String::new(), access: String::new() }
    }
}

/// The kind and name in `vendor.com/class=name`, by the rules of the Container Device Interface.
pub fn parse_cdi_name(text: &str) -> Option<(&str, &str)> {
    let (kind, name) = text.split_once('=')?;
    let (vendor, class) = kind.split_once('/')?;
    let is_valid = |text: &str, extra_chars: &str, is_valid_start: fn(&char) -> bool| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || extra_chars.contains(c);
        text.len() <= 128
            && text.chars().next().is_some_and(|c| is_valid_start(&c))
            && text.chars().all(is_allowed)
    };
    let is_valid = is_valid(vendor, "_-.", char::is_ascii_alphabetic)
        && is_valid(class, "_-", char::is_ascii_alphabetic)
        && is_valid(name, "_-.:", char::is_ascii_alphanumeric);
    is_valid.then_some((kind, name))
}

declare! {
    /// The destination of a container's output.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct LogDriver [level 3] [wire LogDriver, unless default] [json "Driver"] {
        /// `local`, `journald` or `none`; `None` means `local`.
        pub name: Option<String> [json "Name"],
        /// The driver's options, by name.
        pub options: BTreeMap<String, String> [json "Options"],
    }
}

/// The known log drivers. `json-file` is Docker's name for its default, and means `local`.
pub const LOG_DRIVERS: [&str; 4] = ["local", "json-file", "journald", "none"];

/// Whether a sysctl is namespaced, so that changing it affects only the container.
pub fn is_namespaced(sysctl: &str) -> bool {
    const NAMESPACED_SYSCTLS: [&str; 9] = [
        "kernel.domainname",
        "kernel.msgmax",
        "kernel.msgmnb",
        "kernel.msgmni",
        "kernel.sem",
        "kernel.shmall",
        "kernel.shmmax",
        "kernel.shmmni",
        "kernel.shm_rmid_forced",
    ];
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
    let has_empty_component = sysctl.split(['.', '/']).any(str::is_empty);
    let is_per_namespace = NAMESPACED_SYSCTLS.contains(&sysctl)
        || sysctl.starts_with("net.")
        || sysctl.starts_with("fs.mqueue.");
    is_per_namespace && !has_empty_component && sysctl.chars().all(is_allowed)
}

impl LogDriver {
    /// The options with lists of variables and labels to attach to each log line.
    pub const ATTRIBUTE_OPTIONS: [&str; 2] = ["env", "labels"];

    /// Whether any of [`Self::ATTRIBUTE_OPTIONS`] is set.
    pub fn has_attributes(&self) -> bool {
        Self::ATTRIBUTE_OPTIONS.iter().any(|option| self.options.contains_key(*option))
    }
}

impl super::ContainerSpec {
    /// Removes the subpaths of mounts that no longer exist.
    pub fn remove_unused_subpaths(&mut self) {
        let mut subpaths = std::mem::take(&mut self.options.subpaths);
        subpaths.retain(|target, _| self.has_mount_at(target));
        self.options.subpaths = subpaths;
    }

    /// Whether a mount or a scratch volume has this target.
    pub fn has_mount_at(&self, target: &str) -> bool {
        self.mounts.iter().any(|mount| mount.target() == target)
            || self.options.scratch.iter().any(|mount| mount.target == target)
    }

    /// The labels and variables that the log options attach to each line. A variable overrides a label.
    pub fn log_attributes(&self) -> BTreeMap<&str, &str> {
        let names = |option| self.options.log.options.get(option).into_iter().flat_map(|it| it.split(','));
        let labels = names("labels").filter_map(|name| Some((name, self.labels.get(name)?.as_str())));
        let variable = |name| Some((name, self.env.iter().rfind(|it| it.name == name)?.value.as_str()));
        labels.chain(names("env").filter_map(variable)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{is_namespaced, parse_cdi_name};

    #[test]
    fn a_device_has_a_vendor_a_class_and_a_name() {
        assert_eq!(parse_cdi_name("nvidia.com/gpu=0"), Some(("nvidia.com/gpu", "0")));
        assert_eq!(parse_cdi_name("vendor/a-class=GPU-8932f9:1"), Some(("vendor/a-class", "GPU-8932f9:1")));
        for bad in ["", "/dev/null", "nvidia.com=0", "a/b/c=0", "a/b=", "a/b=/x", "1a/b=x", "a/b=x y"] {
            assert_eq!(parse_cdi_name(bad), None, "{bad}");
        }
    }

    #[test]
    fn only_namespaced_sysctls_are_allowed() {
        for own in
            ["net.core.somaxconn", "net.ipv4.conf.eth0/1.rp_filter", "kernel.shmmax", "fs.mqueue.msg_max"]
        {
            assert!(is_namespaced(own), "{own}");
        }
        for alien in
            ["vm.swappiness", "kernel.panic", "net", "net..core", "net.../../kernel.panic", "fs.file-max"]
        {
            assert!(!is_namespaced(alien), "{alien}");
        }
    }
}
