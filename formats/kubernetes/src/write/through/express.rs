//! Expresses native settings in a manifest. A patch counts only if translating it reproduces the setting. Security
//! contexts, mounts and host namespaces are never written, so no patch raises a template's privileges.

use super::workload_settings::{Names, WorkloadSettings, without_service_links};
use crate::diagnostic::Diagnostics;
use crate::json::{Json, items_mut, object_mut, remove};
use crate::object::Object;
use crate::translate::{Context, translate_workload};
use crate::write::merge::OBJECT_BYTES_MAX;
use crate::{FieldValidation, prepare, quantity};
use rswarm_control::model::{
    AutoscalePolicy, Constraint, ConstraintKey, ConstraintOp, CronSpec, EnvVar, Overlap, TaskResources,
    UpdateConfig, UpdateOrder,
};
use serde_json::{Value, json};

/// Gives a workload the `wanted` values of the settings with these names, as far as it can express them.
pub(super) fn express(context: &Context<'_>, object: &mut Object, wanted: &WorkloadSettings, names: &Names) {
    let translate = |object: &Object| {
        translate_workload(context, object).map(|workload| WorkloadSettings::translated(&workload))
    };
    let Some(mut current) = translate(object) else { return };
    // In alphabetical order, `replicas` precedes `update`, whose percentages depend on it.
    for &name in names {
        let is_wanted = |settings: &WorkloadSettings| settings.differences(wanted, [name]).is_empty();
        if !is_wanted(&current)
            && let Some(patched) = patch(object.clone(), name, &current, wanted).and_then(normalize)
            && let Some(translated) = translate(&patched).filter(is_wanted)
        {
            *object = patched;
            current = translated;
        }
    }
}

/// Returns a HorizontalPodAutoscaler with the `new` policy, if that is valid.
pub(super) fn express_policy(
    mut autoscaler: Object,
    old: &AutoscalePolicy,
    new: &AutoscalePolicy,
) -> Option<Object> {
    let spec = object_mut(&mut autoscaler.0, "spec");
    spec["minReplicas"] = new.min.into();
    spec["maxReplicas"] = new.max.into();
    if new.scale_down_delay != old.scale_down_delay {
        path_mut(spec, "behavior.scaleDown")["stabilizationWindowSeconds"] =
            new.scale_down_delay.as_secs().into();
    }
    for metric in items_mut(spec, "metrics") {
        if metric["resource"]["name"] == "cpu" && new.cpu_percent != old.cpu_percent {
            metric["resource"]["target"] =
                json!({"type": "Utilization", "averageUtilization": new.cpu_percent});
        }
    }
    normalize(autoscaler).filter(|_| (new.cpu_percent > 0) == (old.cpu_percent > 0))
}

pub(super) fn template_mut(workload: &mut Object) -> Option<&mut Value> {
    let path = workload.pod_template()?.path;
    Some(path_mut(&mut workload.0, &path))
}

fn path_mut<'a>(root: &'a mut Value, path: &str) -> &'a mut Value {
    path.split_terminator('.').fold(root, object_mut)
}

/// Gives an object's spec the form that a write would store. Returns `None` if that would be rejected.
fn normalize(mut object: Object) -> Option<Object> {
    let mut prepared = object.clone();
    let mut diagnostics = Diagnostics::default();
    prepare(&mut prepared, None, FieldValidation::Strict, &mut diagnostics);
    object.0["spec"] = prepared.0["spec"].take();
    (!diagnostics.has_errors() && object.0.to_string().len() <= OBJECT_BYTES_MAX).then_some(object)
}

fn patch(
    mut object: Object,
    name: &str,
    current: &WorkloadSettings,
    wanted: &WorkloadSettings,
) -> Option<Object> {
    let kind = object.kind().to_owned();
    let spec = object_mut(&mut object.0, "spec");
    match (kind.as_str(), name) {
        // With another value in an immutable field, the object's file could never be applied again.
        ("Job", _) => return None,
        ("Pod", _) if name != "image" => return None,
        (_, "replicas") => *spec.get_mut("replicas")? = wanted.spec.mode.replicas()?.into(),
        (_, "suspend") => spec["suspend"] = wanted.is_suspended.into(),
        (_, "schedule") => patch_schedule(spec, current.cron.as_ref()?, wanted.cron.as_ref()?),
        (_, "update") => patch_update(spec, &current.spec.update, &wanted.spec.update),
        (_, "order") => {
            let ordering = wanted.spec.ordering()?;
            path_mut(spec, "updateStrategy.rollingUpdate")["partition"] =
                ordering.update_from_slot.checked_sub(ordering.first_slot)?.into();
        }
        _ => patch_pod(object_mut(template_mut(&mut object)?, "spec"), name, current, wanted)?,
    }
    Some(object)
}

fn patch_pod(
    pod: &mut Value,
    name: &str,
    current: &WorkloadSettings,
    wanted: &WorkloadSettings,
) -> Option<()> {
    let task = &wanted.spec.task;
    let main = task.containers.first()?;
    let container = items_mut(pod, "containers").first_mut()?;
    match name {
        "command" => container["command"] = json!(main.command),
        "args" => container["args"] = json!(main.args),
        "workdir" => container["workingDir"] = json!(main.workdir),
        "tty" => container["tty"] = main.tty.into(),
        "env" => patch_env(container, &current.spec.task.containers.first()?.env, &main.env),
        "limits" | "reservations" => patch_resources(object_mut(container, "resources"), &task.resources),
        "stop-grace" => pod["terminationGracePeriodSeconds"] = main.stop_grace.as_secs().into(),
        "constraints" => {
            patch_selector(pod, &current.spec.task.placement.constraints, &task.placement.constraints)?
        }
        "image" => {
            let mut sources = task.containers.iter();
            for list in ["containers", "initContainers"] {
                for container in items_mut(pod, list) {
                    container["image"] = json!(sources.next()?.image);
                }
            }
        }
        _ => return None,
    }
    Some(())
}

fn patch_env(container: &mut Value, current: &[EnvVar], wanted: &[EnvVar]) {
    let mut entries = container["env"].items().to_vec();
    let added: Vec<_> =
        without_service_links(wanted).into_iter().filter(|variable| !current.contains(variable)).collect();
    for variable in
        without_service_links(current).iter().filter(|variable| !wanted.contains(variable)).chain(&added)
    {
        entries.retain(|entry| entry["name"] != *variable.name);
    }
    entries.extend(added.iter().map(|variable| json!({"name": variable.name, "value": variable.value})));
    entries.sort_by_cached_key(|entry| wanted.iter().position(|variable| entry["name"] == *variable.name));
    container["env"] = entries.into();
}

fn patch_resources(resources: &mut Value, wanted: &TaskResources) {
    let cpu: fn(u64) -> String = |nanos| format!("{nanos}n");
    let memory: fn(u64) -> String =
        |bytes| if bytes.is_multiple_of(1 << 20) { format!("{}Mi", bytes >> 20) } else { bytes.to_string() };
    let amounts = [
        ("cpu", cpu, wanted.limits.nano_cpus, wanted.reservations.nano_cpus),
        ("memory", memory, wanted.limits.memory_bytes, wanted.reservations.memory_bytes),
    ];
    for (name, format, limit, request) in amounts {
        // A request defaults to its limit.
        let has_request = request != limit || (request != 0 && !resources["requests"][name].is_null());
        for (side, amount, is_set) in [("limits", limit, limit != 0), ("requests", request, has_request)] {
            if is_set {
                object_mut(resources, side)[name] = quantity::canonical(&format(amount).into()).into();
            } else if let Some(side) = resources.get_mut(side) {
                remove(side, name);
            }
        }
    }
}

fn patch_selector(pod: &mut Value, current: &[Constraint], wanted: &[Constraint]) -> Option<()> {
    let label = |constraint: &Constraint| match (&constraint.key, constraint.op) {
        (ConstraintKey::Label(label), ConstraintOp::Equal) => Some(label.clone()),
        (ConstraintKey::Hostname, ConstraintOp::Equal) => Some("kubernetes.io/hostname".to_owned()),
        _ => None,
    };
    let selector = object_mut(pod, "nodeSelector");
    for constraint in current.iter().filter(|constraint| !wanted.contains(constraint)) {
        remove(selector, &label(constraint)?);
    }
    for constraint in wanted.iter().filter(|constraint| !current.contains(constraint)) {
        selector[label(constraint)?] = json!(constraint.values.first()?);
    }
    Some(())
}

fn patch_update(spec: &mut Value, current: &UpdateConfig, wanted: &UpdateConfig) {
    if current.order != wanted.order || current.parallelism != wanted.parallelism {
        let rolling = |surge: u32, unavailable: u32| json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
        let field = if spec["strategy"].is_null() { "updateStrategy" } else { "strategy" };
        spec[field] = match (wanted.order, wanted.parallelism) {
            (UpdateOrder::StartFirst, count) => rolling(count, 0),
            (_, 0) => json!({"type": "Recreate"}),
            (_, count) => rolling(0, count),
        };
    }
    let fields = |config: &UpdateConfig| {
        [
            ("minReadySeconds", json!(config.healthy_time.as_secs())),
            ("progressDeadlineSeconds", json!(config.progress_deadline.as_secs())),
            ("paused", json!(config.paused)),
        ]
    };
    set_changed(spec, fields(current), fields(wanted));
}

fn patch_schedule(spec: &mut Value, current: &CronSpec, wanted: &CronSpec) {
    let policy = |overlap| match overlap {
        Overlap::Allow => "Allow",
        Overlap::Replace => "Replace",
        Overlap::Skip | Overlap::Queue => "Forbid",
    };
    let fields = |cron: &CronSpec| {
        [
            ("schedule", json!(cron.schedule.expressions.first())),
            ("timeZone", json!(cron.schedule.timezone)),
            ("concurrencyPolicy", json!(policy(cron.overlap))),
            ("startingDeadlineSeconds", json!(cron.catch_up.as_secs())),
            ("successfulJobsHistoryLimit", json!(cron.keep_successful)),
            ("failedJobsHistoryLimit", json!(cron.keep_failed)),
        ]
    };
    set_changed(spec, fields(current), fields(wanted));
}

fn set_changed<const N: usize>(spec: &mut Value, current: [(&str, Value); N], wanted: [(&str, Value); N]) {
    for (name, value) in wanted.into_iter().filter(|field| !current.contains(field)) {
        spec[name] = value;
    }
}
