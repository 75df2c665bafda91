//! Stale reads, which need no quorum: a manager responds from its locally applied state, and reports the state's age.

use crate::rpc::Reply;
use rswarm_control::rules::access::View;
use rswarm_control::state::State;
use rswarm_proto::headers::Age;
use rswarm_raft::Status as LogStatus;
use std::time::Duration;
use tonic::Response;

/// Computes how stale this manager's state may be, from its last contact with a quorum.
pub fn state_age(state: &State, log: &LogStatus) -> Age {
    let is_sole_voter = log.is_leader() && log.voters.len() < 2;
    let staleness =
        if is_sole_voter { Some(Duration::ZERO) } else { log.quorum_seen_at.map(|at| at.elapsed()) };
    Age { index: state.applied_index(), staleness }
}

/// The state from which a read is served.
pub struct ReadView {
    /// The caller's view as of the last entry applied.
    pub state: View,
    /// The age of the state; set if the cluster might have committed newer entries.
    pub age: Option<Age>,
}

impl ReadView {
    /// Builds the response, with staleness headers.
    ///
    /// # Errors
    /// Never fails; the return type matches that of the handlers.
    pub fn respond<T>(&self, message: T) -> Reply<T> {
        let mut response = Response::new(message);
        if let Some(age) = self.age {
            age.add_to_metadata(response.metadata_mut());
        }
        Ok(response)
    }
}
