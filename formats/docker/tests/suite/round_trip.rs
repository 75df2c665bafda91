//! An object that `formats` writes in the format of Docker's API is read as the same object.

use crate::strategies::Sample;
use proptest::prelude::*;
use rswarm_control::PayloadId;
use rswarm_control::admission::NetworkRef;
use rswarm_control::admission::NetworkSpec;
use rswarm_control::model::*;
use rswarm_formats::docker::read::{self, AbsentKeys};
use rswarm_formats::docker::task_list::TaskList;
use rswarm_formats::docker::value::Value;
use rswarm_formats::docker::{network, service, task};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The keys that Docker's clients do not know, and therefore drop when they change a service.
const OURS: &[&str] = &[
    "Scheduling",
    "OptionalDependencies",
    "KeepUnhealthy",
    "Privileged",
    "HostPID",
    "HostIPC",
    "Scratch",
    "Subpaths",
    "ContentDirectories",
    "FieldEnv",
    "FieldFiles",
    "ExpandVariables",
    "PostStart",
    "PreStop",
    "StartupProbe",
    "LivenessOnly",
    "FSGroup",
    "RunAsGroup",
    "RunAsNonRoot",
    "ReadyDelay",
    "EphemeralBytes",
    "CreatedSources",
    "AsEnv",
    "HostIP",
    "IPv4Address",
    "Affinities",
    "AntiAffinities",
    "Tolerations",
    "Filling",
    "Weighted",
    "BlkioWeight",
    "BlkioDevices",
    "HugepageLimits",
    "StorageBytes",
    "SwapBytes",
    "OnNodeLoss",
    "ProgressDeadline",
    "HealthyTime",
    "OnDelete",
    "SharedAttempts",
    "SkewLimits",
    "Deadline",
    "Readiness",
    "ShmSize",
    "Devices",
    "ClientAffinity",
    "AllowFrom",
    "NamedEndpoints",
    "ProxyProtocol",
    "DependsOn",
    "Version",
    "OnChange",
    "Http",
    "Scope",
];

pub(crate) fn written(spec: &ServiceSpec) -> Json {
    serde_json::from_str(&Value::from(service::spec(spec)).to_json()).expect("it is JSON")
}

fn read(json: &Json, absent: AbsentKeys) -> ServiceSpec {
    let (draft, notes) = read::parse_service(json, absent).unwrap_or_else(|rejected| panic!("{rejected}"));
    assert!(notes.is_empty(), "{notes:?}");
    draft.resolve_networks(str::parse::<NetworkRef>).expect("networks are shown by their ids")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    /// An update that changes nothing restarts nothing, whichever keys its client knows.
    #[test]
    fn a_client_that_sends_back_what_it_got_changes_nothing(spec in ServiceSpec::sample()) {
        let spec = possible(spec);
        let mut json = written(&spec);
        prop_assert_eq!(&read(&json, AbsentKeys::Kept(&spec)), &spec);
        drop_keys(&mut json);
        prop_assert_eq!(&read(&json, AbsentKeys::Kept(&spec)), &spec);
    }

    #[test]
    fn a_service_that_was_written_is_read_as_it_was(spec in ServiceSpec::sample()) {
        let spec = possible(spec);
        prop_assert_eq!(read(&written(&spec), AbsentKeys::Empty), without_hidden_fields(spec));
    }

    /// Nothing that a client sends makes the reader panic.
    #[test]
    fn a_damaged_service_is_read_or_rejected(
        spec in ServiceSpec::sample(),
        at in any::<prop::sample::Index>(),
        value in damage(),
    ) {
        let mut json = written(&spec);
        let mut values = Vec::new();
        collect_pointers(&json, String::new(), &mut values);
        *json.pointer_mut(&values[at.index(values.len())]).expect("it was there") = value;
        let _ = read::parse_service(&json, AbsentKeys::Kept(&spec)).map_err(|rejected| rejected.to_string());
        let _ = read::parse_network(&json).map_err(|rejected| rejected.to_string());
    }

    #[test]
    fn a_network_that_was_written_is_read_as_it_was(network in Network::sample()) {
        let json = serde_json::from_str(&network::render_network(&network).to_json()).expect("it is JSON");
        let (read, notes) = read::parse_network(&json).expect("it is a network");
        let Network { name, subnet, gateway, mtu, labels, attachable, internal, isolated, ip_range, .. } = network;
        let subnet = Some(subnet);
        let gateway = Some(gateway);
        let mtu = Some(mtu);
        let spec = NetworkSpec { name, labels, subnet, prefix: None, gateway, mtu, attachable, internal, isolated, ip_range };
        prop_assert_eq!((read, notes), (spec, Vec::new()));
    }

    /// A list writes a spec once for all its tasks. Clients see no difference.
    #[test]
    fn a_task_looks_the_same_in_a_list_and_alone(
        mut tasks in prop::collection::vec(Task::sample(), 1..4),
        owner in Service::sample(),
        joined in Network::sample(),
        (shares, is_left) in any::<(bool, bool)>(),
    ) {
        let version = tasks[0].spec_version;
        let spec = tasks[0].spec.clone();
        for task in &mut tasks {
            task.service = owner.id;
            task.spec_version = version;
            if shares {
                task.spec = spec.clone();
            }
            task.addresses.push((joined.id, Ipv4Addr::LOCALHOST));
        }
        let owner = (!is_left).then_some(&owner);
        let networks = BTreeMap::from([(joined.id, joined)]);
        let mut list = TaskList::new(networks.clone());
        for rendered in &tasks {
            let alone = task::render_task(rendered, owner, &networks);
            prop_assert_eq!(list.render_task(rendered, owner).to_json(), alone.to_json());
        }
    }
}

fn damage() -> impl Strategy<Value = Json> {
    prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::from),
        any::<i64>().prop_map(Json::from),
        any::<u64>().prop_map(Json::from),
        any::<f64>().prop_map(Json::from),
        "\\PC{0,8}".prop_map(Json::from),
        Just(serde_json::json!([])),
        Just(serde_json::json!([null, {}, [1]])),
        Just(serde_json::json!({ "": [{}] })),
    ]
}

/// The JSON pointers of all values.
fn collect_pointers(json: &Json, at: String, all: &mut Vec<String>) {
    match json {
        Json::Object(object) => {
            for (key, value) in object {
                collect_pointers(value, format!("{at}/{}", key.replace('~', "~0").replace('/', "~1")), all);
            }
        }
        Json::Array(values) => {
            values
                .iter()
                .enumerate()
                .for_each(|(index, value)| collect_pointers(value, format!("{at}/{index}"), all));
        }
        _ => {}
    }
    all.push(at);
}

pub(crate) fn drop_keys(json: &mut Json) {
    match json {
        Json::Object(object) => {
            object.retain(|key, _| !OURS.contains(&key.as_str()));
            object.values_mut().for_each(drop_keys);
        }
        Json::Array(values) => values.iter_mut().for_each(drop_keys),
        _ => {}
    }
}

/// The spec, with valid values replacing those that admission rejects or that JSON cannot represent.
pub(crate) fn possible(mut spec: ServiceSpec) -> ServiceSpec {
    spec.spelling = None;
    spec.strategy.iter_mut().for_each(|strategy| strategy.once = Default::default());
    spec.strategy.take_if(|strategy| *strategy == Default::default());
    spec.defaults = Default::default();
    let task = Arc::make_mut(&mut spec.task);
    task.containers.truncate(1);
    if task.containers.is_empty() {
        task.containers.push(ContainerSpec::new("x"));
    }
    task.containers.iter_mut().for_each(container);
    let first = &mut task.containers[0];
    (first.role, first.awaits_healthy, first.resources) = Default::default();
    resources(&mut task.resources);
    signed(&mut task.force);
    let address = task.addresses.values().next().copied();
    task.addresses = task.networks.first().copied().zip(address).into_iter().collect();
    some(&mut task.restart.max_attempts);
    let endpoint = &mut spec.endpoint;
    endpoint.aliases.retain(|network, aliases| task.networks.contains(network) && !aliases.is_empty());
    for port in &mut endpoint.ports {
        port.target = port.target.max(1);
        some(&mut port.published);
    }
    for route in &mut endpoint.http {
        route.address = word(&route.address).to_ascii_lowercase();
        route.port = route.port.max(1);
        route.options =
            route.options.iter().map(|it| format!("request-header={}:a,b", word(it))).take(1).collect();
    }
    endpoint.subsets.clear();
    for allow in &mut endpoint.allow {
        allow.from = word(&allow.from);
        allow.port = allow.port.map(|(port, protocol)| (port.max(1), protocol));
    }
    spec
}

fn container(container: &mut ContainerSpec) {
    for text in
        [&mut container.hostname, &mut container.user, &mut container.workdir, &mut container.stop_signal]
    {
        text.take_if(|text| text.is_empty());
    }
    container.image_digest.take_if(|digest| digest.is_empty());
    container.env.iter_mut().for_each(|variable| variable.name = word(&variable.name));
    // Admission rejects two mounts with the same target.
    let mut targets = std::collections::BTreeSet::new();
    container.mounts.retain(|mount| targets.insert(mount.target().to_owned()));
    // Mounts of one source have one scope.
    let declared = container.mounts.first().map(Mount::scope).filter(|scope| *scope != VolumeScope::Single);
    for mount in &mut container.mounts {
        if let Mount::Bind { scope, .. } | Mount::Volume { scope, .. } = mount {
            *scope = declared.unwrap_or_default();
        }
        if let Mount::Volume { upload, .. } = mount {
            *upload = None;
        }
        if let Mount::Tmpfs { size_bytes, mode, .. } = mount {
            size_bytes.iter_mut().for_each(signed);
            some(size_bytes);
            some(mode);
        }
    }
    let health = &mut container.health;
    let HealthSpec { interval, timeout, start_period, start_interval, .. } = health;
    for time in [interval, timeout, start_period, start_interval] {
        time.take_if(|time| time.is_zero());
    }
    some(&mut health.retries);
    if let HealthTest::Probe(test) = &mut health.test {
        probe(test);
    }
    if let Some(readiness) = &mut container.readiness {
        probe(&mut readiness.probe);
    }
    let profile = &mut container.options;
    profile.hosts.iter_mut().for_each(|(name, _)| *name = word(name));
    for name in profile.cap_add.iter_mut().chain(&mut profile.cap_drop) {
        *name = word(name).to_ascii_uppercase();
    }
    for limit in profile.ulimits.values_mut().flat_map(|limit| [&mut limit.soft, &mut limit.hard]) {
        *limit = if *limit > i64::MAX.unsigned_abs() { Ulimit::UNLIMITED } else { *limit };
    }
    for device in &mut profile.devices {
        *device = if device.access.is_empty() {
            Device::from_cdi_name("vendor.com/gpu=0")
        } else {
            Device { source: "/dev/a".into(), target: word(&device.target), access: "rw".into() }
        };
    }
    for (_, file) in profile.file_references_mut() {
        signed(&mut file.version);
        if file.target == rswarm_control::model::local_name(&file.name) {
            file.target.clear();
        }
        if let OnChange::Signal(name) = &mut file.on_change {
            *name = "SIGHUP".into();
        }
    }
    profile.scratch.iter_mut().for_each(|mount| signed(&mut mount.size_bytes));
    profile.startup_probe.iter_mut().for_each(|startup| probe(&mut startup.probe));
    for hook in profile.post_start.iter_mut().chain(&mut profile.pre_stop) {
        hook.action.iter_mut().for_each(probe);
        hook.env.iter_mut().for_each(|variable| variable.name = word(&variable.name));
    }
    profile.shm_bytes.iter_mut().for_each(signed);
    some(&mut profile.shm_bytes);
    profile.ephemeral_bytes.iter_mut().for_each(signed);
    some(&mut profile.ephemeral_bytes);
    profile.log.name.take_if(|name| name.is_empty());
}

fn probe(probe: &mut Probe) {
    match probe {
        Probe::Command(args) if args.is_empty() => args.push("x".into()),
        Probe::Command(_) | Probe::Shell(_) | Probe::Grpc(_) => {}
        Probe::Http(request) => (request.path, request.port) = ("/".into(), request.port.max(1)),
        Probe::Tcp(port) => *port = (*port).max(1),
    }
}

fn resources(resources: &mut TaskResources) {
    for amount in [&mut resources.limits, &mut resources.reservations] {
        signed(&mut amount.nano_cpus);
        signed(&mut amount.memory_bytes);
    }
    resources.generic = resources.generic.iter().map(|(kind, count)| (word(kind), count % 8 + 1)).collect();
    let bounds = &mut resources.bounds;
    bounds.pids.iter_mut().for_each(signed);
    bounds.swap = match bounds.swap {
        Swap::Bytes(bytes) => Swap::Bytes((bytes >> 1).max(1)),
        other => other,
    };
    for bound in &mut bounds.io {
        signed(&mut bound.read_bps);
        signed(&mut bound.write_bps);
    }
    let sizes = [64 << 10, 2 << 20, 1 << 30];
    bounds.huge_pages = sizes.into_iter().zip(bounds.huge_pages.values().map(|bytes| bytes >> 1)).collect();
    bounds.layer_bytes.iter_mut().for_each(signed);
    some(&mut bounds.layer_bytes);
}

/// The spec without what its JSON does not show.
fn without_hidden_fields(mut spec: ServiceSpec) -> ServiceSpec {
    if let Mode::ReplicatedJob { completions, max_concurrent, .. } = &mut spec.mode
        && *max_concurrent >= *completions
    {
        *max_concurrent = 0;
    }
    let task = Arc::make_mut(&mut spec.task);
    task.placement.affinities.sort_by_key(|affinity| affinity.rule);
    let container = &mut task.containers[0];
    container.image = container.pinned_image();
    container.image_digest = None;
    container.uses_private_images = false;
    container.name = "main".into();
    let profile = &mut container.options;
    profile.standalone = false;
    profile.awaits_listener = false;
    profile.api = ApiSocket::default();
    profile.replaces_any_socket = false;
    (profile.api_namespaces, profile.restricts_volumes) = Default::default();
    for (_, file) in profile.file_references_mut() {
        file.payload = PayloadId::default();
        file.template = false;
    }
    spec
}

/// The JSON uses signed integers, as Docker does.
fn signed(number: &mut u64) {
    *number = (*number).min(i64::MAX.unsigned_abs());
}

/// Zero means the default in JSON.
fn some<T: Default + PartialEq>(value: &mut Option<T>) {
    value.take_if(|value| *value == T::default());
}

fn word(text: &str) -> String {
    let word: String = text.chars().filter(char::is_ascii_alphanumeric).collect();
    if word.is_empty() { "x".into() } else { word }
}
