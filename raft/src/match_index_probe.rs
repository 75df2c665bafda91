//! Lets a new leader find a follower's match index in two round trips.
//!
//! openraft finds the match index by binary search, with one round trip per step: a dozen for 50,000 entries, during
//! which nothing is committed. But a follower nearly always has every entry from before the new term, so this module
//! probes for that after the first step. If the follower confirms, openraft is told to end its search, and sends all
//! entries after its current position. Entries that the follower already has are stripped from those requests, which
//! then carry only the last entry's ID for the follower to confirm.

use std::sync::atomic::{AtomicU64, Ordering};

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendError};

use crate::storage::log::LogStore;
use crate::types::{LogId, Types};

type AppendRequest = AppendEntriesRequest<Types>;

/// A leader's search for one follower's match index, within one term.
pub(crate) struct MatchIndexProbe {
    /// The last index that openraft knows to match; 0 for none. Only valid while no snapshot has been sent.
    pub(crate) matched: AtomicU64,
    /// Number of snapshots sent to any follower when the search began.
    snapshots: u64,
    /// The last entry that the follower is known to have.
    pub(crate) known_match: Option<LogId>,
    /// The log entry that the probe asks the follower to confirm.
    probed: Option<LogId>,
    /// Whether the probe was already sent. It is sent only once.
    is_done: bool,
}

impl MatchIndexProbe {
    /// Starts a match index search. `snapshots` is the number of snapshots sent so far.
    pub(crate) fn new(snapshots: u64) -> Self {
        Self { matched: AtomicU64::new(0), snapshots, known_match: None, probed: None, is_done: false }
    }

    /// Returns the probe to send if `first`, a stream's first request, is a step of openraft's binary search.
    /// `snapshots` is the number of snapshots sent so far.
    pub(crate) fn probe(
        &mut self,
        first: &AppendRequest,
        log: &LogStore,
        snapshots: u64,
    ) -> Option<AppendRequest> {
        self.is_done |= snapshots != self.snapshots;
        let matched = self.matched.load(Ordering::Relaxed);
        let prev = first.prev_log_id.map_or(0, |id| id.index);
        let last = first.entries.last()?.log_id;
        if self.is_done || matched == 0 || prev == matched {
            return None;
        }
        self.is_done = true;
        let probed = log.last_before(first.vote.leader_id.term).filter(|id| id.index > last.index)?;
        self.probed = Some(probed);
        Some(AppendRequest {
            vote: first.vote,
            prev_log_id: Some(probed),
            leader_commit: first.leader_commit,
            entries: Vec::new(),
        })
    }

    /// Converts the follower's response to the probe into a result for openraft; `None` lets openraft continue its
    /// binary search. On success, this reports a conflict just after the last matched entry, which ends the search.
    pub(crate) fn handle_response(
        &mut self,
        response: AppendEntriesResponse<Types>,
    ) -> Option<StreamAppendError<Types>> {
        match response {
            AppendEntriesResponse::HigherVote(vote) => Some(StreamAppendError::HigherVote(vote)),
            AppendEntriesResponse::Conflict => None,
            AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => {
                let probed = self.probed?;
                self.known_match = Some(probed);
                let index = self.matched.load(Ordering::Relaxed) + 1;
                Some(StreamAppendError::Conflict(LogId { index, ..probed }))
            }
        }
    }
}

/// Removes the entries that the follower already has.
pub(crate) fn trim_matched_entries(mut request: AppendRequest, known_match: Option<LogId>) -> AppendRequest {
    let count = request.entries.partition_point(|entry| Some(entry.log_id) <= known_match);
    if let Some(last) = request.entries.drain(..count).next_back() {
        request.prev_log_id = Some(last.log_id);
    }
    request
}
