//! Linearizable reads. Reads that arrive during a quorum confirmation are batched into the next confirmation.

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::engine::Core;
use crate::wire::{Body, Empty};
use crate::{Member, ReadError, Status};

/// Maximum number of queued reads; further reads wait for space in the queue.
const WAITING_MAX: usize = 4096;

type Responder = oneshot::Sender<Result<u64, ReadError>>;

/// The queue of read requests.
pub(crate) struct ReadQueue(mpsc::Sender<Responder>);

impl ReadQueue {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Responder>) {
        let (reads, pending) = mpsc::channel(WAITING_MAX);
        (Self(reads), pending)
    }

    pub(crate) async fn send_request(&self, max_wait: Duration) -> Result<u64, ReadError> {
        let stopped = || ReadError::Stopped("the log was shut down".into());
        let deadline = Instant::now() + max_wait;
        let (response, result) = oneshot::channel();
        let pending = async {
            self.0.send(response).await.map_err(|_| stopped())?;
            result.await.map_err(|_| stopped())?
        };
        let timed_out = || ReadError::Unavailable(format!("no response within {max_wait:?}"));
        timeout_at(deadline, pending).await.unwrap_or_else(|_| Err(timed_out()))
    }
}

/// Serves reads until the log is shut down.
pub(crate) async fn serve(core: Arc<Core>, mut pending: mpsc::Receiver<Responder>) {
    let mut waiting = Vec::new();
    while pending.recv_many(&mut waiting, WAITING_MAX).await > 0 {
        waiting.retain(|response| !response.is_closed());
        if waiting.is_empty() {
            continue;
        }
        let read = core.read().await;
        for response in waiting.drain(..) {
            drop(response.send(read.clone()));
        }
    }
}

impl Core {
    async fn read(&self) -> Result<u64, ReadError> {
        let deadline = Instant::now() + self.config.request_timeout;
        let timed_out =
            |_| ReadError::Unavailable(format!("timed out after {:?}", self.config.request_timeout));
        let index = timeout_at(deadline, self.confirmed_index()).await.map_err(timed_out)??;
        let mut applied = self.context.applied.clone();
        if *applied.borrow() >= index {
            return Ok(index);
        }
        let failed = self.wait(deadline - Instant::now(), |status| status.fatal_error.is_some());
        let status = tokio::select! {
            biased;
            Ok(_) = applied.wait_for(|applied| *applied >= index) => return Ok(index),
            status = failed => status,
        };
        Err(match status.and_then(|status| status.fatal_error) {
            Some(reason) => ReadError::Stopped(reason),
            None => ReadError::Unavailable("this manager has not caught up".into()),
        })
    }

    /// Gets a quorum-confirmed read index from the leader. Retries if leadership changes in the meantime.
    async fn confirmed_index(&self) -> Result<u64, ReadError> {
        let mut error = ReadError::NoLeader;
        for _ in 0..3 {
            let has_leader_or_error =
                |status: &Status| status.leader.is_some() || status.fatal_error.is_some();
            let status = self
                .wait(2 * self.election_timeout(), has_leader_or_error)
                .await
                .ok_or(ReadError::NoLeader)?;
            if let Some(reason) = status.fatal_error {
                return Err(ReadError::Stopped(reason));
            }
            let Some(leader) = status.leader else { continue };
            let outcome = if leader.id == self.config.id {
                self.leader_read_index().await
            } else {
                tokio::select! {
                    outcome = self.request_read_index(&leader) => outcome,
                    // Stop waiting when the leader changes, because a leader whose machine has crashed never responds.
                    _ = self.wait(self.config.request_timeout, |now| now.leader.as_ref() != Some(&leader)) => {
                        Err(ReadError::NoLeader)
                    }
                }
            };
            match outcome {
                Ok(index) => return Ok(index),
                Err(ReadError::NoLeader) => {
                    // The leader has stepped down; wait for the local status to show that before retrying.
                    error = ReadError::NoLeader;
                    let moved = |now: &Status| now.leader.as_ref() != Some(&leader);
                    self.wait(self.heartbeat_interval(), moved).await;
                }
                Err(other) => return Err(other),
            }
        }
        Err(error)
    }

    /// The leader side of a read: confirms with a quorum that this manager is still the leader.
    pub(crate) async fn leader_read_index(&self) -> Result<u64, ReadError> {
        #[cfg(feature = "sim")]
        if self.config.sim.injected_faults.read_local_state && self.status.borrow().is_leader() {
            return Ok(self.status.borrow().applied);
        }
        let confirmed = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        let lost = || ReadError::Unavailable("the leader cannot reach a quorum".into());
        match timeout(self.quorum_timeout(), confirmed).await.map_err(|_| lost())? {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(match self.redirect_target(&forward) {
                    Some(_) => ReadError::NoLeader,
                    None => lost(),
                })
            }
            Err(RaftError::APIError(error)) => {
                tracing::debug!(%error, "cannot confirm a linearizable read");
                Err(lost())
            }
            Err(RaftError::Fatal(error)) => Err(ReadError::Stopped(error.to_string())),
        }
    }

    async fn request_read_index(&self, leader: &Member) -> Result<u64, ReadError> {
        let outcome =
            self.context.send_request(leader, Body::ReadIndex(Empty {}), self.quorum_timeout()).await;
        match outcome.map_err(|error| ReadError::Unavailable(error.to_string()))? {
            Body::ReadIndexDone(done) => Ok(done.index),
            Body::NotLeader(_) => Err(ReadError::NoLeader),
            _ => Err(ReadError::Unavailable(format!("unexpected response from {leader}"))),
        }
    }
}
