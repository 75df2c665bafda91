//! The input and the intermediate results of a translation.

use crate::object::{Field, Object};
use rswarm_control::model::{
    AutoscalePolicy, CronSpec, DeclaredService, FileObjectKind, Labels, ServiceSpec,
};
use rswarm_control::state::State;
use std::collections::BTreeMap;

/// The prepared objects of one namespace, and the cluster-wide ones. ConfigMaps and Secrets include their values.
pub struct Context<'a> {
    /// The namespace.
    pub namespace: &'a str,
    /// The full cluster state, not filtered by permissions. Diagnostics must not leak data of other namespaces from it.
    pub state: &'a State,
    objects: BTreeMap<&'a str, BTreeMap<&'a str, &'a Object>>,
    /// The workloads and Services of other namespaces, which network policies may select.
    pub foreign: Vec<&'a Object>,
    /// Whether the templates describe what is deployed, as when a native change is written through to them.
    pub follows_services: bool,
}

impl<'a> Context<'a> {
    /// Indexes `objects` by kind and name. Objects of other namespaces go into `foreign`.
    pub fn new(namespace: &'a str, state: &'a State, objects: impl IntoIterator<Item = &'a Object>) -> Self {
        let mut context =
            Self { namespace, state, objects: BTreeMap::new(), foreign: Vec::new(), follows_services: false };
        for object in objects {
            if object.namespace().is_empty() || object.namespace() == namespace {
                context.objects.entry(object.kind()).or_default().insert(object.name(), object);
            } else {
                context.foreign.push(object);
            }
        }
        context
    }

    /// Sets [`Self::follows_services`].
    pub(crate) fn following_services(self) -> Self {
        Self { follows_services: true, ..self }
    }

    /// Looks up an object.
    pub fn get(&self, kind: &str, name: &str) -> Option<&'a Object> {
        self.objects.get(kind)?.get(name).copied()
    }

    /// The objects of a kind, sorted by name.
    pub fn objects_of_kind(&self, kind: &str) -> Vec<&'a Object> {
        self.objects.get(kind).map(|objects| objects.values().copied().collect()).unwrap_or_default()
    }

    /// All objects except those of other namespaces, sorted by kind and name.
    pub fn all(&self) -> impl Iterator<Item = &'a Object> {
        self.objects.values().flat_map(|objects| objects.values().copied())
    }
}

/// A workload, and the service that it becomes. Names in the service are local to the namespace.
pub struct Workload<'a> {
    /// The Deployment, Job or other workload.
    pub object: &'a Object,
    /// The pod template (`metadata` and `spec`).
    pub template: Field<'a>,
    /// The service, or the template of a cron job's runs.
    pub service: DeclaredService,
    /// The schedule, for a CronJob.
    pub cron: Option<CronSpec>,
    /// The policy of the HorizontalPodAutoscaler that targets the workload.
    pub autoscale: Option<AutoscalePolicy>,
    /// The workload's pods, grouped by the labels that selectors see. Used while translating Services and network
    /// policies.
    pub(crate) pods: Vec<super::network::PodClass>,
}

/// A secret, config or registry credential that an object needs.
pub struct FileObject<'a> {
    /// The source object. Its owner also owns the resulting secret, config or credential.
    pub object: &'a Object,
    /// Whether this is a secret, a config or a registry credential.
    pub kind: FileObjectKind,
    /// The name within the namespace.
    pub name: String,
    /// The labels.
    pub labels: Labels,
    /// The data.
    pub bytes: Vec<u8>,
}

impl FileObject<'_> {
    /// Whether a translated service has a file with this data.
    pub(crate) fn is_mounted_by(&self, spec: &ServiceSpec) -> bool {
        let mut files = spec.task.containers.iter().flat_map(|container| container.options.file_references());
        files.any(|(kind, file)| kind == self.kind && file.name == self.name)
    }
}
