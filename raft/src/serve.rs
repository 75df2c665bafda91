//! Incoming messages: passes frames of other managers to openraft, and returns its responses.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, VoteRequest};
use openraft::storage::Snapshot;

use crate::engine::Core;
use crate::failpoint::check_failpoint;
use crate::format::{LogIdPb, Malformed};
use crate::log::Log;
use crate::status::MetricsReceiver;
use crate::storage::machine::blocking;
use crate::storage::snapshot::Writer;
use crate::types::{LogId, SnapshotMeta, Types, Vote};
use crate::wire::{
    AppendDonePb, AppendPb, Body, FlushedPb, NotLeaderPb, ReadIndexDonePb, SnapshotDonePb, TransferDonePb,
    TransferPb, VoteDonePb,
};
use crate::{Frames, RaftId, ReadError};

type AppendRequest = AppendEntriesRequest<Types>;

impl Log {
    /// Handles a frame that [`crate::Transport::call`] has delivered. The caller has authenticated the sender
    /// as a manager of this cluster; this function checks that the frame is meant for this manager.
    pub async fn handle_call(&self, frame: Bytes) -> Bytes {
        let core = self.core();
        let (from, response) = match core.decode_frame(frame) {
            Ok((from, body)) => (from, core.handle_message(from, body).await),
            Err(reason) => (RaftId(0), Body::rejected(reason)),
        };
        core.encode_response(from, response)
    }

    /// Handles the frames that [`crate::Transport::append`] delivers, one at a time and in order. The response stream
    /// ends when the request stream does, or after a frame is rejected.
    pub fn handle_append(&self, frames: impl Stream<Item = Bytes> + Send + 'static) -> Frames {
        let core = self.core().clone();
        let from = Arc::new(AtomicU64::new(0));
        let rejection: Arc<Mutex<Option<String>>> = Arc::default();

        let requests = {
            let core = core.clone();
            let from = from.clone();
            let rejection = rejection.clone();
            frames.scan((), move |(), frame| {
                let core = core.clone();
                let from = from.clone();
                let rejection = rejection.clone();
                async move {
                    let request = core.admit_streamed_append(frame, &from).await.map_err(|reason| {
                        rejection.lock().expect("nothing panics while it holds this lock").replace(reason);
                    });
                    request.ok()
                }
            })
        };
        let results = core.raft.stream_append(requests);
        let responses = {
            let core = core.clone();
            let from = from.clone();
            results.map(move |result| {
                let body = match result {
                    Ok(result) => {
                        if result.is_ok() {
                            core.context.leader_contact.record_now();
                        }
                        Body::AppendDone(AppendDonePb::new(result, core.disk_status()))
                    }
                    Err(error) => Body::rejected(error),
                };
                core.encode_response(RaftId(from.load(Ordering::Relaxed)), body)
            })
        };
        let rejected = stream::once(async move {
            let reason = rejection.lock().expect("nothing panics while it holds this lock").take()?;
            Some(core.encode_response(RaftId(from.load(Ordering::Relaxed)), Body::rejected(reason)))
        });
        Box::pin(responses.chain(rejected.filter_map(std::future::ready)))
    }

    /// Receives and installs the snapshot that [`crate::Transport::snapshot`] delivers.
    pub async fn handle_snapshot(&self, frames: impl Stream<Item = Bytes> + Send + 'static) -> Bytes {
        let core = self.core();
        let mut from = RaftId(0);
        let response = match core.receive_snapshot(std::pin::pin!(frames), &mut from).await {
            Ok(done) => Body::SnapshotDone(done),
            Err(reason) => Body::rejected(reason),
        };
        core.encode_response(from, response)
    }
}

impl Core {
    fn decode_frame(&self, frame: Bytes) -> Result<(RaftId, Body), String> {
        self.context.decode_frame(frame)
    }

    fn encode_response(&self, to: RaftId, body: Body) -> Bytes {
        self.context.encode(to, body)
    }

    async fn handle_message(&self, from: RaftId, body: Body) -> Body {
        if let Body::Vote(request) | Body::PreVote(request) = &body
            && let Err(error) = self
                .context
                .revert_guard
                .admit_candidate(VoteRequest::<Types>::from(*request).last_log_id)
                .await
        {
            return Body::rejected(error);
        }
        match body {
            Body::Ping(_) => body,
            Body::Append(append) => match self.admit_append(append).await {
                Ok(request) => self.serve_append(request).await,
                Err(error) => Body::rejected(error),
            },
            Body::Vote(vote_request) => match self.raft.vote(vote_request.into()).await {
                Ok(response) => Body::VoteDone(VoteDonePb::new(response, self.removed_at_index(from))),
                Err(error) => Body::rejected(error),
            },
            Body::PreVote(vote_request) => match self.raft.pre_vote(vote_request.into()).await {
                Ok(response) => Body::VoteDone(VoteDonePb::new(response, self.removed_at_index(from))),
                Err(error) => Body::rejected(error),
            },
            Body::Transfer(transfer) => self.serve_transfer(transfer).await,
            Body::ReadIndex(_) => match self.leader_read_index().await {
                Ok(index) => Body::ReadIndexDone(ReadIndexDonePb { index }),
                Err(ReadError::NoLeader) => self.not_leader_response(),
                Err(error) => Body::rejected(error),
            },
            Body::Change(change) => self.handle_change(change).await,
            _ => Body::rejected("the message is not a request"),
        }
    }

    /// Converts an append request, once this manager may accept it.
    async fn admit_append(&self, append: AppendPb) -> Result<AppendRequest, String> {
        self.record_full_members(&append);
        let request = AppendRequest::try_from(append).map_err(|error| error.to_string())?;
        self.context.revert_guard.admit_leader(request.vote.leader_id).await.map_err(|error| error.0)?;
        Ok(request)
    }

    /// Decodes a frame of an append stream, and stores its sender in `from`.
    async fn admit_streamed_append(&self, frame: Bytes, from: &AtomicU64) -> Result<AppendRequest, String> {
        let (sender, body) = self.decode_frame(frame)?;
        from.store(sender.0, Ordering::Relaxed);
        match body {
            Body::Append(append) => self.admit_append(append).await,
            _ => Err("unexpected message on an append stream".into()),
        }
    }

    /// Records the members with a full disk that the leader reports in its append request.
    fn record_full_members(&self, append: &AppendPb) {
        let mut full =
            self.context.disk_full_members.lock().expect("nothing panics while it holds this lock");
        if !(full.is_empty() && append.full.is_empty()) {
            *full = append.full.iter().map(|id| RaftId(*id)).collect();
        }
    }

    async fn serve_append(&self, request: AppendRequest) -> Body {
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        match self.raft.append_entries(request).await {
            Ok(response) => {
                let result = response.into_stream_result(prev, last);
                if result.is_ok() {
                    self.context.leader_contact.record_now();
                }
                Body::AppendDone(AppendDonePb::new(result, self.disk_status()))
            }
            Err(error) => Body::rejected(error),
        }
    }

    async fn serve_transfer(&self, transfer: TransferPb) -> Body {
        self.context.timing.record_transfer();
        let request: TransferLeaderRequest<Types> =
            TransferLeaderRequest::new(transfer.from.into(), transfer.to, transfer.last.map(LogId::from));
        let mut response = TransferDonePb { vote_changed: None, not_flushed: None };
        match self.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => {}
            Ok(Err(TransferLeaderError::VoteChanged { actual, .. })) => {
                response.vote_changed = Some(actual.into());
            }
            Ok(Err(TransferLeaderError::LogNotFlushed { actual, .. })) => {
                response.not_flushed = Some(FlushedPb { actual: actual.map(LogIdPb::from) });
            }
            Err(error) => return Body::rejected(error),
        }
        Body::TransferDone(response)
    }

    /// Returns the index of the committed membership entry if that entry excludes `id`. This is how a removed manager
    /// learns of its removal, since the leader no longer sends it messages.
    fn removed_at_index(&self, id: RaftId) -> Option<u64> {
        let metrics = self.raft.metrics().current();
        let committed = &metrics.committed_membership_config;
        let settled = committed.log_id() == metrics.membership_config.log_id();
        let out = settled && committed.get_node(&id.0).is_none();
        committed.log_id().filter(|_| out).map(|id| id.index)
    }

    pub(crate) fn not_leader_response(&self) -> Body {
        let leader = self.status().leader.filter(|leader| leader.id != self.config.id);
        Body::NotLeader(match leader {
            Some(leader) => NotLeaderPb { id: Some(leader.id.0), addr: leader.addr, node: leader.node },
            None => NotLeaderPb::default(),
        })
    }

    async fn receive_snapshot(
        &self,
        mut frames: impl Stream<Item = Bytes> + Unpin,
        from: &mut RaftId,
    ) -> Result<SnapshotDonePb, String> {
        let broken = "the snapshot stream ended unexpectedly";
        let (sender, begin) = self.decode_frame(frames.next().await.ok_or(broken)?)?;
        *from = sender;
        let Body::SnapshotBegin(begin) = begin else {
            return Err("the first message of a snapshot must contain its metadata".into());
        };
        let vote = Vote::from(begin.vote);
        self.context.revert_guard.admit_leader(vote.leader_id).await.map_err(|error| error.0)?;
        let meta = SnapshotMeta::try_from(begin.meta).map_err(|Malformed(what)| what.to_owned())?;
        let local = |error: std::io::Error| format!("cannot store the snapshot: {error}");

        let snapshots = self.context.snapshots.clone();
        let created = meta.clone();
        let mut writer = blocking(move || snapshots.create(created)).await.map_err(local)?;
        let mut bytes = 0;
        let mut sum = 0;
        loop {
            let (sender, body) = self.decode_frame(frames.next().await.ok_or(broken)?)?;
            if sender != *from {
                return Err("the snapshot's frames come from different managers".into());
            }
            match body {
                Body::SnapshotChunk(chunk) => {
                    bytes += chunk.len() as u64;
                    sum = crc32c::crc32c_append(sum, &chunk);
                    writer = blocking(move || write_chunk(writer, &chunk)).await.map_err(local)?;
                }
                Body::SnapshotEnd(end) if (end.bytes, end.crc32c) == (bytes, sum) => break,
                Body::SnapshotEnd(_) => return Err("snapshot checksum mismatch".into()),
                _ => return Err("unexpected message in a snapshot stream".into()),
            }
            self.context.leader_contact.record_now();
        }
        let file = blocking(move || writer.finish()).await.map_err(local)?;
        check_failpoint("snapshot.received").map_err(local)?;
        let path = file.path.clone();
        let installed = self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: file }).await;
        // Remove the temporary file, which remains if openraft ignored the snapshot or has stopped.
        drop(blocking(move || std::fs::remove_file(path)).await);
        let response = installed.map_err(|error| error.to_string())?;
        Ok(SnapshotDonePb { vote: response.vote.into() })
    }
}

fn write_chunk(mut writer: Writer, chunk: &[u8]) -> std::io::Result<Writer> {
    writer.write_all(chunk)?;
    Ok(writer)
}
