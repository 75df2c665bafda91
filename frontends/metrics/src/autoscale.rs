//! Metrics of autoscaled services. The current replica count is exported separately, as the service's desired tasks.

use super::text::{Kind, Labels, TextEncoder};
use rswarm_proto::v1 as pb;

type Gauge = (&'static str, &'static str, fn(&pb::Autoscale) -> Option<f64>);

const GAUGES: [Gauge; 4] = [
    ("rswarm_autoscale_min_replicas", "The policy's minimum.", |it| Some(it.policy.as_ref()?.min.into())),
    ("rswarm_autoscale_max_replicas", "The policy's maximum.", |it| Some(it.policy.as_ref()?.max.into())),
    ("rswarm_autoscale_suspended", "Whether a manual count suspends autoscaling.", |it| {
        Some(it.is_suspended.into())
    }),
    ("rswarm_autoscale_last_change_timestamp_seconds", "When the count last changed.", |it| {
        Some(it.decisions.last()?.at_ms as f64 / 1e3)
    }),
];

pub(super) fn add(text: &mut TextEncoder, services: &[pb::Service]) {
    for (name, help, value) in GAUGES {
        let series = services.iter().filter_map(|service| {
            let value = value(service.autoscale.as_ref()?)?;
            Some((Labels::single("service", &service.spec.as_ref()?.name), value))
        });
        text.add(Kind::Gauge, name, help, series);
    }
}
