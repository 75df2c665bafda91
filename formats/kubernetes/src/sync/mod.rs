//! Plans the writes of a git sync. [`rswarm_control::leader::sync`] decides what to deploy and when; each of its decisions about
//! manifests becomes an ordinary [write](crate::write).

mod objects;
mod order;

pub use objects::declare;

use crate::diagnostic::{Diagnostic, Diagnostics, Severity};
use crate::object::{Object, ObjectKey};
use crate::stored;
use crate::translate::{Context, translate};
use crate::write::{self, Plan, SyncWrite, Write, drifted_objects, has_drifted};
use rswarm_control::admission::{BatchStep, OwnedObjects, Rejection, Request, preview_batch};
use rswarm_control::ids::FileObjectId;
use rswarm_control::leader::sync::{Deployment, ManifestPlanner, Manifests};
use rswarm_control::model::{
    DeclaredService, Manifest, RedactedBytes, Release, local_name, namespace_of, qualify,
};
use rswarm_control::report::dry_run::changes::ChangeKind;
use rswarm_control::rules::access::Caller;
use rswarm_control::state::State;
use rswarm_control::time::{Timestamp, WallTime};
use std::collections::BTreeSet;

/// The most errors that a stack's status lists.
const ERRORS_MAX: usize = 5;

type Steps = Result<Vec<BatchStep>, Rejection>;

/// The planner of syncs.
#[derive(Clone, Copy)]
pub struct Planner {
    /// The time for the schedules of CronJobs.
    pub wall: WallTime,
}

impl ManifestPlanner for Planner {
    fn deploy(&self, state: &State, caller: &Caller, deployment: Deployment<'_>, now: Timestamp) -> Steps {
        let Deployment { stack, manifests, .. } = deployment;
        let parsed = manifests.objects.values().map(|source| source.json.parse().map(Object));
        let mut objects = parsed
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| Rejection::Invalid(format!("an object is not valid JSON: {error}")))?;
        objects.iter_mut().for_each(|object| order::stamp_hook(object, deployment.release));
        let stages = order::Stages::new(namespace_of(stack), &objects);

        let write = Write {
            objects: objects.into_iter().map(|object| (object, None)).collect(),
            stack: local_name(stack).into(),
            origin: deployment.origin.into(),
            sync: Some(SyncWrite::Commit),
            ..deletion(stack, deployment.deletions)
        };
        let mut steps = self.plan(state, caller, write, Some(manifests), now)?;
        for set in steps.iter_mut().filter_map(BatchStep::declared_set).filter(|set| set.owner == stack) {
            stages.add_dependencies(set);
        }
        Ok(with_digests(state, steps, deployment.resolved))
    }

    fn delete(
        &self,
        state: &State,
        caller: &Caller,
        stack: &str,
        objects: &BTreeSet<String>,
        now: Timestamp,
    ) -> Steps {
        let write = Write { sync: Some(SyncWrite::Pruning(stack.into())), ..deletion(stack, objects) };
        let steps = self.plan(state, caller, write, None, now)?;
        Ok(with_digests(state, steps, &[]))
    }

    fn revert(&self, state: &State, caller: &Caller, release: &Release, now: Timestamp) -> Steps {
        let drifted = self.drift(state, release);
        let released = release.manifests.iter().filter(|manifest| drifted.contains(&manifest.reference()));
        let write = Write {
            objects: released.map(|manifest| (stored::with_values(state, manifest), None)).collect(),
            namespace: namespace_of(&release.set.owner).into(),
            stack: local_name(&release.set.owner).into(),
            origin: release.set.files_origin().into(),
            sync: Some(SyncWrite::DriftCorrection),
            ..Write::default()
        };
        let steps = self.plan(state, caller, write, None, now)?;
        Ok(with_digests(state, steps, &release.set.services))
    }

    fn drift(&self, state: &State, release: &Release) -> BTreeSet<String> {
        drifted_objects(state, release, |released| {
            state.manifest(&released.namespace, &released.kind, &released.name).map(|stored| &**stored)
        })
    }

    fn file_objects_of(&self, state: &State, manifest: &Manifest) -> Vec<FileObjectId> {
        let namespace = &manifest.namespace;
        let objects: Vec<_> =
            state.manifests_in(namespace).map(|other| stored::with_values(state, other)).collect();
        let translation = translate(&Context::new(namespace, state, &objects), &mut Diagnostics::default());
        let own = translation
            .file_objects
            .iter()
            .filter(|file_object| file_object.object.key() == stored::key_of(manifest));
        own.filter_map(|file_object| {
            Some(state.file_object_by_name(file_object.kind, &qualify(namespace, &file_object.name))?.id)
        })
        .collect()
    }

    fn complete(
        &self,
        state: &State,
        caller: &Caller,
        request: &Request,
        now: Timestamp,
    ) -> Result<Option<Vec<BatchStep>>, Rejection> {
        let Some(write) = Write::for_request(state, request) else { return Ok(None) };
        let steps = self.plan(state, caller, write, None, now)?;
        // A rolled-back workload keeps the digests of its release.
        let after = preview_batch(state, caller, &[request.clone().into()], now)?;
        Ok(Some(with_digests(&after, steps, &[])))
    }
}

impl Planner {
    /// Plans a write. Its first steps store the values that the cluster does not have yet.
    fn plan(
        &self,
        state: &State,
        caller: &Caller,
        mut write: Write,
        files: Option<&Manifests>,
        now: Timestamp,
    ) -> Steps {
        write.authorize(caller)?;
        let plan = write::plan(state, caller, &write, now, self.wall)?;
        check_diagnostics(&plan, files)?;
        if plan.uploads.is_empty() {
            return Ok(plan.steps);
        }

        let uploads = plan.uploads.into_iter().map(|bytes| Request::AddPayload(RedactedBytes(bytes.into())));
        let mut steps: Vec<_> = uploads.map(BatchStep::from).collect();
        let uploaded = preview_batch(state, caller, &steps, now)?;
        steps.extend(write::plan(&uploaded, caller, &write, now, self.wall)?.steps);
        Ok(steps)
    }

    /// The objects of a stack that a commit adds, changes or removes, as `KIND/NAME`. Many translate to nothing that a dry
    /// run would list.
    pub fn changed_objects(before: &State, after: &State, stack: &str) -> Vec<(String, ChangeKind)> {
        let find = |state: &State, manifest: &Manifest| {
            state.manifest(&manifest.namespace, &manifest.kind, &manifest.name).cloned()
        };
        let written = after.manifests_of(stack).filter_map(|new| match find(before, new) {
            None => Some((new.reference(), ChangeKind::Add)),
            Some(old) => has_drifted(after, new, &old).then(|| (new.reference(), ChangeKind::Change)),
        });
        let removed = before.manifests_of(stack).filter(|old| find(after, old).is_none());
        written.chain(removed.map(|old| (old.reference(), ChangeKind::Remove))).collect()
    }

    /// The warnings about a stack's objects, with their files.
    pub fn warnings(after: &State, stack: &str, files: &Manifests) -> Vec<String> {
        let located = after.manifests_of(stack).filter_map(|manifest| {
            let reference = manifest.reference();
            let location = &files.objects.get(&reference)?.location;
            Some(manifest.warnings.iter().map(move |warning| format!("{location}: {reference}: {warning}")))
        });
        located.flatten().collect()
    }
}

fn deletion(stack: &str, objects: &BTreeSet<String>) -> Write {
    let namespace = namespace_of(stack);
    let keys = objects.iter().filter_map(|reference| reference.split_once('/'));
    let keys = keys.map(|(kind, name)| ObjectKey {
        namespace: namespace.into(),
        kind: kind.into(),
        name: name.into(),
    });
    Write {
        deletions: keys.map(|key| (key, None)).collect(),
        namespace: namespace.into(),
        ..Write::default()
    }
}

/// Gives images their digests from `resolved`, or else those that they have in `state`. A sync follows no moved tag.
fn with_digests(state: &State, mut steps: Vec<BatchStep>, resolved: &[DeclaredService]) -> Vec<BatchStep> {
    for declared in steps.iter_mut().filter_map(BatchStep::declared_set).flat_map(|set| &mut set.services) {
        let known =
            resolved.iter().find(|other| other.spec.name == declared.spec.name).map(|other| &other.spec);
        for source in known.into_iter().chain(OwnedObjects::declared_spec(state, &declared.spec.name)) {
            declared.spec.keep_digests_of(source);
        }
    }
    steps
}

/// Fails with a plan's errors. If those are only missing references, the sync waits for the other objects.
fn check_diagnostics(plan: &Plan, files: Option<&Manifests>) -> Result<(), Rejection> {
    let errors: Vec<_> =
        plan.diagnostics.0.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).collect();
    if errors.is_empty() {
        return Ok(());
    }
    let locate =
        |error: &&Diagnostic| match files.and_then(|files| files.objects.get(&error.object.to_string())) {
            Some(source) => format!("{}: {error}", source.location),
            None => error.to_string(),
        };
    let mut lines: Vec<_> = errors.iter().take(ERRORS_MAX).map(locate).collect();
    if errors.len() > ERRORS_MAX {
        lines.push(format!("and {} more errors", errors.len() - ERRORS_MAX));
    }

    let message = lines.join("\n");
    if errors.len() == plan.missing_references {
        Err(Rejection::NotFound(message))
    } else {
        Err(Rejection::Invalid(message))
    }
}
