//! Groups objects by the stack or other apply set that owns them.

use crate::model::{
    BackupPolicy, CronJob, Declaration, DeclaredSet, FileObject, FileObjectKind, Labels, Network,
    ONE_OFF_STACK_LABEL, ObjectKind, ObjectRef, STACK_LABEL, Service, ServiceSpec, Source, sibling,
};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The objects that one stack or other apply set owns.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OwnedObjects {
    /// The services, by id, excluding the runs of cron jobs.
    pub services: Vec<Arc<Service>>,
    /// The networks, by id, excluding those that will be removed once their last task stops.
    pub networks: Vec<Arc<Network>>,
    /// The secrets and configs, by id.
    pub file_objects: Vec<Arc<FileObject>>,
    /// The cron jobs, by name.
    pub cron_jobs: Vec<Arc<CronJob>>,
    /// The backup policies, by volume.
    pub backups: Vec<Arc<BackupPolicy>>,
}

/// The objects of all owners. As in the Docker CLI, an object that no apply set declares belongs to the stack named
/// in its label.
pub fn objects_by_owner(state: &State) -> BTreeMap<String, OwnedObjects> {
    let mut owners = BTreeMap::<String, OwnedObjects>::new();
    for service in state.services().filter(|service| service.run_of.is_none()) {
        if let Some(owner) =
            resolve_owner(&service.spec.name, service.declaration.as_ref(), &service.spec.labels)
        {
            owners.entry(owner).or_default().services.push(service.clone());
        }
    }
    for network in state.networks() {
        if let Some(owner) = resolve_owner(&network.name, network.declaration.as_ref(), &network.labels) {
            owners.entry(owner).or_default().networks.push(network.clone());
        }
    }
    for file_object in state.file_objects() {
        if let Some(owner) =
            resolve_owner(&file_object.name, file_object.declaration.as_ref(), &file_object.labels)
        {
            owners.entry(owner).or_default().file_objects.push(file_object.clone());
        }
    }
    for cron in state.cron_jobs() {
        if let Some(owner) = resolve_owner(&cron.name, cron.declaration.as_ref(), &cron.job.labels) {
            owners.entry(owner).or_default().cron_jobs.push(cron.clone());
        }
    }
    for policy in state.backup_policies() {
        if let Some(declaration) = &policy.declaration {
            owners.entry(declaration.owner.clone()).or_default().backups.push(policy.clone());
        }
    }
    owners
}

impl OwnedObjects {
    /// The desired spec of the service with this name, or the template of the cron job.
    pub fn declared_spec<'a>(state: &'a State, name: &str) -> Option<&'a ServiceSpec> {
        state
            .service_by_name(name)
            .map(|it| it.desired_spec())
            .or_else(|| state.cron_job(name).map(|it| &it.job))
    }

    pub(crate) fn for_owner(state: &State, owner: &str) -> Self {
        objects_by_owner(state).remove(owner).unwrap_or_default()
    }

    /// Like [`Self::for_owner`], with the one-off containers of its services. Only a removal concerns those.
    pub(super) fn with_one_offs(state: &State, owner: &str) -> Self {
        let one_offs = state.services().filter(|service| {
            let spec = &service.spec;
            let is_unowned = service.declaration.is_none() && !spec.labels.contains_key(STACK_LABEL);
            is_unowned
                && spec.is_one_off()
                && spec
                    .labels
                    .get(ONE_OFF_STACK_LABEL)
                    .is_some_and(|stack| sibling(&spec.name, stack) == owner)
        });
        let mut owned = Self::for_owner(state, owner);
        owned.services.extend(one_offs.cloned());
        owned
    }

    /// Returns the objects that `set` removes unless it declares them. Even without pruning, a cron job replaces a
    /// service with the same name and vice versa, and a mounted volume loses a backup policy that is no longer
    /// declared.
    pub(super) fn removable_by(state: &State, set: &DeclaredSet) -> Self {
        let specs = || set.services.iter().map(|service| &service.spec);
        let mut owned = Self::for_owner(state, &set.owner);
        let services: Vec<_> =
            owned.services.extract_if(.., |it| set.cron_jobs.contains_key(&it.spec.name)).collect();
        let cron_jobs: Vec<_> =
            owned.cron_jobs.extract_if(.., |it| specs().any(|spec| spec.name == it.name)).collect();
        let backups: Vec<_> =
            owned.backups.extract_if(.., |it| specs().any(|spec| mounts_volume(spec, &it.volume))).collect();
        let mut removable =
            if set.prune { owned.only_declared().without_services(&set.keep) } else { Self::default() };
        removable.services.extend(services);
        removable.cron_jobs.extend(cron_jobs);
        removable.backups.extend(backups);
        removable
    }

    /// Keeps only the objects that an apply set has declared.
    pub(super) fn only_declared(mut self) -> Self {
        // Exclude objects created through the Kubernetes API, because a stack may have the same name as their owner.
        let is_own = |it: &Declaration| it.source_kind() != Source::KubernetesApi;
        self.services.retain(|service| service.declaration.as_ref().is_some_and(is_own));
        self.cron_jobs.retain(|cron| cron.declaration.as_ref().is_some_and(is_own));
        self.networks.retain(|network| network.declaration.is_some());
        self.file_objects.retain(|file_object| file_object.declaration.as_ref().is_some_and(is_own));
        self
    }

    /// Excludes these services or cron jobs, and the objects that they use.
    pub(super) fn without_services(mut self, names: &BTreeSet<String>) -> Self {
        let retained: Vec<_> =
            self.services.extract_if(.., |service| names.contains(&service.spec.name)).collect();
        let cron_jobs: Vec<_> = self.cron_jobs.extract_if(.., |cron| names.contains(&cron.name)).collect();
        let specs = || {
            let service_specs = retained.iter().flat_map(|service| [&service.spec, service.desired_spec()]);
            service_specs.chain(cron_jobs.iter().map(|cron| &cron.job))
        };
        for policy in self.backups.extract_if(.., |it| specs().any(|spec| mounts_volume(spec, &it.volume))) {
            self.file_objects
                .retain(|it| it.kind != FileObjectKind::Secret || it.name != policy.spec.credentials);
        }
        self.networks.retain(|network| !specs().any(|spec| spec.task.networks.contains(&network.id)));
        self.file_objects.retain(|file_object| !specs().any(|spec| spec.uses_file_object(file_object.id)));
        self
    }

    pub(super) fn retain(&mut self, keep: impl Fn(ObjectRef<'_>) -> bool) {
        self.services.retain(|service| keep(ObjectRef::new(ObjectKind::Service, &service.spec.name)));
        self.networks.retain(|network| keep(ObjectRef::new(ObjectKind::Network, &network.name)));
        self.file_objects
            .retain(|file_object| keep(ObjectRef::new(file_object.kind.into(), &file_object.name)));
        self.cron_jobs.retain(|job| keep(ObjectRef::new(ObjectKind::CronJob, &job.name)));
        self.backups.retain(|policy| keep(ObjectRef::new(ObjectKind::BackupPolicy, &policy.volume)));
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn mounts_volume(spec: &ServiceSpec, volume: &str) -> bool {
    spec.task.volumes().any(|name| name == volume)
}

/// Returns the stack that owns an object, according to its declaration or else its stack label.
pub(super) fn resolve_owner(
    name: &str,
    declaration: Option<&Declaration>,
    labels: &Labels,
) -> Option<String> {
    match declaration {
        Some(Declaration { abandoned: true, .. }) => None,
        Some(declaration) => Some(declaration.owner.clone()),
        None => labels.get(STACK_LABEL).filter(|owner| !owner.is_empty()).map(|owner| sibling(name, owner)),
    }
}
