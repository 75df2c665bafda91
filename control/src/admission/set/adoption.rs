//! An apply set adopts existing objects that belong to no stack. Its release records their earlier state, so that a
//! rollback restores them as standalone objects instead of removing them.

use super::super::{Rejection, RequestOptions, file_object, service};
use super::{Done, OwnedObjects};
use crate::model::{
    BackupPolicy, CronJob, Declaration, DeclaredSet, FileObject, FileObjectSpec, Network, Release, Revision,
    STACK_LABEL, Service,
};
use crate::reconcile::history;
use crate::state::{Change, Object, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An object that a stack adopted, and that a rollback detaches from the stack instead of removing.
pub(super) enum AdoptedObject {
    /// A service with its revision from before the adoption, if that is still in its history.
    Service(Arc<Service>, Option<Box<Revision>>),
    /// A secret or config with its earlier labels and data.
    FileObject(Arc<FileObject>, FileObjectSpec),
    Network(Arc<Network>),
    CronJob(Arc<CronJob>),
    Backup(Arc<BackupPolicy>),
}

/// The values of [`Release::adopted`] and [`Release::adopted_file_objects`] for a set that is applied to `before`.
pub(super) fn record_adopted(
    before: &State,
    set: &DeclaredSet,
) -> (BTreeMap<String, u64>, Vec<FileObjectSpec>) {
    let names = || set.services.iter().map(|it| &it.spec.name);
    let services = names().filter_map(|it| before.service_by_name(it)).filter(|it| it.declaration.is_none());
    let mut adopted =
        BTreeMap::from_iter(services.map(|it| (format!("service {}", it.spec.name), it.revision)));
    let networks = set.networks.iter().filter_map(|it| before.network_by_name(&it.name));
    let networks = networks.filter(|it| it.declaration.is_none() && !it.is_default());
    let cron_jobs = names().filter_map(|it| before.cron_job(it)).filter(|it| it.declaration.is_none());
    let backups = set.backups.keys().filter_map(|it| before.backup_policy(it));
    let file_objects = set.file_objects.iter().filter_map(|it| before.file_object_by_name(it.kind, &it.name));
    let file_objects =
        Vec::from_iter(file_objects.filter(|it| it.declaration.is_none()).map(|it| FileObjectSpec {
            kind: it.kind,
            name: it.name.clone(),
            labels: it.labels.clone(),
            template: it.template,
            payload: it.current_version().1.payload,
        }));
    let other_objects = (networks.map(|it| format!("network {}", it.name)))
        .chain(cron_jobs.map(|it| format!("cron job {}", it.name)))
        .chain(backups.filter(|it| it.declaration.is_none()).map(|it| format!("backup policy {}", it.volume)))
        .chain(file_objects.iter().map(|it| format!("{} {}", it.kind, it.name)));
    adopted.extend(other_objects.map(|it| (it, 0)));
    (adopted, file_objects)
}

/// Removes from `removable`, and returns, the objects that were adopted after release `to` and that `set` does not
/// declare.
pub(super) fn extract_adopted(
    state: &State,
    set: &DeclaredSet,
    to: u64,
    removable: &mut OwnedObjects,
    options: RequestOptions,
) -> Vec<AdoptedObject> {
    let later_releases =
        Vec::from_iter(state.releases_of(&set.owner).into_iter().filter(|it| it.number > to));
    let adoption = |kind: &str, name: &str| {
        let object = format!("{kind} {name}");
        let is_created = |it: &Release| it.changes.get(&object).is_some_and(|it| it == Done::Created.word());
        let release = later_releases.iter().rfind(|it| it.adopted.contains_key(&object) || is_created(it))?;
        Some((*release, *release.adopted.get(&object)?))
    };
    let is_declared = |name: &str| set.services.iter().any(|it| it.spec.name == name);
    let mut adopted = Vec::new();
    let mut unrestored = BTreeSet::new();
    for file_object in &removable.file_objects {
        let is_same = |it: &&FileObjectSpec| (it.kind, &it.name) == (file_object.kind, &file_object.name);
        if let Some((release, _)) = adoption(file_object.kind.word(), &file_object.name)
            && let Some(earlier) = release.adopted_file_objects.iter().find(is_same)
            && !set.file_objects.iter().any(|it| is_same(&it))
        {
            // Restore the pre-adoption data only if the current data came from a deployment, so that a later manual
            // update is kept.
            let current = file_object.current_version().1.payload;
            let mut deployed = later_releases.iter().flat_map(|it| &it.set.file_objects).filter(is_same);
            let is_deployed = deployed.any(|it| state.has_same_data(it.payload, current));
            let payload = if is_deployed { earlier.payload } else { current };
            adopted.push(AdoptedObject::FileObject(
                file_object.clone(),
                FileObjectSpec { payload, ..earlier.clone() },
            ));
        }
    }
    for service in removable.services.iter().filter(|it| !is_declared(&it.spec.name)) {
        if let Some((_, revision)) = adoption("service", &service.spec.name) {
            let earlier = service
                .earlier_revision(revision)
                .map(|earlier| restored_revision(state, service, earlier, options));
            unrestored.extend(earlier.is_none().then(|| service.spec.name.clone()));
            adopted.push(AdoptedObject::Service(service.clone(), earlier));
        }
    }
    for cron in &removable.cron_jobs {
        if !is_declared(&cron.name) && adoption("cron job", &cron.name).is_some() {
            unrestored.insert(cron.name.clone());
            adopted.push(AdoptedObject::CronJob(cron.clone()));
        }
    }
    let networks = removable.networks.extract_if(.., |network| {
        set.networks.iter().all(|it| it.name != network.name) && adoption("network", &network.name).is_some()
    });
    adopted.extend(networks.map(AdoptedObject::Network));
    for policy in &removable.backups {
        if !set.backups.contains_key(&policy.volume) && adoption("backup policy", &policy.volume).is_some() {
            adopted.push(AdoptedObject::Backup(policy.clone()));
        }
    }
    *removable = std::mem::take(removable).without_services(&unrestored);
    for object in &adopted {
        match object {
            AdoptedObject::Service(service, _) => removable.services.retain(|it| it.id != service.id),
            AdoptedObject::FileObject(file_object, _) => {
                removable.file_objects.retain(|it| it.id != file_object.id)
            }
            AdoptedObject::Backup(policy) => {
                removable.backups.retain(|it| it.volume != policy.volume);
                removable.file_objects.retain(|it| it.name != policy.spec.credentials);
            }
            AdoptedObject::Network(_) | AdoptedObject::CronJob(_) => {}
        }
    }
    adopted
}

fn restored_revision(
    state: &State,
    service: &Service,
    earlier: &Revision,
    options: RequestOptions,
) -> Box<Revision> {
    let mut restored = Box::new(earlier.clone());
    if !options.restores_secrets {
        history::keep_rotated_data(state, service, earlier, &mut restored.spec);
    }
    restored
}

impl AdoptedObject {
    /// If the object is `service`, the version with which it is handed back.
    pub(super) fn earlier_version_of(&self, service: &Service) -> Option<u64> {
        match self {
            Self::Service(adopted, Some(earlier)) if adopted.id == service.id => {
                Some(earlier.record?.version)
            }
            _ => None,
        }
    }

    /// The changes that restore the object and take it out of its stack.
    pub(super) fn plan_changes(&self, state: &State) -> Result<Vec<Change>, Rejection> {
        let (mut changes, object) = match self {
            Self::Service(service, earlier) => {
                let Some(service) = state.service(service.id) else { return Ok(Vec::new()) };
                let mut spec = earlier.as_ref().map_or(&service.spec, |revision| &revision.spec).clone();
                if earlier.is_none() {
                    spec.labels.remove(STACK_LABEL);
                }
                (service::update_spec(state, service, spec)?.0, Object::Service(service.id))
            }
            Self::FileObject(file_object, FileObjectSpec { kind, labels, payload, .. }) => {
                let id = file_object.id.to_string();
                let (changes, _) =
                    file_object::update(state, *kind, &id, None, Some(labels), Some(*payload))?;
                (changes, Object::FileObject(file_object.id))
            }
            Self::Network(network) => {
                let mut labels = network.labels.clone();
                labels.remove(STACK_LABEL);
                (vec![Change::LabelNetwork { network: network.id, labels }], Object::Network(network.id))
            }
            Self::CronJob(cron) => {
                let Some(cron) = state.cron_job(&cron.name) else { return Ok(Vec::new()) };
                let spec = Box::new(cron.spec.clone());
                let mut job = Box::new(cron.job.clone());
                job.labels.remove(STACK_LABEL);
                return Ok(vec![Change::PutCronJob { version: cron.version, spec, job, declaration: None }]);
            }
            Self::Backup(policy) => {
                let volume = policy.volume.clone();
                let version = policy.version;
                let policy =
                    Some(Box::new(BackupPolicy { declaration: None, ..BackupPolicy::clone(policy) }));
                return Ok(vec![Change::SetBackupPolicy { volume, version, policy }]);
            }
        };
        changes.push(Change::Declare { object, declaration: Declaration::default() });
        Ok(changes)
    }
}
