//! The objects to which services refer: networks, volumes, secrets and configs.

use super::names::{check_dns_label, sanitize_for_display, to_dns_label};
use super::table::check_extension;
use super::{Applied, Cursor, Key, Noted, Only, Rejected, handled_elsewhere, parse_object};
use super::{build_secrets, file_objects};
use crate::draft::FileObjectDraft;
use rswarm_control::admission::NetworkSpec;
use rswarm_control::model::{FileObjectKind, HOST_NETWORK, Labels, STACK_LABEL, VolumeScope, VolumeSpec};
use rswarm_control::util::spelling::typo_hint;
use std::collections::{BTreeMap, BTreeSet};

/// The network for services that do not specify one.
pub(super) const DEFAULT_NETWORK: &str = "default";
/// The prefix length of a network's subnet: about 4,000 addresses, since each service and each task needs one.
const SUBNET_PREFIX_LEN: u8 = 20;

/// The warning for all IPv6 settings. Services on a dual-stack network can still reach each other.
pub(super) const NO_IPV6_WARNING: &str =
    "containers get IPv4 addresses only; published ports accept IPv6 clients";

/// A top-level network, volume, secret or config, with its name in the cluster.
pub(super) struct Object<T> {
    pub(super) name: String,
    /// Whether the object already exists in the cluster, and the file only refers to it.
    pub(super) is_external: bool,
    pub(super) value: T,
}

/// All objects that services can refer to, by their keys in the file.
pub(super) struct Objects {
    pub(super) networks: BTreeMap<String, Object<NetworkSpec>>,
    pub(super) volumes: BTreeMap<String, Object<(VolumeSpec, VolumeScope)>>,
    /// The secrets. An object's value is `None` if it is external, is only used by builds, or was rejected.
    pub(super) secrets: BTreeMap<String, Object<Option<FileObjectDraft>>>,
    pub(super) configs: BTreeMap<String, Object<Option<FileObjectDraft>>>,
    pub(super) services: BTreeSet<String>,
    /// The services that have `x-cron`.
    pub(super) cron_jobs: BTreeSet<String>,
}

impl Objects {
    pub(super) fn read(top: &Cursor<'_>) -> Self {
        let mut networks = parse_section(top, "networks", parse_network);
        networks.entry(DEFAULT_NETWORK.to_owned()).or_insert_with(|| {
            let name = to_dns_label(&top.scope.stack_scoped_name(DEFAULT_NETWORK));
            let value = NetworkSpec {
                labels: labels(top),
                prefix: Some(SUBNET_PREFIX_LEN),
                ..NetworkSpec::new(&name)
            };
            Object { name, is_external: false, value }
        });
        let services = top.get("services");
        let services = services.iter().flat_map(|services| services.node.entries());
        for (key, service) in services.clone() {
            if service.get("network_mode").and_then(|mode| mode.text()) == Some("none") {
                let name = to_dns_label(&top.scope.stack_scoped_name(&format!("{}-none", key.name)));
                let value = NetworkSpec { labels: labels(top), internal: true, ..NetworkSpec::new(&name) };
                networks.insert(private_network_key(&key.name), Object { name, is_external: false, value });
            }
        }
        let cron_jobs = services.clone().filter(|(_, service)| service.get("x-cron").is_some());
        let build_only_secret_keys = build_secrets::build_only_secret_keys(top.scope);
        Self {
            networks,
            volumes: parse_section(top, "volumes", parse_volume),
            secrets: parse_section(top, "secrets", |from, key| {
                if build_only_secret_keys.contains(key) {
                    Object { name: key.to_owned(), is_external: false, value: None }
                } else {
                    parse_secret_or_config(from, key, FileObjectKind::Secret)
                }
            }),
            configs: parse_section(top, "configs", |from, key| {
                parse_secret_or_config(from, key, FileObjectKind::Config)
            }),
            cron_jobs: cron_jobs.map(|(key, _)| key.name.clone()).collect(),
            services: services.map(|(key, _)| key.name.clone()).collect(),
        }
    }
}

/// The key of the network that stands for a service's `network_mode: none`, since every task has a network.
pub(super) fn private_network_key(service: &str) -> String {
    format!("{service}.network_mode: none")
}

/// Parses each entry of a top-level section, such as `networks`, with `read`.
fn parse_section<T>(
    top: &Cursor<'_>,
    section: &str,
    read: impl Fn(&Cursor<'_>, &str) -> T,
) -> BTreeMap<String, T> {
    let objects = top.get(section).map(|section| section.entries()).unwrap_or_default();
    objects.into_iter().map(|(key, from)| (key.to_owned(), read(&from, key))).collect()
}

/// Finds the object to which a service refers by its key.
pub(super) fn find<'o, T>(
    objects: &'o BTreeMap<String, Object<T>>,
    section: &str,
    from: &Cursor<'_>,
    key: &str,
) -> Option<&'o Object<T>> {
    let found = objects.get(key);
    if found.is_none() {
        let hint = typo_hint(key, objects.keys().map(String::as_str));
        from.reject(format!(
            "the file does not declare `{}`; add it under the top-level `{section}:`{hint}",
            sanitize_for_display(key)
        ));
    }
    found
}

pub(super) fn labels(from: &Cursor<'_>) -> Labels {
    from.scope.stack().map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())).into_iter().collect()
}

/// The name of an object in the cluster, and whether it is external.
pub(super) fn name_and_external(from: &Cursor<'_>, key: &str) -> (String, bool) {
    let name_of = |from: &Cursor<'_>| from.get("name")?.text().map(str::to_owned);
    let external = from.get("external");
    // Support the legacy syntax `external: {name: NAME}`.
    let older = external.as_ref().filter(|external| external.is_map());
    let is_external =
        older.is_some() || external.as_ref().is_some_and(|external| !external.is_map() && external.boolean());
    let name = name_of(from).or_else(|| name_of(older?));
    let default = || if is_external { key.to_owned() } else { from.scope.stack_scoped_name(key) };
    let name = name.unwrap_or_else(default);
    if is_external {
        for (other, value) in from.entries() {
            if !["name", "external"].contains(&other)
                && !other.starts_with("x-")
                && !value.is_empty_or_false()
            {
                value.warn("has no effect on an external object");
            }
        }
    }
    (name, is_external)
}

pub(super) const NETWORK_KEYS: &[Key<NetworkSpec>] = &[
    ("attachable", Applied(|from, into| into.attachable = from.boolean()), ""),
    ("driver", Applied(parse_driver), "`overlay` or `bridge`; every network spans all nodes"),
    ("driver_opts", Applied(parse_driver_opts), "the MTU; all networks are encrypted"),
    ("enable_ipv4", Applied(enable_ipv4), "`true`"),
    ("enable_ipv6", Noted, NO_IPV6_WARNING),
    ("external", Applied(handled_elsewhere), "the network already exists"),
    ("internal", Applied(|from, into| into.internal = from.boolean()), ""),
    (
        "ipam",
        Applied(|from, into| parse_object(from, &[IPAM_KEYS], into)),
        "one `subnet`, with its `gateway` and `ip_range`",
    ),
    ("labels", Applied(|from, into| into.labels.extend(from.labels())), ""),
    ("name", Applied(handled_elsewhere), "instead of `STACK_KEY`"),
];

pub(super) const IPAM_KEYS: &[Key<NetworkSpec>] = &[
    ("config", Applied(parse_ipam_config), ""),
    ("driver", Only(&["default"]), "the cluster assigns addresses; remove this key"),
    ("options", Rejected, "the cluster assigns addresses; remove this key"),
];

pub(super) const IPAM_CONFIG_KEYS: &[Key<NetworkSpec>] = &[
    ("aux_addresses", Rejected, "reserving addresses is not supported; remove this key"),
    ("gateway", Applied(|from, into| into.gateway = from.parse_with(str::parse)), ""),
    ("ip_range", Applied(|from, into| into.ip_range = from.parse_with(str::parse)), ""),
    ("subnet", Applied(|from, into| into.subnet = from.parse_with(str::parse)), ""),
];

fn parse_network(from: &Cursor<'_>, key: &str) -> Object<NetworkSpec> {
    let (name, is_external) = name_and_external(from, key);
    let name = to_dns_label(&name);
    let mut value = NetworkSpec { labels: labels(from), ..NetworkSpec::new(&name) };
    if !is_external {
        parse_object(from, &[NETWORK_KEYS], &mut value);
        if let Err(reason) = check_dns_label("network", &name) {
            from.reject(reason);
        }
        // Reserve the name: rswarm identifies the host network by its name, not by a driver.
        if name == HOST_NETWORK {
            from.reject("this name is reserved for the host network; add `external: true` to use it");
        }
    }
    value.prefix = Some(SUBNET_PREFIX_LEN).filter(|_| value.subnet.is_none());
    Object { name, is_external, value }
}

fn parse_driver(from: &Cursor<'_>, _: &mut NetworkSpec) {
    match from.text() {
        None | Some("overlay" | "bridge" | "default" | "") => {}
        Some(HOST_NETWORK) => from
            .reject("the host driver is not supported; write `network_mode: host` for the service instead"),
        Some(other) => from.reject(format!(
            "network driver `{}` is not supported; use overlay",
            sanitize_for_display(other)
        )),
    }
}

fn enable_ipv4(from: &Cursor<'_>, _: &mut NetworkSpec) {
    if !from.boolean() {
        from.reject("IPv4 cannot be disabled; remove this key");
    }
}

fn parse_driver_opts(from: &Cursor<'_>, into: &mut NetworkSpec) {
    for (name, value) in from.entries() {
        match name {
            "com.docker.network.driver.mtu" => into.mtu = value.number(),
            "encrypted" | "com.docker.network.bridge.name" => {}
            "com.docker.network.enable_ipv6" if value.is_empty_or_false() => {}
            "com.docker.network.enable_ipv6" => value.warn(NO_IPV6_WARNING),
            "com.docker.network.bridge.host_binding_ipv4" => {
                value.warn("ignored: ports listen on all addresses; set the address on each port, as in `127.0.0.1:80:80`")
            }
            "com.docker.network.driver.overlay.vxlanid_list" => value.warn("ignored: the cluster assigns the ID"),
            _ if name.starts_with("com.docker.network.bridge.") => {
                value.warn("only applies to bridge networks")
            }
            _ => value.reject("unknown network option; only com.docker.network.driver.mtu is supported"),
        }
    }
}

fn parse_ipam_config(from: &Cursor<'_>, into: &mut NetworkSpec) {
    let is_ipv6 = |block: &Cursor<'_>| {
        block.get("subnet").and_then(|it| it.node.text()).is_some_and(|it| it.contains(':'))
    };
    let (ipv6, ipv4): (Vec<_>, Vec<_>) = from.items().into_iter().partition(is_ipv6);
    ipv6.iter().for_each(|block| block.warn(NO_IPV6_WARNING));
    for (index, block) in ipv4.iter().enumerate() {
        match index {
            0 => parse_object(block, &[IPAM_CONFIG_KEYS], into),
            _ => block.reject("a network can have only one subnet"),
        }
    }
}

pub(super) const VOLUME_KEYS: &[Key<VolumeSpec>] = &[
    (
        "driver",
        Only(&["local", "default"]),
        "only the `local` volume driver is supported; use `driver_opts` for NFS",
    ),
    (
        "driver_opts",
        Applied(|from, into| into.options = from.labels()),
        "`type`, `device` and `o`, as for `local`",
    ),
    ("external", Applied(handled_elsewhere), "the stack does not manage the volume"),
    ("labels", Applied(|from, into| into.labels.extend(from.labels())), ""),
    ("name", Applied(handled_elsewhere), "instead of `STACK_KEY`"),
    ("x-backup", Applied(handled_elsewhere), "its [backup policy](stacks.md#backups)"),
];

fn parse_volume(from: &Cursor<'_>, key: &str) -> Object<(VolumeSpec, VolumeScope)> {
    let (name, is_external) = name_and_external(from, key);
    let mut value = VolumeSpec::default();
    if is_external {
        for (other, at) in from.entries().into_iter().filter(|(other, _)| *other != "x-backup") {
            check_extension(from, other, &at);
        }
    } else {
        value.labels = labels(from);
        parse_object(from, &[VOLUME_KEYS], &mut value);
        if let Err(reason) = value.file_system() {
            from.reject(reason);
        }
    }
    Object { name, is_external, value: (value, super::mounts::parse_scope(from)) }
}

fn parse_secret_or_config(
    from: &Cursor<'_>,
    key: &str,
    kind: FileObjectKind,
) -> Object<Option<FileObjectDraft>> {
    let (name, is_external) = name_and_external(from, key);
    let value = if is_external { None } else { file_objects::parse_file_object(from, kind, &name) };
    Object { name, is_external, value }
}
