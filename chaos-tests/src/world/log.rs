//! An abstract model of the replicated log, with terms, quorums and leases. A committed entry is never lost; an
//! uncommitted one may be, and its proposer may never learn the outcome.

use super::leader::{Leadership, Ticket};
use super::{Event, InjectedBug, MachineIndex, World};
use crate::invariants::{self, Check, Step};
use rswarm_control::model::Rebalance;
use rswarm_control::state::{EventKind, Object};
use rswarm_control::{
    Change, NodeId, Proposal, RaftId, StaleProposal, State, dispatch::affected_nodes, dispatch::endpoints,
    rules::membership,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// How often leases are checked.
const LEASE_CHECK_INTERVAL_MS: u64 = 50;
/// How long followers trust a leader that they do not hear from: the maximum election timeout.
const LEASE_MS: u64 = 400;
/// The number of recent states kept for comparing replicas.
const RECENT_STATES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Log {
    pub term: u64,
    /// The committed entries; entry `n` has index `n + 1`.
    pub entries: Vec<Entry>,
    /// Proposals of the leader that are not committed yet.
    tail: VecDeque<Pending>,
    pub voters: BTreeMap<RaftId, MachineIndex>,
    /// An earlier copy of each member's disk, to which it may be reverted.
    pub disk_copies: BTreeMap<RaftId, Replica>,
    pub leader: Option<MachineIndex>,
    lease_from: u64,
    election_at: Option<u64>,
    membership_at: u64,
    /// The state after all that is committed.
    pub committed_state: State,
    recent: VecDeque<State>,
}

impl Log {
    /// Whether all proposals are committed.
    pub(super) fn is_idle(&self) -> bool {
        self.tail.is_empty()
    }
}

#[derive(Clone)]
pub(super) struct Entry {
    pub proposal: Arc<Proposal>,
    stale: Option<StaleProposal>,
}

impl Entry {
    pub(super) fn is_stale(&self) -> bool {
        self.stale.is_some()
    }
}

struct Pending {
    proposal: Arc<Proposal>,
    ticket: u64,
    /// The managers that have written it.
    holders: BTreeSet<MachineIndex>,
    /// The last entry that its author had applied when it was decided.
    planned_at: u64,
}

/// A manager's copy.
#[derive(Clone)]
pub(super) struct Replica {
    pub state: State,
    pub applied: usize,
    /// Entries on its disk.
    pub persisted: usize,
    /// The machine that it believes to be the leader.
    pub leader: Option<MachineIndex>,
}

impl World {
    /// Bootstraps the log on the first manager.
    pub(super) fn bootstrap_log(&mut self, m: MachineIndex, proposal: Proposal) {
        self.log.voters.insert(RaftId::FIRST, m);
        self.machines[m].replica =
            Some(Replica { state: State::default(), applied: 0, persisted: 0, leader: None });
        self.commit(Arc::new(proposal), 0);
        self.apply(m, 1);
        self.schedule(0, Event::Raft);
    }

    fn quorum(&self) -> usize {
        self.log.voters.len() / 2 + 1
    }

    /// Whether a quorum would confirm that this manager leads. One that has restarted must be elected again.
    pub(super) fn is_confirmed_leader(&self, m: MachineIndex, term: u64) -> bool {
        self.log.leader == Some(m)
            && self.log.term == term
            && self.leads_current_term(m)
            && self.reachable_voters(m).len() >= self.quorum()
    }

    /// The voters that a voter can reach in both directions, including itself.
    pub(super) fn reachable_voters(&self, m: MachineIndex) -> Vec<MachineIndex> {
        let is_reachable = |other: &MachineIndex| {
            self.machines[*other].replica.is_some()
                && self.is_running(*other)
                && self.reach_each_other(m, *other)
                && self.can_replicate(m, *other)
        };
        self.log.voters.values().copied().filter(is_reachable).collect()
    }

    pub(super) fn tick_raft(&mut self) {
        self.schedule(LEASE_CHECK_INTERVAL_MS, Event::Raft);
        if let Some(leader) = self.log.leader
            && self.is_running(leader)
            && self.leads_current_term(leader)
        {
            let group = self.reachable_voters(leader);
            if group.len() >= self.quorum() && group.contains(&leader) {
                self.log.lease_from = self.now;
                self.log.election_at = None;
                self.maintain_connections(leader, &group);
                self.catch_up(leader, &group);
                self.reconcile_membership(leader);
            }
        }
        if self.now.saturating_sub(self.log.lease_from) > LEASE_MS {
            let wait = self.rng.between(200, 400);
            let at =
                *self.log.election_at.get_or_insert(self.now.saturating_sub(LEASE_CHECK_INTERVAL_MS) + wait);
            if at <= self.now {
                self.elect(None);
            }
        }
        self.depose_stale_leaders();
    }

    pub(super) fn leads_current_term(&self, m: MachineIndex) -> bool {
        self.machines[m].leadership.as_ref().is_some_and(|leadership| leadership.term == self.log.term)
    }

    /// Makes stale leaders step down as soon as they reach a manager that knows of a later term.
    fn depose_stale_leaders(&mut self) {
        let old: Vec<MachineIndex> = (0..self.machines.len())
            .filter(|m| {
                self.machines[*m]
                    .leadership
                    .as_ref()
                    .is_some_and(|leadership| leadership.term < self.log.term)
            })
            .filter(|m| self.is_running(*m))
            .collect();
        for m in old {
            let peers = self.log.leader.into_iter().chain(self.log.voters.values().copied());
            let sees_new_leader = peers.into_iter().any(|other| {
                other != m && self.is_running(other) && self.reach_each_other(m, other) && {
                    let replica = self.machines[other].replica.as_ref();
                    replica.is_some_and(|replica| replica.leader == self.log.leader)
                }
            });
            if sees_new_leader {
                self.note(|| format!("m{m} learns that it no longer leads"));
                self.step_down(m);
            }
        }
    }

    fn catch_up(&mut self, leader: MachineIndex, group: &[MachineIndex]) {
        let len = self.log.entries.len();
        for m in group.iter().copied() {
            let Some(replica) = self.machines[m].replica.as_mut() else { continue };
            replica.leader = Some(leader);
            if replica.applied < len && m != leader {
                let delay = self.rng.between(1, 40);
                let boot = self.machines[m].boot;
                self.schedule(delay, Event::Deliver { m, boot, upto: len });
            }
        }
    }

    /// Elects a new leader: `preferred` if it is eligible, otherwise any eligible voter.
    pub(super) fn elect(&mut self, preferred: Option<MachineIndex>) {
        let key = |m: &MachineIndex| {
            let persisted = self.machines[*m].replica.as_ref().map_or(0, |replica| replica.persisted);
            let tail = self.log.tail.iter().take_while(|pending| pending.holders.contains(m)).count();
            (persisted, tail)
        };
        let is_eligible = |m: &MachineIndex| {
            let group = self.reachable_voters(*m);
            let votes = group.iter().filter(|other| key(other) <= key(m)).count();
            self.is_running(*m) && self.machines[*m].replica.is_some() && votes >= self.quorum()
        };
        let candidates: Vec<MachineIndex> = self.log.voters.values().copied().filter(is_eligible).collect();
        let chosen = preferred.filter(|preferred| candidates.contains(preferred));
        let Some(winner) = chosen.or_else(|| self.rng.pick(&candidates)) else {
            self.log.election_at = None;
            return;
        };
        self.log.term += 1;
        let term = self.log.term;
        // The winner keeps the entries on its disk; the rest were never committed and are lost.
        let carried = persisted_tail_len(&self.log.tail, winner);
        let lost = self.log.tail.len() - carried;
        self.log.tail.truncate(carried);
        for pending in &mut self.log.tail {
            pending.ticket = 0;
            pending.holders = BTreeSet::from([winner]);
        }
        self.note(|| format!("m{winner} leads term {term}; {carried} entries kept, {lost} lost"));
        self.log.leader = Some(winner);
        self.log.lease_from = self.now;
        self.log.election_at = None;
        if self.machines[winner].leadership.is_some() {
            self.step_down(winner);
        }
        let leadership = Leadership::new(term, self.log.entries.len() + carried);
        self.machines[winner].leadership = Some(leadership);
        self.schedule(2, Event::Replicate { m: winner, term });
    }

    /// Proposes an entry. The ticket's holder learns the outcome if this manager is still the leader by then.
    pub(super) fn propose(&mut self, m: MachineIndex, proposal: Proposal, ticket: Ticket) {
        let replica = self.machines[m].replica.as_ref();
        if let Some(level) = replica.and_then(|replica| replica.state.unmet_feature_level(&proposal.changes))
        {
            self.fail(invariants::FEATURE_LEVEL_RESPECTED, format!("level {level}: {:?}", proposal.changes));
        }
        let number = self.next_id();
        let current = self.log.term;
        let planned_at = self.machines[m].replica.as_ref().map_or(0, |replica| replica.state.applied_index());
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        let term = leadership.term;
        leadership.tickets.insert(number, ticket);
        if term != current {
            // A deposed leader that has not noticed waits for a quorum that never responds.
            return;
        }
        let idle = self.log.tail.is_empty();
        let proposal = Arc::new(proposal);
        let holders = BTreeSet::from([m]);
        self.log.tail.push_back(Pending { proposal, ticket: number, holders, planned_at });
        if idle {
            let delay = self.rng.between(1, 6);
            self.schedule(delay, Event::Replicate { m, term });
        }
    }

    pub(super) fn replicate(&mut self, m: MachineIndex, term: u64) {
        if self.log.term != term || !self.leads_current_term(m) || !self.is_running(m) {
            return;
        }
        let group = self.reachable_voters(m);
        let quorum = self.quorum();
        let voter_count = self.log.voters.len();
        while let Some(front) = self.log.tail.front() {
            let acknowledged = group.iter().filter(|voter| front.holders.contains(voter)).count();
            if acknowledged < quorum.min(voter_count) {
                break;
            }
            let Some(pending) = self.log.tail.pop_front() else { break };
            self.commit(pending.proposal, pending.planned_at);
            let len = self.log.entries.len();
            for voter in pending.holders {
                if let Some(replica) = self.machines[voter].replica.as_mut() {
                    replica.persisted = len;
                }
            }
            self.apply(m, len);
            self.on_committed(m, pending.ticket);
        }
        if !self.leads_current_term(m) {
            return;
        }
        for voter in group {
            let flaky = self.rng.percent(5);
            let persisted = self.machines[voter].replica.as_ref().map_or(0, |replica| replica.persisted);
            if voter != m && (flaky || persisted < self.log.entries.len()) {
                continue;
            }
            for pending in &mut self.log.tail {
                pending.holders.insert(voter);
            }
        }
        self.activate_leader(m);
        if !self.log.tail.is_empty() {
            let delay = self.rng.between(2, 8);
            self.schedule(delay, Event::Replicate { m, term });
        }
    }

    /// Entry `upto` and all before it are on a follower's disk.
    pub(super) fn deliver_entries(&mut self, m: MachineIndex, boot: u64, upto: usize) {
        let machine = &mut self.machines[m];
        let reached = self
            .log
            .leader
            .is_some_and(|leader| leader == m || !self.cuts.values().any(|cut| cut.contains(&(leader, m))));
        if machine.boot != boot || !reached {
            return;
        }
        let Some(replica) = machine.replica.as_mut() else { return };
        replica.persisted = replica.persisted.max(upto);
        self.apply(m, upto);
    }

    fn commit(&mut self, proposal: Arc<Proposal>, planned_at: u64) {
        let before = self.log.committed_state.clone();
        let index = before.applied_index() + 1;
        let applied = self.log.committed_state.apply(index, &proposal);
        match &applied {
            Ok(applied) => {
                let message = proposal.changes.iter().map(summarize).collect::<Vec<_>>().join(", ");
                self.note(|| format!("#{index} {message}"));
                self.check_entry(&before, &proposal, planned_at, applied);
                self.record_cron_starts(&proposal);
            }
            Err(stale) => self.note(|| format!("#{index} {stale}")),
        }
        self.log.entries.push(Entry { proposal, stale: applied.err() });
        if self.log.recent.len() == RECENT_STATES_MAX {
            self.log.recent.pop_front();
        }
        self.log.recent.push_back(self.log.committed_state.clone());
    }

    /// Updates the bookkeeping, and checks the invariants that must hold after each entry.
    fn check_entry(
        &mut self,
        before: &State,
        proposal: &Proposal,
        planned_at: u64,
        applied: &rswarm_control::ApplyResult,
    ) {
        let touched = affected_nodes::affected_between(before, &self.log.committed_state);
        let is_change = !endpoints::deltas_between(before, &self.log.committed_state).is_empty();
        for node in before.nodes().map(|node| node.id) {
            let after = &self.log.committed_state;
            let views = &mut self.node_views;
            if !touched.contains(node) && views.assignment(before, node) != views.assignment(after, node)
                || !is_change && views.table(before, node) != views.table(after, node)
            {
                let detail = format!("node {node} is not notified of {:?}", proposal.changes);
                self.violation.get_or_insert((invariants::AFFECTED_NODES_COMPLETE, detail));
            }
        }
        for event in &applied.events {
            let id = match event.object {
                Object::Cluster => continue,
                Object::Node(id) => id.0,
                Object::Service(id) => id.0,
                Object::Network(id) => id.0,
                Object::FileObject(id) => id.0,
                Object::Task(id) => id.0,
            };
            if event.kind == EventKind::Created && !self.ids.insert(id) {
                self.fail(invariants::IDS_NEVER_REPEAT, format!("{:?}", event.object));
            }
            if let (Object::Task(id), Some(task)) = (
                event.object,
                match event.object {
                    Object::Task(id) => self.log.committed_state.task(id),
                    _ => None,
                },
            ) {
                self.task_slots.insert(id, (task.service, task.slot));
                if let Some(node) = task.node {
                    self.assigned.insert(id, node);
                }
                self.containers_changed = true;
            }
            if let Object::Node(id) = event.object {
                let lost = self.log.committed_state.node(id).is_none_or(|node| node.status.is_lost());
                if lost {
                    let tasks = before.tasks_on(id).filter(|task| task.is_live()).map(|task| task.id);
                    self.exempt_tasks.extend(tasks.collect::<Vec<_>>());
                }
            }
        }
        let first = self.log.recent.front().map_or(0, State::applied_index);
        let planned_from =
            planned_at.checked_sub(first).and_then(|index| self.log.recent.get(index as usize));
        let planned_from = planned_from.unwrap_or(before);
        let step = Step { planned_from, before, proposal, after: &self.log.committed_state };
        let violation = invariants::ALL.iter().find_map(|invariant| {
            let finding = match invariant.check {
                Check::State(check) => check(&self.log.committed_state),
                Check::Step(check) => check(&step),
                _ => Ok(()),
            };
            finding.err().map(|detail| (*invariant, detail))
        });
        if let Some((invariant, detail)) = violation {
            self.fail(invariant, detail);
        }
    }

    /// Applies entries to a manager's replica, up to `upto`.
    pub(super) fn apply(&mut self, m: MachineIndex, upto: usize) {
        let injected_bug = self.options.injected_bug == Some(InjectedBug::SkipsEntry);
        let machine = &mut self.machines[m];
        let Some(replica) = machine.replica.as_mut() else { return };
        let mut moved = false;
        while replica.applied < upto.min(self.log.entries.len()) {
            let entry = &self.log.entries[replica.applied];
            replica.applied += 1;
            let index = replica.applied as u64;
            if injected_bug && !self.has_skipped_entry && index > 40 && self.log.leader != Some(m) {
                self.has_skipped_entry = true;
                continue;
            }
            let before = replica.state.cluster_time();
            let stale = replica.state.apply(index, &entry.proposal).err();
            if before.is_ahead_of(replica.state.cluster_time()) {
                machine.clock.last_reported = None;
            }
            if stale != entry.stale {
                let detail =
                    format!("entry {index} is {stale:?} on {}, {:?} elsewhere", machine.name, entry.stale);
                self.violation.get_or_insert((invariants::REPLICAS_AGREE, detail));
                return;
            }
            moved = true;
        }
        let index = replica.state.applied_index();
        let first = self.log.recent.front().map_or(0, State::applied_index);
        if moved && index.is_multiple_of(8) && index >= first {
            let expected = self.log.recent.get((index - first) as usize);
            if expected.is_some_and(|expected| *expected != replica.state) {
                let detail = format!("{} has a different state after entry {index}", machine.name);
                self.violation.get_or_insert((invariants::REPLICAS_AGREE, detail));
            }
        }
        if moved && machine.leadership.as_ref().is_some_and(|leadership| leadership.is_ready) {
            self.schedule_reconcile(m);
        }
    }

    /// Reconciles Raft membership with the managers' roles, one member at a time.
    fn reconcile_membership(&mut self, leader: MachineIndex) {
        let leadership = self.machines[leader].leadership.as_ref();
        if self.now < self.log.membership_at || !leadership.is_some_and(|leadership| leadership.is_ready) {
            return;
        }
        self.log.membership_at = self.now + 500;
        let Some(replica) = self.machines[leader].replica.as_ref() else { return };
        let state = &replica.state;
        for step in membership::membership_changes(state, &self.voters(state)) {
            let done = match step {
                membership::MembershipChange::Add(member_id, member) => {
                    self.add_voter(leader, member_id, member.node)
                }
                membership::MembershipChange::Remove(member_id) => self.remove_voter(leader, member_id),
            };
            if done {
                return;
            }
        }
    }

    /// The voters, with their addresses in `state`.
    pub(super) fn voters(&self, state: &State) -> membership::Voters {
        let to_member = |(member_id, m): (&RaftId, &MachineIndex)| {
            let node = self.machines[*m].node.unwrap_or(NodeId(0));
            let addr = state.node(node).map(|node| node.addr.clone()).unwrap_or_default();
            (*member_id, membership::RaftMember { node, addr })
        };
        self.log.voters.iter().map(to_member).collect()
    }

    /// Adds a voter, if its machine can be reached.
    fn add_voter(&mut self, leader: MachineIndex, member_id: RaftId, node: NodeId) -> bool {
        let machine = (0..self.machines.len()).find(|m| self.machines[*m].node == Some(node));
        let is_reached = |m: &MachineIndex| {
            self.is_running(*m) && self.reach_each_other(leader, *m) && self.can_replicate(leader, *m)
        };
        let Some(m) = machine.filter(is_reached) else { return false };
        // A manager that was just demoted still has its old member ID.
        let Some(replica) =
            self.machines[leader].replica.as_ref().filter(|_| self.machines[m].replica.is_none())
        else {
            return false;
        };
        let state = State::restore(replica.state.snapshot());
        let applied = replica.applied;
        let states_match = state == replica.state;
        self.note(|| format!("m{m} becomes Raft member {member_id}"));
        self.machines[m].replica = Some(Replica { state, applied, persisted: applied, leader: Some(leader) });
        self.log.voters.insert(member_id, m);
        if !states_match {
            self.fail(invariants::SNAPSHOT_ROUND_TRIPS, format!("at entry {applied}"));
        }
        true
    }

    /// Removes a voter, if the others can continue without it.
    fn remove_voter(&mut self, leader: MachineIndex, member_id: RaftId) -> bool {
        let Some(m) = self.log.voters.get(&member_id).copied() else { return false };
        let remaining = self.log.voters.len() - 1;
        let reached = self.reachable_voters(leader).iter().filter(|other| **other != m).count();
        if remaining == 0 || reached < remaining / 2 + 1 {
            return false;
        }
        // Those that stay must hold the committed entries.
        let len = self.log.entries.len();
        let is_caught_up = |m: &MachineIndex| {
            self.machines[*m].replica.as_ref().is_some_and(|replica| replica.persisted == len)
        };
        if self.reachable_voters(leader).iter().filter(|other| **other != m && is_caught_up(other)).count()
            < remaining / 2 + 1
        {
            return false;
        }
        self.note(|| format!("m{m} is no longer Raft member {member_id}"));
        self.log.voters.remove(&member_id);
        if self.machines[m].leadership.is_some() {
            self.step_down(m);
        }
        self.machines[m].replica = None;
        if self.log.leader == Some(m) {
            self.log.leader = None;
            self.log.lease_from = self.now.saturating_sub(LEASE_MS);
        }
        true
    }
}

fn persisted_tail_len(tail: &VecDeque<Pending>, m: MachineIndex) -> usize {
    tail.iter().take_while(|pending| pending.holders.contains(&m)).count()
}

/// A short description of a change, for the trace.
fn summarize(change: &Change) -> String {
    match change {
        Change::Init(_) => "init".into(),
        Change::SetTokens { .. } => "tokens".into(),
        Change::BeginRotation { rotation, .. } => format!("next root {}", rotation.digest),
        Change::Once { request, .. } => format!("once {request}"),
        Change::SetSettings { .. } => "settings".into(),
        Change::CreateNode(node) => format!("node {} ({})", node.hostname, node.id),
        Change::UpdateNode { node, role, availability, .. } => format!("node {node} {role} {availability:?}"),
        Change::OpenSession { node, epoch, .. } => format!("session {node}/{epoch}"),
        Change::SetNodeStatus { node, was, status, .. } => format!("node {node} {was:?}→{status:?}"),
        Change::CreateService(service) => {
            let image = &service.spec.task.containers[0].image;
            format!("service {} ×{} {image}", service.spec.name, size(&service.spec.mode))
        }
        Change::UpdateService { spec, .. } => {
            format!("update {} ×{} {}", spec.name, size(&spec.mode), spec.task.containers[0].image)
        }
        Change::SetRebalance { service, rebalance, .. } => match rebalance {
            Some(Rebalance { moving, .. }) => format!("rebalance {service}, {} tasks", moving.len()),
            None => format!("{service} is balanced"),
        },
        Change::SetUpdateStatus { service, status, .. } => format!("update of {service} {:?}", status.state),
        Change::CreateNetwork(network) => format!("network {} {}", network.name, network.subnet),
        Change::SetGateway { node, network, address } => {
            format!("gateway of {node} has {address:?} on {network}")
        }
        Change::AddPayload(payload) => format!("payload {}", payload.id),
        Change::CreateFileObject(file_object) => format!("{} {}", file_object.kind, file_object.name),
        Change::UpdateFileObject { file_object, payload, .. } => {
            format!("content {file_object} has {payload:?}")
        }
        Change::SetCertificate { host, .. } => format!("certificate of {host}"),
        Change::Declare { object, declaration } => format!("{object:?} belongs to {}", declaration.owner),
        Change::AddRelease(release) => format!("release {} of {}", release.number, release.set.owner),
        Change::CreateTask(new) => format!("task {} {}.{} {}", new.id, new.service, new.slot, new.desired),
        Change::Allocate { task, .. } => format!("allocate {task}"),
        Change::Assign { task, node, .. } => format!("{task}→{node}"),
        Change::Note { task, note, .. } => format!("{task} waits: {note}"),
        Change::SetDesired { task, desired } => format!("{task} desired {desired}"),
        Change::Report(report) => format!("{} is {}", report.task, report.observed),
        Change::EndTask { task, observed, .. } => format!("{task} ends {observed}"),
        Change::RemoveTask { task } => format!("{task} removed"),
        Change::PutCronJob { spec, job, .. } => format!("cron job {} {:?} {spec:?}", job.name, job.mode),
        Change::AdvanceCronJob { name, next, .. } => format!("{name} is due at {next:?}"),
        Change::RecordCronRun { name, run, .. } => format!("run {} of {name} {}", run.name, run.state),
        Change::StartCronRun { run, .. } => format!("run {} starts", run.name),
        Change::SetBackupPolicy { volume, policy: Some(policy), .. } => {
            format!("backup of {volume} {:?}, next {:?}", policy.run, policy.next)
        }
        short => format!("{short:?}"),
    }
}

/// How many tasks a mode asks for, or its name.
fn size(mode: &rswarm_control::model::Mode) -> String {
    mode.replicas().map_or(mode.name().into(), |replicas| replicas.to_string())
}
