//! The API versions in which resources are served. Only HorizontalPodAutoscaler and Event have two.

use crate::error::{ApiError, Result};
use rswarm_kubernetes::json::{Json as _, object_mut, remove};
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::resource::{ALL, Resource};

pub(crate) const AUTOSCALING_V1: &str = "autoscaling/v1";
pub(crate) const EVENTS_V1: &str = "events.k8s.io/v1";

/// The resources of a group and version.
pub(crate) fn resources(api_version: &str) -> impl Iterator<Item = &'static Resource> {
    ALL.iter().filter(move |resource| match api_version {
        AUTOSCALING_V1 => resource.api_version == "autoscaling/v2",
        EVENTS_V1 => resource.kind == "Event",
        _ => resource.api_version == api_version,
    })
}

/// Rejects patching an object in a version that would lose some of its settings.
pub(crate) fn check_lossless(object: &Object, api_version: &str) -> Result<()> {
    let spec = &object.0["spec"];
    let mut metrics = spec["metrics"].items().iter().map(|it| &it["resource"]);
    let is_lossless = spec["behavior"].is_null()
        && metrics.all(|it| it["name"] == "cpu" && it["target"]["type"] == "Utilization");
    if is_lossless || api_version != AUTOSCALING_V1 {
        return Ok(());
    }
    Err(ApiError::invalid(format!(
        "{} has settings that {AUTOSCALING_V1} lacks; use autoscaling/v2",
        object.key()
    )))
}

/// Converts a stored object to the requested version.
pub(crate) fn convert(mut object: Object, api_version: &str) -> Object {
    if api_version == EVENTS_V1 {
        return to_events_v1(object);
    }
    if api_version != AUTOSCALING_V1 {
        return object;
    }
    for (section, list, side, dropped) in
        [("spec", "metrics", "target", "behavior"), ("status", "currentMetrics", "current", "conditions")]
    {
        let section = object_mut(&mut object.0, section);
        remove(section, dropped);
        let metrics = remove(section, list).unwrap_or_default();
        let cpu = metrics.items().iter().map(|it| &it["resource"]).find(|it| it["name"] == "cpu");
        if let Some(percent) = cpu.and_then(|it| it[side].get("averageUtilization")) {
            section[format!("{side}CPUUtilizationPercentage")] = percent.clone();
        }
    }
    object.0["apiVersion"] = api_version.into();
    object
}

fn to_events_v1(mut event: Object) -> Object {
    let seconds = event.0["firstTimestamp"].text().trim_end_matches('Z');
    event.0["eventTime"] = format!("{seconds}.000000Z").into();
    event.0["apiVersion"] = EVENTS_V1.into();
    for (core, renamed) in [
        ("involvedObject", "regarding"),
        ("message", "note"),
        ("source", "deprecatedSource"),
        ("count", "deprecatedCount"),
        ("firstTimestamp", "deprecatedFirstTimestamp"),
        ("lastTimestamp", "deprecatedLastTimestamp"),
    ] {
        event.0[renamed] = remove(&mut event.0, core).unwrap_or_default();
    }
    event
}
