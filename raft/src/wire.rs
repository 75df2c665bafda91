//! The messages between managers: a versioned envelope with sender, receiver and cluster, around one message.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{self, WireType};

use crate::disk::DiskStatus;
use crate::format::{EntryField, EntryPb, LogIdPb, Malformed, SnapshotMetaPb, VotePb};
use crate::types::{Entry, LogId, Types};
use crate::{ClusterEpoch, ClusterTag, RaftId};

type AppendRequest = openraft::raft::AppendEntriesRequest<Types>;
type AppendResult = openraft::raft::StreamAppendResult<Types>;
type VoteRequest = openraft::raft::VoteRequest<Types>;
type VoteResponse = openraft::raft::VoteResponse<Types>;

/// The protocol version. A receiver rejects messages with a newer version.
pub(crate) const VERSION: u32 = 1;

/// Maximum size of a command, chosen so that a frame always fits the limits of transports and peers.
pub const COMMAND_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a frame.
pub const FRAME_BYTES_MAX: usize = COMMAND_BYTES_MAX + (2 << 20);

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Envelope {
    #[prost(uint32, tag = "1")]
    pub(crate) version: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) from: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) to: u64,
    #[prost(oneof = "Body", tags = "5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 24")]
    pub(crate) body: Option<Body>,
    /// The cluster epoch. Managers that predate epochs send 0, which means the first epoch.
    #[prost(uint64, tag = "22")]
    pub(crate) epoch: u64,
    #[prost(message, optional, tag = "23")]
    pub(crate) report: Option<ReportPb>,
}

/// What a manager tells its peer with every message, since 0.3.0.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct ReportPb {
    /// The [position](crate::types::position) on the sender's disk.
    #[prost(message, optional, tag = "1")]
    pub(crate) durable: Option<LogIdPb>,
    /// The furthest position that the sender knows to have been on the receiver's disk.
    #[prost(message, optional, tag = "2")]
    pub(crate) remembered: Option<LogIdPb>,
    #[prost(message, optional, tag = "3")]
    pub(crate) last_log: Option<LogIdPb>,
    /// The election timeout that the sender's own measurements call for.
    #[prost(uint64, tag = "4")]
    pub(crate) needed_timeout_ms: u64,
    /// The election timeout that the sender uses.
    #[prost(uint64, tag = "5")]
    pub(crate) timeout_ms: u64,
    /// Whether the sender gets heartbeats from a leader.
    #[prost(bool, tag = "6")]
    pub(crate) has_leader: bool,
}

/// The manager that sends a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) id: RaftId,
    pub(crate) report: Option<ReportPb>,
}

#[cfg(test)]
fn sender(id: u64) -> Sender {
    Sender { id: RaftId(id), report: None }
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Body {
    #[prost(message, tag = "5")]
    Append(AppendPb),
    #[prost(message, tag = "6")]
    AppendDone(AppendDonePb),
    #[prost(message, tag = "7")]
    Vote(VoteRequestPb),
    #[prost(message, tag = "8")]
    PreVote(VoteRequestPb),
    #[prost(message, tag = "9")]
    VoteDone(VoteDonePb),
    #[prost(message, tag = "10")]
    Transfer(TransferPb),
    #[prost(message, tag = "11")]
    TransferDone(TransferDonePb),
    #[prost(message, tag = "12")]
    ReadIndex(Empty),
    #[prost(message, tag = "13")]
    ReadIndexDone(ReadIndexDonePb),
    #[prost(message, tag = "14")]
    SnapshotBegin(SnapshotBeginPb),
    #[prost(bytes = "bytes", tag = "15")]
    SnapshotChunk(Bytes),
    #[prost(message, tag = "16")]
    SnapshotEnd(SnapshotEndPb),
    #[prost(message, tag = "17")]
    SnapshotDone(SnapshotDonePb),
    #[prost(message, tag = "18")]
    Change(ChangePb),
    #[prost(message, tag = "19")]
    ChangeDone(ChangeDonePb),
    #[prost(message, tag = "20")]
    Refused(RefusedPb),
    #[prost(message, tag = "21")]
    NotLeader(NotLeaderPb),
    /// Both the request and the response.
    #[prost(message, tag = "24")]
    Ping(Empty),
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Empty {}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct AppendPb {
    #[prost(message, required, tag = "1")]
    vote: VotePb,
    #[prost(message, optional, tag = "2")]
    prev: Option<LogIdPb>,
    #[prost(message, optional, tag = "3")]
    committed: Option<LogIdPb>,
    #[prost(message, repeated, tag = "4")]
    entries: Vec<EntryPb>,
    /// The IDs of the followers whose disks are full, which the leader passes on to all managers.
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) full: Vec<u64>,
}

impl TryFrom<AppendPb> for AppendRequest {
    type Error = Malformed;

    fn try_from(append: AppendPb) -> Result<Self, Malformed> {
        let entries: Vec<Entry> =
            append.entries.into_iter().map(EntryPb::into_entry).collect::<Result<_, _>>()?;
        let prev = append.prev.map(LogId::from);
        let mut next = prev.map_or(0, |id| id.index.saturating_add(1));
        for entry in &entries {
            if entry.log_id.index != next {
                return Err(Malformed("non-consecutive entries"));
            }
            next = next.saturating_add(1);
        }
        Ok(AppendRequest {
            vote: append.vote.into(),
            prev_log_id: prev,
            leader_commit: append.committed.map(LogId::from),
            entries,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct AppendDonePb {
    #[prost(message, optional, tag = "1")]
    pub(crate) matched: Option<LogIdPb>,
    #[prost(message, optional, tag = "2")]
    conflict: Option<LogIdPb>,
    #[prost(message, optional, tag = "3")]
    higher: Option<VotePb>,
    /// Whether the follower's disk is full.
    #[prost(bool, tag = "4")]
    full: bool,
    #[prost(uint64, tag = "5")]
    waiting_us: u64,
    #[prost(uint64, tag = "6")]
    median_us: u64,
}

impl AppendDonePb {
    pub(crate) fn new(result: AppendResult, disk: DiskStatus) -> Self {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        Self {
            full: disk.full,
            waiting_us: micros(disk.current_sync),
            median_us: micros(disk.median_sync),
            ..result.into()
        }
    }

    pub(crate) fn disk(&self) -> DiskStatus {
        DiskStatus {
            full: self.full,
            current_sync: Duration::from_micros(self.waiting_us),
            median_sync: Duration::from_micros(self.median_us),
        }
    }
}

impl From<AppendResult> for AppendDonePb {
    fn from(result: AppendResult) -> Self {
        use openraft::raft::StreamAppendError::{Conflict, HigherVote};
        let mut message = Self::default();
        match result {
            Ok(matched) => message.matched = matched.map(LogIdPb::from),
            Err(Conflict(id)) => message.conflict = Some(id.into()),
            Err(HigherVote(vote)) => message.higher = Some(vote.into()),
        }
        message
    }
}

impl From<AppendDonePb> for AppendResult {
    fn from(message: AppendDonePb) -> Self {
        use openraft::raft::StreamAppendError::{Conflict, HigherVote};
        match (message.higher, message.conflict) {
            (Some(vote), _) => Err(HigherVote(vote.into())),
            (None, Some(id)) => Err(Conflict(id.into())),
            (None, None) => Ok(message.matched.map(LogId::from)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct VoteRequestPb {
    #[prost(message, required, tag = "1")]
    vote: VotePb,
    #[prost(message, optional, tag = "2")]
    last: Option<LogIdPb>,
    #[prost(bool, tag = "3")]
    transfer: bool,
}

impl From<VoteRequest> for VoteRequestPb {
    fn from(request: VoteRequest) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(LogIdPb::from),
            transfer: request.leadership_transfer,
        }
    }
}

impl From<VoteRequestPb> for VoteRequest {
    fn from(vote_request: VoteRequestPb) -> Self {
        let mut request = VoteRequest::new(vote_request.vote.into(), vote_request.last.map(LogId::from));
        request.leadership_transfer = vote_request.transfer;
        request
    }
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct VoteDonePb {
    #[prost(message, required, tag = "1")]
    vote: VotePb,
    #[prost(bool, tag = "2")]
    granted: bool,
    #[prost(message, optional, tag = "3")]
    last: Option<LogIdPb>,
    /// The index of the committed membership entry, if that entry excludes the candidate. This tells the candidate that
    /// it was removed.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) removed_by: Option<u64>,
}

impl VoteDonePb {
    pub(crate) fn new(response: VoteResponse, removed_by: Option<u64>) -> Self {
        Self {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(LogIdPb::from),
            removed_by,
        }
    }
}

impl From<VoteDonePb> for VoteResponse {
    fn from(message: VoteDonePb) -> Self {
        VoteResponse {
            vote: message.vote.into(),
            vote_granted: message.granted,
            last_log_id: message.last.map(LogId::from),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct TransferPb {
    #[prost(message, required, tag = "1")]
    pub(crate) from: VotePb,
    #[prost(uint64, tag = "2")]
    pub(crate) to: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) last: Option<LogIdPb>,
}

/// The response to a leadership transfer. One of the fields is set if the transfer was declined.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct TransferDonePb {
    #[prost(message, optional, tag = "1")]
    pub(crate) vote_changed: Option<VotePb>,
    #[prost(message, optional, tag = "2")]
    pub(crate) not_flushed: Option<FlushedPb>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct FlushedPb {
    #[prost(message, optional, tag = "1")]
    pub(crate) actual: Option<LogIdPb>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct ReadIndexDonePb {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct SnapshotBeginPb {
    #[prost(message, required, tag = "1")]
    pub(crate) vote: VotePb,
    #[prost(message, required, tag = "2")]
    pub(crate) meta: SnapshotMetaPb,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct SnapshotEndPb {
    #[prost(uint64, tag = "1")]
    pub(crate) bytes: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) crc32c: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct SnapshotDonePb {
    #[prost(message, required, tag = "1")]
    pub(crate) vote: VotePb,
}

/// A change of membership that is forwarded to the leader.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ChangePb {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) addr: String,
    #[prost(string, tag = "3")]
    pub(crate) node: String,
    #[prost(uint32, tag = "4")]
    pub(crate) action: u32,
    #[prost(uint64, tag = "5")]
    pub(crate) within_ms: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ChangeDonePb {
    #[prost(uint32, tag = "1")]
    pub(crate) error: u32,
    #[prost(string, tag = "2")]
    pub(crate) detail: String,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RefusedPb {
    #[prost(string, tag = "1")]
    pub(crate) reason: String,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct NotLeaderPb {
    #[prost(uint64, optional, tag = "1")]
    pub(crate) id: Option<u64>,
    #[prost(string, tag = "2")]
    pub(crate) addr: String,
    #[prost(string, tag = "3")]
    pub(crate) node: String,
}

impl Body {
    pub(crate) fn rejected(reason: impl std::fmt::Display) -> Self {
        Body::Refused(RefusedPb { reason: reason.to_string() })
    }
}

/// The cluster and epoch to which a message must belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterIdentity {
    pub(crate) cluster: ClusterTag,
    pub(crate) epoch: ClusterEpoch,
}

/// The error for a message that was not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectedMessage {
    pub(crate) message: String,
    /// The sender's cluster epoch, if it is later than ours.
    pub(crate) newer_epoch: Option<ClusterEpoch>,
}

impl From<String> for RejectedMessage {
    fn from(message: String) -> Self {
        Self { message, newer_epoch: None }
    }
}

impl From<&str> for RejectedMessage {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

pub(crate) fn encode_envelope(identity: ClusterIdentity, from: Sender, to: RaftId, body: Body) -> Bytes {
    let envelope = Envelope {
        version: VERSION,
        cluster: identity.cluster.0,
        from: from.id.0,
        report: from.report,
        to: to.0,
        body: Some(body),
        epoch: identity.epoch.0,
    };
    envelope.encode_to_vec().into()
}

const APPEND_TAG: u32 = 5;
const ENTRIES_TAG: u32 = 4;

/// Like [`encode_envelope`], for an append request, whose entries are encoded without a copy.
pub(crate) fn encode_append(
    identity: ClusterIdentity,
    from: Sender,
    to: RaftId,
    request: &AppendRequest,
    full: Vec<u64>,
) -> Bytes {
    let head = AppendPb {
        vote: request.vote.into(),
        prev: request.prev_log_id.map(LogIdPb::from),
        committed: request.leader_commit.map(LogIdPb::from),
        entries: Vec::new(),
        full,
    };
    let envelope = Envelope {
        version: VERSION,
        cluster: identity.cluster.0,
        from: from.id.0,
        report: from.report,
        to: to.0,
        body: None,
        epoch: identity.epoch.0,
    };
    let entries: Vec<EntryField<'_>> = request.entries.iter().map(EntryField::new).collect();
    let len = head.encoded_len() + entries.iter().map(|entry| entry.encoded_len(ENTRIES_TAG)).sum::<usize>();
    let overhead = encoding::key_len(APPEND_TAG) + encoding::encoded_len_varint(len as u64);
    // Append the body after the envelope's other fields, and the entries last; protobuf allows fields in any order.
    let mut frame = Vec::with_capacity(envelope.encoded_len() + overhead + len);
    envelope.encode_raw(&mut frame);
    encoding::encode_key(APPEND_TAG, WireType::LengthDelimited, &mut frame);
    encoding::encode_varint(len as u64, &mut frame);
    head.encode_raw(&mut frame);
    for entry in entries {
        entry.encode(ENTRIES_TAG, &mut frame);
    }
    frame.into()
}

/// Decodes and validates the envelope of a message addressed to `local_id`, and returns the sender and the body.
pub(crate) fn open(
    identity: ClusterIdentity,
    local_id: RaftId,
    frame: Bytes,
) -> Result<(Sender, Body), RejectedMessage> {
    if frame.len() > FRAME_BYTES_MAX {
        return Err(
            format!("the frame is too large: {} bytes (maximum {FRAME_BYTES_MAX})", frame.len()).into()
        );
    }
    let envelope = Envelope::decode(frame).map_err(|error| Malformed::from(error).to_string())?;
    if envelope.version != VERSION {
        return Err(format!(
            "the message uses protocol version {}, but this manager uses {VERSION}; upgrade the older manager",
            envelope.version
        )
        .into());
    }
    if envelope.cluster != identity.cluster.0 {
        let theirs = ClusterTag(envelope.cluster);
        return Err(format!(
            "the message is from cluster {theirs}, but this is cluster {}",
            identity.cluster
        )
        .into());
    }
    let theirs = ClusterEpoch(envelope.epoch.max(ClusterEpoch::FIRST.0));
    if theirs != identity.epoch {
        return Err(epoch_mismatch(identity.epoch, theirs));
    }
    if envelope.to != local_id.0 {
        return Err(format!(
            "the message is meant for manager {}, but this is manager {local_id}",
            RaftId(envelope.to)
        )
        .into());
    }
    if envelope.from == local_id.0 {
        return Err(
            format!("manager {local_id} is talking to itself; check the addresses of the managers").into()
        );
    }
    let body = envelope.body.ok_or("unknown message type")?;
    Ok((Sender { id: RaftId(envelope.from), report: envelope.report }, body))
}

/// Converts a message to openraft's types and discards the result, so that tests and fuzzers exercise the conversions.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn convert_to_openraft(body: Body) {
    use crate::types::{SnapshotMeta, Vote};
    match body {
        Body::Append(append) => drop(AppendRequest::try_from(append)),
        Body::AppendDone(done) => {
            let _ = done.disk();
            drop(AppendResult::from(done));
        }
        Body::Vote(vote_request) | Body::PreVote(vote_request) => drop(VoteRequest::from(vote_request)),
        Body::VoteDone(done) => drop(VoteResponse::from(done)),
        Body::Transfer(transfer) => drop((Vote::from(transfer.from), transfer.last.map(LogId::from))),
        Body::SnapshotBegin(begin) => drop((Vote::from(begin.vote), SnapshotMeta::try_from(begin.meta))),
        _ => {}
    }
}

fn epoch_mismatch(ours: ClusterEpoch, theirs: ClusterEpoch) -> RejectedMessage {
    let newer = ours.precedes(theirs).then_some(theirs);
    let message = match (newer, theirs.precedes(ours)) {
        (Some(_), _) => {
            format!("this manager belongs to cluster epoch {ours}, but the current epoch is {theirs}")
        }
        (None, true) => {
            format!("the message belongs to cluster epoch {theirs}, but the current epoch is {ours}")
        }
        (None, false) => format!(
            "two clusters were force-created from the same cluster, both with epoch {ours}; abandon one of them"
        ),
    };
    RejectedMessage { message, newer_epoch: newer }
}

#[cfg(test)]
mod forms;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::Vote;

    #[test]
    fn a_message_for_another_recipient_is_rejected() {
        let body = || Body::ReadIndex(Empty {});
        let identity = |cluster| ClusterIdentity { cluster: ClusterTag(cluster), epoch: ClusterEpoch::FIRST };
        let frame = encode_envelope(identity(1), sender(2), RaftId(3), body());
        assert_eq!(open(identity(1), RaftId(3), frame.clone()), Ok((sender(2), body())));
        assert!(open(identity(9), RaftId(3), frame.clone()).unwrap_err().message.contains("cluster"));
        assert!(open(identity(1), RaftId(4), frame).unwrap_err().message.contains("meant for"));
        let mirror = encode_envelope(identity(1), sender(3), RaftId(3), body());
        assert!(open(identity(1), RaftId(3), mirror).unwrap_err().message.contains("itself"));
    }

    #[test]
    fn a_message_from_another_epoch_is_rejected_and_a_later_epoch_supersedes_ours() {
        let identity = |epoch| ClusterIdentity { cluster: ClusterTag(1), epoch };
        let first = ClusterEpoch::FIRST;
        let second = ClusterEpoch::FIRST.next(7);
        let sealed = |of| encode_envelope(identity(of), sender(2), RaftId(3), Body::ReadIndex(Empty {}));
        let receive = |of, by| open(identity(by), RaftId(3), sealed(of)).map_err(|unfit| unfit.newer_epoch);
        assert!(receive(second, second).is_ok());
        assert_eq!(receive(second, first), Err(Some(second)));
        assert_eq!(receive(first, second), Err(None));
        // Two epochs were started from the same one, so neither supersedes the other.
        assert_eq!(receive(first.next(8), second), Err(None));
        assert_eq!(receive(second.next(0), first.next(8)), Err(Some(second.next(0))));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            crate::fuzz::frame(&bytes);
        }
    }

    #[test]
    fn appended_entries_arrive_unchanged() {
        let identity = ClusterIdentity { cluster: ClusterTag(7), epoch: ClusterEpoch::FIRST };
        let vote: Vote = Vote::new_committed(4, 1);
        let id = |index| LogId { leader_id: vote.leader_id, index };
        let command = |byte| crate::types::Payload::Normal(crate::types::Command(vec![byte; 200].into()));
        let sent = |entries| AppendRequest { vote, prev_log_id: Some(id(8)), leader_commit: None, entries };
        let entries = vec![
            Entry { log_id: id(9), payload: command(1) },
            Entry { log_id: id(10), payload: crate::types::Payload::Blank },
        ];
        for entries in [Vec::new(), entries] {
            let request = sent(entries.clone());
            let frame = encode_append(identity, sender(1), RaftId(2), &request, vec![3, 400]);
            let (from, body) = open(identity, RaftId(2), frame).unwrap();
            let Body::Append(append) = body else { panic!("{body:?}") };
            assert_eq!((from, &append.full[..]), (sender(1), &[3, 400][..]));
            let got = AppendRequest::try_from(append).unwrap();
            assert_eq!((got.vote, got.prev_log_id, got.entries), (vote, Some(id(8)), entries));
        }
    }

    #[test]
    fn entries_with_a_hole_are_rejected() {
        let vote: Vote = Vote::new_committed(1, 1);
        let entry = |index| {
            EntryPb::from(&Entry {
                log_id: LogId { leader_id: vote.leader_id, index },
                payload: crate::types::Payload::Blank,
            })
        };
        let append =
            |entries| AppendPb { vote: vote.into(), prev: None, committed: None, entries, full: Vec::new() };
        assert!(AppendRequest::try_from(append(vec![entry(0), entry(1)])).is_ok());
        assert!(AppendRequest::try_from(append(vec![entry(0), entry(2)])).is_err());
        assert!(AppendRequest::try_from(append(vec![entry(1)])).is_err());
    }
}
