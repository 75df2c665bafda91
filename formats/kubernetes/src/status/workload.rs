//! Pairs each workload with its service, its pod templates and the tasks that appear as its pods.

use super::meta::{self, Scope};
use super::native;
pub(super) use crate::names::template_hash_of;
use crate::object::Object;
use crate::translate::{self};
use rswarm_control::model::{Manifest, Observed, Service, Slot, Task, local_name, namespace_of, qualify};
use rswarm_control::state::State;
use rswarm_control::{Timestamp, reconcile::convergence};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The Kubernetes workload kinds that are translated to an rswarm service.
pub(super) const KINDS: &[&str] =
    &["Deployment", "StatefulSet", "DaemonSet", "Job", "Pod", "ReplicaSet", "ReplicationController"];

/// A workload as Kubernetes clients see it: a stored manifest, a run of a cron job, or a service without a manifest.
pub(super) struct Workload<'a> {
    pub(super) state: &'a State,
    /// The object, without a status.
    pub(super) object: Object,
    pub(super) manifest: Option<&'a Manifest>,
    /// The rswarm service; `None` if a missing dependency has blocked the workload since its creation.
    pub(super) service: Option<&'a Service>,
    /// The tasks that appear as pods.
    pub(super) tasks: Vec<&'a Arc<Task>>,
    /// The pod templates, oldest first.
    pub(super) revisions: Vec<Revision<'a>>,
}

/// A pod template that a workload has had.
pub(super) struct Revision<'a> {
    pub(super) number: u64,
    pub(super) hash: String,
    pub(super) template: Value,
    pub(super) change_cause: &'a str,
    pub(super) created_at: Timestamp,
}

impl<'a> Workload<'a> {
    pub(super) fn list(state: &'a State, kinds: &[&str], scope: Scope<'_>) -> Vec<Self> {
        let mut workloads = Vec::new();
        let mut translated = BTreeSet::new();
        let list_scope = Scope { name: None, ..scope };
        for manifest in list_scope.manifests(state).filter(|it| KINDS.contains(&it.kind.as_str())) {
            let service = translated_service(state, manifest);
            translated.extend(service.map(|it| it.id));
            if kinds.contains(&manifest.kind.as_str()) && scope.contains(&manifest.namespace, &manifest.name)
            {
                workloads.push(Self::new(state, meta::stored(state, manifest), Some(manifest), service));
            }
        }
        for service in state.services().filter(|it| !translated.contains(&it.id)) {
            let name = &service.spec.name;
            if kinds.contains(&native::kind(&service.spec))
                && scope.contains(namespace_of(name), local_name(name))
                && !translate::network::is_placeholder(&service.spec)
            {
                workloads.push(Self::new(state, native::workload(state, service), None, Some(service)));
            }
        }
        workloads
    }

    pub(super) fn stored(state: &'a State, manifest: &'a Manifest) -> Self {
        Self::new(state, meta::stored(state, manifest), Some(manifest), translated_service(state, manifest))
    }

    fn new(
        state: &'a State,
        mut object: Object,
        manifest: Option<&'a Manifest>,
        service: Option<&'a Service>,
    ) -> Self {
        let tasks = service.map(|it| visible_tasks(state, it, object.kind())).unwrap_or_default();
        let mut revisions = Vec::new();
        for stored in manifest.into_iter().flat_map(|it| &it.revisions) {
            let template: Value = serde_json::from_str(&stored.json).unwrap_or_default();
            let number = stored.number;
            let created_at = stored.created_at;
            let hash = stored.hash.clone();
            revisions.push(Revision {
                number,
                hash,
                template,
                change_cause: &stored.change_cause,
                created_at,
            });
        }
        if let Some(service) = service {
            let version =
                state.tasks_of(service.id).map(|task| task.meta.version).fold(service.meta.version, u64::max);
            meta::raise_version(&mut object, version);
            if revisions.is_empty() {
                let hash = template_hash_of(&service.desired_spec().task).unwrap_or_default().to_owned();
                let template = object.pod_template().map(|it| it.value.clone()).unwrap_or_default();
                let number = service.spec_version;
                let created_at = service.meta.created_at;
                revisions.push(Revision { number, hash, template, change_cause: "", created_at });
            }
        }
        Self { state, object, manifest, service, tasks, revisions }
    }

    /// The reason that the latest spec cannot be applied yet, if any.
    pub(super) fn blocked_reason(&self) -> Option<&'a str> {
        meta::non_empty(&self.manifest?.blocked)
    }

    /// Whether an automatic rollback has undone the latest write, so that the clients that wait for it must fail.
    pub(super) fn is_reverted(&self) -> bool {
        let Some((manifest, service)) = self.manifest.zip(self.service) else { return false };
        let Some(rollback) = service.update_status.as_ref().filter(|status| status.automatic) else {
            return false;
        };
        let is_ahead =
            self.revisions.last().map(|latest| latest.hash.as_str()) != template_hash_of(&service.spec.task);

        // A later `helm rollback` finds the workload as it wants it, and writes only its own record.
        let is_later_record =
            |other: &Arc<Manifest>| other.is_readable && other.created_at > rollback.started_at;
        is_ahead
            || (manifest.is_reverted && !self.state.manifests_in(&manifest.namespace).any(is_later_record))
    }

    /// The number of pods that should run.
    pub(super) fn desired_count(&self) -> usize {
        let declared = self.object.0["spec"]["replicas"].as_u64().map(|count| count as usize);
        let actual = self.service.map(|it| convergence::desired_task_count(self.state, it) as usize);
        let is_autoscaled = self.service.is_some_and(|it| it.autoscale.is_some());
        let is_deferred = self.service.is_some_and(|it| it.pending.is_some());
        declared.filter(|_| is_deferred && !is_autoscaled).or(actual).or(declared).unwrap_or(1)
    }

    /// Counts pods, except those that are terminating.
    pub(super) fn count(&self, matches: impl Fn(&Task) -> bool) -> usize {
        self.tasks.iter().filter(|task| task.is_wanted() && matches(task)).count()
    }

    pub(super) fn is_ready(&self, task: &Task) -> bool {
        is_ready(self.state, task)
    }

    /// Whether a task runs the latest template, with the latest configuration.
    pub(super) fn is_updated(&self, task: &Task) -> bool {
        let node = task.node.and_then(|node| self.state.node(node)).map(|node| &**node);
        self.blocked_reason().is_none()
            && self.revisions.last().is_some_and(|latest| latest.matches_task(task))
            && self.service.is_some_and(|it| it.pending.is_none() && convergence::is_current(it, task, node))
    }

    pub(super) fn created_at(&self) -> Timestamp {
        self.manifest
            .map(|it| it.created_at)
            .or(self.service.map(|it| it.meta.created_at))
            .unwrap_or_default()
    }

    /// Builds the metadata of an object derived from this workload, such as a ReplicaSet.
    pub(super) fn child(&self, kind: &str, name: &str, created_at: Timestamp) -> Object {
        let owner = &self.object;
        meta::derived_object(
            kind,
            (owner.namespace(), name),
            owner.at("metadata.uid").text(),
            created_at,
            meta::version(owner),
        )
    }
}

impl Revision<'_> {
    pub(super) fn matches_task(&self, task: &Task) -> bool {
        template_hash_of(&task.spec).unwrap_or_default() == self.hash
    }
}

/// The name of a workload's ReplicaSet or ControllerRevision.
pub(super) fn revision_name(workload: &str, hash: &str) -> String {
    if hash.is_empty() { workload.to_owned() } else { format!("{workload}-{hash}") }
}

pub(super) fn service_of<'a>(state: &'a State, namespace: &str, workload: &str) -> Option<&'a Service> {
    state.service_by_name(&qualify(namespace, &translate::service_name(workload))).map(|it| &**it)
}

pub(super) fn translated_service<'a>(state: &'a State, workload: &Manifest) -> Option<&'a Service> {
    service_of(state, &workload.namespace, &workload.name)
        .filter(|service| template_hash_of(&service.spec.task).is_some())
}

pub(super) fn is_ready(state: &State, task: &Task) -> bool {
    task.is_wanted() && task.is_serving() && !is_on_lost_node(state, task)
}

pub(super) fn is_on_lost_node(state: &State, task: &Task) -> bool {
    task.node.is_some_and(|node| state.node(node).is_none_or(|node| node.status.is_lost()))
}

/// The tasks that appear as pods: live ones, and otherwise the last task of a slot until it is replaced.
fn visible_tasks<'a>(state: &'a State, service: &Service, kind: &str) -> Vec<&'a Arc<Task>> {
    let mut slots: BTreeMap<Slot, Vec<&Arc<Task>>> = BTreeMap::new();
    state.tasks_of(service.id).for_each(|task| slots.entry(task.slot).or_default().push(task));
    let mut visible = Vec::new();
    for mut tasks in slots.into_values() {
        tasks.sort_by_key(|task| task.meta.number);
        let last = tasks.last().copied().filter(|task| task.is_wanted() || kind == "Pod");
        // A Job keeps its failed pods, for their logs.
        let is_kept = |task: &Task| kind == "Job" && super::job::is_failed_pod(task);
        visible.extend(tasks.iter().copied().filter(|task| is_kept(task)));
        let last = last.filter(|task| !is_kept(task));
        // While a failed update waits to retry, show the failed new pod next to the old pod that is still running.
        let attempt = tasks.iter().copied().rfind(|task| task.spec_version == service.spec_version);
        let failed = attempt.filter(|task| {
            matches!(task.observed, Observed::Failed | Observed::Rejected)
                && task.is_wanted()
                && !matches!(kind, "Pod" | "StatefulSet" | "Job")
        });
        tasks.retain(|task| task.is_live() && !is_on_lost_node(state, task));
        visible.extend(failed.filter(|_| {
            !tasks.is_empty() && tasks.iter().all(|task| task.spec_version != service.spec_version)
        }));
        // A standalone Pod or StatefulSet pod has a fixed name, so show its replacement only after the old task is
        // gone.
        tasks.truncate(if matches!(kind, "Pod" | "StatefulSet") { 1 } else { usize::MAX });
        visible.extend(last.filter(|_| tasks.is_empty()));
        visible.extend(tasks);
    }
    visible
}
