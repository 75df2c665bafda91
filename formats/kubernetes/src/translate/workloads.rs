//! How many pods a workload has, and how they are restarted and updated.

use super::context::{Context, Workload};
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::names::revision_hash;
use crate::names::{TEMPLATE_HASH_LABEL, service_name};
use crate::object::{Field, Object};
use crate::quantity::number_or_percentage;
use crate::support::{Support, applied, rejected, stored, warned, warned_unless, whole};
use rswarm_control::admission::field_names;
use rswarm_control::model::{
    ContainerSpec, CronJob, CronSpec, DeclaredService, FailureAction, Manifest, Mode, Overlap,
    RestartCondition, RestartPolicy, Schedule, ServiceSpec, SlotOrdering, UpdateConfig, UpdateOrder, qualify,
};
use std::sync::Arc;
use std::time::Duration;

pub(super) const FIELDS: &[Support] = &[
    applied("PodTemplateSpec", "metadata spec"),
    applied("PodSpec", "restartPolicy activeDeadlineSeconds"),
    applied(
        "DeploymentSpec",
        "replicas selector template minReadySeconds progressDeadlineSeconds revisionHistoryLimit",
    ),
    whole("DeploymentSpec", "strategy"),
    applied("DeploymentSpec", "paused"),
    applied("ReplicaSetSpec", "replicas selector template minReadySeconds"),
    applied("ReplicationControllerSpec", "replicas selector template minReadySeconds"),
    applied("DaemonSetSpec", "selector template minReadySeconds revisionHistoryLimit"),
    whole("DaemonSetSpec", "updateStrategy"),
    applied(
        "StatefulSetSpec",
        "replicas selector template serviceName podManagementPolicy volumeClaimTemplates",
    ),
    whole(
        "StatefulSetSpec",
        "updateStrategy ordinals minReadySeconds revisionHistoryLimit persistentVolumeClaimRetentionPolicy",
    ),
    warned("RollingUpdateStatefulSetStrategy", "maxUnavailable", "pods are updated one at a time"),
    applied("JobSpec", "template completions parallelism backoffLimit activeDeadlineSeconds completionMode"),
    applied("JobSpec", "ttlSecondsAfterFinished"),
    stored("JobSpec", "selector"),
    warned("JobSpec", "manualSelector", "a Job has only the pods that it has created"),
    warned_unless(
        "JobSpec",
        "podReplacementPolicy",
        "TerminatingOrFailed",
        "a replacement may start while its pod is terminating",
    ),
    rejected("JobSpec", "suspend", "a Job starts at once; create it when it should run"),
    applied("JobTemplateSpec", "metadata spec"),
    applied("CronJobSpec", "schedule timeZone jobTemplate concurrencyPolicy startingDeadlineSeconds suspend"),
    applied("CronJobSpec", "successfulJobsHistoryLimit failedJobsHistoryLimit"),
];

/// The fields of a service that no Kubernetes object can express.
pub(crate) const NATIVE_FIELDS: [&str; 7] =
    ["depends-on", "canary", "endpoint-mode", "on-node-loss", "max-per-node", "filling", "on-unhealthy"];

/// The first restart delay, which doubles while a container keeps failing.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Starts translating a workload by setting its service's mode. Returns `None` if the object is not a workload.
pub(super) fn begin(object: &Object) -> Option<Workload<'_>> {
    let template = object.pod_template()?;
    let spec = object.at("spec");
    let replicas = spec["replicas"].integer();
    let mut service =
        ServiceSpec::new(service_name(object.name()), replicas.unwrap_or(1), ContainerSpec::new(""));
    service.labels = template.at("metadata.labels").string_map();
    if object.kind() == "DaemonSet" {
        service.mode = Mode::Global;
    } else if *template.at("spec.restartPolicy") != "Always" {
        let job = job_spec(object);
        let max_concurrent = job["parallelism"].integer().unwrap_or(1);
        let completions = job["completions"].integer().unwrap_or(max_concurrent);
        let deadlines = [job.at("activeDeadlineSeconds"), template.at("spec.activeDeadlineSeconds")];
        let deadline = deadlines.iter().filter_map(seconds).min().unwrap_or_default();
        service.mode = Mode::ReplicatedJob { completions, max_concurrent, deadline };
    } else if object.kind() == "StatefulSet" {
        let first_slot: u32 = spec.at("ordinals.start").integer().unwrap_or(0);
        let partition = spec.at("updateStrategy.rollingUpdate.partition").integer().unwrap_or(0);
        let parallel = spec["podManagementPolicy"] == "Parallel";
        service.strategy.get_or_insert_default().ordering = Some(SlotOrdering {
            first_slot,
            parallel,
            update_from_slot: first_slot.saturating_add(partition),
        });
    }
    let is_declared = |field: &&str| *field != "replicas" || replicas.is_some() || service.mode.is_job();
    let expressible = field_names().filter(|field| !NATIVE_FIELDS.contains(field));
    let fields = expressible.filter(is_declared).map(str::to_owned).collect();
    let service = DeclaredService { spec: service, fields, networks: Vec::new() };
    Some(Workload { object, template, service, cron: None, autoscale: None, pods: Vec::new() })
}

/// Sets a workload's labels, restart policy, update config and schedule, once its containers have been translated.
pub(super) fn finish(context: &Context<'_>, workload: &mut Workload<'_>, diagnostics: &mut Diagnostics) {
    let Workload { object, template, service: DeclaredService { spec: service, .. }, cron, .. } = workload;
    let task = Arc::make_mut(&mut service.task);
    if let Some(main) = task.containers.first_mut() {
        if object.kind() != "Pod" {
            main.labels.extend(template.at("metadata.labels").string_map());
        }
        main.labels.insert(TEMPLATE_HASH_LABEL.to_owned(), revision_hash(context.state, template));
    }
    task.restart = restart_policy(template);
    if service.mode.is_job() {
        check_job(&job_spec(object), diagnostics);
    } else {
        service.update = update_config(&object.at("spec"), service);
        service.rollback = service.update.clone();
        if let Some(deadline) = template.at("spec.activeDeadlineSeconds").present() {
            diagnostics.error(&deadline, "only a pod that runs to completion can have a deadline");
        }
    }
    if service.update.paused
        && context.state.service_by_name(&qualify(context.namespace, &service.name)).is_none()
    {
        diagnostics.error(
            &object.at("spec.paused"),
            "a new Deployment cannot be paused; create it with `replicas: 0`",
        );
    }
    let history_limit = object.at("spec.revisionHistoryLimit");
    if history_limit.integer() > Some(Manifest::HISTORY_MAX) {
        diagnostics
            .warn(&history_limit, format!("at most {} earlier templates are kept", Manifest::HISTORY_MAX));
    }
    if object.kind() == "CronJob" {
        *cron = Some(cron_spec(&object.at("spec"), diagnostics));
    }
    for (_, policy) in object.at("spec.persistentVolumeClaimRetentionPolicy").map() {
        if *policy == "Delete" {
            diagnostics.warn(&policy, "claims are kept; remove them with `kubectl delete pvc`");
        }
    }
}

pub(super) fn job_spec(object: &Object) -> Field<'_> {
    object.at(if object.kind() == "CronJob" { "spec.jobTemplate.spec" } else { "spec" })
}

fn seconds(field: &Field<'_>) -> Option<Duration> {
    field.as_u64().map(Duration::from_secs)
}

fn restart_policy(template: &Field<'_>) -> RestartPolicy {
    let policy = template.at("spec.restartPolicy").text();
    let retries = job_spec(template.object)["backoffLimit"].integer().unwrap_or(6);
    let (condition, max_attempts) = match (template.object.kind(), policy) {
        (_, "Always") => (RestartCondition::Any, None),
        ("Pod", "OnFailure") => (RestartCondition::OnFailure, None),
        ("Job" | "CronJob", _) if retries > 0 => (RestartCondition::OnFailure, Some(retries)),
        _ => (RestartCondition::None, None),
    };
    let in_place = policy != "Never" && condition != RestartCondition::None;
    let shares_attempts = matches!(template.object.kind(), "Job" | "CronJob");
    RestartPolicy {
        condition,
        max_attempts,
        in_place,
        shares_attempts,
        delay: RESTART_DELAY,
        window: Duration::ZERO,
    }
}

fn check_job(job: &Field<'_>, diagnostics: &mut Diagnostics) {
    if job["completionMode"] == "Indexed" && job["completions"].is_null() && !job["parallelism"].is_null() {
        diagnostics.error(&job.at("completions"), "is required for an Indexed Job");
    }
    if let Some(deadline) = job.at("template.spec.activeDeadlineSeconds").present() {
        diagnostics.warn(&deadline, "applies to the whole Job, so a pod that exceeds it is not retried");
    }
    if let Some(ttl) = job.at("ttlSecondsAfterFinished").present().filter(|_| job.object.kind() == "CronJob")
    {
        diagnostics.warn(&ttl, "ignored: the CronJob's history limits decide which runs stay");
    }
    if job["parallelism"] == 0 {
        diagnostics.error(&job.at("parallelism"), "must be at least 1; create the Job when it should run");
    }
}

fn update_config(spec: &Field<'_>, service: &ServiceSpec) -> UpdateConfig {
    let strategy = spec.at("strategy").present().unwrap_or_else(|| spec.at("updateStrategy"));
    let replicas = service.mode.replicas().unwrap_or(1).max(1);
    let amount = |name, rounds_up| {
        number_or_percentage(&strategy["rollingUpdate"][name], replicas, rounds_up).unwrap_or(0)
    };
    let (order, parallelism) = match amount("maxSurge", true) {
        _ if service.ordering().is_some() => (UpdateOrder::StopFirst, 1),
        _ if strategy["type"] == "Recreate" => (UpdateOrder::StopFirst, 0),
        surge if surge > 0 && !service.task.uses_host_network() => (UpdateOrder::StartFirst, surge),
        _ => (UpdateOrder::StopFirst, amount("maxUnavailable", false).max(1)),
    };
    UpdateConfig {
        order,
        parallelism,
        // No monitoring period: as in Kubernetes, a rollout waits only for readiness, and continues once a failing pod
        // recovers.
        monitor: Duration::ZERO,
        failure_action: FailureAction::Pause,
        max_failure_permille: 1000,
        healthy_time: seconds(&spec.at("minReadySeconds")).unwrap_or_default(),
        progress_deadline: seconds(&spec.at("progressDeadlineSeconds")).unwrap_or_default(),
        on_delete: strategy["type"] == "OnDelete",
        paused: spec["paused"].is_true(),
        ..UpdateConfig::default()
    }
}

fn cron_spec(spec: &Field<'_>, diagnostics: &mut Diagnostics) -> CronSpec {
    let mut limit = |name: &str| {
        let count = spec[name].integer().unwrap_or(0_u32);
        let max = CronJob::HISTORY_MAX as u32;
        if count > max {
            diagnostics.warn(&spec.at(name), format!("at most {max} runs are kept"));
        }
        count.min(max)
    };
    let defaults = CronSpec::default();
    CronSpec {
        schedule: Schedule {
            expressions: vec![super::schedule::to_vixie(spec["schedule"].text())],
            timezone: spec["timeZone"].text().into(),
        },
        overlap: match spec["concurrencyPolicy"].text() {
            "Forbid" => Overlap::Skip,
            "Replace" => Overlap::Replace,
            _ => Overlap::Allow,
        },
        catch_up: seconds(&spec.at("startingDeadlineSeconds")).unwrap_or(defaults.catch_up),
        keep_successful: limit("successfulJobsHistoryLimit"),
        keep_failed: limit("failedJobsHistoryLimit"),
        ..defaults
    }
}
