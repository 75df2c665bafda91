//! The leader's side: one term of a leader with its heartbeats, the nodes' sessions, and the leader's three
//! tasks: to plan, to send assignments, and to propose reports.

use super::clocks::Reading;
use super::credentials::Roots;
use super::machine::{Down, Up};
use super::orders::Step;
use super::{Event, M, Planted, World};
use crate::invariants;
use rswarm_control::admission::{self, Rejection, Request, RequestResult, SessionRequest};
use rswarm_control::assignment::Assignment;
use rswarm_control::endpoints::{self, EndpointTable};
use rswarm_control::model::{Description, Desired, Health, NodeStatus, Observed, Role};
use rswarm_control::{Change, Heartbeats, NewTask, NodeId, Proposal, Report, State, TaskId, Timestamp};
use rswarm_control::{ControlLoop, root_ca, tick};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long reports are collected.
const BATCH_WINDOW: u64 = 20;
/// The maximum interval between the leader's reconcile passes.
const SLEEP_MAX: u64 = 5_000;
/// Longer than any run lasts.
const FOREVER: u64 = 1 << 40;
/// A leader that woke this much later than planned, or whose clock jumped as much, has received nothing
/// meanwhile.
const ABSENT: u64 = 500;
/// A leader that has had no quorum for this long closes its nodes' sessions.
const QUORUM_LOSS_TIMEOUT: u64 = 1_500;
/// Once quorum is restored, the nodes have this long to reconnect.
const RECONNECT_GRACE: u64 = 3_000;

/// The state of a leader, which is lost with the leadership.
#[derive(Default)]
pub(super) struct Leadership {
    pub term: u64,
    /// The number of entries that must be applied before the leader decides anything.
    seat_at: usize,
    pub seated: bool,
    heard: Heartbeats,
    control_loop: ControlLoop,
    pub tickets: BTreeMap<u64, Ticket>,
    pub sessions: BTreeMap<NodeId, Served>,
    reports: BTreeMap<(TaskId, NodeId), Report>,
    pumping: bool,
    thinking: bool,
    pushing: bool,
    turn: u64,
    due: u64,
    /// When a quorum last confirmed the leadership.
    quorum_at: u64,
    /// Whether the sessions were closed for lack of a quorum.
    sent_away: bool,
    /// The work on certificates, by host.
    pub orders: BTreeMap<String, Step>,
    /// The wall clock's offset from the true time at the last check.
    offset: i64,
    /// The time of the last reconcile pass, and the cluster time at that point.
    looked: Option<(u64, Timestamp)>,
}

/// The sender that waits for the result of a proposal.
#[derive(Clone, Debug)]
pub(super) enum Ticket {
    Think,
    Pump,
    Open { stream: u64, node: NodeId, tries: u32, epoch: u64 },
    User { request: u64, answer: RequestResult },
    Papers { node: NodeId },
    Order { host: String, next: Option<Step> },
}

/// A node's session.
pub(super) struct Served {
    pub stream: u64,
    epoch: u64,
    held: Option<Assignment>,
    known: Option<EndpointTable>,
    listed: Option<(Vec<M>, Option<M>, Roots)>,
    /// The node's last report on its certificate: the digests of the roots it trusts, and of its issuer.
    papers: Option<(Vec<String>, String)>,
    /// An earlier assignment, for runs with an injected bug.
    old: Option<Assignment>,
}

impl Leadership {
    pub(super) fn new(term: u64, seat_at: usize) -> Self {
        Self { term, seat_at, due: u64::MAX, ..Self::default() }
    }

    /// Compensates for a jump in the cluster time since the last reconcile pass, as the daemon does, so that no node
    /// appears unresponsive for the skipped time and no heartbeat lies in the future.
    fn follow_clock(&mut self, now: u64, at: Timestamp, clock: Timestamp) {
        let (then, report) = self.looked.replace((now, at)).unwrap_or((now, at));
        let expected = report.after(Duration::from_millis(now - then));
        if expected.max(clock).is_ahead_of(at) {
            self.heard.set_back(at);
        }
        if at.since(expected) > Duration::from_millis(ABSENT) {
            self.heard.record_leader_resume(at);
        }
    }
}

impl World {
    pub(super) fn leadership(&mut self, m: M, term: u64) -> Option<&mut Leadership> {
        self.machines[m].leadership.as_mut().filter(|leadership| leadership.term == term && leadership.seated)
    }

    /// Begins to lead, once all entries committed by earlier leaders are applied.
    pub(super) fn member_id(&mut self, m: M) {
        let committed = self.log.entries.len();
        let Some(leadership) = self.machines[m].leadership.as_ref() else { return };
        if leadership.seated || committed < leadership.seat_at {
            return;
        }
        self.apply(m, committed);
        let (clock, offset) = (self.reading(m), self.offset(m));
        let machine = &mut self.machines[m];
        let (Some(leadership), Some(replica)) = (machine.leadership.as_mut(), machine.replica.as_ref())
        else {
            return;
        };
        let at = clock.after(&replica.state);
        leadership.heard = Heartbeats::new(at);
        leadership.looked = Some((self.now, at));
        leadership.offset = offset;
        leadership.seated = true;
        leadership.quorum_at = self.now;
        let term = leadership.term;
        self.note(|| format!("m{m} takes up office, term {term}"));
        self.look_again(m);
    }

    /// Ends the leadership: waiting callers get no response, or their streams are closed.
    pub(super) fn step_down(&mut self, m: M) {
        let Some(leadership) = self.machines[m].leadership.take() else { return };
        for ticket in leadership.tickets.into_values() {
            match ticket {
                Ticket::User { request, .. } => self.unanswered(request),
                Ticket::Open { stream, .. } => self.hang_up(stream),
                Ticket::Think | Ticket::Pump | Ticket::Papers { .. } | Ticket::Order { .. } => {}
            }
        }
        for served in leadership.sessions.into_values() {
            self.hang_up(served.stream);
        }
    }

    /// Schedules the leader's next reconcile pass, because its state has changed or a node is responsive again.
    pub(super) fn look_again(&mut self, m: M) {
        let (think, push) = (self.rng.below(3), self.rng.between(1, 15));
        let now = self.now;
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        let term = leadership.term;
        let (thinking, pushing) = (leadership.thinking, std::mem::replace(&mut leadership.pushing, true));
        if !thinking {
            leadership.turn += 1;
            leadership.due = now + think;
            let turn = leadership.turn;
            self.after(think, Event::Think { m, term, turn });
        }
        if !pushing {
            self.after(push, Event::Push { m, term });
        }
    }

    pub(super) fn think(&mut self, m: M, term: u64, turn: u64) {
        let (now, clock, offset) = (self.now, self.reading(m), self.offset(m));
        let is_followed = self.is_followed(m, term);
        let machine = &mut self.machines[m];
        let (Some(leadership), Some(replica)) = (machine.leadership.as_mut(), machine.replica.as_ref())
        else {
            return;
        };
        if leadership.term != term || leadership.turn != turn || leadership.thinking || !leadership.seated {
            return;
        }
        let at = clock.after(&replica.state);
        if let Reading::Steady(_) = clock {
            leadership.follow_clock(now, at, replica.state.cluster_time());
        }
        if now > leadership.due.saturating_add(ABSENT) || leadership.offset.abs_diff(offset) > ABSENT {
            leadership.heard.record_leader_resume(at);
        }
        leadership.offset = offset;
        if is_followed && std::mem::take(&mut leadership.sent_away) {
            leadership.heard.record_leader_resume(at.after(Duration::from_millis(RECONNECT_GRACE)));
        }
        let state = replica.state.clone();
        let believed = match self.options.planted {
            Some(Planted::OneFailureMore) => one_failure_more(&state),
            _ => state.clone(),
        };
        let plan = leadership.control_loop.reconcile(&believed, &leadership.heard, at);
        let heard = leadership.heard.clone();
        let afresh = tick(&believed, &heard, at);
        if plan != afresh {
            self.fail(invariants::MEMORY_MATTERS_NOT, format!("{plan:?} is not {afresh:?}"));
        }
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        if plan.changes.is_empty() {
            let nap = plan.wake_at.map_or(SLEEP_MAX, |wake| wake.0.saturating_sub(at.0)).clamp(1, SLEEP_MAX);
            let asleep = self.options.planted == Some(Planted::LostWakeUp) && term > 1;
            let nap = if asleep { FOREVER } else { nap };
            leadership.turn += 1;
            leadership.due = now + nap;
            let turn = leadership.turn;
            return self.after(nap, Event::Think { m, term, turn });
        }
        let proposal = Proposal { changes: plan.changes, proposed_at: at };
        let mut next = state.clone();
        if let Err(stale) = next.apply(state.applied_index() + 1, &proposal) {
            self.fail(invariants::PLAN_IS_FIXPOINT, format!("{stale}: {:?}", proposal.changes));
        }
        let again = match self.options.planted {
            Some(Planted::OneFailureMore) => rswarm_control::Plan::default(),
            _ => tick(&next, &heard, at),
        };
        if !again.changes.is_empty() {
            let detail = format!("{:?} is left after {:?}", again.changes, proposal.changes);
            self.fail(invariants::PLAN_IS_FIXPOINT, detail);
        }
        let proposal = self.blunder(&state, proposal);
        if let Some(leadership) = self.machines[m].leadership.as_mut() {
            leadership.thinking = true;
        }
        self.propose(m, proposal, Ticket::Think);
    }

    /// Applies the injected bug, if it affects the leader.
    fn blunder(&mut self, state: &State, mut proposal: Proposal) -> Proposal {
        match self.options.planted {
            Some(Planted::DeafToSilence) => proposal
                .changes
                .retain(|change| !matches!(change, Change::SetNodeStatus { status: NodeStatus::Down, .. })),
            Some(Planted::NeverStops) => proposal.changes.retain(
                |change| !matches!(change, Change::SetDesired { desired, .. } if *desired >= Desired::Shutdown),
            ),
            Some(Planted::KeepsSurplus) => {
                let has_other = |id: &TaskId| {
                    let task = state.task(*id);
                    task.is_some_and(|task| {
                        state.tasks_of(task.service).any(|other| {
                            other.slot == task.slot && other.id != *id && other.observed == Observed::Running
                        })
                    })
                };
                proposal.changes.retain(|change| {
                    !matches!(change, Change::SetDesired { task, desired } if *desired >= Desired::Shutdown && has_other(task))
                });
            }
            Some(Planted::DoubleCreate) => {
                let last = proposal.changes.iter().rev().find_map(|change| match change {
                    Change::CreateTask(new) => Some(new.clone()),
                    _ => None,
                });
                if let Some(mut new) = last {
                    new.number += 1;
                    new.id = TaskId::mint(state.id_seed(), new.number);
                    proposal.changes.push(Change::CreateTask(new));
                }
            }
            Some(Planted::RunsAgain) => {
                let done = state.tasks().find(|task| {
                    let service = state.service(task.service);
                    task.observed == Observed::Completed
                        && task.desired != Desired::Remove
                        && service.is_some_and(|s| s.spec.mode.is_job() && s.spec_version == task.spec_version)
                });
                let created = |change: &&Change| matches!(change, Change::CreateTask(_));
                if let Some(done) = done
                    && !proposal.changes.iter().any(|change| created(&change))
                {
                    let number = state.next_number();
                    proposal.changes.push(Change::CreateTask(NewTask {
                        id: TaskId::mint(state.id_seed(), number),
                        number,
                        service: done.service,
                        slot: done.slot,
                        spec_version: done.spec_version,
                        desired: Desired::Running,
                        start_at: Timestamp::default(),
                        restarts: 0,
                        failures: 0,
                    }));
                }
            }
            Some(Planted::AnyNode) => {
                let nodes: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
                for change in &mut proposal.changes {
                    if let Change::Assign { node, .. } = change {
                        *node = self.rng.pick(&nodes).unwrap_or(*node);
                    }
                }
            }
            _ => {}
        }
        proposal
    }

    /// Handles an entry that this leader proposed and has now applied.
    pub(super) fn committed(&mut self, m: M, ticket: u64) {
        let stale = self.log.entries.last().is_some_and(super::log::Entry::is_stale);
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        let term = leadership.term;
        match leadership.tickets.remove(&ticket) {
            None => {}
            Some(Ticket::Think) => {
                leadership.thinking = false;
                self.look_again(m);
            }
            Some(Ticket::Pump) => {
                leadership.pumping = false;
                if !leadership.reports.is_empty() {
                    leadership.pumping = true;
                    self.after(1, Event::Pump { m, term });
                }
            }
            Some(Ticket::Open { stream, node, tries, .. }) if stale => self.open(m, stream, node, tries + 1),
            Some(Ticket::Open { stream, node, epoch, .. }) => self.opened(m, stream, node, epoch),
            Some(Ticket::User { request, .. }) if stale => self.after(0, Event::Ask { request }),
            Some(Ticket::User { request, answer: response }) => self.answered(request, response),
            Some(Ticket::Papers { node }) => self.note_papers(m, node),
            Some(Ticket::Order { host, next }) => self.order_written(m, term, host, next, stale),
        }
    }

    fn open(&mut self, m: M, stream: u64, node: NodeId, tries: u32) {
        let Some(peer) = self.streams.get(&stream).map(|stream| stream.node) else { return };
        let clock = self.reading(m);
        let (hostname, addr) = (self.machines[peer].name.clone(), self.machines[peer].addr.clone());
        let description: Description = self.machines[peer].description.clone();
        let Some(replica) = self.machines[m].replica.as_ref() else { return };
        let at = clock.after(&replica.state);
        let request = Request::OpenSession(SessionRequest { node, hostname, addr, description });
        match admission::admit(&replica.state, &request, at) {
            _ if tries > 16 => self.hang_up(stream),
            Ok((changes, RequestResult::Session { epoch })) => {
                self.propose(
                    m,
                    Proposal { changes, proposed_at: at },
                    Ticket::Open { stream, node, tries, epoch },
                );
            }
            // A leader that was replaced without noticing may not know a node that has joined since: only a
            // node that was removed is told so.
            Err(Rejection::Denied(_)) if replica.state.removed_at(node).is_some() => {
                self.send_down(stream, Down::Removed);
            }
            Ok(_) | Err(_) => self.hang_up(stream),
        }
    }

    fn opened(&mut self, m: M, stream: u64, node: NodeId, epoch: u64) {
        if !self.streams.contains_key(&stream) {
            return;
        }
        self.hear(m, node);
        let served = Served { stream, epoch, held: None, known: None, listed: None, papers: None, old: None };
        if let Some(leadership) = self.machines[m].leadership.as_mut() {
            leadership.sessions.insert(node, served);
        }
        self.send_down(stream, Down::Welcome);
        self.look_again(m);
    }

    /// Whether a quorum has recently confirmed this leader.
    fn is_followed(&mut self, m: M, term: u64) -> bool {
        let (now, certain) = (self.now, self.leads_for_certain(m, term));
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return false };
        if certain {
            leadership.quorum_at = now;
        }
        now - leadership.quorum_at < QUORUM_LOSS_TIMEOUT
    }

    fn hear(&mut self, m: M, node: NodeId) {
        let clock = self.reading(m);
        let machine = &mut self.machines[m];
        let (Some(leadership), Some(replica)) = (machine.leadership.as_mut(), machine.replica.as_ref())
        else {
            return;
        };
        leadership.heard.record_heartbeat(node, clock.after(&replica.state));
        if replica.state.node(node).is_some_and(|node| node.status != NodeStatus::Ready) {
            self.look_again(m);
        }
    }

    pub(super) fn take(&mut self, m: M, stream: u64, node: NodeId, message: Up) {
        let Some(leadership) = self.machines[m].leadership.as_mut().filter(|leadership| leadership.seated)
        else {
            let leader = self.machines[m].replica.as_ref().and_then(|replica| replica.leader);
            return match message {
                Up::Hello => self.send_down(stream, Down::NotLeader(leader.filter(|leader| *leader != m))),
                _ => self.hang_up(stream),
            };
        };
        let term = leadership.term;
        if !self.is_followed(m, term) {
            if let Some(leadership) = self.machines[m].leadership.as_mut() {
                leadership.sent_away = true;
                leadership.sessions.retain(|_, served| served.stream != stream);
            }
            return self.send_down(stream, Down::NotLeader(None));
        }
        let Some(leadership) = self.leadership(m, term) else { return };
        match message {
            Up::Hello => self.open(m, stream, node, 0),
            Up::Beat(output) => {
                self.hear(m, node);
                let confirmed = self.leads_for_certain(m, term).then_some(output);
                self.send_down(stream, Down::Reply(confirmed));
            }
            Up::Reports(reports) => {
                for report in reports {
                    let key = (report.task, report.node);
                    match leadership.reports.get(&key) {
                        Some(known) if known.observed > report.observed => {}
                        _ => drop(leadership.reports.insert(key, report)),
                    }
                }
                if !std::mem::replace(&mut leadership.pumping, true) {
                    self.after(BATCH_WINDOW, Event::Pump { m, term });
                }
                self.hear(m, node);
            }
            Up::Papers { trusts, issuer } => {
                if let Some(served) = leadership.sessions.get_mut(&node) {
                    served.papers = Some((trusts, issuer));
                }
                self.note_papers(m, node);
            }
        }
    }

    /// Records a node's progress while a root is replaced.
    fn note_papers(&mut self, m: M, node: NodeId) {
        let (clock, machine) = (self.reading(m), &self.machines[m]);
        let (Some(leadership), Some(replica)) = (machine.leadership.as_ref(), machine.replica.as_ref())
        else {
            return;
        };
        let output = leadership.sessions.get(&node).and_then(|served| served.papers.as_ref());
        let Some((trusts, issuer)) = output else { return };
        if let Some(note) = root_ca::record_certificate_report(&replica.state, node, trusts, issuer) {
            let at = clock.after(&replica.state);
            self.propose(m, Proposal { changes: vec![note], proposed_at: at }, Ticket::Papers { node });
        }
    }

    pub(super) fn pump(&mut self, m: M, term: u64) {
        let (clock, twice) = (self.reading(m), self.rng.percent(2) && !self.quiet);
        let Some(leadership) = self.leadership(m, term) else { return };
        let reports = std::mem::take(&mut leadership.reports);
        let Some(replica) = self.machines[m].replica.as_ref() else { return };
        let (state, at) = (&replica.state, clock.after(&replica.state));
        let update = reports.values().map(|report| report.clone().downgrade_to_level(state.feature_level()));
        let mut update: Vec<Report> = update.filter(|report| is_change(state, report) || twice).collect();
        if self.options.planted == Some(Planted::RunsTooSoon) {
            for report in update.iter_mut().filter(|report| report.observed == Observed::Starting) {
                (report.observed, report.health) = (Observed::Running, Health::Healthy);
            }
        }
        let changes: Vec<Change> = update.into_iter().map(Change::Report).collect();
        if changes.is_empty() {
            if let Some(leadership) = self.leadership(m, term) {
                leadership.pumping = false;
            }
            return;
        }
        // If the response is lost, the leader proposes the reports again.
        if twice && let Some(leadership) = self.leadership(m, term) {
            leadership.reports = reports;
        }
        self.propose(m, Proposal { changes, proposed_at: at }, Ticket::Pump);
    }

    /// Sends every node its changes.
    pub(super) fn push(&mut self, m: M, term: u64) {
        let Some(leadership) = self.leadership(m, term) else { return };
        leadership.pushing = false;
        let mut sessions = std::mem::take(&mut leadership.sessions);
        sessions.retain(|_, served| self.streams.contains_key(&served.stream));
        let Some(replica) = self.machines[m].replica.as_ref() else { return };
        let state = replica.state.clone();
        let managers: Vec<NodeId> =
            state.nodes().filter(|node| node.role == Role::Manager).map(|node| node.id).collect();
        let places = |node: &NodeId| self.machines.iter().position(|machine| machine.node == Some(*node));
        let managers: Vec<M> = managers.iter().filter_map(places).collect();
        let roots = state.cluster().map(|cluster| Roots::of(cluster)).unwrap_or_default();
        let mut ended = Vec::new();
        for (node, served) in &mut sessions {
            match state.node(*node) {
                None => {
                    self.send_down(served.stream, Down::Removed);
                    ended.push(*node);
                    continue;
                }
                Some(known) if known.session > served.epoch => {
                    self.hang_up(served.stream);
                    ended.push(*node);
                    continue;
                }
                Some(_) => {}
            }
            let list = (managers.clone(), Some(m), roots.clone());
            if served.listed.as_ref() != Some(&list) {
                self.send_down(served.stream, Down::Managers(list.0.clone(), list.1, list.2.clone()));
                served.listed = Some(list);
            }
            let table = endpoints::table_for_node(&state, *node);
            if served.known.as_ref() != Some(&table) {
                self.send_down(served.stream, Down::Table(Box::new(table.clone())));
                served.known = Some(table);
            }
            let mut hold = served.held.clone().unwrap_or_default();
            let update = hold.update(&state, *node);
            match &served.held {
                None => self.send_down(served.stream, Down::Full(Box::new(hold.clone()))),
                Some(_) if update.is_empty() => {}
                Some(_) => self.send_down(served.stream, Down::Difference(Box::new(update))),
            }
            if self.options.planted == Some(Planted::StaleAssignment) {
                self.repeat_old(served, &hold);
            }
            served.held = Some(hold);
        }
        for node in ended {
            sessions.remove(&node);
        }
        if let Some(leadership) = self.leadership(m, term) {
            leadership.sessions = sessions;
        }
    }

    /// Sends an old assignment once more, then the present one.
    fn repeat_old(&mut self, served: &mut Served, hold: &Assignment) {
        let wanted = |old: &Assignment| {
            old.tasks
                .iter()
                .any(|(id, task)| task.is_wanted() && !task.was_started && !hold.tasks.contains_key(id))
        };
        match &served.old {
            Some(old) if wanted(old) => {
                self.send_down(served.stream, Down::Full(Box::new(old.clone())));
                self.note(|| "an old assignment is sent once more".into());
                served.old = None;
                // The present assignment follows much later.
                served.held = None;
            }
            Some(_) => {}
            None => {
                served.old =
                    hold.tasks.values().any(|t| t.is_wanted() && !t.was_started).then(|| hold.clone())
            }
        }
    }
}

fn is_change(state: &State, report: &Report) -> bool {
    state.task(report.task).is_some_and(|task| report.is_change(task))
}

/// A copy of the state that allows each update one failure more than requested.
fn one_failure_more(state: &State) -> State {
    let moves = |service: &rswarm_control::model::Service| {
        service.update_status.as_ref().is_some_and(|status| status.state.is_moving())
    };
    if !state.services().any(|service| moves(service)) {
        return state.clone();
    }
    let mut snapshot = state.snapshot();
    for service in &mut snapshot.services {
        let service = Arc::make_mut(service);
        let slots: std::collections::BTreeSet<_> = state.tasks_of(service.id).map(|task| task.slot).collect();
        let one = u16::try_from(1000usize.div_ceil(slots.len().max(1))).unwrap_or(1000);
        service.spec.update.max_failure_permille += one;
        service.spec.rollback.max_failure_permille += one;
    }
    State::restore(snapshot)
}
