//! Renders services in Docker's JSON.

use super::declared::{Keys as _, ToValue, shown, version};
use super::value::{Struct, Value};
use rswarm_control::NetworkId;
use rswarm_control::model::{Affinity, AffinityRule, ContainerSpec, EndpointSpec, EnvVar, HOST_NETWORK};
use rswarm_control::model::{
    LogDriver, Mode, Mount, Platform, PortSpec, Preference, Propagation, PublishedPort,
};
use rswarm_control::model::{RestartPolicy, Service, ServiceSpec, TaskSpec, UpdateConfig};
use std::net::Ipv4Addr;

/// A service, as `service inspect` shows it.
pub fn service(service: &Service) -> Value {
    described(service, spec, |_, address| address.to_string()).into()
}

/// Renders a service, using the given functions for its specs and virtual IPs.
pub fn described(
    service: &Service,
    spec: impl Fn(&ServiceSpec) -> Struct,
    address: impl Fn(NetworkId, Ipv4Addr) -> String,
) -> Struct {
    let vip = |(network, at): (&NetworkId, &Ipv4Addr)| {
        let address = address(*network, *at);
        Struct::new("VirtualIP").with("NetworkID", network.to_string()).with("Addr", address)
    };
    let endpoint = Struct::new("Endpoint")
        .with("Spec", service.spec.endpoint.keys())
        .maybe("Ports", service.endpoint.ports.iter().map(published).collect::<Vec<_>>())
        .maybe("VirtualIPs", service.endpoint.vips.iter().map(vip).collect::<Vec<_>>());
    super::object("Service", service.id, &service.meta)
        .with("Spec", spec(&service.spec))
        .maybe("PreviousSpec", service.previous.last().map(|previous| spec(&previous.spec)))
        .maybe("PendingSpec", service.pending.as_ref().map(|pending| spec(&pending.spec)))
        .with("Endpoint", endpoint)
        .with("Revision", service.revision)
        .maybe("Author", Some(service.author.clone()).filter(|author| !author.is_empty()))
        .maybe("JobStatus", service.spec.mode.is_job().then(|| job_status(service)))
        .maybe("UpdateStatus", service.update_status.shown())
}

/// A service as its user specified it, without settings that have their default value anyway. Some clients compare
/// what they get with what they sent.
pub fn sparse_spec(of: &ServiceSpec) -> Struct {
    let usual = UpdateConfig::default();
    let stop_grace = of.task.containers.first().map(|container| container.stop_grace);
    let is_default_grace = stop_grace == Some(ContainerSpec::new("").stop_grace);
    let settings: [(bool, &[&str]); 4] = [
        (of.update == usual, &["UpdateConfig"]),
        (of.rollback == usual, &["RollbackConfig"]),
        (of.task.restart == RestartPolicy::default(), &["TaskTemplate", "RestartPolicy"]),
        (is_default_grace, &["TaskTemplate", "ContainerSpec", "StopGracePeriod"]),
    ];
    let mut rendered = spec(of);
    for (_, path) in settings.into_iter().filter(|(is_default, _)| *is_default) {
        rendered.remove(path);
    }
    rendered
}

/// A service as its user specified it.
pub fn spec(spec: &ServiceSpec) -> Struct {
    spec.keys()
}

pub(super) fn task_template(spec: &ServiceSpec) -> Struct {
    task(&spec.task, &spec.endpoint)
}

/// The spec of a task, with what Docker keeps there and rswarm elsewhere: aliases and the log driver.
pub(super) fn task(task: &TaskSpec, endpoint: &EndpointSpec) -> Struct {
    let mut rendered = task.keys();
    if !endpoint.aliases.is_empty() {
        rendered.set("Networks", joined(task, endpoint));
    }
    let log =
        task.containers.first().map_or_else(|| LogDriver::default().keys(), |main| main.options.log.keys());
    rendered.maybe("LogDriver", log).with("Runtime", "container")
}

pub(super) fn networks(task: &TaskSpec) -> Vec<Struct> {
    joined(task, &EndpointSpec::default())
}

fn joined(task: &TaskSpec, endpoint: &EndpointSpec) -> Vec<Struct> {
    let network = |id: &NetworkId| {
        let aliases = endpoint.aliases.get(id).into_iter().flatten().cloned().collect::<Vec<_>>();
        let joined =
            Struct::new("NetworkAttachmentConfig").with("Target", id.to_string()).maybe("Aliases", aliases);
        joined.maybe("IPv4Address", task.addresses.get(id).map(ToString::to_string))
    };
    let host = || Struct::new("NetworkAttachmentConfig").with("Target", HOST_NETWORK);
    task.networks.iter().map(network).chain(task.is_on_host().then(host)).collect()
}

pub(super) fn main_container(containers: &[ContainerSpec]) -> Option<Value> {
    containers.first().map(ToValue::shown)
}

pub(super) fn sidecars(containers: &[ContainerSpec]) -> Vec<Value> {
    containers.iter().skip(1).map(ToValue::shown).collect()
}

pub(super) fn pinned_image(container: &ContainerSpec) -> String {
    container.pinned_image()
}

pub(super) fn together(affinities: &[Affinity]) -> Vec<String> {
    of_rule(affinities, AffinityRule::Together)
}

pub(super) fn apart(affinities: &[Affinity]) -> Vec<String> {
    of_rule(affinities, AffinityRule::Apart)
}

fn of_rule(affinities: &[Affinity], rule: AffinityRule) -> Vec<String> {
    affinities.iter().filter(|affinity| affinity.rule == rule).map(ToString::to_string).collect()
}

pub(super) fn ratio(permille: &u16) -> Value {
    Value::Float(f64::from(*permille) / 1000.0)
}

pub(super) fn proxy_version(is_used: &bool) -> &'static str {
    if *is_used { "v2" } else { "" }
}

shown! {
    EnvVar => |env| format!("{}={}", env.name, env.value);
    Mode => |of| mode(of);
    Mount => |of| mount(of);
    Platform => |of| Struct::new("Platform").with("Architecture", &of.arch).with("OS", &of.os);
    Preference => |of| preference(of);
}

fn mode(mode: &Mode) -> Struct {
    let (key, details) = match *mode {
        Mode::Replicated { replicas } => {
            ("Replicated", Struct::new("ReplicatedService").with("Replicas", replicas))
        }
        Mode::Global => ("Global", Struct::new("GlobalService")),
        Mode::ReplicatedJob { completions, deadline, .. } => {
            let job = Struct::new("ReplicatedJob").with("MaxConcurrent", mode.concurrency());
            ("ReplicatedJob", job.with("TotalCompletions", completions).maybe("Deadline", deadline))
        }
        Mode::GlobalJob { deadline } => ("GlobalJob", Struct::new("GlobalJob").maybe("Deadline", deadline)),
    };
    Struct::new("ServiceMode").with(key, details)
}

fn preference(preference: &Preference) -> Struct {
    let (key, details) = match preference {
        Preference::Spread(key) => {
            ("Spread", Struct::new("SpreadOver").with("SpreadDescriptor", key.to_string()))
        }
        Preference::Weighted { when, weight } => (
            "Weighted",
            Struct::new("WeightedPreference").with("When", when.to_string()).with("Weight", *weight),
        ),
    };
    Struct::new("PlacementPreference").with(key, details)
}

fn mount(mount: &Mount) -> Struct {
    let scope = Some(mount.scope()).filter(|scope| *scope != Default::default());
    docker_mount(mount).maybe("Scope", scope.map(|scope| scope.word()))
}

fn docker_mount(mount: &Mount) -> Struct {
    match mount {
        Mount::Bind { source, target, read_only, propagation, .. } => {
            let spreads = *propagation != Propagation::default();
            let spreads = spreads.then(|| Struct::new("BindOptions").with("Propagation", propagation.name()));
            Struct::new("Mount")
                .with("Type", "bind")
                .with("Source", source)
                .with("Target", target)
                .maybe("ReadOnly", *read_only)
                .maybe("BindOptions", spreads)
        }
        Mount::Volume { source, target, read_only, no_copy, spec, upload, .. } => {
            let upload = upload
                .as_ref()
                .map(|it| Struct::new("Upload").with("Path", &it.path).with("Digest", &it.digest));
            let driver = Struct::new("DriverConfig").with("Name", "local").with("Options", &spec.options);
            let driver = Some(driver).filter(|_| !spec.options.is_empty());
            let options = Struct::new("VolumeOptions")
                .maybe("NoCopy", *no_copy)
                .maybe("Labels", &spec.labels)
                .maybe("DriverConfig", driver);
            Struct::new("Mount")
                .with("Type", "volume")
                .maybe("Source", source)
                .with("Target", target)
                .maybe("ReadOnly", *read_only)
                .maybe("VolumeOptions", options)
                .maybe("Upload", upload)
        }
        Mount::Tmpfs { target, size_bytes, mode, exec, uid, gid } => {
            let flags: Vec<Vec<&str>> = exec.then(|| vec!["exec"]).into_iter().collect();
            let options = Struct::new("TmpfsOptions")
                .maybe("SizeBytes", *size_bytes)
                .maybe("Mode", *mode)
                .maybe("UID", *uid)
                .maybe("GID", *gid)
                .maybe("Options", flags);
            Struct::new("Mount").with("Type", "tmpfs").with("Target", target).maybe("TmpfsOptions", options)
        }
    }
}

fn job_status(service: &Service) -> Struct {
    Struct::new("JobStatus")
        .with("JobIteration", version(&service.spec_version))
        .with("LastExecution", service.version_since.shown())
        .maybe("ExpiredAt", service.expired_at.shown())
}

pub(super) fn published(port: &PublishedPort) -> Struct {
    let PublishedPort { published, target, protocol, mode, proxy_protocol, host_ip } = *port;
    PortSpec { protocol, target, published: Some(published), mode, proxy_protocol, host_ip }.keys()
}
