//! `kubectl scale` and `rollout restart` for callers who may not rewrite a workload. These writes are translated into
//! rswarm's own scale and restart requests, which need only the operator role and leave the stored manifest unchanged.

use crate::json::{Json as _, object_mut, remove};
use crate::object::Object;
use crate::translate::service_name;
use rswarm_control::access::{Action, Caller};
use rswarm_control::admission::Rejection;
use rswarm_control::host_access;
use rswarm_control::model::{Manifest, Service, ServiceSpec, qualify};
use rswarm_control::state::State;
use std::sync::Arc;

const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

/// A write that only scales or restarts a workload.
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
        Some(Self { manifest, service, change: classify(current?, new)? })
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

/// Classifies an update as only a scale or only a restart. Returns `None` for any other change.
fn classify(current: &Object, new: &Object) -> Option<Change> {
    let [(old, old_count, old_restart), (new, count, restart)] = [current, new].map(|object| {
        let mut stripped = object.0.clone();
        remove(&mut stripped, "status");
        let metadata = object_mut(&mut stripped, "metadata");
        for key in ["uid", "resourceVersion", "managedFields"] {
            remove(metadata, key);
        }
        let count = remove(object_mut(&mut stripped, "spec"), "replicas");
        let annotations =
            ["spec", "template", "metadata", "annotations"].into_iter().fold(&mut stripped, object_mut);
        let restart = remove(annotations, RESTART_ANNOTATION);
        (stripped, count, restart)
    });
    if old != new {
        None
    } else if restart == old_restart {
        old_count.and(count)?.integer().map(Change::Scale)
    } else {
        (count == old_count && restart.is_some()).then_some(Change::Restart)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_new_count_or_a_restart_alone_is_an_operation() {
        let web = |replicas: i64, restarts: bool, image: &str| {
            let metadata = restarts.then(|| json!({"annotations": {RESTART_ANNOTATION: "now"}}));
            let template = json!({"metadata": metadata, "spec": {"containers": [{"image": image}]}});
            Object(json!({"spec": {"replicas": replicas, "template": template}}))
        };
        for (new, expected) in [
            (web(0, false, "app"), Some(Change::Scale(0))),
            (web(2, false, "app"), Some(Change::Scale(2))),
            (web(2, true, "app"), Some(Change::Restart)),
            (web(-1, false, "app"), None),
            (web(3, true, "app"), None),
            (web(3, false, "new"), None),
            (web(2, true, "new"), None),
        ] {
            assert_eq!(classify(&web(2, false, "app"), &new), expected, "{}", new.0);
        }
    }
}
