//! Problems of slots: why a slot has no working task, or is about to lose it again.

use super::Kind;
use crate::ids::ServiceId;
use crate::model::matching;
use crate::model::{Availability, Desired, Health, Node, NodeStatus, Observed, Service, Slot, Task};
use crate::orchestrator::{has_finished, is_done, is_given_up};
use crate::state::State;
use crate::state::events::{Action, Subject};
use crate::time::Timestamp;
use crate::worker::WAITING_FOR;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Run after which a task no longer belongs to a series of failures.
const STEADY: Duration = Duration::from_secs(300);
/// Number of endings, and the period in which they count as a crash loop even if each task ran for a while.
const LOOP: (usize, Duration) = (3, Duration::from_secs(600));
/// Time to start after which a task is reported as slow.
const SLOW: Duration = Duration::from_secs(60);

/// The problem of one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Trouble {
    pub(super) kind: Kind,
    pub(super) since: Option<Timestamp>,
    /// `web.1 has failed 3 times in a row: exited with code 3`
    pub(super) words: String,
    /// Whether none of the slot's tasks can get connections now.
    pub(super) is_down: bool,
}

/// The state being examined, and the current time.
pub(super) struct Look<'a> {
    pub(super) state: &'a State,
    pub(super) now: Timestamp,
    /// When the tasks of each slot ended, oldest first, from the events, which are kept for longer than
    /// tasks.
    ends: OnceCell<BTreeMap<(ServiceId, &'a str), Vec<Timestamp>>>,
}

/// A series of tasks of a slot that ended by themselves, one after the other.
struct Row<'a> {
    times: usize,
    since: Timestamp,
    last: &'a Arc<Task>,
}

impl<'a> Look<'a> {
    pub(super) fn new(state: &'a State, now: Timestamp) -> Self {
        Self { state, now, ends: OnceCell::new() }
    }

    /// The problem of one slot. `tasks` are its tasks, oldest first.
    pub(super) fn trouble(&self, service: &Service, tasks: &[Arc<Task>]) -> Option<Trouble> {
        let is_finished = has_finished(self.state, service, tasks);
        if let Some(last) = tasks.last().filter(|_| is_finished && service.spec.endpoint.has_clients()) {
            let words = format!(
                "{} has exited with code 0, and its restart policy leaves its ports closed",
                self.called(last)
            );
            return Some(Trouble { kind: Kind::GivenUp, since: Some(last.status.at), words, is_down: true });
        }
        let is_over = service.spec.mode.is_job() && is_done(tasks) || is_finished;
        if is_over || tasks.first().is_some_and(|task| !self.is_open(service, task.slot)) {
            return None;
        }
        let wanted = || tasks.iter().filter(|task| task.is_live() && task.is_wanted());
        let present = || wanted().filter(|task| !self.state.is_lost(task));
        let serving = present().rfind(|task| task.serves());
        let row = self.row(service, tasks);
        if let Some(serving) = serving {
            // A task that failed after the working one started was meant to replace it.
            let newer = |row: &Row<'_>| row.last.meta.number > serving.meta.number;
            return row
                .filter(|row| newer(row) || self.is_loop(row, serving))
                .map(|row| self.failing(&row, false))
                .or_else(|| {
                    let words = format!("{} {}", self.called(serving), serving.warning()?);
                    Some(Trouble { kind: Kind::Limit, since: None, words, is_down: false })
                });
        }
        let next = present().next_back();
        if let Some(trouble) = next.and_then(|task| self.without_place(task)) {
            return Some(trouble);
        }
        if let Some(kept) = wanted().rfind(|task| next.is_none() && self.state.keeps_place(task)) {
            return self.kept(kept);
        }
        if is_given_up(service, tasks) {
            let last = tasks.last().filter(|last| last.observed != Observed::Completed)?;
            let words = format!(
                "{} has failed, and its restart policy allows no other attempt: {}",
                self.called(last),
                last.status_text()
            );
            return Some(Trouble { kind: Kind::GivenUp, since: Some(last.status.at), words, is_down: true });
        }
        if let Some(row) = row {
            return Some(self.failing(&row, true));
        }
        next.and_then(|task| self.on_its_way(task))
    }

    /// Whether a slot should have a task. A slot bound to a node that is lost, drained or excluded should
    /// not.
    fn is_open(&self, service: &Service, slot: Slot) -> bool {
        let Some(node) = slot.node() else { return true };
        self.state.node(node).is_some_and(|node| {
            !node.status.is_lost()
                && node.availability != Availability::Drain
                && !node.description.shutting_down
                && matching::may_stay(&service.spec.task.placement, node)
        })
    }

    /// The last series of tasks of a slot that ended by themselves, with the service's current spec.
    fn row<'t>(&self, service: &Service, tasks: &'t [Arc<Task>]) -> Option<Row<'t>> {
        // Tasks with an earlier spec are ignored: an update ended them, which says nothing about failures.
        let of_now = |task: &&Arc<Task>| task.spec_version == service.spec_version;
        let failed = |task: &&Arc<Task>| match task.observed {
            Observed::Failed | Observed::Rejected => true,
            Observed::Completed => !service.spec.mode.is_job() && task.desired != Desired::Remove,
            _ => false,
        };
        let steady =
            |task: &Task| task.status.running_at.is_some_and(|at| task.status.at.since(at) >= STEADY);
        let mut ended = tasks.iter().rev().filter(of_now).filter(|task| !task.is_live());
        let last = ended.next().filter(failed)?;
        let mut row = Row { times: 1, since: last.status.at, last };
        let mut ran_well = steady(last);
        for task in ended.take_while(failed) {
            if ran_well {
                break;
            }
            (row.times, row.since, ran_well) = (row.times + 1, task.status.at, steady(task));
        }
        // The slot has had more failures than the remaining tasks show.
        let known = tasks.last().map_or(0, |task| task.failures as usize + usize::from(!task.is_live()));
        if known > row.times && !ran_well {
            let name = last.name();
            let ends = self.ends().get(&(last.service, name.as_str())).map_or(&[][..], Vec::as_slice);
            let first = ends.len().saturating_sub(known);
            row.since = ends.get(first).map_or(row.since, |first| row.since.min(*first));
            row.times = known;
        }
        Some(row)
    }

    fn ends(&self) -> &BTreeMap<(ServiceId, &'a str), Vec<Timestamp>> {
        self.ends.get_or_init(|| {
            let mut ends: BTreeMap<_, Vec<Timestamp>> = BTreeMap::new();
            for event in self.state.events() {
                if let (Subject::Task { service, .. }, Action::Die | Action::Reject) =
                    (event.subject, event.action)
                {
                    ends.entry((service, &*event.name)).or_default().push(event.at);
                }
            }
            ends
        })
    }

    /// Whether the working task is probably just the next of a series of failures.
    fn is_loop(&self, row: &Row<'_>, serving: &Task) -> bool {
        let ran = serving.status.running_at.map_or(Duration::ZERO, |at| self.now.since(at));
        let lately = row.last.status.at.after(LOOP.1) > self.now;
        ran < STEADY && lately && row.times >= LOOP.0
    }

    fn failing(&self, row: &Row<'_>, is_down: bool) -> Trouble {
        let Row { times, since, last } = row;
        let kind = if last.observed == Observed::Rejected { Kind::Rejected } else { Kind::CrashLoop };
        let what = match (last.observed, times) {
            (Observed::Completed, 1) => "has ended by itself".to_owned(),
            (Observed::Completed, times) => format!("has ended {times} times in a row"),
            (_, 1) => "has failed".to_owned(),
            (_, times) => format!("has failed {times} times in a row"),
        };
        let why = match (last.observed, last.status_text()) {
            (Observed::Completed, _) => "it exited with code 0".to_owned(),
            (_, why) => why,
        };
        Trouble { kind, since: Some(*since), words: format!("{} {what}: {why}", self.called(last)), is_down }
    }

    /// The problem of a task that no node can take.
    fn without_place(&self, task: &Task) -> Option<Trouble> {
        if task.node.is_some() || task.note.is_empty() {
            return None;
        }
        let (name, since) = (self.called(task), Some(task.status.at));
        let (kind, words) = match self.keeper_away(task) {
            Some(node) => {
                let volumes = self.data(task);
                (
                    Kind::VolumeAway,
                    format!("{name} waits for {}, which has its volume {volumes}", node.hostname),
                )
            }
            None => (Kind::NoPlace, format!("{name} waits: {}", task.note)),
        };
        Some(Trouble { kind, since, words, is_down: true })
    }

    /// The absent node that has the data of a slot's earlier tasks, if the task waits for it.
    fn keeper_away(&self, task: &Task) -> Option<&'a Arc<Node>> {
        let is_away = |node: &&Arc<Node>| matches!(node.status, NodeStatus::Suspect | NodeStatus::Down);
        let required = crate::volume_use::required(self.state, task);
        if !required.is_empty() {
            return required.iter().filter_map(|volume| self.state.node(volume.home?)).find(is_away);
        }
        let its: Vec<&str> = task.spec.volumes().filter(|_| task.spec.follows_data()).collect();
        let before = self.state.tasks_of(task.service).filter(|other| {
            other.slot == task.slot
                && other.meta.number < task.meta.number
                && other.status.running_at.is_some()
                && other.spec.volumes().any(|name| its.contains(&name))
        });
        let node = self.state.home(before.max_by_key(|other| other.meta.number)?)?;
        Some(node).filter(is_away)
    }

    /// The volumes and host paths that keep a task on its node.
    fn data(&self, task: &Task) -> String {
        let uses = crate::volume_use::of_task(self.state, task).into_iter();
        let others = uses.filter(|used| !task.spec.volumes().any(|source| source == used.source));
        let others = others.map(|used| if used.source.is_empty() { used.name } else { used.source });
        task.spec.volumes().map(str::to_owned).chain(others).collect::<Vec<_>>().join(", ")
    }

    /// The problem of a task on a lost node that keeps its slot.
    fn kept(&self, task: &Task) -> Option<Trouble> {
        let node = self.state.home(task)?;
        let (name, host) = (self.called(task), &node.hostname);
        let volumes = self.data(task);
        let (kind, words) = match volumes.as_str() {
            "" => (Kind::PlaceKept, format!("{name} keeps its place on {host}, which is lost")),
            _ => (
                Kind::VolumeAway,
                format!("{name} waits for {host}, which is lost and has its volume {volumes}"),
            ),
        };
        Some(Trouble { kind, since: Some(node.status_since), words, is_down: true })
    }

    /// The problem of a task that may still start, or become ready.
    fn on_its_way(&self, task: &Task) -> Option<Trouble> {
        let (name, status) = (self.called(task), &task.status);
        if task.observed == Observed::Running || status.health == Health::Unhealthy {
            let why = task.status_text();
            let words = match why.strip_prefix("not ready: ").unwrap_or(&why) {
                why if task.is_kept_unhealthy() => format!("{name} keeps running: {why}"),
                why if why == task.observed.to_string() => format!("{name} runs, and is not ready"),
                why => format!("{name} runs, and is not ready: {why}"),
            };
            // The status of a task that was ready before does not say when it ceased to be.
            let since = Some(status.at).filter(|_| status.running_at.is_none());
            return Some(Trouble { kind: Kind::Unhealthy, since, words, is_down: !task.is_kept_unhealthy() });
        }
        let since = task.meta.created_at.max(task.start_at);
        // A node that names what a task is waiting for has already waited for too long.
        if since.after(SLOW) > self.now && !status.message.starts_with(WAITING_FOR) {
            return None;
        }
        let state = task.observed.to_string();
        let words = match task.status_text() {
            words if words == state => format!("{name} is still {state}"),
            words => format!("{name} is still {state}: {words}"),
        };
        Some(Trouble { kind: Kind::Slow, since: Some(since), words, is_down: true })
    }

    /// The task's name: `web.1`, or `agent on n2`.
    fn called(&self, task: &Task) -> String {
        let node = task.slot.node().and_then(|node| self.state.node(node));
        node.map_or_else(|| task.name(), |node| format!("{} on {}", task.service_name, node.hostname))
    }
}
