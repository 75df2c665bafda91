//! `--init`, `--cap-add`, `--ulimit`, `--limit-pids`, …: per-container options, with Docker's names.

use super::flags::{push_unique, update_list};
use super::removals::removal_warnings;
use super::security::SecurityOption;
use crate::Failure;
use crate::output::units::format_memory;
use rswarm_control::model::{
    Bounds, ContainerSpec, Device, IoBound, RuntimeOptions, Seccomp, Swap, TaskSpec, Ulimit, Userns,
};
use rswarm_control::util::huge_pages;
use rswarm_formats::short::{
    self, normalize_capability, parse_bytes, parse_storage_size, parse_swap, parse_userns,
};
use std::fmt::Write as _;
use std::net::IpAddr;

/// Options of `create` and `update` that set one value each, or add to a list.
#[derive(Debug, Default, clap::Args)]
pub struct ContainerOptions {
    /// Run an init as PID 1 that forwards signals and reaps orphaned processes
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    init: Option<bool>,
    /// Allocate a pseudo-TTY
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    tty: Option<bool>,
    /// Keep the container's standard input open, for `rswarm attach`
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    interactive: Option<bool>,
    /// Size of /dev/shm [default: 64m]
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    shm_size: Option<u64>,
    /// OOM score adjustment, from -1000 to 1000 [default: 0]
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    oom_score_adj: Option<i32>,
    /// Container domain name
    #[arg(long, value_name = "DOMAIN")]
    domainname: Option<String>,
    /// User namespace: host shares the node's user IDs, and auto allocates a private range [default: host]
    #[arg(long, value_name = "MODE", value_parser = parse_userns)]
    userns: Option<Userns>,
    /// Add a capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Security option: seccomp=unconfined, seccomp=FILE (a Docker seccomp profile), seccomp=builtin,
    /// apparmor=unconfined, apparmor=NAME, apparmor=builtin, or no-new-privileges=false (lets sudo work)
    #[arg(long = "security-opt", value_name = "OPTION")]
    security: Vec<SecurityOption>,
    /// Logging driver: local, journald or none [default: local]
    #[arg(long, value_name = "DRIVER")]
    log_driver: Option<String>,
    /// Set a logging driver option, for example max-size=10m
    #[arg(long = "log-opt", value_name = "NAME=VALUE", value_parser = short::parse_label)]
    log_opts: Vec<(String, String)>,
    /// Maximum processes and threads per task; 0 for no limit [default: 32768, or half of the node's maximum if that is
    /// less]
    #[arg(long, value_name = "N")]
    limit_pids: Option<u64>,
    /// Swap a task may use in addition to --limit-memory; -1 for no limit [default: 0]
    #[arg(long, value_name = "BYTES", value_parser = parse_swap, allow_hyphen_values = true)]
    memory_swap: Option<Swap>,
    /// Relative block I/O weight, from 10 to 1000; 0 to disable [default: 0]
    #[arg(long, value_name = "WEIGHT")]
    blkio_weight: Option<u16>,
    /// Size limit of the container's writable layer, for example size=10g; size=0 for no limit
    #[arg(long, value_name = "size=BYTES", value_parser = parse_storage_size)]
    storage_opt: Option<u64>,
    /// Limit the read rate from a device, in bytes per second; 0 for no limit
    #[arg(long, value_name = "DEVICE:RATE", value_parser = short::parse_device_rate)]
    device_read_bps: Vec<(String, u64)>,
    /// Limit the write rate to a device, in bytes per second; 0 for no limit
    #[arg(long, value_name = "DEVICE:RATE", value_parser = short::parse_device_rate)]
    device_write_bps: Vec<(String, u64)>,
    /// Huge page limit per task and page size, for example 2MB=64m; -1 for no limit [default: no limit]
    #[arg(long, value_name = "PAGESIZE=BYTES", value_parser = short::parse_huge_pages)]
    limit_hugepages: Vec<(u64, Option<u64>)>,
    /// Huge page reservation per task and page size, for example 2MB=64m; 0 for none
    #[arg(long, value_name = "PAGESIZE=BYTES", value_parser = short::parse_huge_pages)]
    reserve_hugepages: Vec<(u64, Option<u64>)>,
}

impl ContainerOptions {
    pub fn apply(self, task: &mut TaskSpec) -> Result<(), Failure> {
        let container = super::flags::main_container(task);
        container.init = self.init.unwrap_or(container.init);
        container.tty = self.tty.unwrap_or(container.tty);
        let profile = &mut container.options;
        profile.stdin = self.interactive.unwrap_or(profile.stdin);
        profile.shm_bytes = self.shm_size.or(profile.shm_bytes);
        profile.oom_score_adj = self.oom_score_adj.unwrap_or(profile.oom_score_adj);
        if let Some(name) = self.domainname {
            profile.domainname = name;
        }
        profile.userns = self.userns.unwrap_or(profile.userns);
        change_capabilities(profile, &self.cap_add, &self.cap_drop);
        for option in self.security {
            option.apply(profile)?;
        }
        if let Some(name) = self.log_driver {
            // The options of the previous driver do not apply to this one.
            if profile.log.name.as_ref() != Some(&name) {
                profile.log.options.clear();
            }
            profile.log.name = Some(name);
        }
        profile.log.options.extend(self.log_opts);
        let bounds = &mut task.resources.bounds;
        bounds.pids = self.limit_pids.or(bounds.pids);
        bounds.swap = self.memory_swap.unwrap_or(bounds.swap);
        bounds.io_weight = self.blkio_weight.unwrap_or(bounds.io_weight);
        bounds.layer_bytes = self.storage_opt.or(bounds.layer_bytes).filter(|bytes| *bytes > 0);
        for (device, rate) in self.device_read_bps {
            io_limit_entry(&mut bounds.io, device).read_bps = rate;
        }
        for (device, rate) in self.device_write_bps {
            io_limit_entry(&mut bounds.io, device).write_bps = rate;
        }
        for (size, max) in self.limit_hugepages {
            match max {
                Some(bytes) => bounds.huge_pages.insert(size, bytes),
                None => bounds.huge_pages.remove(&size),
            };
        }
        for (size, reserved) in self.reserve_hugepages {
            let kind = huge_pages::kind(size);
            let generic = &mut task.resources.generic;
            match reserved.unwrap_or(0).div_ceil(size.max(1)) {
                0 => generic.remove(&kind),
                pages => generic.insert(kind, pages),
            };
        }
        bounds.io.retain(|bound| bound.read_bps > 0 || bound.write_bps > 0);
        Ok(())
    }
}

fn io_limit_entry(bounds: &mut Vec<IoBound>, device: String) -> &mut IoBound {
    let at = bounds.iter().position(|bound| bound.device == device).unwrap_or_else(|| {
        bounds.push(IoBound { device, ..IoBound::default() });
        bounds.len() - 1
    });
    &mut bounds[at]
}

/// The options of `create` that are lists.
#[derive(Debug, Default, clap::Args)]
pub struct ListOptions {
    /// Add a supplementary group, by name or GID
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Add an entry to /etc/hosts; the address host-gateway stands for the node
    #[arg(long = "host", value_name = "NAME:ADDRESS", value_parser = short::parse_extra_host)]
    hosts: Vec<(String, IpAddr)>,
    /// DNS server for names outside the cluster
    #[arg(long = "dns", value_name = "ADDRESS")]
    dns: Vec<IpAddr>,
    /// DNS search domain
    #[arg(long = "dns-search", value_name = "DOMAIN")]
    dns_search: Vec<String>,
    /// Add an option to the container's resolv.conf
    #[arg(long = "dns-option", value_name = "OPTION")]
    dns_options: Vec<String>,
    /// Set a namespaced kernel parameter, for example net.core.somaxconn=1024
    #[arg(long = "sysctl", value_name = "NAME=VALUE", value_parser = short::parse_label)]
    sysctls: Vec<(String, String)>,
    /// Set a ulimit, for example nofile=1024:4096
    #[arg(long = "ulimit", value_name = "NAME=SOFT[:HARD]", value_parser = short::parse_ulimit)]
    ulimits: Vec<(String, Ulimit)>,
    /// Add a host device, by path or CDI name
    #[arg(long = "device", value_name = "DEVICE[:TARGET[:rwm]]|KIND=NAME", value_parser = short::parse_device)]
    devices: Vec<Device>,
}

impl ListOptions {
    pub fn apply(self, profile: &mut RuntimeOptions) {
        profile.groups.extend(self.groups);
        profile.hosts.extend(self.hosts);
        profile.dns.servers.extend(self.dns);
        profile.dns.search.extend(self.dns_search);
        profile.dns.options.extend(self.dns_options);
        profile.sysctls.extend(self.sysctls);
        profile.ulimits.extend(self.ulimits);
        profile.devices.extend(self.devices);
    }
}

/// The options of `update` that change lists.
#[derive(Debug, Default, clap::Args)]
pub struct ListChanges {
    /// Add a supplementary group
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// Remove a supplementary group
    #[arg(long, value_name = "GROUP")]
    group_rm: Vec<String>,
    /// Add an entry to /etc/hosts
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = short::parse_extra_host)]
    host_add: Vec<(String, IpAddr)>,
    /// Remove an /etc/hosts entry, or all entries for a name
    #[arg(long, value_name = "NAME[:ADDRESS]")]
    host_rm: Vec<String>,
    /// Add a DNS server for names outside the cluster
    #[arg(long, value_name = "ADDRESS")]
    dns_add: Vec<IpAddr>,
    /// Remove a DNS server
    #[arg(long, value_name = "ADDRESS")]
    dns_rm: Vec<IpAddr>,
    /// Add a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_rm: Vec<String>,
    /// Add an option to the container's resolv.conf
    #[arg(long, value_name = "OPTION")]
    dns_option_add: Vec<String>,
    /// Remove an option from the container's resolv.conf
    #[arg(long, value_name = "OPTION")]
    dns_option_rm: Vec<String>,
    /// Add or update a namespaced kernel parameter
    #[arg(long, value_name = "NAME=VALUE", value_parser = short::parse_label)]
    sysctl_add: Vec<(String, String)>,
    /// Reset a kernel parameter to its default
    #[arg(long, value_name = "NAME")]
    sysctl_rm: Vec<String>,
    /// Add or update a ulimit
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = short::parse_ulimit)]
    ulimit_add: Vec<(String, Ulimit)>,
    /// Remove a ulimit
    #[arg(long, value_name = "NAME")]
    ulimit_rm: Vec<String>,
    /// Add a host device, by path or CDI name
    #[arg(long, value_name = "DEVICE[:TARGET[:rwm]]|KIND=NAME", value_parser = short::parse_device)]
    device_add: Vec<Device>,
    /// Remove a device
    #[arg(long, value_name = "DEVICE")]
    device_rm: Vec<String>,
}

impl ListChanges {
    /// Warnings about attempts to remove settings that the container does not have.
    pub fn removal_warnings(&self, profile: &RuntimeOptions) -> Vec<String> {
        let RuntimeOptions { groups, hosts, dns, sysctls, ulimits, devices, .. } = profile;
        [
            removal_warnings("--group-rm", &self.group_rm, |group| groups.contains(group)),
            removal_warnings("--host-rm", &self.host_rm, |value| {
                hosts.iter().any(|line| matches_host_entry(line, value))
            }),
            removal_warnings("--dns-rm", &self.dns_rm, |server| dns.servers.contains(server)),
            removal_warnings("--dns-search-rm", &self.dns_search_rm, |domain| dns.search.contains(domain)),
            removal_warnings("--dns-option-rm", &self.dns_option_rm, |option| dns.options.contains(option)),
            removal_warnings("--sysctl-rm", &self.sysctl_rm, |name| sysctls.contains_key(name)),
            removal_warnings("--ulimit-rm", &self.ulimit_rm, |name| ulimits.contains_key(name)),
            removal_warnings("--device-rm", &self.device_rm, |value| {
                devices.iter().any(|device| device.source == *value)
            }),
        ]
        .concat()
    }

    pub fn apply(self, profile: &mut RuntimeOptions) {
        update_list(&mut profile.groups, &self.group_rm, self.group_add);
        profile.hosts.retain(|line| !self.host_rm.iter().any(|value| matches_host_entry(line, value)));
        update_list(&mut profile.hosts, &[], self.host_add);
        let dns = &mut profile.dns;
        update_list(&mut dns.servers, &self.dns_rm, self.dns_add);
        update_list(&mut dns.search, &self.dns_search_rm, self.dns_search_add);
        update_list(&mut dns.options, &self.dns_option_rm, self.dns_option_add);
        profile.sysctls.retain(|name, _| !self.sysctl_rm.contains(name));
        profile.sysctls.extend(self.sysctl_add);
        profile.ulimits.retain(|name, _| !self.ulimit_rm.contains(name));
        profile.ulimits.extend(self.ulimit_add);
        profile.devices.retain(|device| !self.device_rm.contains(&device.source));
        for device in self.device_add {
            let is_same_device = |other: &Device| {
                if device.is_cdi() { other.source == device.source } else { other.target == device.target }
            };
            profile.devices.retain(|other| !is_same_device(other));
            profile.devices.push(device);
        }
    }
}

/// Whether `value` matches this `/etc/hosts` entry, in full or by hostname.
fn matches_host_entry(line: &(String, IpAddr), value: &str) -> bool {
    value == line.0 || short::parse_extra_host(value).as_ref() == Ok(line)
}

/// Writes a container's non-default settings for `--pretty`.
pub fn write_pretty(out: &mut String, container: &ContainerSpec) -> std::fmt::Result {
    let profile = &container.options;
    for (name, is_enabled) in
        [("Init", container.init), ("TTY", container.tty), ("Open Stdin", profile.stdin)]
    {
        if is_enabled {
            writeln!(out, " {name}:\t\ttrue")?;
        }
    }
    let limit = |value: u64| match value {
        Ulimit::UNLIMITED => "-1".to_owned(),
        value => value.to_string(),
    };
    let pair = |(name, value): (&String, &String)| format!("{name}={value}");
    let ulimit = |(name, at): (&String, &Ulimit)| format!("{name}={}:{}", limit(at.soft), limit(at.hard));
    let device = |d: &Device| {
        if d.is_cdi() { d.source.clone() } else { format!("{}:{}:{}", d.source, d.target, d.access) }
    };
    let lists = [
        ("Labels", container.labels.iter().map(pair).collect::<Vec<_>>()),
        ("Groups", profile.groups.clone()),
        (
            "Hosts",
            profile
                .hosts
                .iter()
                .map(|(name, address)| format!("{name}:{}", short::host_address_text(*address)))
                .collect(),
        ),
        ("DNS", profile.dns.servers.iter().map(ToString::to_string).collect()),
        ("DNS Search", profile.dns.search.clone()),
        ("DNS Options", profile.dns.options.clone()),
        ("Cap Add", profile.cap_add.clone()),
        ("Cap Drop", profile.cap_drop.clone()),
        ("Sysctls", profile.sysctls.iter().map(pair).collect()),
        ("Ulimits", profile.ulimits.iter().map(ulimit).collect()),
        ("Devices", profile.devices.iter().map(device).collect()),
        (
            "Log Driver",
            profile.log.name.iter().cloned().chain(profile.log.options.iter().map(pair)).collect(),
        ),
    ];
    for (name, list) in lists.iter().filter(|(_, list)| !list.is_empty()) {
        writeln!(out, " {name}:\t\t{}", list.join(" "))?;
    }
    if let Some(bytes) = profile.shm_bytes {
        writeln!(out, " Shm Size:\t{}", format_memory(bytes))?;
    }
    if profile.oom_score_adj != 0 {
        writeln!(out, " OOM Score:\t{}", profile.oom_score_adj)?;
    }
    if !profile.domainname.is_empty() {
        writeln!(out, " Domain Name:\t{}", profile.domainname)?;
    }
    if profile.userns == Userns::Auto {
        writeln!(out, " Users:\t\tprivate namespace")?;
    }
    match &profile.seccomp {
        Seccomp::Default => {}
        Seccomp::Unconfined => writeln!(out, " Seccomp:\tunconfined")?,
        Seccomp::Custom(_) => writeln!(out, " Seccomp:\tcustom")?,
    }
    if !profile.apparmor.is_empty() {
        writeln!(out, " AppArmor:\t{}", profile.apparmor)?;
    }
    if profile.new_privileges {
        writeln!(out, " New Privileges:\tallowed")?;
    }
    Ok(())
}

/// Writes a task's process, swap, disk and huge page limits for `--pretty`.
pub fn write_pretty_limits(out: &mut String, bounds: &Bounds) -> std::fmt::Result {
    if let Some(pids) = bounds.pids {
        let max = if pids == 0 { "unlimited".to_owned() } else { pids.to_string() };
        writeln!(out, " Processes:\t{max}")?;
    }
    match bounds.swap {
        Swap::None => {}
        Swap::Unlimited => writeln!(out, " Swap:\t\tunlimited")?,
        Swap::Bytes(bytes) => writeln!(out, " Swap:\t\t{}", format_memory(bytes))?,
    }
    if bounds.io_weight > 0 {
        writeln!(out, " Disk Weight:\t{}", bounds.io_weight)?;
    }
    for IoBound { device, read_bps, write_bps } in &bounds.io {
        let rate =
            |rate: u64| if rate == 0 { "unlimited".to_owned() } else { format!("{}/s", format_memory(rate)) };
        writeln!(out, " Disk Rate:\t{device} read {} write {}", rate(*read_bps), rate(*write_bps))?;
    }
    if let Some(bytes) = bounds.layer_bytes {
        writeln!(out, " Storage:\t{}", format_memory(bytes))?;
    }
    for (size, bytes) in &bounds.huge_pages {
        writeln!(out, " Huge Pages:\t{} in pages of {}", format_memory(*bytes), format_memory(*size))?;
    }
    Ok(())
}

/// Adding a capability removes it from the drop list, and vice versa. If both are requested, it is dropped.
pub fn change_capabilities(profile: &mut RuntimeOptions, added: &[String], dropped: &[String]) {
    for name in added.iter().map(|name| normalize_capability(name)) {
        profile.cap_drop.retain(|other| *other != name);
        push_unique(&mut profile.cap_add, name);
    }
    for name in dropped.iter().map(|name| normalize_capability(name)) {
        profile.cap_add.retain(|other| *other != name);
        push_unique(&mut profile.cap_drop, name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Args {
        #[command(flatten)]
        shape: ContainerOptions,
        #[command(flatten)]
        lists: ListOptions,
        #[command(flatten)]
        changes: ListChanges,
    }

    fn apply(task: &mut TaskSpec, argv: &[&str]) {
        let args = Args::try_parse_from(["x"].iter().chain(argv)).expect("it parses");
        args.shape.apply(task).expect("it names no file");
        let profile = &mut task.containers[0].options;
        args.lists.apply(profile);
        args.changes.apply(profile);
    }

    #[test]
    fn dockers_option_values_are_parsed() {
        let mut task = TaskSpec::default();
        apply(
            &mut task,
            &["--init", "-ti", "--cap-add", "cap_net_raw", "--cap-drop", "ALL", "--ulimit", "core=-1"],
        );
        apply(&mut task, &["--ulimit", "nofile=10:20", "--host", "db:192.0.2.7", "--host", "six=[::1]"]);
        apply(&mut task, &["--device", "/dev/fuse:rw", "--device", "/dev/a:/dev/b:r", "--memory-swap", "-1"]);
        apply(&mut task, &["--device-read-bps", "/dev/sda:1m", "--device-write-bps", "/dev/sda:2m"]);
        apply(&mut task, &["--limit-pids", "0", "--shm-size", "1m", "--log-opt", "max-size=1m"]);
        apply(&mut task, &["--userns", "auto", "--limit-hugepages", "2MB=64m", "--limit-hugepages", "1g=-1"]);
        apply(&mut task, &["--domainname", "example.org"]);
        let container = &task.containers[0];
        let bounds = &task.resources.bounds;
        let profile = &container.options;
        assert!(container.init && container.tty && profile.stdin);
        assert_eq!((profile.userns, profile.domainname.as_str()), (Userns::Auto, "example.org"));
        assert_eq!(
            (&profile.cap_add[..], &profile.cap_drop[..]),
            (&["NET_RAW".into()][..], &["ALL".into()][..])
        );
        assert_eq!(profile.ulimits["nofile"], Ulimit { soft: 10, hard: 20 });
        assert_eq!(profile.ulimits["core"].hard, Ulimit::UNLIMITED);
        assert_eq!(profile.hosts[1].1.to_string(), "::1");
        assert_eq!(
            (profile.devices[0].target.as_str(), profile.devices[0].access.as_str()),
            ("/dev/fuse", "rw")
        );
        assert_eq!((profile.devices[1].target.as_str(), profile.devices[1].access.as_str()), ("/dev/b", "r"));
        assert_eq!((bounds.pids, bounds.swap), (Some(0), Swap::Unlimited));
        assert_eq!((bounds.io[0].read_bps, bounds.io[0].write_bps), (1 << 20, 2 << 20));
        assert_eq!(bounds.huge_pages, [(2 << 20, 64 << 20)].into());
        apply(&mut task, &["--limit-hugepages", "2MB=-1", "--reserve-hugepages", "2MB=63m"]);
        assert!(task.resources.bounds.huge_pages.is_empty());
        assert_eq!(task.resources.generic, [("hugepages-2MB".to_owned(), 32)].into());
        apply(&mut task, &["--reserve-hugepages", "2MB=0"]);
        assert!(task.resources.generic.is_empty());
        for (output, max) in [("size=10g", Some(10 << 30)), ("size=0", None)] {
            apply(&mut task, &["--storage-opt", output]);
            assert_eq!(task.resources.bounds.layer_bytes, max);
        }
    }

    #[test]
    fn added_settings_can_be_removed() {
        let mut task = TaskSpec::default();
        apply(
            &mut task,
            &["--init", "--cap-add", "NET_RAW", "--sysctl", "net.core.somaxconn=9", "--group", "a"],
        );
        apply(
            &mut task,
            &["--host", "db:192.0.2.7", "--dns", "192.0.2.1", "--ulimit", "core=0", "--device", "/dev/a"],
        );
        apply(&mut task, &["--init=false", "--cap-drop", "NET_RAW", "--sysctl-rm", "net.core.somaxconn"]);
        apply(
            &mut task,
            &["--group-rm", "a", "--host-rm", "db", "--dns-rm", "192.0.2.1", "--ulimit-rm", "core"],
        );
        apply(&mut task, &["--device-rm", "/dev/a", "--cap-add", "NET_RAW"]);
        let expected = RuntimeOptions { cap_add: vec!["NET_RAW".into()], ..RuntimeOptions::default() };
        assert_eq!(task.containers[0].options, expected);
        assert!(!task.containers[0].init);
    }

    #[test]
    fn pretty_output_shows_container_labels() {
        let mut container = ContainerSpec::new("i");
        container.labels = [("a".into(), "1".into()), ("b".into(), String::new())].into();
        let mut text = String::new();
        write_pretty(&mut text, &container).expect("a string takes everything");
        assert_eq!(text, " Labels:\t\ta=1 b=\n");
    }
}
