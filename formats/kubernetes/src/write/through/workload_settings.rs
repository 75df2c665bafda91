//! Compares and copies the settings of workloads by name, whether they are deployed or translated.

use crate::names::{TEMPLATE_HASH_LABEL, template_hash_of};
use crate::translate::{NATIVE_FIELDS, Workload};
use rswarm_control::admission::{copy_field, field_names};
use rswarm_control::model::{AutoscalePolicy, CronSpec, EnvVar, FileReference, ServiceSpec, UpdateConfig};
use rswarm_control::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The names of settings.
pub(in crate::write) type Names = BTreeSet<&'static str>;

/// The settings that other objects declare for a workload.
pub(in crate::write) const ENDPOINT: [&str; 5] = ["ports", "allow", "client-affinity", "endpoints", "http"];

/// The settings outside the endpoint that depend on others, such as on the number of replicas.
pub(super) const DERIVED: [&str; 3] = ["update", "rollback", "max-disrupted"];

/// Everything that can be set for a workload.
#[derive(Clone, PartialEq)]
pub(super) struct WorkloadSettings {
    pub spec: ServiceSpec,
    pub cron: Option<CronSpec>,
    pub is_suspended: bool,
    /// The policy, if a HorizontalPodAutoscaler declares it.
    pub autoscale: Option<AutoscalePolicy>,
}

/// The names of the settings that manifests declare.
pub(super) fn all_names() -> impl Iterator<Item = &'static str> {
    let fields = field_names().filter(|name| !NATIVE_FIELDS.contains(name));
    fields.chain(["image", "containers", "job", "schedule", "suspend", "autoscale"])
}

pub(super) fn set_template_hash(spec: &mut ServiceSpec, hash: &str) {
    if let Some(main) = Arc::make_mut(&mut spec.task).containers.first_mut() {
        main.labels.insert(TEMPLATE_HASH_LABEL.into(), hash.into());
    }
}

impl WorkloadSettings {
    /// The settings of the service or cron job with this name, if it comes from a manifest.
    pub(super) fn deployed(state: &State, name: &str) -> Option<Self> {
        let spec = crate::write::blocked::translated_spec(state, name)?.as_submitted().into_owned();
        let job = state.cron_job(name);
        let autoscale = state.service_by_name(name).and_then(|service| service.autoscale.as_ref());
        Some(Self {
            spec,
            cron: job.map(|job| job.spec.clone()),
            is_suspended: job.is_some_and(|job| job.suspended),
            autoscale: autoscale
                .filter(|autoscale| autoscale.is_declared)
                .map(|autoscale| autoscale.policy.clone()),
        })
    }

    pub(super) fn translated(workload: &Workload<'_>) -> Self {
        Self {
            spec: workload.service.spec.clone(),
            cron: workload.cron.clone(),
            is_suspended: workload.object.at("spec.suspend").as_bool() == Some(true),
            autoscale: workload.autoscale.clone(),
        }
    }

    pub(super) fn template_hash(&self) -> Option<&str> {
        template_hash_of(&self.spec.task)
    }

    /// Those of `names` that differ in `other`.
    pub(super) fn differences(&self, other: &Self, names: impl IntoIterator<Item = &'static str>) -> Names {
        let this = self.comparable();
        let mut other = other.comparable();
        other.copy_inexpressible(&this);
        let differs = |name: &&str| {
            let mut copy = this.clone();
            copy.copy(name, &other);
            copy != this
        };
        names.into_iter().filter(differs).collect()
    }

    /// Whether `other` needs another pod template.
    pub(super) fn has_other_template(&self, other: &Self) -> bool {
        self.template_hash() != other.template_hash()
            || self.comparable().spec.task != other.comparable().spec.task
    }

    pub(super) fn copy(&mut self, name: &str, from: &Self) {
        let sources = &from.spec.task.containers;
        match name {
            "image" => {
                for (container, source) in
                    Arc::make_mut(&mut self.spec.task).containers.iter_mut().zip(sources)
                {
                    container.image.clone_from(&source.image);
                }
            }
            "containers" => {
                let containers = &mut Arc::make_mut(&mut self.spec.task).containers;
                containers.truncate(1);
                containers.extend(sources.iter().skip(1).cloned());
            }
            "job" if from.spec.mode.is_job() => self.spec.mode = from.spec.mode.clone(),
            "schedule" => self.cron.clone_from(&from.cron),
            "suspend" => self.is_suspended = from.is_suspended,
            "autoscale" => self.autoscale.clone_from(&from.autoscale),
            _ => copy_field(name, &from.spec, &mut self.spec),
        }
    }

    /// Copies all that no manifest can express, which is in part within declared settings.
    pub(super) fn copy_inexpressible(&mut self, from: &Self) {
        NATIVE_FIELDS.iter().for_each(|name| self.copy(name, from));
        for (config, source) in
            [(&mut self.spec.update, &from.spec.update), (&mut self.spec.rollback, &from.spec.rollback)]
        {
            let UpdateConfig { delay, failure_action, monitor, max_failure_permille, .. } = *source;
            *config = UpdateConfig { delay, failure_action, monitor, max_failure_permille, ..*config };
        }
        if let Some((cron, source)) = self.cron.as_mut().zip(from.cron.as_ref()) {
            cron.spread = source.spread;
            cron.at_most_once = source.at_most_once;
        }
        if let Some((policy, source)) = self.autoscale.as_mut().zip(from.autoscale.clone()) {
            let AutoscalePolicy { min, max, cpu_percent, memory_bytes, scale_down_delay, .. } = *policy;
            *policy = AutoscalePolicy { min, max, cpu_percent, memory_bytes, scale_down_delay, ..source };
        }
    }

    /// Clears what the cluster fills in by itself.
    fn comparable(&self) -> Self {
        let mut settings = self.clone();
        let spec = &mut settings.spec;
        spec.remove_defaults();
        spec.scheduling.get_or_insert_default();
        spec.strategy.get_or_insert_default();
        set_template_hash(spec, "");
        spec.file_references_mut().for_each(unpin);

        let task = Arc::make_mut(&mut spec.task);
        task.force = 0;
        task.placement.platforms.clear();
        task.placement.constraints.sort_by_cached_key(ToString::to_string);
        for container in &mut task.containers {
            container.image_digest = None;
            container.uses_private_images = false;
            container.options.restricts_volumes = false;
            container.options.api_namespaces.clear();
            container.env = without_service_links(&container.env);
        }
        settings
    }
}

/// Makes a file refer to the current data of its secret or config.
pub(super) fn unpin(file: &mut FileReference) {
    file.file_object = Default::default();
    file.version = 0;
    file.payload = Default::default();
}

/// Drops the variables that describe the Services of the namespace, as they were when the spec was translated.
pub(super) fn without_service_links(env: &[EnvVar]) -> Vec<EnvVar> {
    let is_link_to = |variable: &EnvVar, host: &str| {
        let prefix = host.to_ascii_uppercase().replace('-', "_");
        match variable.name.strip_prefix(&prefix) {
            Some("_PORT") => variable.value.contains(&format!("://{host}:")),
            Some("_SERVICE_HOST") => variable.value == host,
            Some(suffix) => {
                let is_of_port = suffix.starts_with("_PORT_")
                    && ["_TCP", "_UDP"].iter().any(|protocol| suffix.contains(protocol));
                is_of_port || suffix.starts_with("_SERVICE_PORT")
            }
            None => false,
        }
    };
    let hosts: Vec<_> = env
        .iter()
        .filter(|variable| variable.name.ends_with("_SERVICE_HOST") && is_link_to(variable, &variable.value))
        .collect();
    env.iter()
        .filter(|variable| !hosts.iter().any(|host| is_link_to(variable, &host.value)))
        .cloned()
        .collect()
}
