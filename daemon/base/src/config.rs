//! The daemon's configuration: flags, and `/etc/rswarm/rswarm.toml` for settings that no flag overrides.

mod egress_target;
mod file;
mod group_socket;

pub use egress_target::EgressTarget;
pub use file::{ConfigKey, Otlp, Registry, documented_tables};
pub use group_socket::GroupSocket;

use anyhow::{Context, Result};
use file::File;
use rswarm_containers::cdi;
use rswarm_containers::executor::UserIds;
use rswarm_control::model::{GenericResources, Labels, parse_node_resources};
use rswarm_control::rules::accounts::parse_api_addr;
use rswarm_control::rules::disk::Thresholds;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// The port of all traffic between nodes: TCP for control, UDP for the overlay.
pub const PORT: u16 = 2377;

/// Run a node in the foreground
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Flags {
    /// Directory for the node's identity, Raft log, images and containers
    #[arg(long, env = "RSWARM_STATE_DIR")]
    pub state_dir: Option<PathBuf>,
    /// Directory for runtime files, which need not survive a reboot
    #[arg(long, env = "RSWARM_RUN_DIR")]
    pub run_dir: Option<PathBuf>,
    /// Parent cgroup for containers
    #[arg(long)]
    pub cgroup_parent: Option<String>,
    /// Default listen address, unless `init` or `join` sets another
    #[arg(long, value_name = "IP:PORT")]
    pub listen_addr: Option<SocketAddr>,
    /// Address to serve Prometheus metrics on (disabled by default)
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_addr: Option<SocketAddr>,
    /// Always use the longest Raft timeouts, instead of adapting them to the network
    #[arg(long)]
    pub patient: bool,
    /// OCI runtime for containers: the absolute path of runc, crun or youki
    #[arg(long, value_name = "PATH")]
    pub runtime: Option<PathBuf>,
    /// Configuration file
    #[arg(long, default_value = "/etc/rswarm/rswarm.toml")]
    pub config: PathBuf,
}

/// The TCP listener for remote Docker clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DockerPort {
    /// The address to listen on.
    pub addr: SocketAddr,
    /// The CA certificates (PEM) that verify client certificates.
    pub ca: PathBuf,
    /// The server certificate (PEM).
    pub cert: PathBuf,
    /// The private key of the server certificate (PEM).
    pub key: PathBuf,
}

/// The daemon's resolved configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory of the node's identity, log, images and containers.
    pub state_dir: PathBuf,
    /// The directory for runtime files, which need not survive a reboot.
    pub run_dir: PathBuf,
    /// The API's unix socket.
    pub socket: PathBuf,
    /// The parent cgroup for containers.
    pub cgroup_parent: String,
    /// Whether a flag or the file sets `cgroup_parent`. If not, a cgroup delegated by systemd is used.
    pub is_cgroup_parent_explicit: bool,
    /// The default listen address for `rswarm init` and `rswarm join`.
    pub listen_addr: SocketAddr,
    /// The unauthenticated metrics listener. If `None`, metrics are only served on the Docker socket.
    pub metrics_addr: Option<SocketAddr>,
    /// Whether to use longer Raft timeouts: two heartbeats per second, and elections after 1.5
    /// to 3 s.
    pub uses_wan_timeouts: bool,
    /// The host ID range for containers with their own user namespace.
    pub user_ids: UserIds,
    /// The OCI runtime that creates containers. If `None`, the shims use the built-in runtime.
    pub runtime: Option<PathBuf>,
    /// The directories of CDI files, which define devices. A later directory overrides an earlier one.
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// Directories with the same files on all nodes. Bind mounts below them do not pin a task to this node.
    pub shared_paths: Vec<PathBuf>,
    /// The listener for remote Docker clients, if enabled.
    pub docker_port: Option<DockerPort>,
    /// Overrides the cluster-wide `api-addr`, on which managers serve users and API tokens. Already validated with
    /// [`parse_api_addr`].
    pub api_addr: Option<String>,
    /// The file to which a manager appends the audit log.
    pub audit_file: Option<PathBuf>,
    /// An optional second API socket, which gives the members of a Unix group a restricted role.
    pub group_socket: Option<GroupSocket>,
    /// Registries that are used without TLS, as "host:port".
    pub insecure_registries: Vec<String>,
    /// The labels that constraints read as `engine.labels.KEY`.
    pub labels: Labels,
    /// The generic resources that this machine offers to tasks.
    pub generic_resources: GenericResources,
    /// Per-registry settings, by "host" or "host:port".
    pub registries: BTreeMap<String, Registry>,
    /// The OpenTelemetry collector. If `None`, nothing is exported.
    pub otlp: Option<Otlp>,
    /// Where the egress probe sends its packet.
    pub egress_target: EgressTarget,
    /// The disk usage thresholds at which images are garbage collected and the node stops getting new tasks.
    pub disk_thresholds: Thresholds,
    /// How long the logs of removed tasks are kept.
    pub log_retention: std::time::Duration,
    /// The size budget of those logs.
    pub log_retention_bytes: u64,
    /// The size budget of the build cache. If `None`, it depends on the disk.
    pub build_cache_bytes_max: Option<u64>,
    /// The default memory limit of a build step.
    pub build_memory_bytes: u64,
    /// Warnings about keys in the file that have no effect any more.
    pub obsolete_key_warnings: Vec<String>,
}

impl Config {
    /// Loads the configuration that `rswarm daemon` would use in this environment if started without flags.
    pub fn without_flags() -> Result<Self> {
        use clap::{Args as _, FromArgMatches as _};
        let matches = Flags::augment_args(clap::Command::new("daemon")).try_get_matches_from(["daemon"])?;
        Self::new(Flags::from_arg_matches(&matches)?, None)
    }

    /// Combines flags, file and defaults. A missing file is treated as empty.
    pub fn new(flags: Flags, socket: Option<PathBuf>) -> Result<Self> {
        let file = read(&flags.config)?;
        let path = flags.config.display().to_string();
        let unusable = || format!("invalid configuration file {path}");
        let docker_port = docker_port(&file).with_context(unusable)?;
        parse_api_addr(file.api_addr.as_deref().unwrap_or_default(), Ipv4Addr::UNSPECIFIED.into())
            .with_context(unusable)?;
        let socket_dir = socket.as_deref().and_then(Path::parent).map(Path::to_path_buf);
        let run_dir = flags.run_dir.or(file.run_dir).or(socket_dir).unwrap_or_else(|| "/run/rswarm".into());
        let socket = socket.unwrap_or_else(|| run_dir.join("rswarm.sock"));
        let obsolete_keys = [
            file.trunk_port.map(|_| ("trunk-port", "all container traffic uses UDP")),
            file.socket.filter(|path| *path != socket).map(|_| ("socket", "use --socket or RSWARM_SOCKET")),
        ];
        Ok(Self {
            state_dir: flags.state_dir.or(file.state_dir).unwrap_or_else(|| "/var/lib/rswarm".into()),
            socket,
            run_dir,
            is_cgroup_parent_explicit: flags.cgroup_parent.is_some() || file.cgroup_parent.is_some(),
            cgroup_parent: cgroup_parent(flags.cgroup_parent.or(file.cgroup_parent))?,
            listen_addr: flags
                .listen_addr
                .or(file.listen_addr)
                .unwrap_or_else(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT))),
            metrics_addr: flags.metrics_addr.or(file.metrics_addr),
            uses_wan_timeouts: flags.patient || file.patient,
            user_ids: file
                .user_ids
                .map_or(Ok(UserIds::default()), |text| text.parse())
                .map_err(|error| anyhow::anyhow!("user-ids: {error}"))
                .with_context(unusable)?,
            runtime: flags.runtime.or(file.runtime),
            cdi_spec_dirs: file
                .cdi_spec_dirs
                .unwrap_or_else(|| cdi::DEFAULT_SPEC_DIRS.map(PathBuf::from).to_vec()),
            shared_paths: absolute_paths(file.shared_paths.unwrap_or_default()).with_context(unusable)?,
            docker_port,
            api_addr: file.api_addr,
            group_socket: file.group_socket.map(GroupSocket::new).transpose().with_context(unusable)?,
            audit_file: file.audit_file,
            insecure_registries: file.insecure_registries,
            labels: labels(&file.labels).with_context(unusable)?,
            generic_resources: parse_node_resources(&file.generic_resources).with_context(unusable)?,
            registries: file.registry,
            otlp: file.otlp,
            egress_target: egress_target(file.egress_target).with_context(unusable)?,
            disk_thresholds: Thresholds {
                image_gc: validate_percent("image-gc-threshold", file.image_gc_threshold)
                    .with_context(unusable)?,
                pressure: validate_percent("disk-pressure-threshold", file.disk_pressure_threshold)
                    .with_context(unusable)?,
            },
            log_retention: rswarm_formats::short::parse_duration(
                file.log_retention.as_deref().unwrap_or("168h"),
            )
            .map_err(|error| anyhow::anyhow!("log-retention: {error}"))
            .with_context(unusable)?,
            log_retention_bytes: parse_size("log-retention-size", file.log_retention_size)
                .with_context(unusable)?
                .unwrap_or(1 << 30),
            build_cache_bytes_max: parse_size("build-cache-size", file.build_cache_size)
                .with_context(unusable)?,
            build_memory_bytes: build_memory_bytes(file.build_memory).with_context(unusable)?,
            obsolete_key_warnings: obsolete_keys
                .iter()
                .flatten()
                .map(|(key, hint)| format!("{key} in {path} is obsolete and has no effect: {hint}"))
                .collect(),
        })
    }
}

/// The egress probe's target. The environment variable overrides the configuration file.
fn egress_target(configured: Option<String>) -> Result<EgressTarget> {
    let text = std::env::var("RSWARM_EGRESS_TARGET").ok().or(configured).unwrap_or_default();
    text.parse().context("invalid egress-target")
}

fn parse_size(key: &str, text: Option<String>) -> Result<Option<u64>> {
    let bytes = text.map(|text| rswarm_formats::short::parse_bytes(&text)).transpose();
    bytes.map_err(|error| anyhow::anyhow!("{key}: {error}"))
}

fn build_memory_bytes(configured: Option<String>) -> Result<u64> {
    let default = || (crate::machine_load::memory_total_and_used().0 / 2).max(512 << 20);
    let bytes = parse_size("build-memory", configured)?.unwrap_or_else(default);
    anyhow::ensure!(bytes >= 6 << 20, "build-memory must be at least 6m");
    Ok(bytes)
}

fn validate_percent(key: &str, value: Option<u8>) -> Result<Option<u8>> {
    anyhow::ensure!(
        value.is_none_or(|percent| (1..=100).contains(&percent)),
        "{key} must be a percentage from 1 to 100"
    );
    Ok(value)
}

/// Builds the settings of the `docker-addr` listener. Its clients have full access, so mutual TLS is mandatory.
fn docker_port(file: &File) -> Result<Option<DockerPort>> {
    let Some(addr) = file.docker_addr else { return Ok(None) };
    let require_path = |key: &str, path: &Option<PathBuf>| {
        path.clone().with_context(|| format!("docker-addr needs {key}: client certificates are required"))
    };
    Ok(Some(DockerPort {
        addr,
        ca: require_path("docker-tls-ca", &file.docker_tls_ca)?,
        cert: require_path("docker-tls-cert", &file.docker_tls_cert)?,
        key: require_path("docker-tls-key", &file.docker_tls_key)?,
    }))
}

/// Parses `KEY=VALUE` labels. Each key may appear only once.
fn labels(texts: &[String]) -> Result<Labels> {
    let mut labels = Labels::new();
    for text in texts {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        let is_valid =
            !key.is_empty() && key.len() <= 255 && !key.chars().any(|c| c.is_whitespace() || c.is_control());
        anyhow::ensure!(is_valid, "label `{text}`: expected KEY=VALUE, with no spaces in the key");
        anyhow::ensure!(labels.insert(key.into(), value.into()).is_none(), "label `{key}` is given twice");
    }
    Ok(labels)
}

/// Normalizes the path, which is relative to the cgroup root: `/rswarm` and `rswarm` are the same cgroup.
fn cgroup_parent(value: Option<String>) -> Result<String> {
    let value = value.unwrap_or_else(|| "rswarm".into());
    let path = value.trim_matches('/');
    let is_valid = !path.is_empty() && path.split('/').all(|part| !matches!(part, "" | "." | ".."));
    anyhow::ensure!(is_valid, "`{value}` is not a cgroup path below the root, for example rswarm or lab/n1");
    Ok(path.to_owned())
}

fn read(path: &Path) -> Result<File> {
    match std::fs::read_to_string(path) {
        Ok(text) => {
            toml::from_str(&text).with_context(|| format!("invalid configuration file {}", path.display()))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(File::default()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// The address that other nodes use to reach this node. `configured` is an IP address, an `ip:port` or an interface name;
/// if it is empty, the machine's only address is used.
pub fn advertise_addr(configured: &str, port: u16) -> Result<SocketAddr> {
    if let Ok(addr) = configured.parse::<SocketAddr>() {
        return require_specific_ip(addr);
    }
    if let Ok(ip) = configured.trim_matches(['[', ']']).parse::<IpAddr>() {
        return require_specific_ip(SocketAddr::new(ip, port));
    }
    let addresses = interface_addresses()?;
    let (name, port) = match configured.rsplit_once(':') {
        Some((name, text)) => (name, text.parse().with_context(|| format!("`{text}` is not a port"))?),
        None => (configured, port),
    };
    if !name.is_empty() {
        let found = addresses.iter().find(|(interface, _)| interface == name);
        let (_, ip) = found.with_context(|| {
            format!(
                "`{name}` is neither an address nor an interface of this machine; it has {}",
                format_addresses(&addresses)
            )
        })?;
        return Ok(SocketAddr::new(*ip, port));
    }
    // IPv6 is only chosen on a machine without IPv4.
    let has_ipv4 = addresses.iter().any(|(_, ip)| ip.is_ipv4());
    let addresses: Vec<_> = addresses.into_iter().filter(|(_, ip)| ip.is_ipv4() == has_ipv4).collect();
    match addresses.as_slice() {
        [(_, ip)] => Ok(SocketAddr::new(*ip, port)),
        [] => anyhow::bail!(
            "this machine has only a loopback address; specify an address with --advertise-addr"
        ),
        _ => anyhow::bail!(
            "could not choose an address to advertise: this machine has {}; choose one with --advertise-addr",
            format_addresses(&addresses)
        ),
    }
}

fn require_specific_ip(addr: SocketAddr) -> Result<SocketAddr> {
    anyhow::ensure!(
        !addr.ip().is_unspecified(),
        "cannot advertise {}: other nodes need an address that they can reach",
        addr.ip()
    );
    anyhow::ensure!(addr.port() != 0, "cannot advertise port 0");
    anyhow::ensure!(
        !matches!(addr.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local()),
        "cannot advertise the link-local address {}: use a global or unique local (fd00::/8) one",
        addr.ip()
    );
    Ok(SocketAddr::new(addr.ip().to_canonical(), addr.port()))
}

fn format_addresses(addresses: &[(String, IpAddr)]) -> String {
    let entries: Vec<String> = addresses.iter().map(|(name, ip)| format!("{ip} ({name})")).collect();
    if entries.is_empty() { "only loopback".into() } else { entries.join(", ") }
}

/// This machine's addresses and their interfaces, IPv4 first. Excludes loopback and link-local addresses, and
/// interfaces created by rswarm.
fn interface_addresses() -> Result<Vec<(String, IpAddr)>> {
    let interfaces = nix::ifaddrs::getifaddrs().context("cannot list this machine's addresses")?;
    let mut addresses: Vec<(String, IpAddr)> = interfaces
        .filter_map(|interface| {
            let address = interface.address?;
            let ipv4 = address.as_sockaddr_in().map(|at| at.ip()).filter(|ip| !ip.is_link_local());
            let ipv6 = address.as_sockaddr_in6().map(|at| at.ip()).filter(|ip| !ip.is_unicast_link_local());
            let ip = ipv4.map(IpAddr::V4).or(ipv6.map(IpAddr::V6))?;
            let is_rswarm_interface = interface.interface_name.starts_with("rsw");
            (!ip.is_loopback() && !is_rswarm_interface).then_some((interface.interface_name, ip))
        })
        .collect();
    addresses.sort_by_key(|(_, ip)| ip.is_ipv6());
    addresses.dedup();
    Ok(addresses)
}

/// Whether `value`, which may lack a port, is the same address as `addr`, an `ip:port`.
pub fn same_address(value: &str, addr: &str) -> bool {
    let Ok(addr) = addr.parse::<SocketAddr>() else { return value == addr };
    advertise_addr(value, addr.port()).is_ok_and(|value| value == addr)
}

fn absolute_paths(paths: Vec<PathBuf>) -> Result<Vec<PathBuf>> {
    match paths.iter().find(|path| !path.is_absolute()) {
        Some(path) => anyhow::bail!("shared-paths: {} is not an absolute path", path.display()),
        None => Ok(paths),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_no_port() {
        assert_eq!(advertise_addr("10.1.2.3", 2377).unwrap(), "10.1.2.3:2377".parse().unwrap());
        assert_eq!(advertise_addr("10.1.2.3:99", 2377).unwrap(), "10.1.2.3:99".parse().unwrap());
    }

    #[test]
    fn addresses_that_nobody_can_reach_are_refused() {
        for bad in ["0.0.0.0", "0.0.0.0:2377", "10.1.2.3:0", "nonsense0", "lo:port"] {
            assert!(advertise_addr(bad, 2377).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_cgroup_path_must_be_below_the_root() {
        assert_eq!(cgroup_parent(Some("/lab/n1".into())).unwrap(), "lab/n1");
        assert_eq!(cgroup_parent(None).unwrap(), "rswarm");
        for bad in ["", "/", "../x", "a//b"] {
            assert!(cgroup_parent(Some(bad.into())).is_err(), "{bad}");
        }
    }

    #[test]
    fn labels_resources_and_the_port_for_docker_come_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let config = |text: &str| {
            let path = dir.path().join("rswarm.toml");
            std::fs::write(&path, text).unwrap();
            let flags = Flags {
                state_dir: None,
                run_dir: None,
                cgroup_parent: None,
                listen_addr: None,
                metrics_addr: None,
                patient: false,
                runtime: None,
                config: path,
            };
            Config::new(flags, None)
        };
        let keys =
            "docker-tls-ca = \"/ca.pem\"\ndocker-tls-cert = \"/cert.pem\"\ndocker-tls-key = \"/key.pem\"";
        assert_eq!(config(keys).unwrap().docker_port, None, "it is closed by default");
        let port = config(&format!("docker-addr = \"192.0.2.1:2376\"\n{keys}")).unwrap().docker_port;
        assert_eq!(port.map(|port| port.addr.port()), Some(2376));
        let error = format!("{:#}", config("docker-addr = \"192.0.2.1:2376\"").unwrap_err());
        assert!(error.contains("docker-addr needs docker-tls-ca"), "{error}");
        let otlp = config("[otlp]\nendpoint = \"http://collector:4318\"").unwrap().otlp;
        assert_eq!(otlp.map(|otlp| otlp.endpoint), Some("http://collector:4318".into()));
        assert_eq!(config("").unwrap().otlp, None, "nothing is sent by default");
        assert!(config("socket = '/x.sock'").unwrap().obsolete_key_warnings[0].contains("--socket"));
        assert!(config("trunk-port = 2378").unwrap().obsolete_key_warnings[0].contains("obsolete"));
        assert_eq!(config("image-gc-threshold = 70").unwrap().disk_thresholds.image_gc, Some(70));
        assert!(
            config("disk-pressure-threshold = 0").is_err() && config("image-gc-threshold = 101").is_err()
        );
        let builds = config("build-cache-size = '1g'\nbuild-memory = '64m'").unwrap();
        assert_eq!((builds.build_cache_bytes_max, builds.build_memory_bytes), (Some(1 << 30), 64 << 20));
        assert!(config("build-memory = '0'").is_err() && config("build-cache-size = 'big'").is_err());
        let good = config("labels = [\"rack=r1\", \"fast\"]\ngeneric-resources = [\"gpu=2\", \"nic=eth1\"]")
            .unwrap();
        assert_eq!(good.labels["rack"], "r1");
        assert_eq!(good.labels["fast"], "");
        assert_eq!(good.generic_resources["gpu"].len(), 2);
        for bad in ["labels = [\"=x\"]", "labels = [\"a=1\", \"a=2\"]", "generic-resources = [\"gpu\"]"] {
            let error = format!("{:#}", config(bad).unwrap_err());
            assert!(error.contains("rswarm.toml: "), "{error}");
        }
    }

    #[test]
    fn plain_http_is_known_by_its_former_name_too() {
        for key in ["plain-http", "insecure"] {
            let file: File = toml::from_str(&format!("[registry.\"lan:5000\"]\n{key} = true")).unwrap();
            assert!(file.registry["lan:5000"].plain_http, "{key}");
        }
    }

    #[test]
    fn a_configuration_file_with_an_unknown_key_is_rejected_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rswarm.toml");
        std::fs::write(&path, "statedir = \"/x\"").unwrap();
        let error = format!("{:#}", read(&path).unwrap_err());
        assert!(error.contains("statedir") && error.contains("rswarm.toml"), "{error}");
    }
}
