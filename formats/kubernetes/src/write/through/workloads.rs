//! Makes a workload and its autoscaler follow their service or cron job.

use super::Reflector;
use super::express::{express, express_policy, template_mut};
use super::workload_settings::{DERIVED, ENDPOINT, Names, WorkloadSettings, all_names};
use crate::json::{object_mut, remove};
use crate::names::revision_hash;
use crate::object::Object;
use crate::stored::{self, CHANGE_CAUSE};
use crate::translate::translate_workload;
use rswarm_control::model::{Manifest, ServiceSpec, TaskSpec};

/// Whether a workload's template stands for what is deployed. That of a finished job can be newer than its run.
pub(super) fn follows_its_service(workload: &Manifest, deployed: &ServiceSpec) -> bool {
    !deployed.mode.is_job() || workload.kind == "CronJob"
}

impl Reflector<'_> {
    pub(super) fn reflect_workload(&mut self, stored: &Manifest, mut object: Object) {
        let state = self.context.state;
        let name = stored::service_of(stored);
        let old = WorkloadSettings::deployed(self.before, &name);
        let new = WorkloadSettings::deployed(state, &name);
        let is_past = self.request.is_none();
        if old == new && !is_past {
            return;
        }
        let Some((old, new)) = old.zip(new) else {
            self.manifests.insert(object.key(), None);
            return;
        };

        let mut changed = old.differences(&new, all_names());
        // The endpoint of a waiting update stems from other objects, so canceling that update does not change it.
        if let Some(waiting) = self.before.service_by_name(&name).filter(|service| service.pending.is_some())
        {
            let running = WorkloadSettings { spec: waiting.spec.as_submitted().into_owned(), ..old.clone() };
            let edited = running.differences(&new, ENDPOINT);
            changed.retain(|name| !ENDPOINT.contains(name) || edited.contains(name));
        }
        let is_rollback = is_past || old.template_hash() != new.template_hash();
        if is_rollback {
            let has_endpoint = is_past && !stored.is_reconciled;
            // What depends on the number of replicas may stem from an earlier one.
            let comparable = all_names().filter(|name| !DERIVED.contains(name));
            changed.extend(comparable.filter(|name| has_endpoint || !ENDPOINT.contains(name)));
        }
        let service = state.service_by_name(&name);
        if service.is_some_and(|service| service.autoscale.is_some()) {
            changed.remove("replicas");
        }

        let is_automatic =
            service.and_then(|service| service.update_status.as_ref()).is_some_and(|status| status.automatic);
        let mut manifest = Manifest {
            is_reconciled: stored.is_reconciled || is_past,
            is_reverted: is_past && stored.is_reconciled && is_automatic,
            ..stored.clone()
        };
        if follows_its_service(stored, &new.spec) && (is_past || old.has_other_template(&new)) {
            let may_relabel =
                self.updated.as_ref() == Some(&name) && replaces_tasks(&old.spec.task, &new.spec.task);
            self.reflect_template(&mut manifest, &mut object, &new, &changed, may_relabel);
        } else if follows_its_service(stored, &new.spec) {
            express(&self.context, &mut object, &new, &changed);
        }
        if changed.contains("autoscale") {
            self.reflect_autoscaler(&object, &new);
        }
        self.put(manifest, &object);
        self.services.insert(name, changed);
    }

    fn reflect_template(
        &mut self,
        manifest: &mut Manifest,
        object: &mut Object,
        new: &WorkloadSettings,
        changed: &Names,
        may_relabel: bool,
    ) {
        let state = self.context.state;
        let Some(latest) = manifest.revisions.last().cloned() else { return };
        let mut hash = new.template_hash().unwrap_or(&latest.hash).to_owned();
        if hash != latest.hash {
            restore_template(manifest, object, &hash);
        }
        express(&self.context, object, new, changed);

        let Some(template) = object.pod_template() else { return };
        if may_relabel {
            hash = revision_hash(state, &template);
            self.new_hash = Some(hash.clone());
        }
        if hash != latest.hash || template.to_string() != latest.json {
            let is_confined =
                new.spec.task.containers.iter().any(|container| container.options.restricts_volumes);
            manifest.is_restricted |= is_confined || !self.caller.is_cluster_admin();
            stored::push_template(state, manifest, &template, hash, self.now);
        }
    }

    fn reflect_autoscaler(&mut self, workload: &Object, new: &WorkloadSettings) {
        let is_of_workload = |autoscaler: &&Object| {
            let target = autoscaler.at("spec.scaleTargetRef");
            target["kind"] == workload.kind() && target["name"] == workload.name()
        };
        let Some(autoscaler) =
            self.context.objects_of_kind("HorizontalPodAutoscaler").into_iter().find(is_of_workload)
        else {
            return;
        };
        let Some(declared) =
            translate_workload(&self.context, workload).and_then(|workload| workload.autoscale)
        else {
            return;
        };
        let Some(policy) = &new.autoscale else {
            self.manifests.insert(autoscaler.key(), None);
            return;
        };

        let manifest = self.before.manifest(autoscaler.namespace(), autoscaler.kind(), autoscaler.name());
        if let Some((manifest, patched)) = manifest.zip(express_policy(autoscaler.clone(), &declared, policy))
        {
            self.put(Manifest::clone(manifest), &patched);
        }
    }
}

/// Whether an update replaces even the tasks whose nodes still suit it.
fn replaces_tasks(old: &TaskSpec, new: &TaskSpec) -> bool {
    !old.can_update_in_place_to(&TaskSpec { placement: old.placement.clone(), ..new.clone() })
}

/// Returns to a retained template and its change cause, as `kubectl rollout undo` does.
fn restore_template(manifest: &Manifest, object: &mut Object, hash: &str) {
    let revision = manifest.revisions.iter().find(|revision| revision.hash == hash && manifest.kind != "Pod");
    let Some((revision, template)) = revision.zip(template_mut(object)) else { return };
    *template = revision.json.parse().unwrap_or_default();

    let metadata = object_mut(&mut object.0, "metadata");
    if !revision.change_cause.is_empty() {
        object_mut(metadata, "annotations")[CHANGE_CAUSE] = revision.change_cause.as_str().into();
    } else if let Some(annotations) = metadata.get_mut("annotations") {
        remove(annotations, CHANGE_CAUSE);
    }
}
