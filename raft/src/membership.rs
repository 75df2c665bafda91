//! Membership changes, one at a time. A new member joins as a learner, and becomes a voter once it has caught up.
//! A leader transfers leadership before it is removed. A change that a failed leader left incomplete is completed by
//! the next leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::millis;
use crate::engine::Core;
use crate::status::{Metrics, MetricsReceiver};
use crate::types::{Contact, Types};
use crate::wire::{Body, ChangeDonePb, ChangePb};
use crate::{ChangeError, Member, RaftId, Status, TransferError};

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// A member that votes.
    Voter,
    /// A non-voting member that only replicates the log.
    Learner,
}

const MAKE_VOTER: u32 = 1;
const MAKE_LEARNER: u32 = 2;
const REMOVE: u32 = 3;

type WriteError = RaftError<Types, ClientWriteError<Types>>;

/// Completes a change of voters that an earlier leader left half done, whenever this manager becomes leader.
/// Runs as a task.
pub(crate) async fn finish_interrupted_changes(core: Arc<Core>) {
    let mut status = core.status.clone();
    let unfinished = |status: &Status| status.is_leader() && status.joint;
    loop {
        if status.wait_for(unfinished).await.is_err() {
            return;
        }
        {
            // Wait for any change in progress in this term: the lock holder completes its own change.
            let _guard = core.membership_lock.lock().await;
            if unfinished(&core.status.borrow()) {
                tracing::info!("completing a membership change that a previous leader started");
                let empty_change = ChangeMembers::AddVoterIds(BTreeSet::new());
                if let Err(error) = core.raft.change_membership(empty_change, false).await {
                    tracing::warn!(%error, "cannot complete the membership change yet");
                }
            }
        }
        sleep(core.config.election_min).await;
    }
}

fn check_failpoint(point: &'static str) -> Result<(), ChangeError> {
    crate::failpoint::check_failpoint(point).map_err(|error| ChangeError::Unknown(error.to_string()))
}

impl Core {
    /// Implements [`Log::add`](crate::Log::add).
    pub(crate) async fn add(
        &self,
        member: Member,
        role: MemberRole,
        max_wait: Duration,
    ) -> Result<(), ChangeError> {
        let is_valid = |text: &str| (1..=255).contains(&text.len());
        if !is_valid(&member.addr) || !is_valid(&member.node) {
            return Err(ChangeError::BadMember);
        }
        let operation = match role {
            MemberRole::Voter => MAKE_VOTER,
            MemberRole::Learner => MAKE_LEARNER,
        };
        self.change_membership(ChangePb {
            id: member.id.0,
            addr: member.addr,
            node: member.node,
            action: operation,
            within_ms: millis(max_wait),
        })
        .await
    }

    /// Implements [`Log::remove`](crate::Log::remove).
    pub(crate) async fn remove(&self, id: RaftId) -> Result<(), ChangeError> {
        let within_ms = millis(2 * self.config.request_timeout);
        let change =
            ChangePb { id: id.0, addr: String::new(), node: String::new(), action: REMOVE, within_ms };
        self.change_membership(change).await
    }

    /// Makes the change here if this manager leads, or forwards it to the leader.
    async fn change_membership(&self, change: ChangePb) -> Result<(), ChangeError> {
        let deadline = Instant::now() + Duration::from_millis(change.within_ms.min(1 << 32));
        let mut error = ChangeError::NotLeader { leader: None };
        for _ in 0..4 {
            let has_leader_or_error =
                |status: &Status| status.leader.is_some() || status.fatal_error.is_some();
            let status = self.wait(4 * self.election_timeout(), has_leader_or_error).await;
            let status = status.ok_or(ChangeError::NotLeader { leader: None })?;
            if let Some(reason) = status.fatal_error {
                return Err(ChangeError::Stopped(reason));
            }
            let Some(leader) = status.leader else { continue };
            let result = if leader.id == self.config.id {
                self.apply_change(&change, deadline).await
            } else {
                self.forward_change(&change, &leader, deadline).await
            };
            match result {
                Err(ChangeError::NotLeader { leader }) => error = ChangeError::NotLeader { leader },
                result => return result,
            }
            let moved = |now: &Status| now.leader.as_ref() != Some(&leader);
            self.wait(self.heartbeat_interval(), moved).await;
        }
        Err(error)
    }

    async fn forward_change(
        &self,
        change: &ChangePb,
        leader: &Member,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let change = ChangePb { within_ms: millis(remaining), ..change.clone() };
        let id = RaftId(change.id);
        // Wait longer than the leader does, so that the leader times out first and reports how far the change got.
        let max_wait = remaining + self.config.request_timeout;
        match self.context.send_request(leader, Body::Change(change), max_wait).await {
            Ok(Body::ChangeDone(done)) => decode(done, id),
            Ok(Body::NotLeader(_)) => Err(ChangeError::NotLeader { leader: None }),
            Ok(_) => Err(ChangeError::Unknown(format!("unexpected response from {leader}"))),
            Err(error) => Err(ChangeError::Unknown(error.to_string())),
        }
    }

    /// Handles a change that [`Core::forward_change`] has forwarded to the leader.
    pub(crate) async fn handle_change(&self, change: ChangePb) -> Body {
        let max_wait = Duration::from_millis(change.within_ms.min(1 << 32));
        match self.apply_change(&change, Instant::now() + max_wait).await {
            Err(ChangeError::NotLeader { .. }) => self.not_leader_response(),
            result => Body::ChangeDone(encode(result)),
        }
    }

    async fn apply_change(&self, change: &ChangePb, deadline: Instant) -> Result<(), ChangeError> {
        let timed_out = |_| ChangeError::Unknown("another membership change is in progress".into());
        let _guard = timeout_at(deadline, self.membership_lock.lock()).await.map_err(timed_out)?;
        let status = self.status();
        if !status.is_leader() {
            return Err(ChangeError::NotLeader { leader: status.leader });
        }
        let contact = Contact { addr: change.addr.clone(), node: change.node.clone() };
        match change.action {
            MAKE_VOTER => {
                check_failpoint("member.learn")?;
                let before = self.add_learner(&status, change.id, contact, deadline).await?;
                check_failpoint("member.learned")?;
                if status.voters.iter().any(|voter| voter.id.0 == change.id) {
                    return Ok(());
                }
                if !self.wait_for_catch_up(change.id, deadline).await {
                    if !before {
                        let out = ChangeMembers::RemoveNodes(BTreeSet::from([change.id]));
                        self.propose_change(out, false, Instant::now() + self.config.request_timeout).await?;
                    }
                    return Err(ChangeError::NotCaughtUp);
                }
                check_failpoint("member.caught-up")?;
                let voter = ChangeMembers::AddVoterIds(BTreeSet::from([change.id]));
                self.propose_change(voter, true, Instant::now() + self.config.request_timeout).await?;
                check_failpoint("member.voter")
            }
            MAKE_LEARNER => {
                self.add_learner(&status, change.id, contact, deadline).await?;
                if status.voters.iter().all(|voter| voter.id.0 != change.id) {
                    return Ok(());
                }
                check_failpoint("member.demote")?;
                self.remove_voter(change.id, true, deadline).await?;
                check_failpoint("member.demoted")
            }
            REMOVE => {
                check_failpoint("member.remove")?;
                if status.learners.iter().any(|learner| learner.id.0 == change.id) {
                    let out = ChangeMembers::RemoveNodes(BTreeSet::from([change.id]));
                    self.propose_change(out, false, deadline).await?;
                    return check_failpoint("member.removed");
                }
                if status.voters.iter().all(|voter| voter.id.0 != change.id) {
                    return Ok(());
                }
                self.remove_voter(change.id, false, deadline).await?;
                check_failpoint("member.removed")
            }
            _ => Err(ChangeError::Unknown("this manager does not support this kind of change".into())),
        }
    }

    /// Adds a new member as a learner, or updates an existing member's address. Returns whether the member existed.
    async fn add_learner(
        &self,
        status: &Status,
        id: u64,
        contact: Contact,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let before = status.member(RaftId(id));
        let is_unchanged = before.is_some_and(|before| before.contact() == contact);
        if !is_unchanged {
            let nodes = BTreeMap::from([(id, contact)]);
            let change = match before {
                Some(_) => ChangeMembers::SetNodes(nodes),
                None => ChangeMembers::AddNodes(nodes),
            };
            self.propose_change(change, true, deadline).await?;
        }
        Ok(before.is_some())
    }

    /// Waits until the member has all entries that were in the log at the time of the call.
    async fn wait_for_catch_up(&self, id: u64, deadline: Instant) -> bool {
        let mut metrics = self.raft.metrics();
        let target_index = metrics.current().last_log_index;
        let has_caught_up = |metrics: &Metrics| {
            let matched =
                metrics.replication.as_ref().and_then(|progress| progress.get(&id).copied().flatten());
            matched.map(|id| id.index) >= target_index
        };
        loop {
            let now = metrics.current();
            if !now.state.is_leader() {
                return false;
            }
            if has_caught_up(&now) {
                return true;
            }
            if !matches!(timeout_at(deadline, metrics.wait_for_change()).await, Ok(true)) {
                return false;
            }
        }
    }

    /// Removes a voter, or with `retain` makes it a learner.
    async fn remove_voter(&self, id: u64, retain: bool, deadline: Instant) -> Result<(), ChangeError> {
        // Check that the remaining voters have a quorum, counting only responses received from now on. A change without
        // a majority would block all later changes.
        let started_at = Instant::now();
        let has_quorum = |metrics: &Metrics| {
            let remaining_voters: BTreeSet<u64> =
                metrics.membership_config.voter_ids().filter(|voter| *voter != id).collect();
            let reachable = self.acked_within(metrics, started_at.elapsed());
            let in_reach = remaining_voters
                .iter()
                .filter(|id| **id == self.config.id.0 || reachable.contains(id))
                .count();
            in_reach > remaining_voters.len() / 2
        };
        if !self.wait_for_acks(has_quorum).await {
            return Err(ChangeError::WouldLoseQuorum);
        }
        if id == self.config.id.0 {
            check_failpoint("member.hand-over")?;
            let leader = self.transfer_leadership(None).await.map_err(|error| match error {
                TransferError::NotLeader { leader } => ChangeError::NotLeader { leader },
                TransferError::Stopped(reason) => ChangeError::Stopped(reason),
                error => ChangeError::Unknown(error.to_string()),
            })?;
            check_failpoint("member.handed-over")?;
            // Redirect the change to the new leader.
            return Err(ChangeError::NotLeader { leader: Some(leader) });
        }
        self.propose_change(ChangeMembers::RemoveVoters(BTreeSet::from([id])), retain, deadline).await
    }

    /// Proposes a membership change, and retries until `deadline` while an earlier change is still uncommitted.
    async fn propose_change(
        &self,
        change: ChangeMembers<u64, Contact>,
        retain: bool,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        loop {
            let written = self.raft.change_membership(change.clone(), retain);
            let timed_out = |_| ChangeError::Unknown("timed out waiting for a quorum".into());
            let error = match timeout_at(deadline, written).await.map_err(timed_out)? {
                Ok(written) => {
                    // Wait until the status shows the change, so that the caller sees it.
                    let index = written.log_id.index;
                    self.wait(self.config.request_timeout, |status| status.membership_index >= index).await;
                    return Ok(());
                }
                Err(error) => error,
            };
            if !self.is_retryable(&error) || Instant::now() >= deadline {
                return Err(self.change_error(error));
            }
            sleep(self.heartbeat_interval() / 4).await;
        }
    }

    fn is_retryable(&self, error: &WriteError) -> bool {
        use ChangeMembershipError::{InProgress, UncommittedLeaderLog};
        matches!(
            error,
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                InProgress(_) | UncommittedLeaderLog(_)
            ))
        )
    }

    fn change_error(&self, error: WriteError) -> ChangeError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                match self.redirect_target(&forward) {
                    Some(leader) => ChangeError::NotLeader { leader },
                    None => ChangeError::WouldLoseQuorum,
                }
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::LearnerNotFound(missing),
            )) => ChangeError::NotMember(RaftId(missing.node_id)),
            RaftError::APIError(error) => ChangeError::Unknown(error.to_string()),
            RaftError::Fatal(error) => ChangeError::Stopped(error.to_string()),
        }
    }
}

fn encode(result: Result<(), ChangeError>) -> ChangeDonePb {
    let (error, detail) = match result {
        Ok(()) => (0, String::new()),
        Err(ChangeError::NotCaughtUp) => (1, String::new()),
        Err(ChangeError::WouldLoseQuorum) => (2, String::new()),
        Err(ChangeError::NotMember(_)) => (3, String::new()),
        Err(error) => (4, error.to_string()),
    };
    ChangeDonePb { error, detail }
}

fn decode(response: ChangeDonePb, id: RaftId) -> Result<(), ChangeError> {
    match response.error {
        0 => Ok(()),
        1 => Err(ChangeError::NotCaughtUp),
        2 => Err(ChangeError::WouldLoseQuorum),
        3 => Err(ChangeError::NotMember(id)),
        _ => Err(ChangeError::Unknown(response.detail)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Network, NullStateMachine};
    use crate::types::{Membership, Payload};
    use crate::{ClusterTag, Config, Log};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_change_left_half_done_is_finished() {
        let root = tempfile::tempdir().unwrap();
        let network = Network::new();
        let max_wait = Duration::from_secs(20);
        let mut logs = Vec::new();
        for id in 1..=2 {
            let config = Config::new(root.path().join(id.to_string()), RaftId(id), ClusterTag(1));
            let log = Log::open(config, NullStateMachine, network.transport(RaftId(id))).await.unwrap();
            network.plug(RaftId(id), log.clone());
            logs.push(log);
        }
        let member = |id| Member { id: RaftId(id), addr: "10.0.0.1:1".into(), node: "a".into() };
        logs[0].bootstrap(member(1)).await.unwrap();
        logs[0].add(member(2), MemberRole::Learner, max_wait).await.unwrap();

        let voters = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
        let nodes: BTreeMap<u64, Contact> = [1, 2].map(|id| (id, member(id).contact())).into();
        let joint = Membership::new(voters, nodes).unwrap();
        let raft = &logs[0].core().raft;
        raft.append_membership(joint, Payload::Blank, []).await.unwrap();
        for log in &logs {
            let finished = |status: &Status| status.voters.len() == 2 && !status.joint;
            log.wait(max_wait, finished).await.expect("the change is finished");
        }
        for log in logs {
            network.disconnect(log.status().id);
            log.shutdown().await;
        }
    }
}
