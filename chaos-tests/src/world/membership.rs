//! Changes of the set of managers at the worst moments, reverted disks, and the check that no request ends the quorum.
//!
//! Chance decides here whether a manager notices its revert. The real check runs in `tests/consensus`.

use super::log::Replica;
use super::machine::Power;
use super::rng::Rng;
use super::user::MACHINES_MAX;
use super::{Event, InjectedBug, MachineIndex, World};
use crate::invariants;
use rswarm_control::admission::{NodeUpdate, Request};
use rswarm_control::model::Role;
use rswarm_control::rules::membership::{Departure, raft_membership};
use rswarm_control::{Proposal, State};

/// The leader's decision on a request that has passed admission.
pub(super) enum QuorumCheck {
    Passed,
    Rejected,
    TryLater,
}

impl World {
    /// Adds a careless administrator to one run in four.
    pub(super) fn start_membership_changes(&mut self) {
        let has_other_bug = self.options.injected_bug.is_some_and(|bug| bug != InjectedBug::UnguardedQuorum);
        if self.seed % 4 == 1 && self.options.faults && !has_other_bug {
            self.schedule(3_000, Event::Membership);
        }
    }

    pub(super) fn tick_membership(&mut self) {
        let mut rng = Rng::new(self.seed.rotate_left(32) ^ self.now);
        self.schedule(rng.between(500, 8_000), Event::Membership);
        self.report_lost_logs();
        self.copy_new_disks();
        if self.faults_stopped {
            return;
        }
        let number = self.faults;
        self.faults += 1;
        if !self.options.skipped.faults.contains(&number) {
            self.record_action(|world| world.disturb_managers(&mut rng));
        }
    }

    /// Applies the product's rule, as the daemon does: to one request at a time, and only with a quorum.
    pub(super) fn check_quorum(
        &mut self,
        leader: MachineIndex,
        request: &Request,
        proposal: &Proposal,
    ) -> QuorumCheck {
        let Some(before) = self.machines[leader].replica.as_ref().map(|replica| replica.state.clone()) else {
            return QuorumCheck::TryLater;
        };
        let is_guarded =
            request.may_remove_voter() && self.options.injected_bug != Some(InjectedBug::UnguardedQuorum);
        if is_guarded
            && let Some(departure) = Departure::of(&before, &proposal.changes, &self.voters(&before))
        {
            if !self.is_confirmed_leader(leader, self.log.term) || !self.log.is_idle() {
                return QuorumCheck::TryLater;
            }
            let reachable = self.reachable_voters(leader);
            let working = self.log.voters.iter().filter(|(_, m)| reachable.contains(m));
            if let Err(rejected) = departure.check(&working.map(|(id, _)| *id).collect()) {
                self.note(|| format!("rejected: {rejected}"));
                return QuorumCheck::Rejected;
            }
        }

        // A deposed leader accepts nothing: its proposals never commit, and its member IDs may be those of others by now.
        let mut after = before.clone();
        if self.leads_current_term(leader)
            && after.apply(before.applied_index() + 1, proposal).is_ok()
            && self.managers_have_quorum(leader, &before)
            && !self.managers_have_quorum(leader, &after)
        {
            self.fail(invariants::QUORUM_IS_KEPT, format!("{request:?}"));
        }
        QuorumCheck::Passed
    }

    /// Whether writes would go on once all voters that `state` does not list as managers were gone.
    fn managers_have_quorum(&self, leader: MachineIndex, state: &State) -> bool {
        let staying: Vec<_> = state.nodes().filter_map(|node| self.log.voters.get(&node.raft?)).collect();
        let working = self.reachable_voters(leader).into_iter().filter(|m| staying.contains(&m));
        working.count() * 2 > staying.len()
    }

    fn disturb_managers(&mut self, rng: &mut Rng) {
        let voters: Vec<MachineIndex> = self.log.voters.values().copied().collect();
        let Some(victim) = rng.pick(&voters).filter(|m| self.machines[*m].power == Power::On) else { return };
        let is_healthy = voters.len() >= 3 && self.reachable_voters(victim).len() == voters.len();
        let is_settled = self.log.is_idle()
            && raft_membership(&self.log.committed_state).keys().eq(self.log.voters.keys());
        if is_healthy && rng.percent(60) {
            self.power_cut(victim);
            if is_settled && rng.percent(60) {
                self.revert_disk(victim, rng);
            }
        }
        for _ in 0..rng.below(3) {
            self.change_managers(rng, &voters);
        }
    }

    fn copy_new_disks(&mut self) {
        for (member_id, m) in &self.log.voters {
            if let Some(replica) = &self.machines[*m].replica {
                self.log.disk_copies.entry(*member_id).or_insert_with(|| replica.clone());
            }
        }
    }

    /// Returns a manager's log to its earlier copy. A manager that notices this discards it.
    fn revert_disk(&mut self, victim: MachineIndex, rng: &mut Rng) {
        let member = self.log.voters.iter().find(|(_, m)| **m == victim);
        let Some(copy) = member.and_then(|(id, _)| self.log.disk_copies.remove(id)) else { return };
        let has_all_entries = |m: &MachineIndex| {
            self.machines[*m]
                .replica
                .as_ref()
                .is_some_and(|replica| replica.persisted == self.log.entries.len())
        };
        // An unnoticed revert beside a lagging voter needs the rule for votes after a start, which this model lacks.
        let may_go_unnoticed = self.log.voters.values().all(has_all_entries);
        let is_noticed = copy.persisted < self.log.entries.len() && (rng.percent(60) || !may_go_unnoticed);
        let outcome = if is_noticed { "discards it" } else { "continues with it" };
        self.note(|| {
            format!("the disk of m{victim} is reverted to entry {}, and it {outcome}", copy.persisted)
        });
        self.machines[victim].replica = (!is_noticed).then_some(Replica { leader: None, ..copy });
    }

    fn change_managers(&mut self, rng: &mut Rng, voters: &[MachineIndex]) {
        let grows = rng.below(6) >= voters.len() as u64;
        let machine =
            if grows { Some(rng.below(self.machines.len() as u64) as usize) } else { rng.pick(voters) };
        let Some(node) = machine.and_then(|m| self.machines[m].node) else { return };
        let set_role = |role| {
            Request::UpdateNode(NodeUpdate { node: node.to_string(), role: Some(role), ..Default::default() })
        };
        let request = match (grows, rng.below(8)) {
            (true, 0..=1) if self.machines.len() < MACHINES_MAX => return self.join(Role::Manager),
            (true, _) => set_role(Role::Manager),
            (false, 0) => Request::RemoveNode { node: node.to_string(), force: true },
            (false, 1) => Request::Leave { node, force: true },
            (false, _) => set_role(Role::Worker),
        };
        self.note(|| format!("the administrator asks: {request:?}"));
        self.request(request, machine);
    }

    /// Has each voter without a log ask for a new member ID, as its session does.
    fn report_lost_logs(&mut self) {
        for (member_id, m) in self.log.voters.clone() {
            let machine = &self.machines[m];
            let has_session = self.is_running(m) && machine.agent.has_session();
            if let Some(node) = machine.node.filter(|_| has_session && machine.replica.is_none()) {
                self.request(Request::Reseat { node, lost: Some(member_id) }, None);
            }
        }
    }
}
