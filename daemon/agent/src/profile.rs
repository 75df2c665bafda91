//! Applies a spec's container options, other than its command, to the request for the executor.

use anyhow::{Context, Result};
use rswarm_containers::executor::{self, ContainerRequest, IoLimit, Limits, LogOptions, device_numbers};
use rswarm_control::admission::{LOG_BYTES_MIN, LOG_FILES_MAX, parse_log_size};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::{
    ContainerSpec, DnsConfig, HOST_GATEWAY_ADDR, LogDriver, RuntimeOptions, Seccomp, Swap, TaskResources,
};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

/// The PID limit for a task whose spec sets none, provided that the machine allows at least twice as many.
const DEFAULT_PIDS_LIMIT: u64 = 32_768;
/// The address of the embedded DNS server inside containers.
const EMBEDDED_DNS_ADDR: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// Applies container options to a request. `node` is this node's address, and `resolv_conf` the text of its
/// `/etc/resolv.conf`.
pub fn apply(profile: &RuntimeOptions, node: IpAddr, resolv_conf: &str, request: &mut ContainerRequest) {
    request.options = profile.clone();
    for (_, address) in request.options.hosts.iter_mut().filter(|(_, address)| *address == HOST_GATEWAY_ADDR)
    {
        *address = node;
    }
    // CDI devices are added from the node's CDI files elsewhere.
    request.options.devices.retain(|device| !device.is_cdi());
    if !profile.host_network {
        // Always use the embedded DNS server, which forwards to any servers that the user specified.
        request.options.dns.servers = vec![EMBEDDED_DNS_ADDR];
        inherit_dns(&mut request.options.dns, resolv_conf);
    }
    if profile.privileged {
        let request_options = &mut request.options;
        request_options.cap_add = vec!["ALL".into()];
        request_options.cap_drop = Vec::new();
        request_options.new_privileges = true;
        request_options.seccomp = Seccomp::Unconfined;
        if request_options.apparmor.is_empty() {
            request_options.apparmor = RuntimeOptions::UNCONFINED.into();
        }
    }
    request.mounts.extend(profile.scratch.iter().cloned().map(executor::Mount::Scratch));
    let directories = profile.content_directories.iter().cloned();
    request.mounts.extend(directories.map(|target| executor::Mount::Empty { target }));
    request.options.groups.extend(profile.fs_group.map(|group| group.to_string()));
    if let Some(group) = profile.run_as_group {
        request.user = format!("{}:{group}", request.user.split(':').next().unwrap_or_default());
    }
    request.log_options = log_options(&profile.log);
}

/// The DNS settings of a container that has none of its own, on a node with this `/etc/resolv.conf`.
pub fn embedded_dns_config(resolv_conf: &str) -> DnsConfig {
    let mut dns = DnsConfig { servers: vec![EMBEDDED_DNS_ADDR], ..DnsConfig::default() };
    inherit_dns(&mut dns, resolv_conf);
    dns
}

/// Gives a container the node's search domains and options, unless it has its own, as Docker does.
fn inherit_dns(dns: &mut DnsConfig, resolv_conf: &str) {
    let mut node = DnsConfig::default();
    for line in resolv_conf.lines() {
        let mut tokens =
            line.split_whitespace().take_while(|word| !word.starts_with(['#', ';'])).map(str::to_owned);
        match tokens.next().as_deref() {
            // The last `search` or `domain` line wins (`resolv.conf(5)`).
            Some("search" | "domain") => node.search = tokens.collect(),
            Some("options") => node.options.extend(tokens),
            _ => {}
        }
    }
    if dns.search.is_empty() {
        dns.search = node.search;
    }
    if dns.options.is_empty() {
        dns.options = node.options;
    }
    // A dot means "no search domains".
    dns.search.retain(|domain| domain != ".");
    // Default to `ndots:0`, so that service names are resolved before the search domains are tried.
    if !dns.options.iter().any(|option| option.starts_with("ndots:")) {
        dns.options.insert(0, "ndots:0".into());
    }
}

/// A container's log options. The managers have already validated them, though possibly in another version, so
/// values are only clamped here.
fn log_options(spec: &LogDriver) -> LogOptions {
    let option = |name: &str| spec.options.get(name);
    let defaults = LogOptions::default();
    LogOptions {
        file_bytes_max: option("max-size")
            .and_then(|text| parse_log_size(text))
            .unwrap_or(defaults.file_bytes_max)
            .max(LOG_BYTES_MIN),
        files_max: option("max-file")
            .and_then(|text| text.parse().ok())
            .unwrap_or(defaults.files_max)
            .clamp(1, LOG_FILES_MAX),
        compress: option("compress").is_none_or(|text| text != "false"),
        driver: match spec.name.as_deref() {
            Some("journald") => executor::LogDriver::Journald,
            Some("none") => executor::LogDriver::None,
            _ => executor::LogDriver::Local,
        },
    }
}

/// The fields that identify a container's journal entries, with Docker's names.
pub fn journal_fields(task: &AssignedTask, spec: &ContainerSpec, id: &str) -> Vec<(String, String)> {
    let name = format!("{}.{}", task.service_name, task.slot);
    let tag = spec.options.log.options.get("tag").cloned().unwrap_or_else(|| name.clone());
    let field = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let mut fields = vec![
        field("CONTAINER_ID", id),
        field("CONTAINER_NAME", &name),
        field("CONTAINER_TAG", &tag),
        field("SYSLOG_IDENTIFIER", &tag),
        field("IMAGE_NAME", &spec.image),
        field("RSWARM_SERVICE", &task.service_name),
    ];
    for (name, value) in spec.log_attributes() {
        // The journal reserves names that begin with an underscore.
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_ascii_uppercase();
        fields.push(field(name.trim_start_matches('_'), &value.replace('\n', " ")));
    }
    fields
}

/// A task's resource limits on this node.
///
/// # Errors
/// If the limits refer to a device that does not exist on this node.
pub fn resource_limits(resources: &TaskResources) -> Result<Limits> {
    let limits = &resources.limits;
    let bounds = &resources.bounds;
    let nonzero = |amount: u64| Some(amount).filter(|amount| *amount > 0);
    let io = bounds.io.iter().map(|bound| {
        let (_, major, minor) = device_numbers(Path::new(&bound.device)).with_context(|| {
            format!("cannot apply the I/O limit for device {} on this node", bound.device)
        })?;
        Ok(IoLimit { major, minor, read_bps: nonzero(bound.read_bps), write_bps: nonzero(bound.write_bps) })
    });
    Ok(Limits {
        nano_cpus: nonzero(limits.nano_cpus),
        cpu_weight: None,
        memory_bytes: nonzero(limits.memory_bytes),
        pids: nonzero(
            bounds.pids.unwrap_or_else(|| {
                default_pids_limit(rswarm_base::machine_load::process_limit_and_count().0)
            }),
        ),
        swap_bytes: match bounds.swap {
            Swap::None => 0,
            Swap::Unlimited => u64::MAX,
            Swap::Bytes(bytes) => bytes,
        },
        io_weight: Some(bounds.io_weight).filter(|weight| *weight > 0),
        io: io.collect::<Result<_>>()?,
        huge_pages: bounds.huge_pages.clone(),
    })
}

/// The default PID limit: at most half of the machine's limit, so that a fork bomb cannot take the machine down.
fn default_pids_limit(machine_max: u64) -> u64 {
    if machine_max == 0 { DEFAULT_PIDS_LIMIT } else { DEFAULT_PIDS_LIMIT.min(machine_max / 2) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_domains_and_options_come_from_the_node_unless_the_service_has_its_own() {
        let node =
            "domain old\nsearch corp.test lan # office\noptions edns0\nnameserver 192.0.2.1\noptions rotate";
        for (search, options, resolv_conf, expected) in [
            ("", "", node, ["corp.test lan", "ndots:0 edns0 rotate"]),
            ("own.test", "ndots:2", node, ["own.test", "ndots:2"]),
            (".", "", node, ["", "ndots:0 edns0 rotate"]),
            ("", "", "search .\noptions ndots:3", ["", "ndots:3"]),
            ("", "", "", ["", "ndots:0"]),
        ] {
            let tokens = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let mut dns =
                DnsConfig { search: tokens(search), options: tokens(options), ..DnsConfig::default() };
            inherit_dns(&mut dns, resolv_conf);
            assert_eq!([dns.search.join(" "), dns.options.join(" ")], expected);
        }
    }

    #[test]
    fn the_default_pid_limit_is_high_but_spares_the_machine() {
        assert_eq!([4_194_304, 32_768, 7_000, 0].map(default_pids_limit), [32_768, 16_384, 3_500, 32_768]);
    }

    #[test]
    fn a_container_knows_its_node_by_a_name() {
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        let hosts = vec![("node".to_owned(), HOST_GATEWAY_ADDR), ("db".to_owned(), address("192.0.2.7"))];
        let mut request = ContainerRequest::new("c1", Vec::new(), Vec::new());
        apply(&RuntimeOptions { hosts, ..RuntimeOptions::default() }, address("192.0.2.1"), "", &mut request);
        let addresses: Vec<String> = request.options.hosts.iter().map(|(_, at)| at.to_string()).collect();
        assert_eq!(addresses, ["192.0.2.1", "192.0.2.7"]);
    }
}
