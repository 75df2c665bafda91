//! The API versions in which resources are served. Only HorizontalPodAutoscaler has two.

use crate::error::{ApiError, Result};
use rswarm_kubernetes::json::{Json as _, object_mut, remove};
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::resource::{ALL, Resource};

pub(crate) const AUTOSCALING_V1: &str = "autoscaling/v1";

/// The resources of a group and version.
pub(crate) fn resources(api_version: &str) -> impl Iterator<Item = &'static Resource> {
    let stored = if api_version == AUTOSCALING_V1 { "autoscaling/v2" } else { api_version };
    ALL.iter().filter(move |resource| resource.api_version == stored)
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
