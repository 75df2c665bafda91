//! Finds the settings in a spec that give access to the host.

use super::{HostAccess, volumes};
use crate::model::{
    ContainerSpec, HealthTest, Mount, Probe, Propagation, RuntimeOptions, Seccomp, ServiceSpec, TaskSpec,
};
use crate::state::State;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

/// The capabilities that every container has, and that a spec may add back after dropping all. `MKNOD` is a default only
/// on nodes whose cgroups restrict devices.
const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// Container labels become OCI annotations, and runtimes take instructions from those with these prefixes.
const RUNTIME_ANNOTATIONS: [&str; 7] = [
    "dev.gvisor.",
    "io.katacontainers.",
    "io.kubernetes.cri",
    "module.wasm.",
    "org.criu.",
    "org.systemd.",
    "run.oci.",
];
/// Paths that the runtime relies on while it confines the container (CVE-2019-16884, CVE-2024-21626).
const RUNTIME_PATHS: [&str; 5] = ["/proc", "/sys", "/dev/console", "/dev/null", "/dev/pts"];
const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// The ports of SSH, DNS, NFS, Docker and rswarm. A task could impersonate these servers. The `hosts` quota
/// covers the ports of gateways.
const HOST_PORTS: [u16; 7] = [22, 53, 111, 2049, 2375, 2376, 2377];
/// The address at which containers reach the cluster's DNS server.
const EMBEDDED_DNS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// One use of host access.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) kind: HostAccess,
    /// How error messages introduce the value, such as `the capability`.
    pub(super) noun: &'static str,
    pub(super) value: String,
}

impl Setting {
    pub(super) fn new(kind: HostAccess, noun: &'static str, value: impl Display) -> Self {
        Self { kind, noun, value: value.to_string() }
    }
}

/// Whether a ulimit lets processes take precedence over those of the node.
pub fn raises_priority(ulimit: &str) -> bool {
    matches!(ulimit, "nice" | "rtprio")
}

pub(super) fn service_host_access(state: &State, spec: &ServiceSpec) -> Vec<Setting> {
    let ports = spec.endpoint.ports.iter().filter_map(|port| port.published);
    let reserved = ports.filter(|port| is_reserved_port(state, *port));
    let mut settings = task_host_access(&spec.task);
    settings.extend(reserved.map(|port| Setting::new(HostAccess::HostPort, "the published port", port)));
    settings
}

pub(super) fn task_host_access(task: &TaskSpec) -> Vec<Setting> {
    let mut settings = Vec::new();
    for container in &task.containers {
        settings.extend(container.mounts.iter().filter_map(|mount| mount_host_access(container, mount)));
        settings.extend(options_host_access(&container.options));
        settings.extend(container_host_access(container));
    }
    let tolerations = task.placement.tolerations.iter();
    settings.extend(tolerations.map(|it| Setting::new(HostAccess::Toleration, "the toleration", it)));
    settings
}

fn mount_host_access(container: &ContainerSpec, mount: &Mount) -> Option<Setting> {
    match mount {
        Mount::Bind { source, target, read_only, propagation, scope: _ } => {
            let is_socket = mount.is_docker_socket() || mount.is_rswarm_socket();
            let is_harmless = is_socket && container.replaces_socket_mount(mount)
                || *read_only && TIME_ZONE_FILES.contains(&source.as_str());
            let kind = if mount.is_docker_socket() { HostAccess::NodeSocket } else { HostAccess::BindMount };
            (!is_harmless
                || container.options.created_sources.contains(source)
                || container.options.subpaths.contains_key(target)
                || *propagation != Propagation::Private)
                .then(|| Setting::new(kind, "a bind mount of", source))
        }
        Mount::Volume { source, target, spec, read_only: _, no_copy: _, scope: _, upload: _ } => {
            volumes::classify(if source.is_empty() { target } else { source }, spec)
        }
        Mount::Tmpfs { target: _, size_bytes: _, mode: _, exec: _, uid: _, gid: _ } => None,
    }
}

fn options_host_access(options: &RuntimeOptions) -> impl Iterator<Item = Setting> {
    use HostAccess::*;
    let switches = [
        (options.privileged, Privileged, "privileged"),
        (options.host_network, HostNetwork, "network=host"),
        (options.host_pid, HostPid, "pid=host"),
        (options.host_ipc, HostIpc, "ipc=host"),
        (options.seccomp != Seccomp::Default, SecurityOption, "seccomp"),
        (!options.apparmor.is_empty(), SecurityOption, "apparmor"),
        (options.new_privileges, SecurityOption, "no-new-privileges=false"),
    ];
    let switches =
        switches.into_iter().filter(|it| it.0).map(|(_, kind, name)| Setting::new(kind, "the option", name));
    let capabilities = options.cap_add.iter().filter(|it| !DEFAULT_CAPABILITIES.contains(&it.as_str()));
    let ulimits = options.ulimits.iter().filter(|(name, it)| raises_priority(name) && it.hard > 0);
    let oom_score = Some(options.oom_score_adj).filter(|score| *score < 0);
    let log_driver =
        options.log.name.iter().filter(|it| !matches!(it.as_str(), "local" | "json-file" | "none"));
    let dns_servers = options.dns.servers.iter().filter(|it| is_node_local(**it));
    switches
        .chain(capabilities.map(|name| Setting::new(Capability, "the capability", name)))
        .chain(options.devices.iter().map(|device| Setting::new(Device, "the device", &device.source)))
        .chain(
            ulimits
                .map(|(name, it)| Setting::new(ProcessPriority, "the ulimit", format!("{name}={}", it.hard))),
        )
        .chain(oom_score.map(|score| Setting::new(ProcessPriority, "the OOM score", score)))
        .chain(log_driver.map(|name| Setting::new(Journal, "the log driver", name)))
        .chain(dns_servers.map(|address| Setting::new(HostAddress, "the DNS server", address)))
}

fn container_host_access(container: &ContainerSpec) -> impl Iterator<Item = Setting> {
    let is_annotation = |key: &&String| RUNTIME_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix));
    let files = container.options.file_references().map(|(kind, file)| file.path(kind));
    let targets = container.mounts.iter().map(|mount| mount.target().to_owned());
    let hooks = container.options.post_start.iter().chain(&container.options.pre_stop);
    let extra =
        container.options.extra_mount_targets().chain(hooks.clone().map(|hook| &hook.workdir)).cloned();
    let paths = targets.chain(extra).chain(files).chain(container.workdir.clone()).filter(|path| {
        let path = Path::new(path);
        path == Path::new("/dev") || RUNTIME_PATHS.iter().any(|prefix| path.starts_with(prefix))
    });
    let health = match &container.health.test {
        HealthTest::Probe(probe) => Some(probe),
        HealthTest::Image | HealthTest::None => None,
    };
    let probes = container.readiness.iter().chain(&container.options.startup_probe).map(|it| &it.probe);
    let probes = probes.chain(health).chain(hooks.filter_map(|hook| hook.action.as_ref()));
    let labels = container.labels.keys().filter(is_annotation);
    labels
        .map(|key| Setting::new(HostAccess::SecurityOption, "the container label", key))
        .chain(paths.map(|path| Setting::new(HostAccess::SecurityOption, "the container path", path)))
        .chain(probes.filter_map(probe_host_access))
}

fn probe_host_access(probe: &Probe) -> Option<Setting> {
    match probe {
        // Probes need no host access: they run in the container, or connect to its loopback interface.
        Probe::Command(_) | Probe::Shell(_) | Probe::Http(_) | Probe::Tcp(_) | Probe::Grpc(_) => None,
    }
}

fn is_node_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(it) => {
            it != EMBEDDED_DNS && (it.is_loopback() || it.is_link_local() || it.is_unspecified())
        }
        IpAddr::V6(it) => it.is_loopback() || it.is_unicast_link_local() || it.is_unspecified(),
    }
}

fn is_reserved_port(state: &State, port: u16) -> bool {
    let Some(settings) = state.cluster().map(|cluster| &cluster.settings) else { return false };
    let api_port = settings.access.api_addr.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    HOST_PORTS.contains(&port) || api_port == Some(port)
}
