//! An abstract model of the replicated log, with terms, quorums and leases. A committed entry is never lost; an
//! uncommitted one may be, and its proposer may never learn the outcome.

use super::leader::{Leadership, Ticket};
use super::{Event, M, Planted, World};
use crate::invariants::{self, Check, Step};
use rswarm_control::model::Rebalance;
use rswarm_control::state::{EventKind, Object};
use rswarm_control::{
    Change, NodeId, Proposal, RaftId, StaleProposal, State, affected_nodes, assignment, endpoints, membership,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// How often leases are checked.
const WATCH: u64 = 50;
/// How long followers trust a leader that they do not hear from: the maximum election timeout.
const LEASE: u64 = 400;
/// The number of recent states kept for comparing replicas.
const RECENT: usize = 64;

#[derive(Default)]
pub(super) struct Log {
    pub term: u64,
    /// The committed entries; entry `n` has index `n + 1`.
    pub entries: Vec<Entry>,
    /// Proposals of the leader that are not committed yet.
    tail: VecDeque<Pending>,
    pub voters: BTreeMap<RaftId, M>,
    pub leader: Option<M>,
    lease_from: u64,
    election_at: Option<u64>,
    membership_at: u64,
    /// The state after all that is committed.
    pub truth: State,
    recent: VecDeque<State>,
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
    holders: BTreeSet<M>,
    /// The last entry that its author had applied when it was decided.
    drawn_at: u64,
}

/// A manager's copy.
pub(super) struct Replica {
    pub state: State,
    pub applied: usize,
    /// Entries on its disk.
    pub held: usize,
    /// The machine that it believes to be the leader.
    pub leader: Option<M>,
}

impl World {
    /// Bootstraps the log on the first manager.
    pub(super) fn found_log(&mut self, m: M, proposal: Proposal) {
        self.log.voters.insert(RaftId::FIRST, m);
        self.machines[m].replica =
            Some(Replica { state: State::default(), applied: 0, held: 0, leader: None });
        self.commit(Arc::new(proposal), 0);
        self.apply(m, 1);
        self.after(0, Event::Raft);
    }

    fn quorum(&self) -> usize {
        self.log.voters.len() / 2 + 1
    }

    /// Whether a quorum would confirm that this manager leads.
    pub(super) fn leads_for_certain(&self, m: M, term: u64) -> bool {
        self.log.leader == Some(m) && self.log.term == term && self.group(m).len() >= self.quorum()
    }

    /// The voters that a voter can reach in both directions, including itself.
    fn group(&self, m: M) -> Vec<M> {
        let hears =
            |other: &M| self.acts(*other) && self.reach_each_other(m, *other) && self.has_wire(m, *other);
        self.log.voters.values().copied().filter(hears).collect()
    }

    pub(super) fn raft(&mut self) {
        self.after(WATCH, Event::Raft);
        if let Some(leader) = self.log.leader
            && self.acts(leader)
            && self.office_of_term(leader)
        {
            let group = self.group(leader);
            if group.len() >= self.quorum() && group.contains(&leader) {
                self.log.lease_from = self.now;
                self.log.election_at = None;
                self.keep_wires(leader, &group);
                self.catch_up(leader, &group);
                self.follow_roles(leader);
            }
        }
        if self.now.saturating_sub(self.log.lease_from) > LEASE {
            let wait = self.rng.between(200, 400);
            let at = *self.log.election_at.get_or_insert(self.now.saturating_sub(WATCH) + wait);
            if at <= self.now {
                self.elect(None);
            }
        }
        self.depose();
    }

    fn office_of_term(&self, m: M) -> bool {
        self.machines[m].leadership.as_ref().is_some_and(|leadership| leadership.term == self.log.term)
    }

    /// Makes stale leaders step down as soon as they reach a manager that knows of a later term.
    fn depose(&mut self) {
        let old: Vec<M> = (0..self.machines.len())
            .filter(|m| {
                self.machines[*m]
                    .leadership
                    .as_ref()
                    .is_some_and(|leadership| leadership.term < self.log.term)
            })
            .filter(|m| self.acts(*m))
            .collect();
        for m in old {
            let knows = self.log.leader.into_iter().chain(self.log.voters.values().copied());
            let report = knows.into_iter().any(|other| {
                other != m && self.acts(other) && self.reach_each_other(m, other) && {
                    let replica = self.machines[other].replica.as_ref();
                    replica.is_some_and(|replica| replica.leader == self.log.leader)
                }
            });
            if report {
                self.note(|| format!("m{m} learns that it no longer leads"));
                self.step_down(m);
            }
        }
    }

    fn catch_up(&mut self, leader: M, group: &[M]) {
        let len = self.log.entries.len();
        for m in group.iter().copied() {
            let Some(replica) = self.machines[m].replica.as_mut() else { continue };
            replica.leader = Some(leader);
            if replica.applied < len && m != leader {
                let (delay, boot) = (self.rng.between(1, 40), self.machines[m].boot);
                self.after(delay, Event::Deliver { m, boot, upto: len });
            }
        }
    }

    /// Elects a new leader: `wished` if it is eligible, otherwise any eligible voter.
    pub(super) fn elect(&mut self, wished: Option<M>) {
        let key = |m: &M| {
            let held = self.machines[*m].replica.as_ref().map_or(0, |replica| replica.held);
            let tail = self.log.tail.iter().take_while(|pending| pending.holders.contains(m)).count();
            (held, tail)
        };
        let able = |m: &M| {
            let group = self.group(*m);
            let behind = group.iter().filter(|other| key(other) <= key(m)).count();
            self.acts(*m) && self.machines[*m].replica.is_some() && behind >= self.quorum()
        };
        let candidates: Vec<M> = self.log.voters.values().copied().filter(able).collect();
        let chosen = wished.filter(|wished| candidates.contains(wished));
        let Some(winner) = chosen.or_else(|| self.rng.pick(&candidates)) else {
            self.log.election_at = None;
            return;
        };
        self.log.term += 1;
        let term = self.log.term;
        // The winner keeps the entries on its disk; the rest were never committed and are lost.
        let carried = key_tail(&self.log.tail, winner);
        let lost = self.log.tail.len() - carried;
        self.log.tail.truncate(carried);
        for pending in &mut self.log.tail {
            (pending.ticket, pending.holders) = (0, BTreeSet::from([winner]));
        }
        self.note(|| format!("m{winner} leads term {term}; {carried} carried on, {lost} lost"));
        self.log.leader = Some(winner);
        (self.log.lease_from, self.log.election_at) = (self.now, None);
        if self.machines[winner].leadership.is_some() {
            self.step_down(winner);
        }
        let leadership = Leadership::new(term, self.log.entries.len() + carried);
        self.machines[winner].leadership = Some(leadership);
        self.after(2, Event::Round { m: winner, term });
    }

    /// Proposes an entry. The ticket's holder learns the outcome if this manager is still the leader by then.
    pub(super) fn propose(&mut self, m: M, proposal: Proposal, ticket: Ticket) {
        let replica = self.machines[m].replica.as_ref();
        if let Some(level) = replica.and_then(|replica| replica.state.unmet_feature_level(&proposal.changes))
        {
            self.fail(invariants::ALL_UNDERSTAND, format!("level {level}: {:?}", proposal.changes));
        }
        let number = self.fresh();
        let current = self.log.term;
        let drawn_at = self.machines[m].replica.as_ref().map_or(0, |replica| replica.state.applied_index());
        let Some(leadership) = self.machines[m].leadership.as_mut() else { return };
        let term = leadership.term;
        leadership.tickets.insert(number, ticket);
        if term != current {
            // A deposed leader that has not noticed waits for a quorum that never responds.
            return;
        }
        let idle = self.log.tail.is_empty();
        let (proposal, holders) = (Arc::new(proposal), BTreeSet::from([m]));
        self.log.tail.push_back(Pending { proposal, ticket: number, holders, drawn_at });
        if idle {
            let delay = self.rng.between(1, 6);
            self.after(delay, Event::Round { m, term });
        }
    }

    pub(super) fn round(&mut self, m: M, term: u64) {
        if self.log.term != term || !self.office_of_term(m) || !self.acts(m) {
            return;
        }
        let group = self.group(m);
        let (quorum, seats) = (self.quorum(), self.log.voters.len());
        while let Some(front) = self.log.tail.front() {
            let acknowledged = group.iter().filter(|voter| front.holders.contains(voter)).count();
            if acknowledged < quorum.min(seats) {
                break;
            }
            let Some(pending) = self.log.tail.pop_front() else { break };
            self.commit(pending.proposal, pending.drawn_at);
            let len = self.log.entries.len();
            for voter in pending.holders {
                if let Some(replica) = self.machines[voter].replica.as_mut() {
                    replica.held = len;
                }
            }
            self.apply(m, len);
            self.committed(m, pending.ticket);
        }
        if !self.office_of_term(m) {
            return;
        }
        for voter in group {
            let flaky = self.rng.percent(5);
            let held = self.machines[voter].replica.as_ref().map_or(0, |replica| replica.held);
            if voter != m && (flaky || held < self.log.entries.len()) {
                continue;
            }
            for pending in &mut self.log.tail {
                pending.holders.insert(voter);
            }
        }
        self.member_id(m);
        if !self.log.tail.is_empty() {
            let delay = self.rng.between(2, 8);
            self.after(delay, Event::Round { m, term });
        }
    }

    /// Entry `upto` and all before it are on a follower's disk.
    pub(super) fn deliver_entries(&mut self, m: M, boot: u64, upto: usize) {
        let machine = &mut self.machines[m];
        let reached = self
            .log
            .leader
            .is_some_and(|leader| leader == m || !self.cuts.values().any(|cut| cut.contains(&(leader, m))));
        if machine.boot != boot || !reached {
            return;
        }
        let Some(replica) = machine.replica.as_mut() else { return };
        replica.held = replica.held.max(upto);
        self.apply(m, upto);
    }

    fn commit(&mut self, proposal: Arc<Proposal>, drawn_at: u64) {
        let before = self.log.truth.clone();
        let index = before.applied_index() + 1;
        let applied = self.log.truth.apply(index, &proposal);
        match &applied {
            Ok(applied) => {
                let message = proposal.changes.iter().map(brief).collect::<Vec<_>>().join(", ");
                self.note(|| format!("#{index} {message}"));
                self.account(&before, &proposal, drawn_at, applied);
            }
            Err(stale) => self.note(|| format!("#{index} {stale}")),
        }
        self.log.entries.push(Entry { proposal, stale: applied.err() });
        if self.log.recent.len() == RECENT {
            self.log.recent.pop_front();
        }
        self.log.recent.push_back(self.log.truth.clone());
    }

    /// Updates the bookkeeping, and checks the invariants that must hold after each entry.
    fn account(
        &mut self,
        before: &State,
        proposal: &Proposal,
        drawn_at: u64,
        applied: &rswarm_control::ApplyResult,
    ) {
        let touched = affected_nodes::affected_between(before, &self.log.truth);
        let is_change = !endpoints::deltas_between(before, &self.log.truth).is_empty();
        for node in before.nodes().map(|node| node.id) {
            let held = |state| assignment::for_node(state, node);
            let known = |state| endpoints::table_for_node(state, node);
            if !touched.contains(node) && held(before) != held(&self.log.truth)
                || !is_change && known(before) != known(&self.log.truth)
            {
                let detail = format!("node {node} does not hear of {:?}", proposal.changes);
                self.broken.get_or_insert((invariants::TOLD_WHAT_CONCERNS, detail));
            }
        }
        for event in &applied.events {
            let id = match event.object {
                Object::Cluster => continue,
                Object::Node(id) => id.0,
                Object::Service(id) => id.0,
                Object::Network(id) => id.0,
                Object::Content(id) => id.0,
                Object::Task(id) => id.0,
            };
            if event.kind == EventKind::Created && !self.ids.insert(id) {
                self.fail(invariants::IDS_NEVER_REPEAT, format!("{:?}", event.object));
            }
            if let (Object::Task(id), Some(task)) = (
                event.object,
                match event.object {
                    Object::Task(id) => self.log.truth.task(id),
                    _ => None,
                },
            ) {
                self.of.insert(id, (task.service, task.slot));
                if let Some(node) = task.node {
                    self.assigned.insert(id, node);
                }
                self.facts_stale = true;
            }
            if let Object::Node(id) = event.object {
                let lost = self.log.truth.node(id).is_none_or(|node| node.status.is_lost());
                if lost {
                    let tasks = before.tasks_on(id).filter(|task| task.is_live()).map(|task| task.id);
                    self.excused.extend(tasks.collect::<Vec<_>>());
                }
            }
        }
        let first = self.log.recent.front().map_or(0, State::applied_index);
        let drawn_from = drawn_at.checked_sub(first).and_then(|place| self.log.recent.get(place as usize));
        let drawn_from = drawn_from.unwrap_or(before);
        let step = Step { drawn_from, before, proposal, after: &self.log.truth };
        let broken = invariants::ALL.iter().find_map(|invariant| {
            let finding = match invariant.check {
                Check::State(check) => check(&self.log.truth),
                Check::Step(check) => check(&step),
                _ => Ok(()),
            };
            finding.err().map(|detail| (*invariant, detail))
        });
        if let Some((invariant, detail)) = broken {
            self.fail(invariant, detail);
        }
    }

    /// Applies entries to a manager's replica, up to `upto`.
    pub(super) fn apply(&mut self, m: M, upto: usize) {
        let planted = self.options.planted == Some(Planted::SkipsEntry);
        let machine = &mut self.machines[m];
        let Some(replica) = machine.replica.as_mut() else { return };
        let mut moved = false;
        while replica.applied < upto.min(self.log.entries.len()) {
            let entry = &self.log.entries[replica.applied];
            replica.applied += 1;
            let index = replica.applied as u64;
            if planted && !self.once && index > 40 && self.log.leader != Some(m) {
                self.once = true;
                continue;
            }
            let before = replica.state.cluster_time();
            let stale = replica.state.apply(index, &entry.proposal).err();
            if before.is_ahead_of(replica.state.cluster_time()) {
                machine.clock.told = None;
            }
            if stale != entry.stale {
                let detail =
                    format!("entry {index} is {stale:?} on {}, {:?} elsewhere", machine.name, entry.stale);
                self.broken.get_or_insert((invariants::REPLICAS_AGREE, detail));
                return;
            }
            moved = true;
        }
        let index = replica.state.applied_index();
        let first = self.log.recent.front().map_or(0, State::applied_index);
        if moved && index.is_multiple_of(8) && index >= first {
            let expected = self.log.recent.get((index - first) as usize);
            if expected.is_some_and(|expected| *expected != replica.state) {
                let detail = format!("{} holds something else after entry {index}", machine.name);
                self.broken.get_or_insert((invariants::REPLICAS_AGREE, detail));
            }
        }
        if moved && machine.leadership.as_ref().is_some_and(|leadership| leadership.seated) {
            self.look_again(m);
        }
    }

    /// Reconciles Raft membership with the managers' roles, one member at a time.
    fn follow_roles(&mut self, leader: M) {
        let leadership = self.machines[leader].leadership.as_ref();
        if self.now < self.log.membership_at || !leadership.is_some_and(|leadership| leadership.seated) {
            return;
        }
        self.log.membership_at = self.now + 500;
        let Some(replica) = self.machines[leader].replica.as_ref() else { return };
        let state = &replica.state;
        let member_id = |(member_id, m): (&RaftId, &M)| {
            let node = self.machines[*m].node.unwrap_or(NodeId(0));
            let addr = state.node(node).map(|node| node.addr.clone()).unwrap_or_default();
            (*member_id, membership::RaftMember { node, addr })
        };
        let voters = self.log.voters.iter().map(member_id).collect();
        for step in membership::membership_changes(state, &voters) {
            let done = match step {
                membership::MembershipChange::Add(member_id, place) => {
                    self.give_seat(leader, member_id, place.node)
                }
                membership::MembershipChange::Remove(member_id) => self.take_seat(leader, member_id),
            };
            if done {
                return;
            }
        }
    }

    /// Adds a voter, if its machine can be reached.
    fn give_seat(&mut self, leader: M, member_id: RaftId, node: NodeId) -> bool {
        let machine = (0..self.machines.len()).find(|m| self.machines[*m].node == Some(node));
        let is_reached =
            |m: &M| self.acts(*m) && self.reach_each_other(leader, *m) && self.has_wire(leader, *m);
        let Some(m) = machine.filter(is_reached) else { return false };
        // A manager that was just demoted still has its old member ID.
        let Some(replica) =
            self.machines[leader].replica.as_ref().filter(|_| self.machines[m].replica.is_none())
        else {
            return false;
        };
        let state = State::restore(replica.state.snapshot());
        let (applied, same) = (replica.applied, state == replica.state);
        self.note(|| format!("m{m} takes seat {member_id}"));
        self.machines[m].replica = Some(Replica { state, applied, held: applied, leader: Some(leader) });
        self.log.voters.insert(member_id, m);
        if !same {
            self.fail(invariants::SNAPSHOT_WHOLE, format!("at entry {applied}"));
        }
        true
    }

    /// Removes a voter, if the others can continue without it.
    fn take_seat(&mut self, leader: M, member_id: RaftId) -> bool {
        let Some(m) = self.log.voters.get(&member_id).copied() else { return false };
        let left = self.log.voters.len() - 1;
        let reached = self.group(leader).iter().filter(|other| **other != m).count();
        if left == 0 || reached < left / 2 + 1 {
            return false;
        }
        // Those that stay must hold the committed entries.
        let len = self.log.entries.len();
        let holds = |m: &M| self.machines[*m].replica.as_ref().is_some_and(|replica| replica.held == len);
        if self.group(leader).iter().filter(|other| **other != m && holds(other)).count() < left / 2 + 1 {
            return false;
        }
        self.note(|| format!("m{m} loses seat {member_id}"));
        self.log.voters.remove(&member_id);
        if self.machines[m].leadership.is_some() {
            self.step_down(m);
        }
        self.machines[m].replica = None;
        if self.log.leader == Some(m) {
            self.log.leader = None;
            self.log.lease_from = self.now.saturating_sub(LEASE);
        }
        true
    }
}

fn key_tail(tail: &VecDeque<Pending>, m: M) -> usize {
    tail.iter().take_while(|pending| pending.holders.contains(&m)).count()
}

/// A change in a few words, for the trace.
fn brief(change: &Change) -> String {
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
        Change::CreateContent(content) => format!("{} {}", content.kind, content.name),
        Change::UpdateContent { content, payload, .. } => format!("content {content} has {payload:?}"),
        Change::SetCertificate { host, .. } => format!("certificate of {host}"),
        Change::Declare { object, declaration } => format!("{object:?} belongs to {}", declaration.owner),
        Change::AddRelease(release) => format!("release {} of {}", release.number, release.set.owner),
        Change::CreateTask(new) => format!("task {} {}.{} {}", new.id, new.service, new.slot, new.desired),
        Change::Allocate { task, .. } => format!("allocate {task}"),
        Change::Assign { task, node, .. } => format!("{task}→{node}"),
        Change::Note { task, note, .. } => format!("{task} waits: {note}"),
        Change::SetDesired { task, desired } => format!("{task} wanted {desired}"),
        Change::Report(report) => format!("{} is {}", report.task, report.observed),
        Change::EndTask { task, observed, .. } => format!("{task} ends {observed}"),
        Change::RemoveTask { task } => format!("{task} forgotten"),
        short => format!("{short:?}"),
    }
}

/// How many tasks a mode asks for, or its name.
fn size(mode: &rswarm_control::model::Mode) -> String {
    mode.replicas().map_or(mode.name().into(), |replicas| replicas.to_string())
}
