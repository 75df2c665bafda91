//! The metrics of namespaces: each node's usage counters, and the leader's quotas.

use super::text::{Kind, Labels, TextEncoder};
use rswarm_control::model::QuotaResource;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;

type Counter = (&'static str, &'static str, fn(&pb::NamespaceUse) -> f64);

const COUNTERS: [Counter; 4] = [
    ("rswarm_namespace_cpu_used_seconds_total", "CPU time used on this node.", |it| it.cpu_seconds),
    ("rswarm_namespace_cpu_reserved_seconds_total", "CPU time reserved on this node.", |it| {
        it.reserved_cpu_seconds
    }),
    ("rswarm_namespace_memory_used_byte_seconds_total", "Memory used on this node, over time.", |it| {
        it.memory_byte_seconds
    }),
    (
        "rswarm_namespace_memory_reserved_byte_seconds_total",
        "Memory reserved on this node, over time.",
        |it| it.reserved_memory_byte_seconds,
    ),
];

pub(super) fn add_usage(text: &mut TextEncoder, usage: &BTreeMap<String, pb::NamespaceUse>) {
    for (name, help, value) in COUNTERS {
        text.add(
            Kind::Counter,
            name,
            help,
            usage.iter().map(|(of, used)| (Labels::single("namespace", of), value(used))),
        );
    }
}

pub(super) fn add_quotas(text: &mut TextEncoder, namespaces: &[pb::NamespaceStatus]) {
    let mut limits = Vec::new();
    let mut usage = Vec::new();
    for (namespace, used) in namespaces.iter().filter_map(|it| Some((it.namespace.as_ref()?, &it.used))) {
        for (resource, limit) in &namespace.quota {
            let scale =
                if QuotaResource::of(resource).is_some_and(QuotaResource::is_cpu) { 1e9 } else { 1.0 };
            let series = |amount: &u64| {
                (
                    Labels::single("namespace", &namespace.name).with("resource", resource),
                    *amount as f64 / scale,
                )
            };
            limits.push(series(limit));
            usage.extend(used.get(resource).map(series));
        }
    }
    text.add(Kind::Gauge, "rswarm_namespace_quota_limit", "The quota of a resource.", limits);
    text.add(Kind::Gauge, "rswarm_namespace_quota_used", "What counts toward the quota.", usage);
}
