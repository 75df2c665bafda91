//! The leader's side: one term of a leader with its heartbeats, the nodes' sessions, and the leader's three
//! tasks: to plan, to send assignments, and to propose reports.

use super::clocks::ClockReading;
use super::credentials::Roots;
use super::machine::{ManagerMessage, NodeMessage};
use super::orders::Step;
use super::{Event, InjectedBug, MachineIndex, World};
use crate::invariants;
use rswarm_control::admission::{self, Rejection, Request, RequestResult, SessionRequest};
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::dispatch::endpoints::EndpointTable;
use rswarm_control::model::{Description, Desired, Health, NodeStatus, Observed, Role};
use rswarm_control::{Change, Heartbeats, NewTask, NodeId, Proposal, Report, State, TaskId, Timestamp};
use rswarm_control::{ControlLoop, reconcile::root_ca, rules::membership, tick};
use std::collections::BTreeMap;
use std::rc::Rc;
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
const STALL_THRESHOLD_MS: u64 = 500;
/// A leader that has had no quorum for this long closes its nodes' sessions.
const QUORUM_LOSS_TIMEOUT: u64 = 1_500;
/// Once quorum is restored, the nodes have this long to reconnect.
const RECONNECT_GRACE: u64 = 3_000;

/// The state of a leader, which is lost with the leadership.
#[derive(Default)]
pub(super) struct Leadership {
    pub term: u64,
    /// The number of entries that must be applied before the leader decides anything.
    ready_at_entry: usize,
    pub is_ready: bool,
    pub heartbeats: Heartbeats,
    control_loop: ControlLoop,
    pub load: super::delivery::LoadMemory,
    pub tickets: BTreeMap<u64, Ticket>,
    pub sessions: BTreeMap<NodeId, NodeSession>,
    reports: BTreeMap<(TaskId, NodeId), Report>,
    proposing_reports: bool,
    reconciling: bool,
    pushing: bool,
    pass: u64,
    due: u64,
    /// When a quorum last confirmed the leadership.
    quorum_at: u64,
    /// Whether the sessions were closed for lack of a quorum.
    sessions_closed: bool,
    /// The work on certificates, by host.
    pub orders: BTreeMap<String, Step>,
    /// The wall clock's offset from the true time at the last check.
    offset: i64,
    /// The time of the last reconcile pass, and the cluster time at that point.
    last_pass: Option<(u64, Timestamp)>,
}

/// The sender that waits for the result of a proposal.
#[derive(Clone, Debug)]
pub(super) enum Ticket {
    Reconcile,
    ProposeReports,
    VolumeReport,
    Delivery,
    Open { stream: u64, node: NodeId, tries: u32, epoch: u64 },
    User { request: u64, response: RequestResult },
    CertificateReport { node: NodeId },
    Order { host: String, next: Option<Step> },
}

/// A node's session.
pub(super) struct NodeSession {
    pub stream: u64,
    epoch: u64,
    sent_assignment: Option<Assignment>,
    sent_table: Option<Rc<EndpointTable>>,
    sent_managers: Option<(Vec<MachineIndex>, Option<MachineIndex>, Roots)>,
    /// The node's last report on its certificate: the digests of the roots it trusts, and of its issuer.
    certificate_report: Option<(Vec<String>, String)>,
    /// An earlier assignment, for runs with an injected bug.
    old: Option<Assignment>,
}

impl Leadership {
    pub(super) fn new(term: u64, ready_at_entry: usize) -> Self {
        Self { term, ready_at_entry, due: u64::MAX, ..Self::default() }
    }

    /// Compensates for a jump in the cluster time since the last reconcile pass, as the daemon does, so that no node
    /// appears unresponsive for the skipped time and no heartbeat lies in the future.
    fn compensate_clock_jump(&mut self, now: u64, at: Timestamp, clock: Timestamp) {
        let (last_pass_at, reported) = self.last_pass.replace((now, at)).unwrap_or((now, at));
        let expected = reported.after(Duration::from_millis(now - last_pass_at));
        if expected.max(clock).is_ahead_of(at) || self.heartbeats.is_ahead_of(at) {
            self.heartbeats.set_back(at);
        }
        if at.since(expected) > Duration::from_millis(STALL_THRESHOLD_MS) {
            self.heartbeats.record_leader_resume(at);
        }
    }
}

impl World {
    pub(super) fn leadership(&mut self, m: MachineIndex, term: u64) -> Option<&mut Leadership> {
        self.machines[m]
            .leadership
            .as_mut()
            .filter(|leadership| leadership.term == term && leadership.is_ready)
    }

    /// Begins to lead, once all entries committed by earlier leaders are applied.
    pub(super) fn activate_leader(&mut self, m: MachineIndex) {
        let committed = self.log.entries.len();
        let Some(leadership) = self.machines[m].leadership.as_ref() else { return };
        if leadership.is_ready || committed < leadership.ready_at_entry {
            return;
        }
        self.apply(m, committed);
        let clock = self.read_clock(m);
        let offset = self.offset(m);
        let machine = &mut self.machines[m];
        let (Some(leadership), Some(replica)) = (machine.leadership.as_mut(), machine.replica.as_ref())
        else {
            return;
        };
        let at = clock.proposal_time(&replica.state);
        leadership.heartbeats = Heartbeats::new(at);
        leadership.last_pass = Some((self.now, at));
        leadership.offset = offset;
        leadership.is_ready = true;
        leadership.quorum_at = self.now;
        let term = leadership.term;
        self.note(|| format!("m{m} is ready to lead term {term}"));
        self.schedule_reconcile(m);
    }

    /// Ends the leadership: waiting callers get no response, or their streams are closed.
    pub(super) fn step_down(&mut self, m: MachineIndex) {
        let Some(leadership) = self.machines[m].leadership.take() else { return };
        for ticket in leadership.tickets.into_values() {
            match ticket {
                Ticket::User { request, .. } => self.on_lost_response(request),
                Ticket::Open { stream, .. } => self.close_stream(stream),
                Ticket::Reconcile
                | Ticket::ProposeReports
                | Ticket::VolumeReport
                | Ticket::Delivery
                | Ticket::CertificateReport { .. }
                | Ticket::Order { .. } => {}
            }
        }
        for session in leadership.sessions.into_values() {
            self.close_stream(session.stream);
        }
    }

    /// Schedules the leader's next reconcile pass, because its state has changed or a node is responsive again.
    pub(super) fn schedule_reconcile(&mut self, m: MachineIndex) {
        let reconcile_delay = self.rng.below(3);
        let push = self.rng.between(1, 15);
        let now = self.now;
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        let term = leadership.term;
        let reconciling = leadership.reconciling;
        let pushing = std::mem::replace(&mut leadership.pushing, true);
        if !reconciling {
            leadership.pass += 1;
            leadership.due = now + reconcile_delay;
            let pass = leadership.pass;
            self.schedule(reconcile_delay, Event::Reconcile { m, term, pass });
        }
        if !pushing {
            self.schedule(push, Event::Push { m, term });
        }
    }

    pub(super) fn reconcile(&mut self, m: MachineIndex, term: u64, pass: u64) {
        let now = self.now;
        let clock = self.read_clock(m);
        let offset = self.offset(m);
        self.record_leader_clock(m);
        let has_recent_quorum = self.has_recent_quorum(m, term);
        let voters: Vec<NodeId> =
            self.log.voters.values().filter_map(|voter| self.machines[*voter].node).collect();
        let machine = &mut self.machines[m];
        let (Some(leadership), Some(replica)) = (machine.leadership.as_mut(), machine.replica.as_ref())
        else {
            return;
        };
        if leadership.term != term
            || leadership.pass != pass
            || leadership.reconciling
            || !leadership.is_ready
        {
            return;
        }
        let at = clock.proposal_time(&replica.state);
        if let ClockReading::Monotonic(_) = clock {
            leadership.compensate_clock_jump(now, at, replica.state.cluster_time());
        }
        if now > leadership.due.saturating_add(STALL_THRESHOLD_MS)
            || leadership.offset.abs_diff(offset) > STALL_THRESHOLD_MS
        {
            leadership.heartbeats.record_leader_resume(at);
        }
        leadership.offset = offset;
        leadership.heartbeats.set_voters(voters);
        if has_recent_quorum && std::mem::take(&mut leadership.sessions_closed) {
            leadership.heartbeats.record_leader_resume(at.after(Duration::from_millis(RECONNECT_GRACE)));
        }
        let state = replica.state.clone();
        let planning_state = match self.options.injected_bug {
            Some(InjectedBug::OneFailureMore) => allow_one_more_failure(&state),
            _ => state.clone(),
        };
        let plan = leadership.control_loop.reconcile(&planning_state, &leadership.heartbeats, at);
        let heartbeats = leadership.heartbeats.clone();
        let from_scratch = (!self.skips_plan_checks).then(|| tick(&planning_state, &heartbeats, at));
        if let Some(from_scratch) = from_scratch.filter(|from_scratch| *from_scratch != plan) {
            self.fail(invariants::INCREMENTAL_PLAN_MATCHES, format!("{plan:?} is not {from_scratch:?}"));
        }
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        if plan.changes.is_empty() {
            let sleep_ms =
                plan.wake_at.map_or(SLEEP_MAX, |wake| wake.0.saturating_sub(at.0)).clamp(1, SLEEP_MAX);
            let asleep = self.options.injected_bug == Some(InjectedBug::LostWakeUp) && term > 1;
            let sleep_ms = if asleep { FOREVER } else { sleep_ms };
            leadership.pass += 1;
            leadership.due = now + sleep_ms;
            let pass = leadership.pass;
            return self.schedule(sleep_ms, Event::Reconcile { m, term, pass });
        }
        let proposal = Proposal { changes: plan.changes, proposed_at: at };
        let mut next = state.clone();
        if let Err(stale) = next.apply(state.applied_index() + 1, &proposal) {
            self.fail(invariants::PLAN_IS_FIXPOINT, format!("{stale}: {:?}", proposal.changes));
        }
        let second_plan = match self.options.injected_bug {
            Some(InjectedBug::OneFailureMore) => rswarm_control::Plan::default(),
            _ if self.skips_plan_checks => rswarm_control::Plan::default(),
            _ => tick(&next, &heartbeats, at),
        };
        if !second_plan.changes.is_empty() {
            let detail = format!("{:?} is left after {:?}", second_plan.changes, proposal.changes);
            self.fail(invariants::PLAN_IS_FIXPOINT, detail);
        }
        let proposal = self.inject_bug(&state, proposal);
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        // An injected bug has dropped the whole plan. Empty entries would make the leader spin.
        if proposal.changes.is_empty() {
            const RETRY_MS: u64 = 250;
            leadership.pass = pass + 1;
            leadership.due = now + RETRY_MS;
            return self.schedule(RETRY_MS, Event::Reconcile { m, term, pass: pass + 1 });
        }
        leadership.reconciling = true;
        self.propose(m, proposal, Ticket::Reconcile);
    }

    /// Applies the injected bug, if it affects the leader.
    fn inject_bug(&mut self, state: &State, mut proposal: Proposal) -> Proposal {
        match self.options.injected_bug {
            Some(InjectedBug::DeafToSilence) => proposal
                .changes
                .retain(|change| !matches!(change, Change::SetNodeStatus { status: NodeStatus::Down, .. })),
            Some(InjectedBug::NeverStops) => proposal.changes.retain(
                |change| !matches!(change, Change::SetDesired { desired, .. } if *desired >= Desired::Shutdown),
            ),
            Some(InjectedBug::KeepsSurplus) => {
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
            Some(InjectedBug::DoubleCreate) => {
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
            Some(InjectedBug::RunsAgain) => {
                let completed_task = state.tasks().find(|task| {
                    let service = state.service(task.service);
                    task.observed == Observed::Completed
                        && task.desired != Desired::Remove
                        && service.is_some_and(|s| s.spec.mode.is_job() && s.spec_version == task.spec_version)
                });
                let created = |change: &&Change| matches!(change, Change::CreateTask(_));
                if let Some(completed_task) = completed_task
                    && !proposal.changes.iter().any(|change| created(&change))
                {
                    let number = state.next_number();
                    proposal.changes.push(Change::CreateTask(NewTask {
                        id: TaskId::mint(state.id_seed(), number),
                        number,
                        service: completed_task.service,
                        slot: completed_task.slot,
                        spec_version: completed_task.spec_version,
                        desired: Desired::Running,
                        start_at: Timestamp::default(),
                        restarts: 0,
                        failures: 0,
                    }));
                }
            }
            Some(InjectedBug::AnyNode) => {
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
    pub(super) fn on_committed(&mut self, m: MachineIndex, ticket: u64) {
        let stale = self.log.entries.last().is_some_and(super::log::Entry::is_stale);
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        let term = leadership.term;
        match leadership.tickets.remove(&ticket) {
            None | Some(Ticket::VolumeReport | Ticket::Delivery) => {}
            Some(Ticket::Reconcile) => {
                leadership.reconciling = false;
                self.schedule_reconcile(m);
            }
            Some(Ticket::ProposeReports) => {
                leadership.proposing_reports = false;
                if !leadership.reports.is_empty() {
                    leadership.proposing_reports = true;
                    self.schedule(1, Event::ProposeReports { m, term });
                }
            }
            Some(Ticket::Open { stream, node, tries, .. }) if stale => {
                self.open_session(m, stream, node, tries + 1)
            }
            Some(Ticket::Open { stream, node, epoch, .. }) => self.on_session_opened(m, stream, node, epoch),
            Some(Ticket::User { request, .. }) if stale => self.schedule(0, Event::SendRequest { request }),
            Some(Ticket::User { request, response }) => self.on_response(request, response),
            Some(Ticket::CertificateReport { node }) => self.record_certificate_report(m, node),
            Some(Ticket::Order { host, next }) => self.order_written(m, term, host, next, stale),
        }
    }

    fn open_session(&mut self, m: MachineIndex, stream: u64, node: NodeId, tries: u32) {
        let Some(peer) = self.streams.get(&stream).map(|stream| stream.node) else { return };
        let clock = self.read_clock(m);
        let hostname = self.machines[peer].name.clone();
        let addr = self.machines[peer].addr.clone();
        let description: Description = self.machines[peer].description.clone();
        let Some(replica) = self.machines[m].replica.as_ref() else { return };
        let at = clock.proposal_time(&replica.state);
        let request = Request::OpenSession(SessionRequest { node, hostname, addr, description });
        match admission::admit(&replica.state, &request, at) {
            _ if tries > 16 => self.close_stream(stream),
            Ok((changes, RequestResult::Session { epoch })) => {
                self.propose(
                    m,
                    Proposal { changes, proposed_at: at },
                    Ticket::Open { stream, node, tries, epoch },
                );
            }
            // A leader that was replaced without noticing may not know a node that has joined since: only a
            // node that has left or was removed is told so.
            Err(Rejection::Denied(_)) if membership::has_departed(&replica.state, node) => {
                self.send_to_node(stream, ManagerMessage::Removed);
            }
            Ok(_) | Err(_) => self.close_stream(stream),
        }
    }

    fn on_session_opened(&mut self, m: MachineIndex, stream: u64, node: NodeId, epoch: u64) {
        if !self.streams.contains_key(&stream) {
            return;
        }
        self.record_heartbeat(m, node);
        let session = NodeSession {
            stream,
            epoch,
            sent_assignment: None,
            sent_table: None,
            sent_managers: None,
            certificate_report: None,
            old: None,
        };
        if let Some(leadership) = self.machines[m].leadership.as_mut() {
            leadership.sessions.insert(node, session);
        }
        self.send_to_node(stream, ManagerMessage::Welcome);
        self.schedule_reconcile(m);
    }

    /// Whether a quorum has recently confirmed this leader.
    fn has_recent_quorum(&mut self, m: MachineIndex, term: u64) -> bool {
        let now = self.now;
        let is_confirmed = self.is_confirmed_leader(m, term);
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return false };
        if is_confirmed {
            leadership.quorum_at = now;
        }
        now - leadership.quorum_at < QUORUM_LOSS_TIMEOUT
    }

    fn record_heartbeat(&mut self, m: MachineIndex, node: NodeId) {
        let clock = self.read_clock(m);
        let machine = &mut self.machines[m];
        let (Some(leadership), Some(replica)) = (machine.leadership.as_mut(), machine.replica.as_ref())
        else {
            return;
        };
        leadership.heartbeats.record_heartbeat(node, clock.proposal_time(&replica.state));
        if replica.state.node(node).is_some_and(|node| node.status != NodeStatus::Ready) {
            self.schedule_reconcile(m);
        }
    }

    pub(super) fn receive_from_node(
        &mut self,
        m: MachineIndex,
        stream: u64,
        node: NodeId,
        message: NodeMessage,
    ) {
        let Some(leadership) = self.machines[m].leadership.as_mut().filter(|leadership| leadership.is_ready)
        else {
            let leader = self.machines[m].replica.as_ref().and_then(|replica| replica.leader);
            return match message {
                NodeMessage::Hello => {
                    self.send_to_node(stream, ManagerMessage::NotLeader(leader.filter(|leader| *leader != m)))
                }
                _ => self.close_stream(stream),
            };
        };
        let term = leadership.term;
        if !self.has_recent_quorum(m, term) {
            if let Some(leadership) = self.machines[m].leadership.as_mut() {
                leadership.sessions_closed = true;
                leadership.sessions.retain(|_, session| session.stream != stream);
            }
            return self.send_to_node(stream, ManagerMessage::NotLeader(None));
        }
        let Some(leadership) = self.leadership(m, term) else { return };
        match message {
            NodeMessage::Hello => self.open_session(m, stream, node, 0),
            NodeMessage::Heartbeat(sent_at, wall) => {
                self.record_heartbeat(m, node);
                let confirmed = self.is_confirmed_leader(m, term).then_some(sent_at);
                let wall = self.exchange_clocks(m, node, wall);
                self.send_to_node(stream, ManagerMessage::Reply(confirmed, wall));
            }
            NodeMessage::Reports(reports) => {
                for report in reports {
                    let key = (report.task, report.node);
                    match leadership.reports.get(&key) {
                        Some(existing) if existing.observed > report.observed => {}
                        _ => drop(leadership.reports.insert(key, report)),
                    }
                }
                if !std::mem::replace(&mut leadership.proposing_reports, true) {
                    self.schedule(BATCH_WINDOW, Event::ProposeReports { m, term });
                }
                self.record_heartbeat(m, node);
            }
            NodeMessage::CertificateReport { trusts, issuer } => {
                if let Some(session) = leadership.sessions.get_mut(&node) {
                    session.certificate_report = Some((trusts, issuer));
                }
                self.record_certificate_report(m, node);
            }
        }
    }

    /// Records a node's progress while a root is replaced.
    fn record_certificate_report(&mut self, m: MachineIndex, node: NodeId) {
        let clock = self.read_clock(m);
        let machine = &self.machines[m];
        let (Some(leadership), Some(replica)) = (machine.leadership.as_ref(), machine.replica.as_ref())
        else {
            return;
        };
        let report = leadership.sessions.get(&node).and_then(|session| session.certificate_report.as_ref());
        let Some((trusted_roots, issuer)) = report else { return };
        if let Some(note) = root_ca::record_certificate_report(&replica.state, node, trusted_roots, issuer) {
            let at = clock.proposal_time(&replica.state);
            self.propose(
                m,
                Proposal { changes: vec![note], proposed_at: at },
                Ticket::CertificateReport { node },
            );
        }
    }

    pub(super) fn propose_reports(&mut self, m: MachineIndex, term: u64) {
        let clock = self.read_clock(m);
        let should_duplicate = self.rng.percent(2) && !self.faults_stopped;
        let Some(leadership) = self.leadership(m, term) else { return };
        let reports = std::mem::take(&mut leadership.reports);
        let Some(replica) = self.machines[m].replica.as_ref() else { return };
        let state = &replica.state;
        let at = clock.proposal_time(&replica.state);
        let update = reports.values().map(|report| report.clone().downgrade_to_level(state.feature_level()));
        let mut update: Vec<Report> =
            update.filter(|report| is_change(state, report) || should_duplicate).collect();
        if self.options.injected_bug == Some(InjectedBug::RunsTooSoon) {
            for report in update.iter_mut().filter(|report| report.observed == Observed::Starting) {
                report.observed = Observed::Running;
                report.health = Health::Healthy;
            }
        }
        let changes: Vec<Change> = update.into_iter().map(Change::Report).collect();
        if changes.is_empty() {
            if let Some(leadership) = self.leadership(m, term) {
                leadership.proposing_reports = false;
            }
            return;
        }
        // If the response is lost, the leader proposes the reports again.
        if should_duplicate && let Some(leadership) = self.leadership(m, term) {
            leadership.reports = reports;
        }
        self.propose(m, Proposal { changes, proposed_at: at }, Ticket::ProposeReports);
    }

    /// Sends every node its changes.
    pub(super) fn push_updates(&mut self, m: MachineIndex, term: u64) {
        let Some(leadership) = self.leadership(m, term) else { return };
        leadership.pushing = false;
        let mut sessions = std::mem::take(&mut leadership.sessions);
        sessions.retain(|_, session| self.streams.contains_key(&session.stream));
        let Some(replica) = self.machines[m].replica.as_ref() else { return };
        let state = replica.state.clone();
        let managers: Vec<NodeId> =
            state.nodes().filter(|node| node.role == Role::Manager).map(|node| node.id).collect();
        let machine_index =
            |node: &NodeId| self.machines.iter().position(|machine| machine.node == Some(*node));
        let managers: Vec<MachineIndex> = managers.iter().filter_map(machine_index).collect();
        let roots = state.cluster().map(|cluster| Roots::of(cluster)).unwrap_or_default();
        let mut ended = Vec::new();
        for (node, session) in &mut sessions {
            match state.node(*node) {
                None => {
                    self.send_to_node(session.stream, ManagerMessage::Removed);
                    ended.push(*node);
                    continue;
                }
                Some(existing) if existing.session > session.epoch => {
                    self.close_stream(session.stream);
                    ended.push(*node);
                    continue;
                }
                Some(_) => {}
            }
            let list = (managers.clone(), Some(m), roots.clone());
            if session.sent_managers.as_ref() != Some(&list) {
                self.send_to_node(
                    session.stream,
                    ManagerMessage::Managers(list.0.clone(), list.1, list.2.clone()),
                );
                session.sent_managers = Some(list);
            }
            let table = self.node_views.table(&state, *node);
            if session.sent_table.as_ref() != Some(&table) {
                self.send_to_node(session.stream, ManagerMessage::Table(table.clone()));
                session.sent_table = Some(table);
            }
            let mut current = session.sent_assignment.clone().unwrap_or_default();
            let update = current.update(&state, *node);
            match &session.sent_assignment {
                None => self.send_to_node(session.stream, ManagerMessage::Full(Box::new(current.clone()))),
                Some(_) if update.is_empty() => {}
                Some(_) => self.send_to_node(session.stream, ManagerMessage::Delta(Box::new(update))),
            }
            if self.options.injected_bug == Some(InjectedBug::StaleAssignment) {
                self.resend_old_assignment(session, &current);
            }
            session.sent_assignment = Some(current);
        }
        for node in ended {
            sessions.remove(&node);
        }
        if let Some(leadership) = self.leadership(m, term) {
            leadership.sessions = sessions;
        }
    }

    /// Sends an old assignment once more, then the current one.
    fn resend_old_assignment(&mut self, session: &mut NodeSession, current: &Assignment) {
        let wanted = |old: &Assignment| {
            old.tasks
                .iter()
                .any(|(id, task)| task.is_wanted() && !task.was_started && !current.tasks.contains_key(id))
        };
        match &session.old {
            Some(old) if wanted(old) => {
                self.send_to_node(session.stream, ManagerMessage::Full(Box::new(old.clone())));
                self.note(|| "an old assignment is sent once more".into());
                session.old = None;
                // The current assignment follows much later.
                session.sent_assignment = None;
            }
            Some(_) => {}
            None => {
                session.old =
                    current.tasks.values().any(|t| t.is_wanted() && !t.was_started).then(|| current.clone())
            }
        }
    }
}

fn is_change(state: &State, report: &Report) -> bool {
    state.task(report.task).is_some_and(|task| report.is_change(task))
}

/// A copy of the state that allows each update one failure more than requested.
fn allow_one_more_failure(state: &State) -> State {
    let moves = |service: &rswarm_control::model::Service| {
        service.update_status.as_ref().is_some_and(|status| status.state.is_in_progress())
    };
    if !state.services().any(|service| moves(service)) {
        return state.clone();
    }
    let mut snapshot = state.snapshot();
    for service in &mut snapshot.services {
        let service = Arc::make_mut(service);
        let slots: std::collections::BTreeSet<_> = state.tasks_of(service.id).map(|task| task.slot).collect();
        let slot_permille = u16::try_from(1000usize.div_ceil(slots.len().max(1))).unwrap_or(1000);
        service.spec.update.max_failure_permille += slot_permille;
        service.spec.rollback.max_failure_permille += slot_permille;
    }
    State::restore(snapshot)
}
