//! Deploys and prunes the stacks that consist of Kubernetes manifests, by the same rules as those from Compose files.

use super::{Commit, Context, Deployment, Manifests, StackSource, admit, caller};
use crate::admission::{
    BatchStep, OwnedObjects, Rejection, Request, qualified_set, shares_data_or_host_ports, unchanged_release,
};
use crate::model::{
    Declaration, DeclaredSet, Done, GitSync, Manifest, ObjectKind, ObjectRef, Release, ReleaseOutcome,
    Source, namespace_of,
};
use crate::reconcile::orchestrator::one_shot;
use crate::state::{Change, Object, State};
use std::collections::BTreeSet;
use std::sync::Arc;

const MOVABLE_KINDS: [&str; 3] = ["ConfigMap", "Secret", Manifest::CLAIM];

/// Plans a stack as it will be once it is pruned, and once the sync's other stacks have given up the objects that it
/// declares.
pub fn plan_deployment(
    state: &State,
    sync: &GitSync,
    source: &StackSource,
    commit: &str,
    cx: Context<'_>,
) -> Result<Vec<BatchStep>, Rejection> {
    let stack = Stack::new(sync, source, commit, cx)
        .ok_or_else(|| Rejection::Invalid("the stack has no manifests".into()))?;
    let caller = caller(sync);

    let mut steps = Vec::new();
    let mut freed = state.clone();
    let moved: BTreeSet<_> = stack.taken_objects(state).map(Manifest::reference).collect();
    if !moved.is_empty() {
        steps = cx.planner.delete(state, &caller, &source.name, &moved, cx.now)?;
        freed = crate::admission::preview_batch(state, &caller, &steps, cx.now)?;
    }

    let current = sync.stacks.get(&source.name).and_then(|stack| state.release(&source.name, stack.release));
    let unchanged = current.filter(|release| stack.matches(release));
    let number = unchanged.map_or_else(|| stack.next_release(state), |release| release.number);
    steps.extend(stack.plan(&freed, number, &stack.dropped(state))?);
    Ok(steps)
}

/// What [`plan_deployment`] declares for the stack itself, with qualified names.
pub fn translated_set(
    state: &State,
    stack: &str,
    steps: &mut [BatchStep],
) -> Result<Option<DeclaredSet>, Rejection> {
    let own = steps.iter_mut().filter_map(BatchStep::declared_set).rfind(|set| set.owner == stack);
    own.map(|set| qualified_set(state, set)).transpose()
}

/// The manifests of one stack in a commit.
pub(super) struct Stack<'a> {
    sync: &'a GitSync,
    source: &'a StackSource,
    manifests: &'a Manifests,
    origin: String,
    cx: Context<'a>,
}

impl<'a> Stack<'a> {
    /// Returns `None` for a stack from Compose files.
    pub(super) fn new(
        sync: &'a GitSync,
        source: &'a StackSource,
        commit: &str,
        cx: Context<'a>,
    ) -> Option<Self> {
        let manifests = source.manifests.as_ref()?;
        Some(Self { sync, source, manifests, origin: sync.spec.origin(commit), cx })
    }

    /// Whether a release was deployed from the same objects, and leaves nothing else to prune.
    pub(super) fn matches(&self, release: &Release) -> bool {
        let has_leftovers = release.manifests.iter().any(|manifest| self.manifests.drops(manifest));
        release.files_digest == self.manifests.digest && !(self.sync.spec.prune && has_leftovers)
    }

    /// The changes that deploy the stack, with its release. What it drops stays until that has succeeded, if there is room
    /// for it.
    pub(super) fn admit(&self, state: &State) -> Result<Vec<Change>, Rejection> {
        self.check_owners(state)?;
        let dropped = self.dropped(state);
        let at_once = self.admit_deleting(state, &dropped)?;
        let deferred = self.defer_pruning(state, &at_once, dropped);
        let changes = deferred.unwrap_or(at_once);
        check_no_run_is_stopped(state, &changes)?;
        Ok(changes)
    }

    fn check_owners(&self, state: &State) -> Result<(), Rejection> {
        if let Some(taken) = self.taken_objects(state).next() {
            let reason = format!("{} still belongs to stack {}", taken.reference(), taken.owner);
            return Err(Rejection::Conflict(reason));
        }
        let name = &self.source.name;
        let owned = OwnedObjects::for_owner(state, name);
        let services = owned.services.iter().map(|service| &service.declaration);
        let mut declarations = services.chain(owned.cron_jobs.iter().map(|job| &job.declaration)).flatten();
        if self.sync.spec.prune && declarations.any(|declaration| declaration.source_kind() == Source::Files)
        {
            return Err(Rejection::FailedPrecondition(format!(
                "the stack has services from Compose files, which manifests do not prune\nhelp: give the directory \
                 another name, or run `rswarm stack rm {name}` and `rswarm sync resume {}`",
                self.sync.name
            )));
        }
        Ok(())
    }

    fn taken_objects<'s>(&'s self, state: &'s State) -> impl Iterator<Item = &'s Manifest> {
        taken_objects(state, self.sync, self.source)
    }

    fn dropped(&self, state: &State) -> BTreeSet<String> {
        let deployed = state.manifests_of(&self.source.name).filter(|_| self.sync.spec.prune);
        deployed
            .filter(|manifest| self.manifests.drops(manifest))
            .map(|manifest| manifest.reference())
            .collect()
    }

    fn next_release(&self, state: &State) -> u64 {
        state.releases_of(&self.source.name).last().map_or(0, |last| last.number) + 1
    }

    fn plan(
        &self,
        state: &State,
        release: u64,
        deletions: &BTreeSet<String>,
    ) -> Result<Vec<BatchStep>, Rejection> {
        let deployment = Deployment {
            stack: &self.source.name,
            origin: &self.origin,
            release,
            manifests: self.manifests,
            deletions,
            resolved: self.source.set.as_ref().map_or(&[], |set| &set.services),
        };
        self.cx.planner.deploy(state, &caller(self.sync), deployment, self.cx.now)
    }

    fn admit_deleting(&self, state: &State, deletions: &BTreeSet<String>) -> Result<Vec<Change>, Rejection> {
        let name = &self.source.name;
        let mut steps = self.plan(state, self.next_release(state), deletions)?;
        let set = translated_set(state, name, &mut steps)?;
        let mut changes = admit(state, self.sync, &Request::Batch(steps), self.cx)?;

        // The objects may be deployed already, but drift correction and rollbacks need a release.
        if let Some(set) = set.filter(|_| find_release(&mut changes, name).is_none()) {
            let release = unchanged_release(state, &set, self.cx.now);
            let author = self.sync.identity().to_string();
            changes.push(Change::AddRelease(Box::new(Release { author, ..release })));
        }
        let restarted = restarted_elsewhere(state, name, &changes);
        let release = find_release(&mut changes, name)
            .ok_or_else(|| Rejection::Invalid("the directory has no object to deploy".into()))?;
        release.files_digest.clone_from(&self.manifests.digest);
        release.changes.extend(
            restarted.into_iter().map(|service| (service.to_string(), Done::Updated.word().to_owned())),
        );
        Ok(changes)
    }

    /// The deployment that leaves the `dropped` objects in place, unless the new ones cannot run beside them.
    fn defer_pruning(
        &self,
        state: &State,
        at_once: &[Change],
        dropped: BTreeSet<String>,
    ) -> Option<Vec<Change>> {
        dropped.first()?;
        let pruned = state.after(at_once, self.cx.now).ok()?;
        let owned = OwnedObjects::for_owner(state, &self.source.name);
        let successors = OwnedObjects::for_owner(&pruned, &self.source.name).services;
        // A workload of another kind takes over the name, which is no reason to drop the other objects early.
        let has_successor =
            |old: &&Arc<Manifest>| successors.iter().any(|new| old.is_workload_of(&new.spec.name));
        let workloads = state.manifests_of(&self.source.name).filter(has_successor);
        let replaced = &BTreeSet::from_iter(workloads.map(|old| old.reference())) & &dropped;
        let dropped = &dropped - &replaced;
        dropped.first()?;
        let mut changes = self.admit_deleting(state, &replaced).ok()?;

        let release = find_release(&mut changes, &self.source.name)?;
        for old in owned.services.iter().filter(|old| old.run_of.is_none()) {
            let name = &old.spec.name;
            if pruned.service_by_name(name).is_some() {
                continue;
            }
            if successors.iter().any(|new| shares_data_or_host_ports(&old.spec, new.desired_spec())) {
                return None;
            }
            record_removal(release, ObjectRef::new(ObjectKind::Service, name));
        }
        for old in owned.cron_jobs.iter().filter(|old| pruned.cron_job(&old.name).is_none()) {
            record_removal(release, ObjectRef::new(ObjectKind::CronJob, &old.name));
        }
        release.dropped_manifests = dropped;
        Some(changes)
    }
}

impl Manifests {
    /// Whether a sync that prunes deletes a deployed object.
    pub(super) fn drops(&self, deployed: &Manifest) -> bool {
        let reference = deployed.reference();
        !self.objects.contains_key(&reference) && !self.protected.contains(&reference)
    }
}

/// The objects that `source` declares, and that another stack of the sync owns.
pub(super) fn taken_objects<'a>(
    state: &'a State,
    sync: &'a GitSync,
    source: &'a StackSource,
) -> impl Iterator<Item = &'a Manifest> {
    let is_declared = |manifest: &Manifest| {
        source.manifests.as_ref().is_some_and(|files| files.objects.contains_key(&manifest.reference()))
    };
    let stored = state.manifests_in(namespace_of(&sync.name)).map(|manifest| &**manifest);
    stored.filter(move |manifest| {
        manifest.owner != source.name && sync.stacks.contains_key(&manifest.owner) && is_declared(manifest)
    })
}

/// Gives the ConfigMaps, Secrets and claims that a commit has moved between directories to their new stacks. The old stack
/// could not delete them while they are in use, and their users should not notice.
pub(super) fn transfer_moved_objects(
    state: &State,
    sync: &GitSync,
    commit: &Commit,
    cx: Context<'_>,
) -> Option<Vec<Change>> {
    let is_active = |stack: &str| sync.stacks.get(stack).is_some_and(|stack| !stack.paused);
    let is_given_up = |manifest: &&Manifest| {
        let source = commit.stacks.iter().find(|source| source.stack_name(sync) == manifest.owner);
        let lacks = |files: &Manifests| !files.objects.contains_key(&manifest.reference());
        MOVABLE_KINDS.contains(&manifest.kind.as_str())
            && is_active(&manifest.owner)
            && source.is_none_or(|source| source.manifests.as_ref().is_some_and(lacks))
    };
    let mut takers = commit.stacks.iter().filter(|source| {
        source.blocker.is_none() && is_active(&source.name) && !sync.rejected.contains_key(&source.path)
    });
    takers.find_map(|source| {
        let mut changes = Vec::new();
        for manifest in taken_objects(state, sync, source).filter(is_given_up) {
            for file_object in
                cx.planner.file_objects_of(state, manifest).into_iter().filter_map(|id| state.file_object(id))
            {
                let Some(old) = file_object.declaration.clone() else { continue };
                let declaration = Declaration { owner: source.name.clone(), ..old };
                changes.push(Change::Declare { object: Object::FileObject(file_object.id), declaration });
            }
            changes.push(Change::PutManifest(Box::new(Manifest {
                owner: source.name.clone(),
                ..manifest.clone()
            })));
        }
        (!changes.is_empty()).then_some(changes)
    })
}

/// Deletes the objects that a release has dropped, and takes the pods that its Services no longer select out of them.
pub(super) fn prune(
    state: &State,
    sync: &GitSync,
    release: &Release,
    cx: Context<'_>,
) -> Result<Vec<Change>, Rejection> {
    let stack = &release.set.owner;
    let existing = state.manifests_of(stack).map(|manifest| manifest.reference());
    let dropped: BTreeSet<_> =
        existing.filter(|object| sync.spec.prune && release.dropped_manifests.contains(object)).collect();
    if dropped.is_empty() && !changes_a_service(state, release) {
        return Ok(Vec::new());
    }
    let steps = cx.planner.delete(state, &caller(sync), stack, &dropped, cx.now)?;
    let changes = admit(state, sync, &Request::Batch(steps), cx)?;
    check_no_run_is_stopped(state, &changes)?;
    Ok(changes)
}

/// Any earlier release may have been the last to serve when this one began.
fn changes_a_service(state: &State, release: &Release) -> bool {
    let earlier =
        state.releases_of(&release.set.owner).into_iter().filter(|earlier| earlier.number < release.number);
    let mut services =
        earlier.flat_map(|earlier| &earlier.manifests).filter(|manifest| manifest.kind == "Service");
    services.any(|old| release.manifests.iter().any(|new| new.is_same_object(old) && new.json != old.json))
}

/// Reverts the manual changes to the objects of a release.
pub(super) fn revert_drift(
    state: &State,
    sync: &GitSync,
    release: &Release,
    cx: Context<'_>,
) -> Result<Vec<Change>, Rejection> {
    let steps = cx.planner.revert(state, &caller(sync), release, cx.now)?;
    let changes = admit(state, sync, &Request::Batch(steps), cx)?;
    check_no_run_is_stopped(state, &changes)?;
    Ok(changes)
}

/// A Service or a policy of one stack changes the workloads of others. Those that are still rolling out continue with a
/// new release, because the change would otherwise supersede theirs.
pub(super) fn continue_rollouts(state: &State, sync: &mut GitSync, changes: &mut Vec<Change>) {
    let updated = changes.iter().filter_map(|change| match change {
        Change::UpdateService { service, .. } | Change::SetPending { service, .. } => state.service(*service),
        _ => None,
    });
    let owners = updated.filter_map(|service| service.declaration.as_ref());
    let owners: BTreeSet<_> = owners.map(|declaration| declaration.owner.clone()).collect();

    for name in owners {
        let Some(stack) = sync.stacks.get_mut(&name).filter(|stack| stack.deadline.is_some()) else {
            continue;
        };
        let last = state.releases_of(&name).pop().filter(|last| last.number == stack.release);
        let Some(last) = last.filter(|last| last.has_synced_manifests()) else { continue };
        if find_release(changes, &name).is_some() {
            continue;
        }
        let release = Release {
            number: last.number + 1,
            outcome: Some(ReleaseOutcome::InProgress),
            reason: String::new(),
            manifests: Vec::new(),
            versions: Default::default(),
            ..Release::clone(last)
        };
        stack.release = release.number;
        stack.commit_release = release.number;
        changes.push(Change::AddRelease(Box::new(release)));
    }
}

/// The services outside a stack that get new tasks from its changes, as from a shared ConfigMap. Its release is judged by
/// them too.
fn restarted_elsewhere<'s>(state: &'s State, stack: &str, changes: &[Change]) -> Vec<ObjectRef<'s>> {
    let restarted = changes.iter().filter_map(|change| {
        let Change::UpdateService { service, spec, .. } = change else { return None };
        state.service(*service).filter(|service| service.spec.task != spec.task && !spec.mode.is_job())
    });
    restarted
        .filter(|service| service.declaration.as_ref().is_none_or(|declaration| declaration.owner != stack))
        .map(|service| ObjectRef::new(ObjectKind::Service, &service.spec.name))
        .collect()
}

/// Deleting a Job stops it, so a sync waits until it has finished.
fn check_no_run_is_stopped(state: &State, changes: &[Change]) -> Result<(), Rejection> {
    let mut removed = changes.iter().filter_map(|change| match change {
        Change::RemoveService { service, .. } => state.service(*service),
        _ => None,
    });
    match removed.find(|service| service.spec.mode.is_job() && one_shot::is_running(state, service)) {
        Some(job) => Err(Rejection::Conflict(format!("{} has not finished", job.spec.name))),
        None => Ok(()),
    }
}

fn record_removal(release: &mut Release, object: ObjectRef<'_>) {
    release.forget_service(object.name);
    release.changes.insert(object.to_string(), Done::Removed.word().to_owned());
}

fn find_release<'c>(changes: &'c mut [Change], stack: &str) -> Option<&'c mut Release> {
    changes.iter_mut().find_map(|change| match change {
        Change::AddRelease(release) if release.set.owner == stack => Some(&mut **release),
        _ => None,
    })
}
