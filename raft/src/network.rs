//! Outgoing messages: encodes openraft's requests as frames and passes them to a [`crate::Transport`].
//!
//! All errors are reported to openraft as an unreachable peer, so that it waits before the next attempt.
//! Every exchange has an inactivity timeout.

use std::cell::RefCell;
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{
    Backoff, NetAppend, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::Member;
use crate::format::LogIdPb;
use crate::match_index_probe::{self, MatchIndexProbe};
use crate::peer_context::PeerContext;
use crate::storage::is_simulated;
use crate::storage::snapshot::{CHUNK_BYTES, SnapshotFile, Snapshots};
use crate::transport::{Frames, ResponseStream, Unreachable};
use crate::types::{Contact, LogId, Types, Vote};
use crate::wire::{Body, SnapshotBeginPb, SnapshotEndPb, TransferPb};

fn unexpected_response(from: &Member) -> Unreachable {
    Unreachable(format!("unexpected response from {from}"))
}

type Rpc<T> = Result<T, RPCError<Types>>;

fn rpc_error(error: Unreachable) -> RPCError<Types> {
    RPCError::Unreachable(openraft::errors::Unreachable::from_string(error))
}

/// Creates a [`Client`] for each peer with which openraft exchanges messages.
pub(crate) struct Network(pub(crate) Arc<PeerContext>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, contact: &Contact) -> Client {
        Client::new(self.0.clone(), Member::new(target, contact), true)
    }

    async fn new_heartbeat_client(&mut self, target: u64, contact: &Contact) -> Client {
        // A heartbeat is a single message, for which a stream is not worthwhile.
        Client::new(self.0.clone(), Member::new(target, contact), false)
    }
}

/// Exchanges messages with one peer.
pub(crate) struct Client {
    context: Arc<PeerContext>,
    to: Member,
    uses_streams: bool,
    match_probe: MatchIndexProbe,
}

impl Client {
    fn new(context: Arc<PeerContext>, to: Member, uses_streams: bool) -> Self {
        let search = MatchIndexProbe::new(context.snapshots_sent.load(Ordering::Relaxed));
        Self { context, to, uses_streams, match_probe: search }
    }

    /// openraft's time limit for a request, in real time.
    fn deadline(&self, option: &RPCOption) -> Duration {
        self.context.timing.clock.to_real(option.hard_ttl())
    }

    /// Updates the peer's address: openraft keeps a client for as long as the peer is a member.
    fn refresh_peer_address(&mut self) {
        let members = self.context.members.lock().expect("nothing panics while it holds this lock");
        if let Some(present) = members.get(&self.to.id) {
            self.to.clone_from(present);
        }
    }
}

impl NetBackoff<Types> for Client {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetAppend<Types> for Client {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Rpc<AppendEntriesResponse<Types>> {
        self.refresh_peer_address();
        let body = self.context.encode_append(self.to.id, &request);
        match self.context.exchange(&self.to, body, self.deadline(&option)).await.map_err(rpc_error)? {
            Body::AppendDone(done) => Ok(match StreamAppendResult::<Types>::from(done) {
                Ok(matched) => AppendEntriesResponse::PartialSuccess(matched),
                Err(StreamAppendError::Conflict(_)) => AppendEntriesResponse::Conflict,
                Err(StreamAppendError::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote),
            }),
            _ => Err(rpc_error(unexpected_response(&self.to))),
        }
    }
}

impl NetStreamAppend<Types> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if !self.uses_streams {
            return stream_append_sequential(self, input, option);
        }
        self.refresh_peer_address();
        // openraft reads the time when the transport's task takes a request.
        let input = self.context.timing.clock.scope_stream(input);
        Box::pin(async move {
            // Take the first request before connecting, because that is when openraft applies its backoff. Otherwise
            // an unreachable manager would be redialed in a tight loop.
            let mut input = input.peekable();
            let first = Pin::new(&mut input).peek().await;
            let sent = self.context.snapshots_sent.load(Ordering::Relaxed);
            if let Some(probe) =
                first.and_then(|first| self.match_probe.probe(first, &self.context.log, sent))
            {
                let response = self.append_entries(probe, option).await?;
                if let Some(found) = self.match_probe.handle_response(response) {
                    return Ok(
                        Box::pin(futures_util::stream::once(async { Ok(Err(found)) })) as BoxStream<'s, _>
                    );
                }
            }
            let outstanding = Arc::new(AtomicU64::new(0));
            let frames = {
                let context = self.context.clone();
                let to = self.to.id;
                let outstanding = outstanding.clone();
                let known_match = self.match_probe.known_match;
                input.map(move |request| {
                    outstanding.fetch_add(1, Ordering::Relaxed);
                    context.encode_append(to, &match_index_probe::trim_matched_entries(request, known_match))
                })
            };
            let max_wait = self.context.append_timeout;
            let responses = timeout(max_wait, self.context.transport.append(&self.to, Box::pin(frames)))
                .await
                .map_err(|_| {
                    rpc_error(Unreachable(format!("timed out opening an append stream to {}", self.to)))
                })?
                .map_err(rpc_error)?;
            let state = Some((responses, outstanding));
            let context = &*self.context;
            let from = &self.to;
            let matched = &self.match_probe.matched;
            let results = futures_util::stream::unfold(state, move |state| async move {
                let (mut responses, outstanding) = state?;
                let response = next_response(&mut responses, &outstanding, max_wait, from).await?;
                let result = response.and_then(|frame| match context.decode_response(from, frame)? {
                    Body::AppendDone(done) => Ok(StreamAppendResult::<Types>::from(done)),
                    _ => Err(unexpected_response(from)),
                });
                outstanding.fetch_sub(1, Ordering::Relaxed);
                if let Ok(Ok(upto)) = &result {
                    matched.fetch_max(upto.map_or(0, |id| id.index), Ordering::Relaxed);
                }
                let state = result.is_ok().then_some((responses, outstanding));
                Some((result.map_err(rpc_error), state))
            });
            Ok(Box::pin(results) as BoxStream<'s, _>)
        })
    }
}

/// The next response, or an error if one has been outstanding for longer than `max_wait`.
async fn next_response(
    responses: &mut ResponseStream,
    outstanding: &AtomicU64,
    max_wait: Duration,
    from: &Member,
) -> Option<Result<Bytes, Unreachable>> {
    loop {
        let is_outstanding = outstanding.load(Ordering::Relaxed) > 0;
        match timeout(max_wait, responses.next()).await {
            Ok(response) => return response,
            Err(_) if is_outstanding => {
                return Some(Err(Unreachable(format!("no response from {from} for {max_wait:?}"))));
            }
            Err(_) => {}
        }
    }
}

impl Client {
    async fn request_vote(&self, body: Body, option: &RPCOption) -> Rpc<VoteResponse<Types>> {
        match self.context.send_request(&self.to, body, self.deadline(option)).await.map_err(rpc_error)? {
            Body::VoteDone(done) => {
                if let Some(index) = done.removed_by {
                    self.context.removed_by.fetch_max(index, Ordering::Relaxed);
                }
                Ok(done.into())
            }
            _ => Err(rpc_error(unexpected_response(&self.to))),
        }
    }
}

#[cfg(feature = "sim")]
impl Client {
    /// Fault injection: makes a candidate count its own vote twice, in place of the first peer's vote.
    fn inject_double_vote(&self, request: &VoteRequest<Types>) -> Option<VoteResponse<Types>> {
        let first = if self.context.local_id.0 == 1 { 2 } else { 1 };
        let votes_twice = self.context.injected_faults.vote_twice && self.to.id.0 == first;
        votes_twice.then_some(VoteResponse {
            vote: request.vote,
            vote_granted: true,
            last_log_id: request.last_log_id,
        })
    }
}

impl NetVote<Types> for Client {
    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Rpc<VoteResponse<Types>> {
        #[cfg(feature = "sim")]
        if let Some(granted) = self.inject_double_vote(&request) {
            return Ok(granted);
        }
        self.context.revert_guard.admit_candidate(request.last_log_id).await.map_err(rpc_error)?;
        self.request_vote(Body::Vote(request.into()), &option).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Rpc<VoteResponse<Types>> {
        #[cfg(feature = "sim")]
        if let Some(granted) = self.inject_double_vote(&request) {
            return Ok(granted);
        }
        self.context.revert_guard.admit_candidate(request.last_log_id).await.map_err(rpc_error)?;
        self.request_vote(Body::PreVote(request.into()), &option).await
    }
}

impl NetTransferLeader<Types> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<Types>> {
        self.refresh_peer_address();
        let body = Body::Transfer(TransferPb {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(LogIdPb::from),
        });
        match self.context.send_request(&self.to, body, self.deadline(&option)).await.map_err(rpc_error)? {
            Body::TransferDone(done) => Ok(match (done.vote_changed, done.not_flushed) {
                (Some(actual), _) => Err(TransferLeaderError::VoteChanged {
                    expected: *request.from_leader(),
                    actual: actual.into(),
                }),
                (None, Some(flushed)) => Err(TransferLeaderError::LogNotFlushed {
                    expected: request.last_log_id().copied(),
                    actual: flushed.actual.map(LogId::from),
                }),
                (None, None) => Ok(()),
            }),
            _ => Err(rpc_error(unexpected_response(&self.to))),
        }
    }
}

impl NetSnapshot<Types> for Client {
    type SnapshotData = SnapshotFile;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.refresh_peer_address();
        self.context.snapshots_sent.fetch_add(1, Ordering::Relaxed);
        let progress = Arc::new(AtomicU64::new(0));
        let (frames, reader) = self.snapshot_frames(vote, snapshot.snapshot, progress.clone());
        let sending = self.context.transport.snapshot(&self.to, frames);
        let sent = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = with_progress_timeout(sending, &progress, self.context.snapshot_timeout) => sent,
        };
        let result = sent.and_then(|frame| match self.context.decode_response(&self.to, frame)? {
            Body::SnapshotDone(done) => Ok(SnapshotResponse::new(done.vote.into())),
            _ => Err(unexpected_response(&self.to)),
        });
        result.map_err(|error| {
            if reader.load(Ordering::Relaxed) {
                tracing::error!(to = %self.to, "a snapshot could not be read and was not sent");
            }
            StreamingError::Unreachable(openraft::errors::Unreachable::from_string(error))
        })
    }
}

impl Client {
    /// Returns a stream that reads the snapshot's frames as they are sent, and a flag that is set if reading fails.
    fn snapshot_frames(
        &self,
        vote: Vote,
        file: SnapshotFile,
        progress: Arc<AtomicU64>,
    ) -> (Frames, Arc<AtomicBool>) {
        let failed = Arc::new(AtomicBool::new(false));
        let (frames, out) = mpsc::channel(2);
        let context = self.context.clone();
        let to = self.to.id;
        let unread = failed.clone();
        let read = move |send: &dyn Fn(Bytes) -> bool| {
            let send = |body| send(context.encode(to, body));
            if let Err(error) = read_snapshot(&context.snapshots, &file, vote, send) {
                tracing::error!(file = %file.path.display(), %error, "cannot read a snapshot");
                unread.store(true, Ordering::Relaxed);
            }
        };
        if is_simulated() {
            // The simulation is single-threaded and its snapshots are small, so read all frames up front.
            let all = RefCell::new(Vec::new());
            read(&|frame| {
                all.borrow_mut().push(frame);
                true
            });
            let frames = futures_util::stream::iter(all.into_inner());
            return (
                Box::pin(frames.inspect(move |_| {
                    progress.fetch_add(1, Ordering::Relaxed);
                })),
                failed,
            );
        }
        tokio::task::spawn_blocking(move || read(&|frame| frames.blocking_send(frame).is_ok()));
        let frames = futures_util::stream::unfold(out, move |mut out| {
            let progress = progress.clone();
            async move {
                let frame = out.recv().await?;
                progress.fetch_add(1, Ordering::Relaxed);
                Some((frame, out))
            }
        });
        (Box::pin(frames), failed)
    }
}

/// Reads a snapshot and sends it in frames. After an error the last frame is missing, so the receiver rejects
/// the snapshot.
fn read_snapshot(
    snapshots: &Snapshots,
    file: &SnapshotFile,
    vote: Vote,
    send: impl Fn(Body) -> bool,
) -> std::io::Result<()> {
    let mut reader = snapshots.read(file)?;
    let begin = SnapshotBeginPb { vote: vote.into(), meta: (&reader.meta).into() };
    if !send(Body::SnapshotBegin(begin)) {
        return Ok(());
    }
    let mut end = SnapshotEndPb { bytes: 0, crc32c: 0 };
    loop {
        let mut chunk = BytesMut::zeroed(CHUNK_BYTES);
        let mut len = 0;
        while len < chunk.len() {
            match reader.read(&mut chunk[len..])? {
                0 => break,
                read => len += read,
            }
        }
        chunk.truncate(len);
        if len == 0 {
            send(Body::SnapshotEnd(end));
            return Ok(());
        }
        end.bytes += len as u64;
        end.crc32c = crc32c::crc32c_append(end.crc32c, &chunk);
        if !send(Body::SnapshotChunk(chunk.freeze())) {
            return Ok(());
        }
    }
}

/// Awaits a snapshot transfer, and fails if the `progress` counter does not advance for `max_wait`.
async fn with_progress_timeout<T>(
    sending: impl Future<Output = Result<T, Unreachable>>,
    progress: &AtomicU64,
    max_wait: Duration,
) -> Result<T, Unreachable> {
    let mut sending = std::pin::pin!(sending);
    let mut before = progress.load(Ordering::Relaxed);
    let mut since = Instant::now();
    loop {
        if let Ok(sent) = timeout(max_wait / 4, &mut sending).await {
            return sent;
        }
        let now = progress.load(Ordering::Relaxed);
        if now != before {
            before = now;
            since = Instant::now();
        } else if since.elapsed() > max_wait {
            return Err(Unreachable(format!("a snapshot made no progress for {max_wait:?}")));
        }
    }
}
