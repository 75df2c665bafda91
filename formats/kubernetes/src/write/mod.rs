//! Plans a write of Kubernetes objects: merges them with the stored ones, translates their namespaces, and returns the
//! admission requests for what has changed. A workload that was neither submitted nor affected is left alone.

mod affected;
mod bindings;
mod blocked;
mod deferral;
mod deletion;
mod deploy;
mod drift;
mod due;
mod expiry;
mod handover;
mod hooks;
mod isolation;
mod merge;
mod namespace;
mod node_ports;
mod partial;
mod policies;
mod response;
mod secrets;
mod service_links;
mod settings;
mod through;

pub use crate::stored::{is_derived, is_read_only, stored_object};
pub(crate) use drift::{drifted_objects, has_drifted};
pub use due::{FollowUp, due_follow_ups, has_follow_ups};
pub use expiry::next_job_expiry;
pub(crate) use hooks::DEPENDENCIES_FIELD;
pub use response::{dry_run_result, written_object};
pub use through::NativeChange;

use crate::FieldValidation;
use crate::diagnostic::Diagnostics;
use crate::json::object_mut;
use crate::object::{Object, ObjectKey};
use crate::operation::Effect;
use crate::ownership::{Conflict, FieldManager};
use crate::resource::Resource;
use crate::stored::{self, key_of};
use rswarm_control::PayloadId;
use rswarm_control::admission::{
    Authority, BatchStep, DataPolicy, Done, Rejection, Request, RequestResult, SyncAction, admit_as,
    find_release, preview_batch,
};
use rswarm_control::model::{
    ALL_NAMESPACES, AccessRole, Grant, Manifest, QualifiedName, RedactedBytes, namespace_of,
};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::state::State;
use rswarm_control::time::{Timestamp, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const OBJECTS_MAX: usize = 2_000;
/// The clients that apply files without server-side apply.
const APPLYING_MANAGERS: [&str; 3] = ["kubectl-client-side-apply", "kubectl-replace", "helm"];
/// Payloads are batched into one Raft log entry until it reaches this size.
const PAYLOAD_BATCH_BYTES: usize = 1 << 20;

/// Objects to store and to delete.
#[derive(Clone, Default)]
pub struct Write {
    /// The objects, each with the version that it must replace, if any. Version 0 means that it must be new.
    pub objects: Vec<(Object, Option<u64>)>,
    /// The objects to delete, each with the version that it must have, if any.
    pub deletions: Vec<(ObjectKey, Option<u64>)>,
    /// The default namespace, for objects that do not specify one.
    pub namespace: String,
    /// The stack's name in each namespace; empty for the Kubernetes API.
    pub stack: String,
    /// Where the objects come from.
    pub origin: String,
    /// The author's name, as claimed by the client.
    pub author: String,
    /// Who owns the fields that the write sets. Without a manager, objects lose their `managedFields`.
    pub field_manager: Option<FieldManager>,
    /// Whether to delete the stack's objects that this write does not include.
    pub prune: bool,
    /// Why a sync writes the stack's objects, if one does. A changed Job is then updated like a migration from a Compose
    /// file, instead of being deleted and created again.
    pub sync: Option<SyncWrite>,
    /// Whether existing keys of Secrets keep their values.
    pub keeps_secrets: bool,
    /// Whether workloads may lose access to their volumes.
    pub abandons_data: bool,
    /// Whether deleting a claim or namespace also deletes its volumes.
    pub deletes_volumes: bool,
    /// Whether the leader issued this write as deferred work (a [`FollowUp`]).
    pub is_follow_up: bool,
    /// Whether unknown fields cause an error, a warning, or neither.
    pub validation: FieldValidation,
    /// Whether the objects come from a saved plan file; see [`Plan::saved_objects`].
    pub is_saved: bool,
    /// Whether a rollout caused only by ConfigMap or Secret changes may be delayed to wait for further writes.
    pub may_defer: bool,
    /// A stack's rollback, pruning or removal, which becomes the first step. The others bring `namespace` in line.
    pub stack_change: Option<Box<Request>>,
    /// A change that the manifests of `namespace` have to follow.
    pub native_change: Option<NativeChange>,
}

/// The purpose of a sync's write.
#[derive(Clone, PartialEq, Eq)]
pub enum SyncWrite {
    /// Deploying a commit.
    Commit,
    /// Undoing manual changes, which creates no release.
    DriftCorrection,
    /// Removing what the stack with this qualified name has kept until its commit succeeded.
    Pruning(String),
}

/// The result of planning a write: the steps to commit, diagnostics, and the outcome for each object.
#[derive(Default)]
pub struct Plan {
    /// The errors and warnings. If there are errors, the rest of the plan must not be used.
    pub diagnostics: Diagnostics,
    /// How many of the errors only say that another object does not exist yet.
    pub missing_references: usize,
    /// The server-side apply conflicts with other field managers. If there are any, `diagnostics` has an error.
    pub conflicts: Vec<Conflict>,
    /// The Secret and ConfigMap values that must be uploaded as payloads before planning again. Until then, `steps` is
    /// not valid.
    pub uploads: BTreeSet<Vec<u8>>,
    /// The namespace in which an operator uploads them as an editor, because the write's effect needs stored values.
    operated: Option<String>,
    /// The requests to commit as one batch.
    pub steps: Vec<BatchStep>,
    /// The outcome for each object; `None` for the deletion of an object that does not exist.
    pub outcomes: Vec<(ObjectKey, Option<Done>)>,
    /// The services whose image tags are resolved again.
    pub refreshed: BTreeSet<String>,
    /// The workloads that were not submitted, and only get other ports, routes, names or allow lists. Their tasks stay,
    /// so no client waits for those.
    pub rerouted: BTreeSet<String>,
    /// The namespaces with a deferred rollout, which a later write without `may_defer` must start.
    pub deferred: BTreeSet<String>,
    /// The submitted objects without the values of Secrets, for a plan file.
    pub saved_objects: Vec<Object>,
    /// A preview of the state after a stack change or a native one, on which the other steps are based.
    pub preview: Option<Arc<State>>,
}

impl Plan {
    /// Removes as many uploads as fit into one log entry, and returns the request that stores them.
    pub fn take_upload_batch(&mut self) -> Option<Request> {
        let mut steps = Vec::new();
        let mut size = 0;
        let authority = self.operated.clone().map_or(Authority::Caller, Authority::EditorOf);
        while size < PAYLOAD_BATCH_BYTES
            && let Some(bytes) = self.uploads.pop_first()
        {
            size += bytes.len().max(1024);
            let request = Request::AddPayload(RedactedBytes(bytes.into()));
            steps.push(BatchStep { authority: authority.clone(), ..request.into() });
        }
        (!steps.is_empty()).then_some(Request::Batch(steps))
    }
}

impl Write {
    /// The write that carries out a native request, if that concerns Kubernetes objects.
    pub fn for_request(state: &State, request: &Request) -> Option<Self> {
        let Some(namespace) = through::affected_namespace(state, request) else {
            return Self::for_stack_change(state, request);
        };
        let native_change = Some(NativeChange::Request(Box::new(request.clone())));
        Some(Self { namespace, native_change, may_defer: true, ..Self::default() })
    }

    fn for_stack_change(state: &State, request: &Request) -> Option<Self> {
        let write = |name: &str| Self {
            namespace: namespace_of(name).into(),
            abandons_data: request.options().data == DataPolicy::Abandon,
            stack_change: Some(Box::new(request.clone())),
            ..Self::default()
        };
        let owner = match request.inner() {
            Request::ChangeSync {
                name,
                action:
                    SyncAction::Rollback { .. }
                    | SyncAction::Restore { .. }
                    | SyncAction::Remove { with_stacks: true },
            } => {
                let sync = state.sync(QualifiedName::normalize(name))?;
                let mut releases = sync.stacks.keys().flat_map(|stack| state.releases_of(stack));
                return releases.any(|release| release.has_synced_manifests()).then(|| write(&sync.name));
            }
            Request::RollbackSet { owner, .. } | Request::RemoveSet { owner } => owner,
            Request::ApplySet(set) if set.prune => &set.owner,
            _ => return None,
        };
        let owner = QualifiedName::normalize(owner);
        let restores_manifests = match request.inner() {
            Request::RollbackSet { to, .. } => !find_release(state, owner, *to).ok()?.manifests.is_empty(),
            _ => false,
        };
        let has_manifests = state.manifests_of(owner).next().is_some();
        (has_manifests || restores_manifests).then(|| write(owner))
    }

    /// If Compose files prune a stack's manifests, the write that deletes those with ports and routes.
    fn deletion_of_routes(&self, state: &State) -> Option<Self> {
        let Request::ApplySet(set) = self.stack_change.as_ref()?.inner() else { return None };
        let manifests = state.manifests_of(QualifiedName::normalize(&set.owner));
        let routes = manifests
            .filter(|manifest| ["Service", "Ingress", "HTTPRoute"].contains(&manifest.kind.as_str()));
        let deletions: Vec<_> = routes.map(|manifest| (key_of(manifest), None)).collect();
        (!deletions.is_empty()).then(|| Self { deletions, stack_change: None, ..self.clone() })
    }

    /// Fills in the namespace of each object, and checks that the caller may write to it. [`plan`] checks an
    /// operator's write by its effect.
    pub fn authorize(&mut self, caller: &Caller) -> Result<(), Rejection> {
        if self.objects.len() + self.deletions.len() > OBJECTS_MAX {
            return Err(Rejection::Invalid(format!(
                "too many objects (maximum {OBJECTS_MAX}); split them into several stacks"
            )));
        }
        if self.stack == deploy::API_OWNER {
            return Err(Rejection::Invalid(format!(
                "the stack name {} is reserved; choose another with --stack",
                self.stack
            )));
        }
        let may_be_operation = self.native_change.is_some() || self.single_object().is_some();
        let complete = |key: &ObjectKey| {
            if Resource::for_kind(&key.kind).is_some_and(|it| !it.is_namespaced) {
                return caller.require(Action::ManageNamespaces, ALL_NAMESPACES).map(|()| String::new());
            }
            let namespace = if key.namespace.is_empty() { &self.namespace } else { &key.namespace };
            if may_be_operation && caller.role_in(namespace) == Some(AccessRole::Operator) {
                return Ok(namespace.clone());
            }
            caller.require(Action::WriteStack, namespace).map(|()| namespace.clone())
        };
        if self.covers_own_namespace() {
            complete(&ObjectKey::default())?;
        }
        for (object, _) in &mut self.objects {
            object_mut(&mut object.0, "metadata")["namespace"] = complete(&object.key())?.into();
        }
        for (key, _) in &mut self.deletions {
            key.namespace = complete(key)?;
        }
        Ok(())
    }

    /// The namespaces whose translation the write may change.
    pub fn namespaces(&self, state: &State, caller: &Caller) -> BTreeSet<String> {
        let mut namespaces = self.named_namespaces();
        let is_shared =
            self.keys().any(|it| ["PersistentVolume", "PriorityClass"].contains(&it.kind.as_str()));
        let affected = state
            .manifests()
            .filter(|it| (is_shared || selects_other_namespaces(it)) && !it.namespace.is_empty());
        namespaces.extend(
            affected
                .filter(|it| caller.can(Action::WriteStack, &it.namespace))
                .map(|it| it.namespace.clone()),
        );
        namespaces
    }

    /// Whether the objects come from files, rather than from a command that changes some of their fields.
    fn applies(&self) -> bool {
        let applies =
            |manager: &FieldManager| manager.applies || APPLYING_MANAGERS.contains(&manager.name.as_str());
        !self.stack.is_empty() || self.field_manager.as_ref().is_none_or(applies)
    }

    fn updates_jobs(&self) -> bool {
        matches!(self.sync, Some(SyncWrite::Commit | SyncWrite::DriftCorrection))
    }

    /// The object of a write that creates or replaces exactly one through the Kubernetes API.
    fn single_object(&self) -> Option<&Object> {
        let [(object, _)] = &self.objects[..] else { return None };
        (self.deletions.is_empty() && !self.prune && !self.abandons_data && !self.applies()).then_some(object)
    }

    fn named_namespaces(&self) -> BTreeSet<String> {
        let names = self.keys().map(|it| if it.kind == "Namespace" { it.name } else { it.namespace });
        names
            .chain(self.covers_own_namespace().then(|| self.namespace.clone()))
            .filter(|it| !it.is_empty())
            .collect()
    }

    /// Whether this write deletes all objects in `namespace` immediately.
    fn empties_namespace(&self, namespace: &str) -> bool {
        (self.is_follow_up || !self.deletes_volumes)
            && self.deletions.iter().any(|(it, _)| it.kind == "Namespace" && it.name == namespace)
    }

    fn covers_own_namespace(&self) -> bool {
        self.keys().next().is_none()
    }

    fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.objects.iter().map(|it| it.0.key()).chain(self.deletions.iter().map(|it| it.0.clone()))
    }
}

fn selects_other_namespaces(manifest: &Manifest) -> bool {
    manifest.kind == "NetworkPolicy" && manifest.json.contains("\"namespaceSelector\"")
}

/// Plans an [authorized](Write::authorize) write. `state` must be the full cluster state, not filtered by the caller's
/// permissions.
pub fn plan(
    state: &State,
    caller: &Caller,
    write: &Write,
    now: Timestamp,
    wall: WallTime,
) -> Result<Plan, Rejection> {
    let mut plan = Plan::default();
    let mut written_through = BTreeMap::new();
    if let Some(request) = &write.stack_change {
        plan.steps.push(Request::clone(request).into());
        let after = preview_batch(state, caller, &plan.steps, now).or_else(|conflict| {
            // The stack's Services and Ingresses may have given what the request needs to a workload outside it.
            let Some(deletion) = write.deletion_of_routes(state) else { return Err(conflict) };
            let first = self::plan(state, caller, &deletion, now, wall).map_err(|_| conflict.clone())?.steps;
            plan.steps.splice(..0, first);
            preview_batch(state, caller, &plan.steps, now).map_err(|_| conflict)
        })?;
        plan.steps.extend(through::reflect_kept_values(&after, caller, request, now)?);
    } else if let Some(change) = &write.native_change {
        let reflection = through::reflect(state, caller, &write.namespace, change, now)?;
        plan.steps = reflection.steps;
        written_through = reflection.services;
    }
    let own_steps = plan.steps.len();
    if own_steps > 0 {
        plan.preview = Some(Arc::new(preview_batch(state, caller, &plan.steps, now)?));
    }

    let effect = write.single_object().and_then(|object| Effect::of_write(state, object));
    let operated = operated_namespace(caller, write, effect)?;
    let editor = operated.map(|namespace| {
        Caller::new(caller.identity.clone(), vec![Grant::new(AccessRole::Editor, namespace)])
    });
    let caller = editor.as_ref().unwrap_or(caller);

    let preview = plan.preview.clone();
    let planner = Planner::new(preview.as_deref().unwrap_or(state), caller, write, now, wall);
    let mut planner = Planner { baseline: state, plan, written_through, effect, ..planner };
    let namespaces = write.namespaces(state, caller);
    let mut objects = planner.merge(&namespaces)?;
    if !planner.plan.diagnostics.has_errors() {
        planner.bind_claims(&mut objects);
    }
    if !planner.plan.diagnostics.has_errors() {
        planner.translate_all(&namespaces, &objects)?;
    }
    if !planner.plan.diagnostics.has_errors() {
        planner.record_drift();
    }

    if let Some(namespace) = operated {
        planner.plan.operated = Some(namespace.into());
        let steps =
            planner.plan.steps[own_steps..].iter_mut().filter(|step| step.authority == Authority::Caller);
        steps.for_each(|step| step.authority = Authority::EditorOf(namespace.into()));
    }
    Ok(planner.plan)
}

/// The namespace of a write that the caller may make only because of its effect.
fn operated_namespace<'w>(
    caller: &Caller,
    write: &'w Write,
    effect: Option<Effect>,
) -> Result<Option<&'w str>, Rejection> {
    let namespace = match write.single_object() {
        Some(object) => {
            caller.require(effect.map_or(Action::WriteStack, Effect::action), object.namespace())?;
            object.namespace()
        }
        // Admission authorizes the request itself.
        None if write.native_change.is_some() => &write.namespace,
        None => return Ok(None),
    };
    Ok((!caller.can(Action::WriteStack, namespace)).then_some(namespace))
}

struct Planner<'a> {
    state: &'a State,
    /// The state before a stack change or a native one; otherwise the same as `state`.
    baseline: &'a State,
    caller: &'a Caller,
    write: &'a Write,
    now: Timestamp,
    wall: WallTime,
    /// All manifests after the write.
    manifests: BTreeMap<ObjectKey, Arc<Manifest>>,
    submitted: BTreeSet<ObjectKey>,
    /// The submitted CronJobs that say nothing about their suspension.
    without_suspension: BTreeSet<ObjectKey>,
    /// The services that are removed even if the write declares their names again.
    replaced: BTreeSet<String>,
    /// The services that a native change has already updated, with the settings that it has changed.
    written_through: BTreeMap<String, through::Names>,
    /// What the write does, if that is no more than an operator may do.
    effect: Option<Effect>,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn new(state: &'a State, caller: &'a Caller, write: &'a Write, now: Timestamp, wall: WallTime) -> Self {
        Self {
            state,
            baseline: state,
            caller,
            write,
            now,
            wall,
            manifests: BTreeMap::new(),
            submitted: BTreeSet::new(),
            without_suspension: BTreeSet::new(),
            replaced: BTreeSet::new(),
            written_through: BTreeMap::new(),
            effect: None,
            plan: Plan::default(),
        }
    }

    fn stored(&self, key: &ObjectKey) -> Option<&'a Arc<Manifest>> {
        self.state.manifest(&key.namespace, &key.kind, &key.name)
    }

    /// Returns the ID of the caller's stored payload with these bytes. If there is none, queues the bytes in
    /// `Plan::uploads` and returns a dummy ID.
    fn payload(&mut self, bytes: &[u8]) -> Result<PayloadId, Rejection> {
        let request = Request::AddPayload(RedactedBytes(bytes.into()));
        // An upload precedes the whole batch, so it reuses what exists before a stack change.
        match admit_as(self.baseline, self.caller, None, &request, self.now)? {
            (changes, RequestResult::Payload(id)) if changes.is_empty() => Ok(id),
            _ => {
                self.plan.uploads.insert(bytes.to_vec());
                Ok(PayloadId::default())
            }
        }
    }

    fn step(&self, request: Request) -> BatchStep {
        Request::By { author: self.write.author.clone(), request: Box::new(request) }.into()
    }
}
