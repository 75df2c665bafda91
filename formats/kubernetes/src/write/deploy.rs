//! Plans the steps that make a namespace's services, secrets and configs match its translated Kubernetes objects.

use super::affected::{Outdated, Translations};
use super::blocked::keep_template;
use super::through::{ENDPOINT, Scope};
use super::{Planner, SyncWrite, key_of, stored};
use crate::json::Json;
use crate::names::PLACEHOLDER_LABEL;
use crate::operation::Effect;
use crate::translate::network::is_placeholder;
use crate::translate::{FileObject, TEMPLATE_HASH_LABEL, Workload};
use rswarm_control::admission::{
    Authority, BatchStep, CronAction, DataPolicy, OwnedObjects, Rejection, Request, RequestOptions,
};
use rswarm_control::cluster_ip_holder;
use rswarm_control::model::{
    CronJob, Declaration, DeclaredSet, FileObjectKind, FileObjectSpec, FileObjectVersion, Manifest,
    NamedEndpoint, Service, ServiceSpec, local_name, namespace_of, qualify,
};
use rswarm_control::reconcile::volumes::has_work;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The owner name for services, secrets and configs that were written through the Kubernetes API rather than by a
/// stack.
pub(super) const API_OWNER: &str = "kubernetes-api";

/// A namespace's apply sets, keyed by their manifests' owner and by whether they are limited to the editor role's
/// permissions.
type ApplySets = BTreeMap<(String, bool), DeclaredSet>;

impl Planner<'_> {
    pub(super) fn deploy(
        &mut self,
        namespace: &str,
        previous: &[Workload<'_>],
        workloads: Vec<Workload<'_>>,
        file_objects: &[FileObject<'_>],
    ) -> Result<Vec<BatchStep>, Rejection> {
        let previous =
            Translations::from_iter(previous.iter().map(|workload| (&workload.service.spec.name, workload)));
        let mut steps = self.workload_removal_steps(namespace, &previous, &workloads);
        let is_deferring = self.defer_values(namespace, self.may_defer(namespace, &previous, &workloads));
        let has_inherited_deferral = self.has_inherited_deferral(namespace);
        let changed_file_objects = Vec::from_iter(
            file_objects.iter().filter(|file_object| self.is_file_object_changed(file_object, &workloads)),
        );

        let names = workloads.iter().map(|workload| workload.service.spec.name.clone()).collect();
        let mut sets = ApplySets::new();
        let mut last = Vec::new();
        for workload in workloads {
            let previous =
                previous.get(&workload.service.spec.name).copied().filter(|_| !has_inherited_deferral);
            if let Some(changed) = self.written_through.remove(&workload.service.spec.name) {
                last.extend(self.finish_write_through(&workload, previous, &changed));
                continue;
            }
            let has_new_data = changed_file_objects
                .iter()
                .any(|file_object| file_object.is_mounted_by(&workload.service.spec));
            let outdated = self.find_outdated(&workload, previous, has_new_data);
            let scope = self.find_scope(&workload, previous, outdated, has_new_data);
            self.declare_workload(workload, outdated, scope, is_deferring, &mut sets, &mut last);
        }
        for file_object in changed_file_objects {
            self.declare_file_object(file_object, &mut sets)?;
        }
        // A stack gets a release even if only its manifests change.
        for (key, _) in
            self.plan.outcomes.iter().filter(|(key, _)| key.namespace == namespace && !is_deferring)
        {
            let owner = self.manifests.get(key).or(self.stored(key)).map(|it| it.owner.clone());
            if let Some(owner) = owner.filter(|it| !it.is_empty() && !sets.contains_key(&(it.clone(), true)))
            {
                sets.entry((owner, false)).or_default();
            }
        }
        for ((owner, is_restricted), mut set) in sets {
            let source = if self.write.origin.is_empty() { "API" } else { &self.write.origin };
            (set.origin, set.owner) = if owner.is_empty() {
                (Manifest::API_ORIGIN.into(), qualify(namespace, API_OWNER))
            } else {
                (format!("{} {source}", Manifest::ORIGIN_PREFIX), owner)
            };
            let is_deployment = local_name(&set.owner) == self.write.stack
                && self.write.sync != Some(SyncWrite::DriftCorrection);
            let is_edit = !is_deployment && self.state.sync_of_manifests(&set.owner).is_some();
            super::hooks::forget_deleted_hooks(self.state, &names, is_edit, &mut set);
            let options = RequestOptions {
                is_edit,
                data: if self.write.abandons_data { DataPolicy::Abandon } else { DataPolicy::default() },
                skips_hooks: is_edit || (self.write.sync.is_none() && self.write.stack_change.is_none()),
                restores_template: self.effect == Some(Effect::RollBack)
                    || self.write.stack_change.is_some()
                    || self.write.sync == Some(SyncWrite::DriftCorrection),
                ..RequestOptions::default()
            };
            let step = self.step(Request::ApplySet(set).with_options(options));
            let authority =
                if is_restricted { Authority::EditorOf(namespace.into()) } else { Authority::Caller };
            steps.push(BatchStep { authority, ..step });
        }
        let desired =
            BTreeSet::from_iter(file_objects.iter().map(|it| (it.kind, qualify(namespace, &it.name))));
        for file_object in
            self.state.file_objects().filter(|it| is_translated(it.declaration.as_ref(), namespace))
        {
            if !desired.contains(&(file_object.kind, file_object.name.clone())) {
                // Removal is optional, because a blocked workload may still use the secret or config. A later write
                // then removes it.
                let existing = self.baseline.file_object(file_object.id);
                let reference =
                    existing.map_or_else(|| file_object.name.clone(), |_| file_object.id.to_string());
                let request = Request::RemoveFileObject { kind: file_object.kind, file_object: reference };
                last.push(BatchStep { is_optional: true, ..self.step(request) });
            }
        }
        Ok([steps, last].concat())
    }

    fn workload_removal_steps(
        &self,
        namespace: &str,
        previous: &Translations<'_, '_>,
        workloads: &[Workload<'_>],
    ) -> Vec<BatchStep> {
        let desired = BTreeSet::from_iter(workloads.iter().map(|it| &it.service.spec.name));
        let is_gone = |name: &String, declaration: &Option<Declaration>| {
            // Below feature level 8, a rollback gives the origin of its release to all that it recreates.
            let is_workload = || {
                previous.contains_key(name)
                    || OwnedObjects::declared_spec(self.state, name).is_some_and(has_workload_label)
            };
            // A rollback has dropped it, and it goes by itself once its run has finished.
            let is_finishing = declaration.as_ref().is_some_and(|declaration| declaration.abandoned)
                && !self.write.empties_namespace(namespace);
            is_translated(declaration.as_ref(), namespace)
                && is_workload()
                && !is_finishing
                && (!desired.contains(name) || self.replaced.contains(name))
        };
        let services =
            self.state.services().filter(|it| it.run_of.is_none() && is_gone(&it.spec.name, &it.declaration));
        let jobs = self.state.cron_jobs().filter(|it| is_gone(&it.name, &it.declaration));
        let services = services.map(|service| {
            // The ID of an object that a rollback creates is not final.
            let existing = self.baseline.service(service.id);
            let service = existing.map_or_else(|| service.spec.name.clone(), |_| service.id.to_string());
            self.step(Request::RemoveService { service })
        });
        services.chain(jobs.map(|it| self.cron_step(&it.name, CronAction::Remove))).collect()
    }

    fn declare_workload(
        &mut self,
        mut workload: Workload<'_>,
        outdated: Outdated,
        scope: Scope<'_, '_>,
        is_deferring: bool,
        sets: &mut ApplySets,
        last: &mut Vec<BatchStep>,
    ) {
        let object = workload.object;
        let template = workload.template.clone();
        let key = object.key();
        let name = workload.service.spec.name.clone();
        let state = self.state;
        let manifest = self.manifests[&key].clone();
        let is_submitted = self.submitted.contains(&key);
        let baseline = self.baseline.manifest(&key.namespace, &key.kind, &key.name);
        let was_blocked = baseline.is_some_and(|old| !old.blocked.is_empty());
        let blocked_spec = self.blocked_spec(&key);
        let exists = OwnedObjects::declared_spec(state, &name).is_some();
        // Always create a missing placeholder (which has no template), because it can become necessary without any
        // change to its Service.
        let is_affected = if exists {
            outdated == Outdated::Endpoint
                || outdated == Outdated::Everything && (!is_deferring || was_blocked || template.is_null())
        } else {
            outdated != Outdated::Nothing || template.is_null()
        };
        let is_declared =
            (manifest.blocked.is_empty() || blocked_spec.is_some()) && (is_submitted || is_affected);
        let suspends = object.at("spec.suspend").is_true();
        let job = state.cron_job(&name);
        let is_changed = is_submitted || baseline.is_none_or(|it| it.json != manifest.json);
        let is_switched = |job: &Arc<CronJob>| {
            is_changed && job.suspended != suspends && (suspends || !self.keeps_manual_suspension(&manifest))
        };
        if workload.cron.is_some() && job.map_or(is_declared && suspends, is_switched) {
            last.push(self.cron_step(&name, if suspends { CronAction::Suspend } else { CronAction::Resume }));
        }
        if !is_declared {
            if is_submitted || outdated != Outdated::Nothing {
                self.mark_undeployed(&key);
            }
            return;
        }
        let current = state.service_by_name(&name).filter(|_| !self.replaced.contains(&name));
        let declaration = current.map(|it| &it.declaration).or(job.map(|it| &it.declaration));
        let is_own = |declaration: &Declaration| {
            is_translated(Some(declaration), &key.namespace) || declaration.owner == manifest.owner
        };
        if declaration.is_some_and(|declaration| !declaration.as_ref().is_some_and(is_own)) {
            return self.plan.diagnostics.error(
                &object.at("metadata.name"),
                "a service or cron job without a manifest has this name; rename one",
            );
        }
        if !template.is_null() {
            self.keep_native_settings(&mut workload, scope);
        }
        let Workload { mut service, cron, autoscale, .. } = workload;
        let native_networks = service.spec.task.networks.clone();

        let hash = |it: &Arc<Manifest>| it.revisions.last().map(|it| it.hash.clone());
        let is_new_template = baseline.and_then(hash) != hash(&manifest);
        let mut pulls =
            template.at("spec.containers").items().iter().any(|it| it["imagePullPolicy"] == "Always");
        let may_rerun =
            |job: &Service| is_new_template && (self.write.updates_jobs() || has_work(state, job));
        if let Some(current) = current.filter(|current| current.spec.mode.is_job() && !may_rerun(current)) {
            // Keep the job's deployed task spec, because changing it would rerun the job.
            service.spec.task = current.desired_spec().as_submitted().task.clone();
            pulls = false;
            Arc::make_mut(&mut service.spec.task).networks.clear();
        } else if let Some(current) = current.filter(|it| !it.spec.mode.is_job()) {
            let requested = object.at("spec.replicas").integer::<u32>().filter(|_| is_submitted);
            let current_mode =
                if autoscale.is_some() { current.spec.mode.clone() } else { current.effective_mode() };
            service.spec.mode.resize(requested.or(current_mode.replicas()).unwrap_or(1));
            let previous_replicas = || stored::parse(baseline?).at("spec.replicas").integer();
            // A set's count neither overrides an autoscaler, nor applies while the service's update waits.
            let needs_scaling =
                (current.autoscale.is_some() || current.pending.is_some()) && self.write.stack.is_empty();
            // The manifest may already have the count of the update that waits.
            let scales_now = current.pending.is_some() && matches!(self.effect, Some(Effect::Scale(_)));
            if let Some(replicas) =
                requested.filter(|count| needs_scaling && (scales_now || Some(*count) != previous_replicas()))
            {
                last.push(self.step(Request::ScaleService { service: name.clone(), replicas }));
            }
        }
        if let Some(deployed) = blocked_spec {
            keep_template(&mut service.spec, deployed);
        } else if pulls && is_submitted && (is_new_template || !self.write.stack.is_empty()) {
            self.plan.refreshed.insert(name.clone());
        }
        let is_endpoint_update = outdated == Outdated::Endpoint && !is_submitted && !template.is_null();
        if let Some(deployed) = self.deployed_spec(&key).filter(|_| is_endpoint_update) {
            self.plan.rerouted.insert(name.clone());
            let ServiceSpec { endpoint, mode, .. } = service.spec;
            service.spec = ServiceSpec { endpoint, mode, ..deployed.as_submitted().into_owned() };
            keep_template(&mut service.spec, deployed);
        }
        if !native_networks.is_empty() {
            Arc::make_mut(&mut service.spec.task).networks = native_networks;
        }
        // A placeholder goes at once, so its addresses cannot wait with the update for a commit's hooks.
        if current.is_some() && self.write.updates_jobs() && self.replaces_placeholder(&service.spec) {
            last.push(
                self.step(Request::AdjustService { spec: service.spec.clone(), fields: ENDPOINT.into() }),
            );
        }
        let set = sets
            .entry((manifest.owner.clone(), manifest.is_restricted && self.caller.is_cluster_admin()))
            .or_default();
        set.cron_jobs.extend(cron.map(|it| (name.clone(), it)));
        set.autoscale.extend(autoscale.map(|it| (name, it)));
        set.services.push(service);
        self.mark_deployed(&key);
    }

    fn replaces_placeholder(&self, spec: &ServiceSpec) -> bool {
        let names = spec.endpoint.named.iter().map(NamedEndpoint::name);
        let mut holders =
            names.filter_map(|name| cluster_ip_holder(self.state, namespace_of(&spec.name), name));
        // The frontend of a pool stays.
        let goes = |holder: &ServiceSpec| is_placeholder(holder) && holder.endpoint.frontend().is_none();
        !is_placeholder(spec) && holders.any(|holder| goes(&holder.spec))
    }

    /// Whether a synced CronJob that was suspended by hand stays so, because the write brings files that do not say otherwise.
    fn keeps_manual_suspension(&self, cron_job: &Manifest) -> bool {
        let is_silent = match self.write.sync {
            Some(SyncWrite::Commit) => self.without_suspension.contains(&key_of(cron_job)),
            Some(_) => true,
            None => self.write.stack_change.is_some(),
        };
        let release = self.baseline.releases_of(&cron_job.owner).pop();
        let is_from_git = release.filter(|_| self.baseline.sync_of_manifests(&cron_job.owner).is_some());
        let released = is_from_git.and_then(|release| {
            release.manifests.iter().find(|released| key_of(released) == key_of(cron_job))
        });
        is_silent && released.is_some_and(|released| !stored::parse(released).at("spec.suspend").is_true())
    }

    /// Whether a secret or config is new, or has other data or labels because of this write or a deferred one.
    fn is_file_object_changed(&self, file_object: &FileObject<'_>, workloads: &[Workload<'_>]) -> bool {
        let key = file_object.object.key();
        let name = qualify(&key.namespace, &file_object.name);
        let Some(current) = self.state.file_object_by_name(file_object.kind, &name) else { return true };
        let has_data = |version: &FileObjectVersion| {
            self.state.payload(version.payload).is_some_and(|payload| *payload.bytes.0 == *file_object.bytes)
        };
        let is_same = current.labels == file_object.labels && has_data(&current.current_version().1);
        // A submitted workload gets deferred values at once. If its canary has failed with them, only another submission repeats them.
        let has_failed_since = |since| {
            current
                .versions
                .values()
                .any(|version| version.rejected && version.created_at >= since && has_data(version))
        };
        let is_submitted_user = |workload: &Workload<'_>| {
            self.submitted.contains(&workload.object.key())
                && file_object.is_mounted_by(&workload.service.spec)
        };
        let deferred_at = self.stored(&key).and_then(|manifest| manifest.deferred_at);
        // Always consider registry credentials for an update, because a workload change can alter which Secret
        // supplies them.
        let is_written = file_object.kind == FileObjectKind::Credential
            || self.submitted.contains(&key)
            || deferred_at
                .is_some_and(|since| !has_failed_since(since) || workloads.iter().any(is_submitted_user));
        is_written && !is_same
    }

    fn declare_file_object(
        &mut self,
        file_object: &FileObject<'_>,
        sets: &mut ApplySets,
    ) -> Result<(), Rejection> {
        let key = file_object.object.key();
        let kind = file_object.kind;
        let name = qualify(&key.namespace, &file_object.name);
        let owner = self.manifests[&key].owner.clone();
        // The end of a deferral writes only the values that are marked, so no other may be held back.
        let is_deferred = self.manifests[&key].deferred_at.is_some()
            && self.state.file_object_by_name(kind, &name).is_some();
        let mut declared = sets.values().flat_map(|set| &set.services);
        if is_deferred && !declared.any(|service| file_object.is_mounted_by(&service.spec)) {
            return Ok(());
        }
        let labels = file_object.labels.clone();
        let payload = self.payload(&file_object.bytes)?;
        sets.entry((owner, false)).or_default().file_objects.push(FileObjectSpec {
            kind,
            name,
            labels,
            template: false,
            payload,
        });
        Ok(())
    }

    fn cron_step(&self, name: &str, action: CronAction) -> BatchStep {
        self.step(Request::ChangeCronJob { name: name.into(), action, now: self.wall })
    }
}

fn has_workload_label(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(PLACEHOLDER_LABEL)
        || spec.task.containers.iter().any(|container| container.labels.contains_key(TEMPLATE_HASH_LABEL))
}

/// Whether an object was translated from the manifests of a namespace.
pub(super) fn is_translated(declaration: Option<&Declaration>, namespace: &str) -> bool {
    declaration.is_some_and(|it| it.source_kind().is_kubernetes() && namespace_of(&it.owner) == namespace)
}
