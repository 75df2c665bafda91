//! Renders services in Docker's JSON.

use super::declared::{Keys as _, ToValue, impl_to_value, version};
use super::value::{Struct, Value};
use rswarm_control::NetworkId;
use rswarm_control::model::{Affinity, AffinityRule, ContainerSpec, EndpointSpec, EnvVar, HOST_NETWORK};
use rswarm_control::model::{
    LogDriver, Mode, Mount, PlacementPreference, Platform, PortSpec, Propagation, PublishedPort,
};
use rswarm_control::model::{RestartPolicy, Service, ServiceSpec, TaskSpec, UpdateConfig};
use std::net::Ipv4Addr;

/// A service, as `service inspect` shows it.
pub fn render_service(service: &Service) -> Value {
    render_service_with(service, spec, |_, address| address.to_string()).into()
}

/// Renders a service, using the given functions for its specs and virtual IPs.
pub fn render_service_with(
    service: &Service,
    spec: impl Fn(&ServiceSpec) -> Struct,
    address: impl Fn(NetworkId, Ipv4Addr) -> String,
) -> Struct {
    let vip = |(network, at): (&NetworkId, &Ipv4Addr)| {
        let address = address(*network, *at);
        Struct::new("VirtualIP").with("NetworkID", network.to_string()).with("Addr", address)
    };
    let named_vips = service.endpoint.named_vips.iter();
    let named_vips =
        named_vips.flat_map(|(name, vips)| vips.iter().map(move |it| vip(it).with("Name", name)));
    let endpoint = Struct::new("Endpoint")
        .with("Spec", service.spec.endpoint.keys())
        .with_nonempty("Ports", service.endpoint.ports.iter().map(render_published_port).collect::<Vec<_>>())
        .with_nonempty("VirtualIPs", service.endpoint.vips.iter().map(vip).collect::<Vec<_>>())
        .with_nonempty("NamedVirtualIPs", named_vips.collect::<Vec<_>>());
    super::base_object("Service", service.id, &service.meta)
        .with("Spec", spec(&service.spec))
        .with_nonempty("PreviousSpec", service.previous.last().map(|previous| spec(&previous.spec)))
        .with_nonempty("PendingSpec", service.pending.as_ref().map(|pending| spec(&pending.spec)))
        .with("Endpoint", endpoint)
        .with("Revision", service.revision)
        .with_nonempty("Author", Some(service.author.clone()).filter(|author| !author.is_empty()))
        .with_nonempty("JobStatus", service.spec.mode.is_job().then(|| job_status(service)))
        .with_nonempty("Autoscale", service.autoscale.as_ref().map(|autoscale| autoscale.keys()))
        .with_nonempty("UpdateStatus", service.update_status.to_value())
}

/// Renders a service spec without the settings that have their default value, because some clients compare the
/// response with their request.
pub fn sparse_spec(service_spec: &ServiceSpec) -> Struct {
    let defaults = UpdateConfig::default();
    let stop_grace = service_spec.task.containers.first().map(|container| container.stop_grace);
    let is_default_grace = stop_grace == Some(ContainerSpec::new("").stop_grace);
    let settings: [(bool, &[&str]); 4] = [
        (service_spec.update == defaults, &["UpdateConfig"]),
        (service_spec.rollback == defaults, &["RollbackConfig"]),
        (service_spec.task.restart == RestartPolicy::default(), &["TaskTemplate", "RestartPolicy"]),
        (is_default_grace, &["TaskTemplate", "ContainerSpec", "StopGracePeriod"]),
    ];
    let mut rendered = spec(service_spec);
    for (_, path) in settings.into_iter().filter(|(is_default, _)| *is_default) {
        rendered.remove(path);
    }
    rendered
}

/// Renders a service spec in full, including settings that have their default value.
pub fn spec(spec: &ServiceSpec) -> Struct {
    spec.keys()
}

pub(super) fn task_template(spec: &ServiceSpec) -> Struct {
    render_task_spec(&spec.as_submitted().task, &spec.endpoint)
}

/// Renders a task spec, including the network aliases and log driver, which rswarm stores elsewhere.
pub(super) fn render_task_spec(task: &TaskSpec, endpoint: &EndpointSpec) -> Struct {
    let mut rendered = task.keys();
    if !endpoint.aliases.is_empty() {
        rendered.set("Networks", render_attachments(task, endpoint));
    }
    let log =
        task.containers.first().map_or_else(|| LogDriver::default().keys(), |main| main.options.log.keys());
    rendered.with_nonempty("LogDriver", log).with("Runtime", "container")
}

pub(super) fn networks(task: &TaskSpec) -> Vec<Struct> {
    render_attachments(task, &EndpointSpec::default())
}

fn render_attachments(task: &TaskSpec, endpoint: &EndpointSpec) -> Vec<Struct> {
    let network = |id: &NetworkId| {
        let aliases = endpoint.aliases.get(id).into_iter().flatten().cloned().collect::<Vec<_>>();
        let joined = Struct::new("NetworkAttachmentConfig")
            .with("Target", id.to_string())
            .with_nonempty("Aliases", aliases);
        joined.with_nonempty("IPv4Address", task.addresses.get(id).map(ToString::to_string))
    };
    let host = || Struct::new("NetworkAttachmentConfig").with("Target", HOST_NETWORK);
    task.networks.iter().map(network).chain(task.uses_host_network().then(host)).collect()
}

pub(super) fn main_container(containers: &[ContainerSpec]) -> Option<Value> {
    containers.first().map(ToValue::to_value)
}

pub(super) fn render_sidecars(containers: &[ContainerSpec]) -> Vec<Value> {
    let render = |container: &ContainerSpec| {
        let rendered = container.keys().with("Name", &container.name).with("Role", container.role.word());
        let rendered = rendered
            .with_nonempty("AwaitHealthy", container.awaits_healthy)
            .with_nonempty("Limits", container.resources.limits.keys())
            .with_nonempty("Reservations", container.resources.reservations.keys());
        Value::from(rendered.with_nonempty("LogDriver", container.options.log.keys()))
    };
    containers.iter().skip(1).map(render).collect()
}

pub(super) fn pinned_image(container: &ContainerSpec) -> String {
    container.pinned_image()
}

pub(super) fn affinity_services(affinities: &[Affinity]) -> Vec<String> {
    services_with_rule(affinities, AffinityRule::Together)
}

pub(super) fn anti_affinity_services(affinities: &[Affinity]) -> Vec<String> {
    services_with_rule(affinities, AffinityRule::Apart)
}

fn services_with_rule(affinities: &[Affinity], rule: AffinityRule) -> Vec<String> {
    affinities.iter().filter(|affinity| affinity.rule == rule).map(ToString::to_string).collect()
}

pub(super) fn render_ratio(permille: &u16) -> Value {
    Value::Float(f64::from(*permille) / 1000.0)
}

pub(super) fn proxy_version(is_used: &bool) -> &'static str {
    if *is_used { "v2" } else { "" }
}

impl_to_value! {
    EnvVar => |env| format!("{}={}", env.name, env.value);
    Mode => |of| render_mode(of);
    Mount => |of| mount(of);
    Platform => |of| Struct::new("Platform").with("Architecture", &of.arch).with("OS", &of.os);
    PlacementPreference => |of| render_preference(of);
}

fn render_mode(mode: &Mode) -> Struct {
    let (key, details) = match *mode {
        Mode::Replicated { replicas } => {
            ("Replicated", Struct::new("ReplicatedService").with("Replicas", replicas))
        }
        Mode::Global => ("Global", Struct::new("GlobalService")),
        Mode::ReplicatedJob { completions, deadline, .. } => {
            let job = Struct::new("ReplicatedJob").with("MaxConcurrent", mode.max_concurrency());
            ("ReplicatedJob", job.with("TotalCompletions", completions).with_nonempty("Deadline", deadline))
        }
        Mode::GlobalJob { deadline } => {
            ("GlobalJob", Struct::new("GlobalJob").with_nonempty("Deadline", deadline))
        }
    };
    Struct::new("ServiceMode").with(key, details)
}

fn render_preference(preference: &PlacementPreference) -> Struct {
    let (key, details) = match preference {
        PlacementPreference::Spread(key) => {
            ("Spread", Struct::new("SpreadOver").with("SpreadDescriptor", key.to_string()))
        }
        PlacementPreference::Weighted { when, weight } => (
            "Weighted",
            Struct::new("WeightedPreference").with("When", when.to_string()).with("Weight", *weight),
        ),
    };
    Struct::new("PlacementPreference").with(key, details)
}

fn mount(mount: &Mount) -> Struct {
    let scope = Some(mount.scope()).filter(|scope| *scope != Default::default());
    docker_mount(mount).with_nonempty("Scope", scope.map(|scope| scope.word()))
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
                .with_nonempty("ReadOnly", *read_only)
                .with_nonempty("BindOptions", spreads)
        }
        Mount::Volume { source, target, read_only, no_copy, spec, upload, .. } => {
            let upload = upload
                .as_ref()
                .map(|it| Struct::new("Upload").with("Path", &it.path).with("Digest", &it.digest));
            let driver = Struct::new("DriverConfig").with("Name", "local").with("Options", &spec.options);
            let driver = Some(driver).filter(|_| !spec.options.is_empty());
            let options = Struct::new("VolumeOptions")
                .with_nonempty("NoCopy", *no_copy)
                .with_nonempty("Labels", &spec.labels)
                .with_nonempty("DriverConfig", driver);
            Struct::new("Mount")
                .with("Type", "volume")
                .with_nonempty("Source", source)
                .with("Target", target)
                .with_nonempty("ReadOnly", *read_only)
                .with_nonempty("VolumeOptions", options)
                .with_nonempty("Upload", upload)
        }
        Mount::Tmpfs { target, size_bytes, mode, exec, uid, gid } => {
            let flags: Vec<Vec<&str>> = exec.then(|| vec!["exec"]).into_iter().collect();
            let options = Struct::new("TmpfsOptions")
                .with_nonempty("SizeBytes", *size_bytes)
                .with_nonempty("Mode", *mode)
                .with_nonempty("UID", *uid)
                .with_nonempty("GID", *gid)
                .with_nonempty("Options", flags);
            Struct::new("Mount")
                .with("Type", "tmpfs")
                .with("Target", target)
                .with_nonempty("TmpfsOptions", options)
        }
    }
}

fn job_status(service: &Service) -> Struct {
    Struct::new("JobStatus")
        .with("JobIteration", version(&service.spec_version))
        .with("LastExecution", service.version_since.to_value())
        .with_nonempty("ExpiredAt", service.expired_at.to_value())
}

pub(super) fn render_published_port(port: &PublishedPort) -> Struct {
    let PublishedPort { published, target, protocol, mode, proxy_protocol, host_ip } = *port;
    PortSpec { protocol, target, published: Some(published), mode, proxy_protocol, host_ip }.keys()
}
