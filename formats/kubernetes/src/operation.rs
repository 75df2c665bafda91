//! Classifies writes by their effect, so that an action needs the same role through kubectl as in any other client.

use crate::diagnostic::Diagnostics;
use crate::json::{Json as _, object_mut, remove};
use crate::object::Object;
use crate::resource::Resource;
use crate::stored::{self, CHANGE_CAUSE, REVISION_ANNOTATION};
use crate::translate::service_name;
use crate::{FieldValidation, prepare, status};
use rswarm_control::admission::Rejection;
use rswarm_control::admission::host_access;
use rswarm_control::model::{Manifest, Service, ServiceSpec, qualify};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::state::State;
use serde_json::Value;
use std::sync::Arc;

pub(crate) const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

/// A write that only scales or restarts a workload, by a caller who may not deploy it. It is sent as rswarm's own
/// request, which keeps the deployed image and privileges.
pub struct Operation<'a> {
    manifest: &'a Manifest,
    /// The workload's service.
    pub service: &'a Service,
    /// What the write does.
    pub change: Change,
}

/// The effect of an [`Operation`].
#[derive(Debug, PartialEq)]
pub enum Change {
    /// Sets the number of replicas.
    Scale(u32),
    /// Replaces the tasks.
    Restart,
}

impl<'a> Operation<'a> {
    /// Returns the scale or restart operation that is equivalent to a write. Returns `None` if there is none, or if the
    /// caller may write the object itself.
    pub fn find(caller: &Caller, view: &'a State, current: Option<&Object>, new: &Object) -> Option<Self> {
        let namespace = new.namespace();
        let manifest =
            view.manifest(namespace, new.kind(), new.name()).filter(|it| !it.revisions.is_empty())?;
        let service = view.service_by_name(&qualify(namespace, &service_name(new.name())))?;
        if service.spec.mode.is_job()
            || caller.can(Action::WriteStack, namespace)
                && host_access::check_spec(view, caller, &service.spec).is_ok()
        {
            return None;
        }
        let change = match Effect::between(manifest, current?, new)? {
            Effect::Scale(replicas) => Change::Scale(replicas),
            Effect::Restart => Change::Restart,
            Effect::RollBack | Effect::Pause | Effect::RunCronJob => return None,
        };
        Some(Self { manifest, service, change })
    }

    /// Checks that the caller has the role for the operation.
    pub fn authorize(&self, caller: &Caller) -> Result<(), Rejection> {
        let action = match self.change {
            Change::Scale(_) => Action::ScaleService,
            Change::Restart => Action::RestartService,
        };
        caller.require(action, &self.manifest.namespace)
    }

    /// The spec that restarts the service.
    pub fn restarted_spec(&self) -> ServiceSpec {
        let mut spec = self.service.spec.clone();
        Arc::make_mut(&mut spec.task).force = self.service.spec.task.force.wrapping_add(1);
        spec
    }
}

/// The effect of a write that does no more than an operator may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Scale(u32),
    Restart,
    /// Restores a retained template.
    RollBack,
    /// Pauses or resumes rollouts.
    Pause,
    /// Suspends or resumes a CronJob, or creates a Job from it.
    RunCronJob,
}

impl Effect {
    /// The effect of storing `new`; `None` if that would change anything else.
    pub(crate) fn of_write(state: &State, new: &Object) -> Option<Self> {
        new.pod_template()?;
        let Some(manifest) = state.manifest(new.namespace(), new.kind(), new.name()) else {
            return is_run_of_cron_job(state, new).then_some(Self::RunCronJob);
        };
        let current = status::get(state, Resource::for_kind(new.kind())?, new.namespace(), new.name())?;
        Self::between(manifest, &current, new)
    }

    pub(crate) fn action(self) -> Action {
        match self {
            Self::Scale(_) => Action::ScaleService,
            Self::Restart => Action::RestartService,
            Self::RollBack => Action::RollBack,
            Self::Pause => Action::PauseUpdate,
            Self::RunCronJob => Action::RunCronJob,
        }
    }

    fn between(manifest: &Manifest, current: &Object, new: &Object) -> Option<Self> {
        let current = comparable(current.clone())?;
        let new = comparable(new.clone())?;
        let changes_only = |path: &[&str]| without(&current, path) == without(&new, path);
        let template = &new["spec"]["template"];
        let is_retained = || {
            manifest
                .revisions
                .iter()
                .any(|revision| revision.json.parse::<Value>().is_ok_and(|old| old == *template))
        };

        if manifest.kind == "CronJob" {
            changes_only(&["spec", "suspend"]).then_some(Self::RunCronJob)
        } else if changes_only(&["spec", "replicas"]) {
            new["spec"]["replicas"].integer().map(Self::Scale)
        } else if changes_only(&["spec", "paused"]) {
            Some(Self::Pause)
        } else if changes_only(&["spec", "template"]) && is_retained() {
            Some(Self::RollBack)
        } else {
            let is_stamped = !template["metadata"]["annotations"][RESTART_ANNOTATION].is_null();
            (is_stamped && changes_only(&["spec", "template", "metadata", "annotations", RESTART_ANNOTATION]))
                .then_some(Self::Restart)
        }
    }
}

/// Whether an object is what `kubectl create job --from=cronjob/NAME` sends.
fn is_run_of_cron_job(state: &State, job: &Object) -> bool {
    let Some(submitted) = Some(job).filter(|job| job.kind() == "Job").cloned().and_then(comparable) else {
        return false;
    };
    state.manifests_in(job.namespace()).filter(|manifest| manifest.kind == "CronJob").any(|manifest| {
        let template = stored::parse(manifest).0["spec"]["jobTemplate"].take();
        let mut expected = job.clone();
        expected.0["spec"] = template["spec"].clone();
        let metadata = object_mut(&mut expected.0, "metadata");
        metadata["annotations"] = template["metadata"]["annotations"].clone();
        metadata["labels"] = template["metadata"]["labels"].clone();
        comparable(expected).as_ref() == Some(&submitted)
    })
}

/// The stored form of an object, without what clients and the server only note on it; `None` if it is invalid.
fn comparable(mut object: Object) -> Option<Value> {
    let mut diagnostics = Diagnostics::default();
    prepare(&mut object, None, FieldValidation::Ignore, &mut diagnostics);
    let metadata = object_mut(&mut object.0, "metadata");
    for field in ["uid", "resourceVersion", "generation", "creationTimestamp"] {
        remove(metadata, field);
    }
    for name in [CHANGE_CAUSE, REVISION_ANNOTATION, "cronjob.kubernetes.io/instantiate"] {
        remove(object_mut(metadata, "annotations"), name);
    }
    (!diagnostics.has_errors()).then_some(object.0)
}

fn without(object: &Value, path: &[&str]) -> Value {
    let mut object = object.clone();
    path.iter().copied().fold(&mut object, object_mut).take();
    object
}
