//! A workload that is blocked on a missing dependency keeps running its deployed pod template. Everything outside the
//! template still takes effect: its replica count, schedule, autoscaler, disruption budget, NetworkPolicies, Services
//! and routes.

use super::Planner;
use super::deploy::is_translated;
use crate::json::object_mut;
use crate::object::{Object, ObjectKey};
use crate::translate::{TEMPLATE_HASH_LABEL, service_name};
use rswarm_control::model::{ServiceSpec, namespace_of, qualify};
use rswarm_control::state::State;
use std::sync::Arc;

impl<'a> Planner<'a> {
    /// Returns copies of the blocked workloads with their deployed pod template restored, because selectors must match
    /// the pods that actually run.
    pub(super) fn deployed_objects(&self, namespace: &str, objects: &[Object]) -> Vec<Object> {
        let restore = |object: &Object| {
            let key = object.key();
            let spec = self.blocked_spec(&key)?;
            let revisions = &self.manifests[&key].revisions;
            let hash = spec.task.containers.first()?.labels.get(TEMPLATE_HASH_LABEL)?;
            revisions.last().filter(|it| it.hash != *hash && key.kind != "Pod")?;
            let path = object.pod_template()?.path;
            let mut object = object.clone();
            let template = path.split('.').fold(&mut object.0, object_mut);
            match revisions.iter().find(|it| it.hash == *hash) {
                Some(revision) => *template = revision.json.parse().ok()?,
                None => {
                    object_mut(template, "metadata")["labels"] = spec.labels.clone().into_iter().collect();
                    object_mut(template, "spec")["hostNetwork"] = spec.task.uses_host_network().into();
                }
            }
            Some(object)
        };
        objects.iter().filter(|it| it.namespace() == namespace).filter_map(restore).collect()
    }

    /// Whether a workload is blocked and has no service. Its Services and routes then need placeholders.
    pub(super) fn awaits_first_deployment(&self, object: &Object) -> bool {
        let key = object.key();
        self.manifests.get(&key).is_some_and(|manifest| !manifest.blocked.is_empty())
            && object.pod_template().is_some()
            && self.deployed_spec(&key).is_none()
    }

    /// The deployed spec of a workload, if the workload is blocked on a missing dependency.
    pub(super) fn blocked_spec(&self, key: &ObjectKey) -> Option<&'a ServiceSpec> {
        self.manifests.get(key).filter(|it| !it.blocked.is_empty() && !it.revisions.is_empty())?;
        self.deployed_spec(key)
    }

    /// The deployed spec of a workload's service or cron job; `None` if this write deletes and recreates it.
    pub(super) fn deployed_spec(&self, key: &ObjectKey) -> Option<&'a ServiceSpec> {
        let name = qualify(&key.namespace, &service_name(&key.name));
        translated_spec(self.state, &name).filter(|_| !self.replaced.contains(&name))
    }
}

/// The desired spec of the service or cron job with this name, if it comes from a manifest.
pub(super) fn translated_spec<'a>(state: &'a State, name: &str) -> Option<&'a ServiceSpec> {
    let service = state.service_by_name(name).map(|service| (service.desired_spec(), &service.declaration));
    let (spec, declaration) = service.or(state.cron_job(name).map(|job| (&job.job, &job.declaration)))?;
    is_translated(declaration.as_ref(), namespace_of(name)).then_some(spec)
}

/// Copies the parts that come from the pod template (task spec and priority) from `deployed` into `spec`.
pub(super) fn keep_template(spec: &mut ServiceSpec, deployed: &ServiceSpec) {
    spec.task = deployed.as_submitted().task.clone();
    Arc::make_mut(&mut spec.task).networks.clear();
    if let Some(old) = deployed.scheduling {
        let new = spec.scheduling.get_or_insert_default();
        new.priority = old.priority;
        new.preempts = old.preempts;
    }
}
