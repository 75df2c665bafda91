//! Interprets the keys of a ResourceQuota. Keys for running pods become native namespace quotas, which apply to all
//! tasks in the namespace. Other keys are checked against the namespace's manifests.

use crate::claims::{CLAIM, template_of};
use crate::json::Json;
use crate::names::service_name;
use crate::object::Object;
use crate::quantity::{canonical, units};
use crate::resource::{self, KindSupport};
use crate::stored;
use rswarm_control::model::{Manifest, QuotaResource, qualify};
use rswarm_control::state::State;
use serde_json::Value;

const STORAGE_CLASS: &str = ".storageclass.storage.k8s.io/";
/// The resources that a quota can name without `count/`.
const CORE_COUNTED_RESOURCES: [&str; 5] =
    ["configmaps", "replicationcontrollers", "resourcequotas", "secrets", "services"];

/// The native namespace quota that a ResourceQuota key maps to, if any.
pub(crate) fn native_resource(key: &str) -> Option<QuotaResource> {
    Some(match key {
        "cpu" | "requests.cpu" => QuotaResource::Cpu,
        "memory" | "requests.memory" => QuotaResource::Memory,
        "limits.cpu" => QuotaResource::CpuLimits,
        "limits.memory" => QuotaResource::MemoryLimits,
        "pods" | "count/pods" => QuotaResource::Tasks,
        "persistentvolumeclaims" | "count/persistentvolumeclaims" => QuotaResource::Volumes,
        "requests.storage" => QuotaResource::VolumeBytes,
        _ if key.ends_with("/gpu") && !key.starts_with("count/") => QuotaResource::Gpus,
        _ => return None,
    })
}

/// The quantity that a ResourceQuota key limits, as measured in a namespace's manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuotaMetric<'a> {
    /// The number of objects of a kind; `None` if rswarm does not know the kind.
    Objects(Option<&'static str>),
    LoadBalancers,
    NodePorts,
    /// The number or total requested size of PersistentVolumeClaims, optionally for one storage class.
    Claims {
        class: Option<&'a str>,
        is_size: bool,
    },
    /// The `requests` or `limits` of pods for a resource.
    Pods {
        side: &'a str,
        name: &'a str,
    },
}

impl<'a> QuotaMetric<'a> {
    pub(crate) fn of(key: &'a str) -> Option<Self> {
        let (class, rest) =
            key.split_once(STORAGE_CLASS).map_or((None, key), |(class, rest)| (Some(class), rest));
        Some(match rest {
            "persistentvolumeclaims" | "count/persistentvolumeclaims" => {
                Self::Claims { class, is_size: false }
            }
            "requests.storage" => Self::Claims { class, is_size: true },
            _ if class.is_some() || native_resource(key).is_some() => return None,
            "services.loadbalancers" => Self::LoadBalancers,
            "services.nodeports" => Self::NodePorts,
            _ if CORE_COUNTED_RESOURCES.contains(&key) || key.starts_with("count/") => {
                let name = key.strip_prefix("count/").unwrap_or(key);
                let (plural, group) = name.split_once('.').unwrap_or((name, ""));
                let is_named = |it: &&resource::Resource| {
                    it.plural == plural && (it.group() == group || group == "extensions")
                };
                match resource::ALL.iter().find(is_named) {
                    Some(it) if it.handling == KindSupport::Derived => return None,
                    found => Self::Objects(found.map(|it| it.kind)),
                }
            }
            _ => {
                let prefixed = key.split_once('.').filter(|(side, _)| ["requests", "limits"].contains(side));
                let (side, name) = prefixed.unwrap_or(("requests", key));
                let is_known = name == "ephemeral-storage"
                    || name.starts_with("hugepages-")
                    || prefixed.is_some() && name.contains('/');
                return is_known.then_some(Self::Pods { side, name });
            }
        })
    }

    /// Formats an amount as a Kubernetes quantity, with a binary suffix for bytes where possible.
    pub(crate) fn format(self, amount: u64) -> String {
        let is_bytes = match self {
            Self::Claims { is_size, .. } => is_size,
            Self::Pods { name, .. } => !name.contains('/'),
            _ => false,
        };
        let binary = is_bytes && amount.is_multiple_of(1024);
        let binary = binary.then(|| canonical(&format!("{}Ki", amount / 1024).into())).flatten();
        binary.unwrap_or_else(|| amount.to_string())
    }
}

/// The objects of a namespace, each with the maximum number of pods that it may run.
pub(crate) struct Inventory(Vec<(Object, u64)>);

impl Inventory {
    pub(crate) fn new<'a>(state: &State, manifests: impl Iterator<Item = &'a Manifest>) -> Self {
        let objects = Vec::from_iter(manifests.map(stored::parse));
        let autoscalers = Vec::from_iter(objects.iter().filter(|it| it.kind() == "HorizontalPodAutoscaler"));
        let counts = Vec::from_iter(objects.iter().map(|it| peak_pods(state, it, &autoscalers)));
        Self(objects.into_iter().zip(counts).collect())
    }

    pub(crate) fn usage(&self, measure: QuotaMetric<'_>) -> u64 {
        let sets = Vec::from_iter(self.0.iter().filter(|it| it.0.kind() == "StatefulSet"));
        let amount = |(object, pods): &(Object, u64)| {
            let spec = &object.0["spec"];
            let service_type = if object.kind() == "Service" { spec["type"].text() } else { "" };
            match measure {
                QuotaMetric::Objects(kind) => u64::from(kind == Some(object.kind())),
                QuotaMetric::LoadBalancers => u64::from(service_type == "LoadBalancer"),
                QuotaMetric::NodePorts if ["NodePort", "LoadBalancer"].contains(&service_type) => {
                    let allocates = spec["allocateLoadBalancerNodePorts"].as_bool() != Some(false);
                    spec["ports"].items().iter().filter(|it| allocates || !it["nodePort"].is_null()).count()
                        as u64
                }
                QuotaMetric::NodePorts => 0,
                QuotaMetric::Claims { class, is_size } => {
                    let amount = |claim: &Value| match &claim["spec"] {
                        spec if class.is_some_and(|it| spec["storageClassName"] != it) => 0,
                        spec if is_size => {
                            units(&spec["resources"]["requests"]["storage"]).unwrap_or(u64::MAX)
                        }
                        _ => 1,
                    };
                    if object.kind() != CLAIM {
                        return sum(spec["volumeClaimTemplates"].items().iter().map(amount))
                            .saturating_mul(*pods);
                    }
                    let slot = object.name().rsplit('-').next().and_then(|it| it.parse::<u64>().ok());
                    let is_counted = sets
                        .iter()
                        .any(|(set, pods)| slot < Some(*pods) && template_of(set, object.name()).is_some());
                    if is_counted { 0 } else { amount(&object.0) }
                }
                QuotaMetric::Pods { side, name } => object
                    .pod_template()
                    .map_or(0, |it| pod_resource_amount(&it["spec"], side, name).saturating_mul(*pods)),
            }
        };
        sum(self.0.iter().map(amount))
    }
}

fn peak_pods(state: &State, object: &Object, autoscalers: &[&Object]) -> u64 {
    match object.kind() {
        _ if object.pod_template().is_none() => 0,
        "Pod" => 1,
        "DaemonSet" => state.nodes().count() as u64,
        "Job" => object.at("spec.parallelism").as_u64().unwrap_or(1),
        "CronJob" => object.at("spec.jobTemplate.spec.parallelism").as_u64().unwrap_or(1),
        _ => {
            let service = state.service_by_name(&qualify(object.namespace(), &service_name(object.name())));
            let current = service.and_then(|it| it.spec.mode.replicas()).map(u64::from);
            let autoscaler = autoscalers
                .iter()
                .map(|it| &it.0["spec"])
                .find(|it| it["scaleTargetRef"]["name"] == object.name());
            autoscaler
                .and_then(|it| it["maxReplicas"].as_u64())
                .or(object.at("spec.replicas").as_u64())
                .or(current)
                .unwrap_or(1)
        }
    }
}

/// A pod's effective request or limit for a resource: the peak that its containers need at once. A request defaults to
/// its limit.
fn pod_resource_amount(spec: &Value, side: &str, name: &str) -> u64 {
    let amount = |container: &Value| {
        let resources = &container["resources"];
        let declared = resources[side].get(name).or(resources["limits"].get(name));
        declared.map_or(0, |it| units(it).unwrap_or(u64::MAX))
    };
    let (sidecars, init): (Vec<&Value>, Vec<&Value>) =
        spec["initContainers"].items().iter().partition(|it| it["restartPolicy"] == "Always");
    let peak =
        init.into_iter().map(amount).fold(sum(spec["containers"].items().iter().map(amount)), u64::max);
    peak.saturating_add(sum(sidecars.into_iter().map(amount)))
}

fn sum(amounts: impl Iterator<Item = u64>) -> u64 {
    amounts.fold(0, u64::saturating_add)
}
