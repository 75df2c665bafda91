//! Requests that may take a voter away: they run one at a time, must keep the quorum, and succeed once the vote is gone.

use super::{Cluster, WriteError};
use rswarm_base::clock;
use rswarm_control::admission::{Request, RequestResult};
use rswarm_control::ids::{NodeId, RaftId};
use rswarm_control::rules::membership::{Departure, RaftMember, Voters};
use rswarm_control::state::RequestId;
use rswarm_raft::{ProposeError, Role};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a request waits for a vote to be removed: enough for an election at the longest timeouts.
const VOTE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);

impl Cluster {
    /// The voters in this manager's log.
    pub fn voters(&self) -> Voters {
        let entry = |voter: &rswarm_raft::Member| {
            let node = voter.node.parse().unwrap_or(NodeId(0));
            (RaftId(voter.id.0), RaftMember { node, addr: voter.addr.clone() })
        };
        self.log.status().voters.iter().map(entry).collect()
    }

    /// Whether a node votes, or is catching up in order to vote.
    pub fn is_raft_member(&self, node: NodeId) -> bool {
        self.log.status().member_by_node(&node.to_string()).is_some()
    }

    /// Rejects a request after which the working voters would be no quorum.
    pub async fn check_quorum(&self, id: Option<RequestId>, request: &Request) -> Result<(), WriteError> {
        if !request.may_remove_voter() {
            return Ok(());
        }
        let state = self.view.state.load_full();
        let now = clock::cluster_time_after(state.cluster_time());
        let (changes, _) = self.run_admission(&state, id, request, now).await?;
        let voters = self.voters();
        let Some(departure) = Departure::of(&state, &changes, &voters) else { return Ok(()) };

        let ids = |members: &BTreeSet<rswarm_raft::RaftId>| members.iter().map(|id| RaftId(id.0)).collect();
        let has_quorum = |working: &BTreeSet<RaftId>| {
            voters.keys().filter(|id| working.contains(id)).count() > voters.len() / 2
        };
        let is_enough = |working: &BTreeSet<RaftId>| has_quorum(working) && departure.keeps_quorum(working);
        let working = ids(&self.log.working_members(|members| is_enough(&ids(members))).await);
        if !has_quorum(&working) {
            return Err(ProposeError::Unavailable.into());
        }
        Ok(departure.check(&working)?)
    }

    /// Waits until a former manager can be switched off.
    pub async fn wait_for_vote_removal(&self, node: NodeId) -> Result<(), WriteError> {
        let name = node.to_string();
        // A manager may never receive the entry that removes it. The leader then tells its node to stop it.
        let has_ended = |status: &rswarm_raft::Status| status.removed || status.role == Role::Stopped;
        let is_gone = |status: &rswarm_raft::Status| {
            status.member_by_node(&name).is_none_or(|member| member.id == status.id && has_ended(status))
        };
        match self.log.wait(VOTE_REMOVAL_TIMEOUT, |status| is_gone(status) || has_ended(status)).await {
            Some(status) if is_gone(&status) => Ok(()),
            Some(_) => Err(ProposeError::Unavailable.into()),
            None => Err(WriteError::StillVotes),
        }
    }

    pub(super) async fn admit_departure(
        &self,
        id: Option<RequestId>,
        request: &Request,
    ) -> Result<(RequestResult, u64), WriteError> {
        let one_at_a_time = self.departure_lock.lock().await;
        self.check_quorum(id, request).await?;
        let (response, index) = self.execute(id, request).await?;
        drop(one_at_a_time);

        if let RequestResult::Node(node) = response {
            self.wait_for_vote_removal(node).await?;
        }
        Ok((response, index))
    }
}
