//! Combines the keys of a service into its spec.

use super::deploy::ServiceKind;
use super::limits::LegacyLimits;
use super::names::check_dns_label;
use super::objects::{Objects, labels};
use super::path_mounts;
use super::{
    Cursor, Key, api_socket, attachments, container, cron, depends_on, deploy, elsewhere, env, file_objects,
    http, limits, mounts, parse_object, ports, privileges,
};
use crate::compose::tree::Value;
use crate::draft::{FileObjectDraft, ServiceDraft};
use rswarm_control::admission::downgrade_to_on_failure;
use rswarm_control::model::{
    Condition, ContainerSpec, EndpointSpec, EnvVar, Labels, OnNodeLoss, Placement, RestartPolicy,
    ServiceSpec, TaskResources, TaskSpec, UpdateConfig,
};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// The tables of all keys of a service.
pub(super) const SERVICE_KEYS: &[&[Key<Draft>]] = &[
    super::autoscale::KEYS,
    container::KEYS,
    file_objects::KEYS,
    cron::KEYS,
    deploy::KEYS,
    elsewhere::KEYS,
    env::KEYS,
    attachments::KEYS,
    super::hooks::KEYS,
    limits::KEYS,
    mounts::KEYS,
    ports::KEYS,
    privileges::KEYS,
    depends_on::KEYS,
];

/// The label that holds the image name as written in the Compose file. Docker tools read it.
const IMAGE_LABEL: &str = "com.docker.stack.image";

/// A service that is being parsed.
pub(super) struct Draft {
    pub(super) objects: Rc<Objects>,
    pub(super) container: ContainerSpec,
    /// Whether the image's entrypoint is cleared, so that the command runs on its own.
    pub(super) drops_entrypoint: bool,
    pub(super) env: BTreeMap<String, String>,
    pub(super) resources: TaskResources,
    pub(super) legacy_limits: LegacyLimits,
    pub(super) restart: Option<RestartPolicy>,
    pub(super) legacy_restart: Option<RestartPolicy>,
    pub(super) placement: Placement,
    pub(super) labels: Labels,
    pub(super) mode: ServiceKind,
    pub(super) cron: Option<cron::Cron>,
    pub(super) replicas: Option<u32>,
    pub(super) scale: Option<u32>,
    pub(super) update: UpdateConfig,
    pub(super) rollback: UpdateConfig,
    pub(super) endpoint: EndpointSpec,
    /// This service's dependencies, by Compose key.
    pub(super) depends_on: BTreeMap<String, Condition>,
    /// The dependencies that are allowed to fail.
    pub(super) optional_dependencies: BTreeSet<String>,
    /// Linked services by Compose key, each with the alias that this service uses for it.
    pub(super) links: Vec<(String, String)>,
    pub(super) uses_host_network: bool,
    /// The networks by their keys in the file.
    pub(super) networks: BTreeMap<String, attachments::Attachment>,
    /// Aliases on all networks.
    pub(super) aliases: BTreeSet<String>,
    /// Whether other services wait for this service to complete.
    pub(super) is_completion_awaited: bool,
    /// Configs and secrets created from bind-mounted files.
    pub(super) file_objects: Vec<FileObjectDraft>,
    pub(super) external: BTreeSet<(&'static str, String)>,
    pub(super) create_paths: BTreeSet<String>,
    /// Bind mounts of relative paths, which are processed after the other keys.
    pub(super) relative_mounts: Vec<path_mounts::RelativeMount>,
    on_node_loss: Option<OnNodeLoss>,
    /// The names of the spec fields that the Compose file sets. Other fields keep their manually set values.
    pub(super) fields: BTreeSet<&'static str>,
}

/// The spec fields that a Compose file always sets, even if it omits their keys.
const ALWAYS_DECLARED_FIELDS: [&str; 3] = ["labels", "container-labels", "networks"];

/// The fields that a service can declare, and the keys that set them. Undeclared fields keep their manually set values.
const FIELDS: &[(&str, &str)] = &[
    ("args", "command"),
    ("bounds", "blkio_config memswap_limit pids_limit storage_opt deploy.resources.limits.pids"),
    ("command", "entrypoint"),
    ("configs", "configs"),
    ("constraints", "platform deploy.placement.constraints"),
    ("depends-on", "depends_on links"),
    ("endpoint-mode", "deploy.endpoint_mode"),
    ("endpoints", "x-endpoints"),
    ("env", "environment env_file"),
    (
        "generic-resources",
        "gpus deploy.resources.reservations.devices deploy.resources.reservations.generic_resources",
    ),
    ("health", "healthcheck"),
    ("hostname", "hostname"),
    ("http", "x-http"),
    ("init", "init"),
    ("limits", "cpus cpu_quota mem_limit deploy.resources.limits.cpus deploy.resources.limits.memory"),
    ("max-disrupted", "x-max-disrupted"),
    ("canary", "x-canary"),
    ("order", "x-order"),
    ("max-per-node", "deploy.placement.max_replicas_per_node"),
    ("mounts", "volumes tmpfs use_api_socket"),
    ("on-node-loss", "x-on-node-loss"),
    ("on-unhealthy", "x-on-unhealthy"),
    ("ports", "ports"),
    ("preempt", "x-preempt"),
    ("priority", "x-priority"),
    ("preferences", "deploy.placement.preferences"),
    (
        "profile",
        "cap_add cap_drop devices dns dns_opt dns_search domainname extra_hosts gpus group_add ipc logging \
         oom_score_adj pid privileged security_opt shm_size stdin_open sysctls ulimits userns_mode \
         post_start pre_stop x-scratch deploy.resources.reservations.devices",
    ),
    ("read-only", "read_only"),
    ("replicas", "scale deploy.replicas"),
    (
        "reservations",
        "mem_reservation deploy.resources.reservations.cpus deploy.resources.reservations.memory",
    ),
    ("restart", "restart deploy.restart_policy"),
    ("restart-in-place", "x-restart-in-place"),
    ("rollback", "deploy.rollback_config"),
    ("secrets", "secrets"),
    ("stop-grace", "stop_grace_period"),
    ("stop-signal", "stop_signal"),
    ("tty", "tty"),
    ("update", "deploy.update_config"),
    ("user", "user"),
    ("workdir", "working_dir"),
];

const NODE_LOSS_POLICIES: [(&str, OnNodeLoss); 3] =
    [("replace", OnNodeLoss::Replace), ("fence", OnNodeLoss::Fence), ("wait", OnNodeLoss::Wait)];

/// The names of all spec fields that a Compose key can set.
#[cfg(test)]
pub(super) fn declared_fields() -> impl Iterator<Item = &'static str> {
    FIELDS.iter().map(|(field, _)| *field).chain(ALWAYS_DECLARED_FIELDS)
}

/// Whether a dotted key path such as `deploy.replicas` has a non-null value.
fn has_path(from: &Cursor<'_>, path: &str) -> bool {
    let value = path.split('.').try_fold(from.node, |node, key| node.get(key));
    value.is_some_and(|node| node.value != Value::Null)
}

/// Parses a service's own keys. Settings that come from other services, such as link aliases, are added later.
pub(super) fn read(from: &Cursor<'_>, key: &str, objects: &Rc<Objects>) -> Draft {
    let present_fields = FIELDS.iter().filter(|(_, paths)| paths.split(' ').any(|path| has_path(from, path)));
    let mut draft = Draft {
        objects: Rc::clone(objects),
        container: ContainerSpec { labels: labels(from), ..ContainerSpec::new("") },
        drops_entrypoint: false,
        env: BTreeMap::new(),
        resources: TaskResources::default(),
        legacy_limits: LegacyLimits::default(),
        restart: None,
        legacy_restart: None,
        placement: Placement::default(),
        labels: labels(from),
        mode: ServiceKind::default(),
        cron: None,
        replicas: None,
        scale: None,
        update: UpdateConfig::default(),
        rollback: UpdateConfig::default(),
        endpoint: EndpointSpec::default(),
        depends_on: BTreeMap::new(),
        optional_dependencies: BTreeSet::new(),
        links: Vec::new(),
        uses_host_network: false,
        networks: BTreeMap::new(),
        aliases: BTreeSet::new(),
        is_completion_awaited: false,
        file_objects: Vec::new(),
        external: BTreeSet::new(),
        create_paths: BTreeSet::new(),
        relative_mounts: Vec::new(),
        on_node_loss: from.get("x-on-node-loss").and_then(|policy| policy.parse_one_of(&NODE_LOSS_POLICIES)),
        fields: present_fields.map(|(field, _)| *field).chain(ALWAYS_DECLARED_FIELDS).collect(),
    };
    parse_object(from, SERVICE_KEYS, &mut draft);
    mounts::parse_scratch(from, &mut draft);
    let on_unhealthy =
        from.get("x-on-unhealthy").and_then(|it| it.parse_one_of(&[("keep", true), ("replace", false)]));
    draft.container.keeps_unhealthy = on_unhealthy.unwrap_or_default();
    if !["image", "build", "provider"].iter().any(|key| has_path(from, key)) {
        from.reject("`image` is missing; set it to the image to run");
    }
    env::resolve_environment(from, &mut draft);
    attachments::finalize_networks(from, key, &mut draft);
    path_mounts::add_relative_mounts(from, &mut draft);
    http::parse_routes(from, &mut draft);
    attachments::parse_named_endpoints(from, &mut draft);
    api_socket::parse_api_role(from, &mut draft);
    cron::parse_cron(from, &mut draft);
    draft
}

impl Draft {
    /// Builds the final service, once all services in the file have been read.
    pub(super) fn finish(mut self, from: &Cursor<'_>, key: &str) -> ServiceDraft {
        let name = from.scope.service_name(key);
        if let Err(reason) = check_dns_label("service", &name) {
            from.reject(reason);
        }
        if self.scale.is_some_and(|scale| self.replicas.is_some_and(|replicas| replicas != scale)) {
            from.reject("`scale` conflicts with `deploy.replicas`; remove `scale`");
        }
        let mut mode = self.mode.mode(from, self.replicas.or(self.scale));
        if let Some(cron) = &self.cron {
            cron.apply_limits(&mut mode);
        }
        self.legacy_limits.fill_unset(from, &mut self.resources);
        let restart = self.restart_policy(from);
        let networks = attachments::parse_attachments(from, &self, key);
        if from.scope.stack().is_some() {
            self.labels.insert(IMAGE_LABEL.to_owned(), self.container.image.clone());
        }
        let env = self.env.into_iter().map(|(name, value)| EnvVar { name, value });
        self.container.env = env.collect();
        container::finalize_container(&mut self.container, self.drops_entrypoint);
        let task = TaskSpec {
            containers: vec![self.container],
            resources: self.resources,
            restart,
            placement: self.placement,
            on_node_loss: self.on_node_loss,
            ..TaskSpec::default()
        };
        let dependencies = self.depends_on.into_iter();
        let spec = ServiceSpec {
            name,
            labels: self.labels,
            mode,
            task: Arc::new(task),
            update: self.update,
            rollback: self.rollback,
            endpoint: self.endpoint,
            depends_on: dependencies
                .map(|(key, condition)| (from.scope.service_name(&key), condition))
                .collect(),
            scheduling: deploy::parse_scheduling(from),
            strategy: super::strategy::parse_strategy(from),
            spelling: None,
            defaults: Default::default(),
            optional_dependencies: self
                .optional_dependencies
                .iter()
                .map(|key| from.scope.service_name(key))
                .collect(),
        };
        ServiceDraft { spec, networks, fields: self.fields.into_iter().map(str::to_owned).collect() }
    }

    /// The restart policy. A task that must complete is not restarted after it succeeds.
    fn restart_policy(&mut self, from: &Cursor<'_>) -> RestartPolicy {
        let mut policy = self.restart.take().or(self.legacy_restart.take()).unwrap_or_default();
        policy.in_place = from.get("x-restart-in-place").is_some_and(|it| it.boolean());
        let must_end = self.is_completion_awaited || self.mode.is_job();
        if must_end && downgrade_to_on_failure(&mut policy) {
            if has_path(from, "restart") || has_path(from, "deploy.restart_policy.condition") {
                from.reject(if self.cron.is_some() {
                    "the restart policy prevents a run of this cron job from ending; remove it, or use `restart: on-failure:3`"
                } else {
                    "the restart policy prevents the service from completing, but it is a job or another service waits \
                    for it to complete; use `restart: on-failure`"
                });
            }
            self.fields.insert("restart");
        }
        policy
    }
}
