//! Explains the state of tasks, services and nodes: what a task waits for, why it is on its node, what has
//! happened to it, what an update waits for, what keeps a drained node from being empty.
//!
//! Nothing is guessed. Rejection reasons come from the scheduler's own filters. Reasons for waiting come from a dry
//! run of the leader's control loop, which records each decision to wait.

mod autoscale;
mod cron;
mod node;
mod priority;
mod service;
mod sync;
mod task;

pub use crate::rules::lookup::ObjectRef;
pub use sync::explain_sync;

use crate::ids::{NodeId, ServiceId};
use crate::leader::control_loop;
use crate::model::{Service, Task, namespace_of};
use crate::reconcile::liveness::{self, Heartbeats};
use crate::reconcile::plan::{RecordedWait, WaitReason, WaitSubject};
pub use crate::reconcile::scheduler::{Criterion, PlacementRank};
use crate::report::problems::{Subject, route_problems};
use crate::report::route_status::ParsedCertificate;
use crate::rules::access::{View, mask_probe_output};
use crate::state::State;
use crate::time::Timestamp;
use std::sync::Arc;

/// The explanation of an object's state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Explanation {
    /// The object's id.
    pub id: String,
    /// The object's name.
    pub name: String,
    /// The object's state, as a sentence without a subject: `is waiting for a node`.
    pub summary: String,
    /// Further facts, each with a heading.
    pub facts: Vec<(&'static str, String)>,
    /// What the object is waiting for, and what it is blocking.
    pub waits: Vec<Wait>,
    /// The reasons why nodes cannot take the task, each with the number of nodes.
    pub node_rejections: Vec<(String, u32)>,
    /// The node that comes closest to fitting the task, and what that node lacks; may be empty.
    pub closest_node: String,
    /// Why the task is on its node.
    pub placement: Option<PlacementRank>,
    /// The object's history, oldest first.
    pub history: Vec<HistoryEntry>,
}

/// A blocked object or operation, and the condition that it is waiting for.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait {
    /// The name of the waiting object.
    pub subject: String,
    /// The condition that the object is waiting for.
    pub condition: String,
    /// When the wait began, if known.
    pub since: Option<Timestamp>,
    /// When the wait ends, or the latest time of the next attempt; `None` if it does not depend on time.
    pub next: Option<Timestamp>,
}

/// A past event of an object.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryEntry {
    /// When the event happened.
    pub at: Timestamp,
    /// The index of the Raft log entry that caused the event; 0 if no longer known.
    pub index: u64,
    /// The object: a task's id, or a service's name.
    pub subject: String,
    /// What happened: `scaled from 2 to 4`.
    pub event: String,
    /// Who made or observed the change.
    pub author: String,
    /// The reason, or the details.
    pub reason: String,
}

/// Maximum number of waits listed. A final line says how many more there are.
const WAITS_MAX: usize = 20;

/// Explains an object's state, hiding nothing; `None` if it does not exist. `heartbeats` are those that the leader has
/// received. Responses use [`explain_in_view`].
pub fn explain(
    state: &State,
    heartbeats: &Heartbeats,
    now: Timestamp,
    object: ObjectRef,
) -> Option<Explanation> {
    Explainer::new(state, state, heartbeats, now).explain(object)
}

/// Returns the problems of a service's HTTP routes, as facts of its explanation. `now` is the wall-clock time.
pub fn route_facts(
    state: &State,
    certificates: &[ParsedCertificate],
    now: Timestamp,
    service: ServiceId,
) -> Vec<(&'static str, String)> {
    let problems = route_problems(state, certificates, now).into_iter();
    problems
        .filter(|it| matches!(it.subject, Subject::Service(_, id) if id == service))
        .map(|it| ("Trouble", it.message))
        .collect()
}

/// Like [`explain`], for a caller who sees `view`. Objects come from `view`; totals, progress and scheduling decisions
/// from the full `state`.
pub fn explain_in_view(
    state: &State,
    view: &View,
    heartbeats: &Heartbeats,
    now: Timestamp,
    object: ObjectRef,
) -> Option<Explanation> {
    let mut explanation = Explainer::new(state, view, heartbeats, now).explain(object)?;
    mask_explanation(&mut explanation, view);
    Some(explanation)
}

/// Like [`explain_in_view`], for the cron job with this qualified name.
pub fn explain_cron_job(
    state: &State,
    view: &View,
    heartbeats: &Heartbeats,
    now: Timestamp,
    name: &str,
) -> Option<Explanation> {
    let job = view.cron_job(name)?;
    let mut explanation = Explainer::new(state, view, heartbeats, now).explain_cron_job(job);
    mask_explanation(&mut explanation, view);
    Some(explanation)
}

/// Masks the output of health checks, which a verdict on the full state may quote, such as why a rollout is stuck.
fn mask_explanation(explanation: &mut Explanation, view: &View) {
    let Explanation {
        id: _,
        name,
        summary,
        facts,
        waits,
        node_rejections: _,
        closest_node: _,
        placement: _,
        history,
    } = explanation;
    if !view.is_masked(namespace_of(name)) {
        return;
    }
    let facts = facts.iter_mut().map(|(_, fact)| fact);
    let waits = waits.iter_mut().map(|wait| &mut wait.condition);
    let history = history.iter_mut().flat_map(|entry| [&mut entry.event, &mut entry.reason]);
    facts.chain(waits).chain(history).chain([summary]).for_each(mask_probe_output);
}

struct Explainer<'a> {
    /// What the caller sees.
    state: &'a State,
    /// For what a view cannot tell: all namespaces share the nodes, and different specs can be equal once masked.
    full_state: &'a State,
    heartbeats: &'a Heartbeats,
    now: Timestamp,
    pending_waits: Vec<RecordedWait>,
}

impl<'a> Explainer<'a> {
    fn new(full_state: &'a State, state: &'a State, heartbeats: &'a Heartbeats, now: Timestamp) -> Self {
        let pending_waits = control_loop::pending_waits(full_state, heartbeats, now);
        Self { state, full_state, heartbeats, now, pending_waits }
    }

    fn explain(&self, object: ObjectRef) -> Option<Explanation> {
        let state = self.state;
        match object {
            ObjectRef::Task(task) => state.task(task).map(|task| self.explain_task(task)),
            ObjectRef::Service(service) => state.service(service).map(|service| {
                sync::with_sync_status(state, service, self.now, self.explain_service(service))
            }),
            ObjectRef::Node(node) => state.node(node).map(|node| self.explain_node(node)),
        }
    }

    /// A service with its real spec, to compare with the full state.
    fn unmasked_service<'s>(&'s self, service: &'s Arc<Service>) -> &'s Arc<Service> {
        self.full_state.service(service.id).unwrap_or(service)
    }

    /// A task with its real spec, to compare with the full state.
    fn unmasked_task<'s>(&'s self, task: &'s Arc<Task>) -> &'s Arc<Task> {
        self.full_state.task(task.id).unwrap_or(task)
    }

    /// The waits that the next reconcile pass would record for an object.
    fn waits_for_subject(&self, subject: WaitSubject) -> impl Iterator<Item = &RecordedWait> {
        let first = self.pending_waits.partition_point(|wait| wait.subject < subject);
        self.pending_waits[first..].iter().take_while(move |wait| wait.subject == subject)
    }

    fn hostname(&self, node: NodeId) -> String {
        self.state.node(node).map_or_else(|| format!("{node} (removed)"), |node| node.hostname.clone())
    }

    /// Why unresponsive nodes are not marked down yet: so many are unresponsive that a failure of the leader's own
    /// network is more likely.
    fn rescheduling_pause_reason(&self) -> Option<String> {
        let rescheduling_pause = liveness::rescheduling_pause(self.state, self.heartbeats, self.now)?;
        let silent = rescheduling_pause.unresponsive_nodes;
        let nodes = rescheduling_pause.nodes;
        Some(match rescheduling_pause.until {
            None => format!(
                "{silent} of {nodes} nodes stopped responding at the same time, so rescheduling is paused"
            ),
            Some(_) => {
                format!(
                    "nodes are recovering from a widespread outage, so the remaining {silent} of {nodes} get extra time"
                )
            }
        })
    }
}

fn describe_wait_reason(reason: WaitReason) -> &'static str {
    match reason {
        WaitReason::Restart => "the restart delay",
        WaitReason::UpdateDelay => "the update delay after this slot",
        WaitReason::MonitorPeriod => "the monitor period of the new tasks",
        WaitReason::HealthyTime => "the new task to stay up for the configured healthy time",
        WaitReason::SlotOrder => "the previous slot to be healthy, or to stop (--order slots)",
        WaitReason::ParallelismLimit => "other slots of the service to be replaced first",
        WaitReason::DisruptionBudget => "other tasks of the service to become available (--max-disrupted)",
        WaitReason::Deadline => "progress: the update fails if no new task starts",
        WaitReason::HeartbeatTimeout => "a heartbeat, or its tasks will be rescheduled",
    }
}

/// Limits the list to a readable length.
fn truncate_waits(mut waits: Vec<Wait>) -> Vec<Wait> {
    let omitted = waits.len().saturating_sub(WAITS_MAX);
    if omitted > 1 {
        waits.truncate(WAITS_MAX);
        waits.push(Wait {
            subject: format!("{omitted} more"),
            condition: "conditions not listed here".into(),
            since: None,
            next: None,
        });
    }
    waits
}

#[cfg(test)]
mod tests;
