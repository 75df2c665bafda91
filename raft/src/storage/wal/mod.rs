//! The write-ahead log: stores votes, entries and bookkeeping in order, and reports when they are durable.
//!
//! A single writer thread batches queued records, with one `fdatasync` per batch. Segments are zero-filled in advance,
//! so a sync need not wait for the file system's journal, and a record write never hits a full disk. When preallocating
//! the next segment fails, a whole segment is still available; once that is used up, the writer and its callers wait
//! for space.
//!
//! A segment is a header of [`HEADER_BYTES`] and then frames: magic, length of the body, number of the frame,
//! the length of the segment that was durable when the frame was written, checksum, and the sealed body. The
//! first frame contains the state at that point, so older segments can be deleted whole.
//!
//! **Invariant:** a frame was synced if a later frame records a durable length beyond it. If a synced frame is
//! unreadable, the file is corrupt and must not be used. Any other unreadable frame is a torn write from a crash: it
//! was never acknowledged, and is truncated.

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod recover;
mod rekey;
mod segment;
#[cfg(feature = "sim")]
mod simulated;
mod spares;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use self::recover::{ClosedSegment, recover};
use self::segment::{
    Body, FRAME_HEADER_BYTES, ForcedEpoch, HEADER_BYTES, Header, Kind, MaybeLogId, Record, Segment, State,
    segment_path,
};
use self::spares::{SPARE_FILE, SpareSegments};
use super::Identity;
use super::medium::{SegmentFile, StorageBackend};
use super::seal::{MasterKey, TAG_BYTES, random_bytes, sync_dir};
use crate::failpoint::check_failpoint;
use crate::format::{EntryField, LogIdPb, VotePb};
use crate::types::{Entry, LogId, Payload, Types, Vote};
use crate::{ClusterEpoch, OpenError};

pub(crate) use self::recover::RecoveredLog;
pub(super) use self::rekey::stage_rekeyed;
pub(crate) use self::segment::segment_numbers;

/// Maximum number of bytes gathered for one write.
const BATCH_BYTES: usize = 4 << 20;

/// How to notify the caller once a WAL operation is durable or has failed.
pub(crate) enum Completion {
    Flushed(IOFlushed<Types>),
    Notify(oneshot::Sender<io::Result<()>>),
}

impl Completion {
    fn complete(self, result: io::Result<()>) {
        match self {
            Completion::Flushed(flushed) => flushed.io_completed(result),
            Completion::Notify(sender) => drop(sender.send(result)),
        }
    }
}

/// An operation on the log.
pub(crate) enum Op {
    Append {
        entries: Vec<Entry>,
        done: Completion,
    },
    Vote {
        vote: Vote,
        done: Completion,
    },
    /// Stores the commit index for a faster restart; not synced.
    Committed(Option<LogId>),
    /// Removes the entries after `after`.
    Truncate {
        after: Option<LogId>,
        done: Completion,
    },
    /// Removes the entries up to and including `upto`, which a durable snapshot covers.
    Purge {
        upto: LogId,
        done: Completion,
    },
    /// Starts a new cluster epoch: its number, a vote for this manager, and the entry that makes
    /// it the only member.
    Force {
        epoch: ClusterEpoch,
        vote: Vote,
        entry: Entry,
        done: Completion,
    },
    /// The last operation: syncs, marks the end and closes the files.
    Close,
}

/// The handle to the writer thread.
pub(crate) struct Wal {
    ops: Sender<Op>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// Set on shutdown, so that the writer stops waiting for disk space.
    closing: Arc<AtomicBool>,
    /// The simulated writer, which replaces the thread.
    #[cfg(feature = "sim")]
    simulated: Option<simulated::SimulatedWriter>,
    #[cfg(test)]
    pub(crate) fail_sync: Arc<std::sync::atomic::AtomicBool>,
}

impl Wal {
    /// Reads the log in `dir`, and continues it in a new segment. A new log gets the given cluster epoch.
    pub(crate) fn open(
        dir: &Path,
        identity: Identity,
        key: Arc<MasterKey>,
        segment_bytes: u64,
        epoch: ClusterEpoch,
        backend: &StorageBackend,
    ) -> Result<(Self, RecoveredLog), OpenError> {
        let (mut recovered, old) = recover(dir, identity, &key)?;
        if old.is_empty() {
            recovered.epoch = epoch;
        }

        let spares = SpareSegments::new(dir, segment_bytes, backend.gauge.clone())
            .map_err(|error| OpenError::io(dir, error))?;
        let closing = spares.closing();
        let mut writer = Writer {
            dir: dir.to_owned(),
            identity,
            key,
            segment_bytes,
            backend: backend.clone(),
            spares,
            closed_segments: old,
            state: State {
                vote: recovered.vote.map(VotePb::from),
                committed: recovered.committed.map(LogIdPb::from),
                purged: recovered.purged.map(LogIdPb::from),
                last: recovered.last.map(LogIdPb::from),
                next: recovered.next,
                epoch: recovered.epoch.0,
            },
            segment: None,
            buffer: Vec::with_capacity(64 << 10),
            waiting: Vec::new(),
            dirty: false,
            failed: None,
            #[cfg(test)]
            fail_sync: Arc::default(),
        };
        #[cfg(test)]
        let fail_sync = writer.fail_sync.clone();
        writer.start_next_segment().map_err(|error| OpenError::io(dir, error))?;

        let (ops, queue) = channel();
        #[cfg(feature = "sim")]
        if let Some(disk) = backend.sim.disk.clone() {
            let simulated = simulated::SimulatedWriter::start(writer, disk, backend.sim.clone());
            let wal = Self {
                ops,
                thread: Mutex::new(None),
                closing,
                simulated: Some(simulated),
                #[cfg(test)]
                fail_sync,
            };
            return Ok((wal, recovered));
        }
        let thread = std::thread::Builder::new()
            .name("raft-wal".into())
            .spawn(move || writer.run(&queue))
            .map_err(|error| OpenError::io(dir, error))?;
        let wal = Self {
            ops,
            thread: Mutex::new(Some(thread)),
            closing,
            #[cfg(feature = "sim")]
            simulated: None,
            #[cfg(test)]
            fail_sync,
        };
        Ok((wal, recovered))
    }

    /// Queues an operation. If the writer has stopped, the operation fails at once.
    pub(crate) fn push(&self, op: Op) {
        #[cfg(feature = "sim")]
        if let Some(simulated) = &self.simulated {
            return simulated.push(op);
        }
        if let Err(unsent) = self.ops.send(op) {
            reject(unsent.0, closed_error);
        }
    }

    /// Writes everything that is queued and stops the thread. Blocks until the writes have completed.
    pub(crate) fn close(&self) {
        #[cfg(feature = "sim")]
        if let Some(simulated) = &self.simulated {
            return simulated.close();
        }
        let thread = self.thread.lock().expect("nothing panics while it holds this lock").take();
        if let Some(thread) = thread {
            self.closing.store(true, Ordering::Relaxed);
            drop(self.ops.send(Op::Close));
            if thread.join().is_err() {
                tracing::error!("the log's writer panicked");
            }
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.close();
    }
}

fn closed_error() -> io::Error {
    io::Error::other("the log is closed")
}

fn reject(op: Op, error: impl Fn() -> io::Error) {
    match op {
        Op::Append { done, .. }
        | Op::Vote { done, .. }
        | Op::Truncate { done, .. }
        | Op::Force { done, .. }
        | Op::Purge { done, .. } => done.complete(Err(error())),
        Op::Committed(_) | Op::Close => {}
    }
}

struct Writer {
    dir: PathBuf,
    identity: Identity,
    key: Arc<MasterKey>,
    segment_bytes: u64,
    backend: StorageBackend,
    spares: SpareSegments,
    closed_segments: VecDeque<ClosedSegment>,
    state: State,
    segment: Option<Segment>,
    /// Encrypted frames that have not been written to the segment yet.
    buffer: Vec<u8>,
    waiting: Vec<Completion>,
    /// Whether data in the buffer or the file must be synced before its callers are notified.
    dirty: bool,
    failed: Option<String>,
    #[cfg(test)]
    fail_sync: Arc<std::sync::atomic::AtomicBool>,
}

impl Writer {
    fn run(mut self, queue: &Receiver<Op>) {
        while let Ok(first) = queue.recv() {
            let mut next = Some(first);
            let mut closing = false;
            while let Some(op) = next.take() {
                if matches!(op, Op::Close) {
                    closing = true;
                    break;
                }
                self.handle_op(op);
                if self.buffer.len() < BATCH_BYTES {
                    next = queue.try_recv().ok();
                }
            }
            let flushed = self.flush();
            self.record_result(flushed);
            if closing {
                break;
            }
        }
        self.finish();
        drop(self.spares);
        while let Ok(op) = queue.try_recv() {
            reject(op, closed_error);
        }
    }

    fn handle_op(&mut self, op: Op) {
        if let Some(reason) = &self.failed {
            return reject(op, || io::Error::other(reason.clone()));
        }
        // Register the completion only after buffering the records, because buffering can trigger a flush.
        let (done, result) = match op {
            Op::Append { entries, done } => (Some(done), self.append(&entries)),
            Op::Vote { vote, done } => {
                let written = check_failpoint("log.vote")
                    .and_then(|()| self.buffer_record(Kind::Vote(vote.into())))
                    .and_then(|()| check_failpoint("log.voted"));
                self.state.vote = Some(vote.into());
                (Some(done), written)
            }
            Op::Committed(id) => {
                let id = id.map(LogIdPb::from);
                let written = self
                    .buffer_record(Kind::Committed(MaybeLogId { id }))
                    .and_then(|()| check_failpoint("log.committed"));
                self.state.committed = id;
                (None, written)
            }
            Op::Truncate { after, done } => {
                let written = check_failpoint("log.truncate")
                    .and_then(|()| {
                        self.buffer_record(Kind::Truncate(MaybeLogId { id: after.map(LogIdPb::from) }))
                    })
                    .and_then(|()| check_failpoint("log.truncated"));
                self.state.next = after.map_or(0, |id| id.index + 1);
                self.state.last = after.map(LogIdPb::from);
                (Some(done), written)
            }
            Op::Purge { upto, done } => (Some(done), self.purge(upto)),
            Op::Force { epoch, vote, entry, done } => (Some(done), self.force_new_epoch(epoch, vote, &entry)),
            Op::Close => unreachable!("the writer loop handles `Op::Close` itself"),
        };
        if let Some(done) = done {
            self.dirty = true;
            self.waiting.push(done);
        }
        self.record_result(result);
    }

    fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        check_failpoint("log.append")?;
        for entry in entries {
            self.buffer_frame(&EntryField::new(entry))?;
            self.record_append(entry.log_id);
            if let Payload::Membership(membership) = &entry.payload {
                let joint = membership.get_joint_config().len() > 1;
                check_failpoint(if joint { "member.joint" } else { "member.uniform" })?;
            }
        }
        check_failpoint("log.appended")
    }

    fn record_append(&mut self, id: LogId) {
        self.state.next = id.index + 1;
        self.state.last = Some(id.into());
        let segment = self.segment.as_mut().expect("a segment is open after a record was buffered");
        segment.max_index = segment.max_index.max(Some(id.index));
    }

    fn force_new_epoch(&mut self, epoch: ClusterEpoch, vote: Vote, entry: &Entry) -> io::Result<()> {
        let forced = ForcedEpoch { epoch: epoch.0, vote: vote.into(), entry: entry.into() };
        self.buffer_record(Kind::Forced(forced))?;
        self.state.epoch = epoch.0;
        self.state.vote = Some(vote.into());
        self.record_append(entry.log_id);
        Ok(())
    }

    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        check_failpoint("log.purge")?;
        self.buffer_record(Kind::Purge(upto.into()))?;
        self.state.purged = Some(upto.into());
        if upto.index + 1 > self.state.next {
            self.state.next = upto.index + 1;
            self.state.last = Some(upto.into());
        }
        let covered = |old: &ClosedSegment| old.max_index.is_none_or(|index| index <= upto.index);
        if !self.closed_segments.front().is_some_and(covered) {
            return Ok(());
        }
        // Sync the purge record before deleting segments. Otherwise, recovery after a crash would find the start of the
        // log missing.
        self.dirty = true;
        self.flush()?;
        check_failpoint("log.purge.marked")?;
        while let Some(old) = self.closed_segments.pop_front_if(|old| covered(old)) {
            std::fs::remove_file(segment_path(&self.dir, old.number))?;
            check_failpoint("log.purge.removed")?;
        }
        sync_dir(&self.dir)?;
        check_failpoint("log.purged")
    }

    /// Encrypts a record into the write buffer, starting a new segment if the record does not fit into the current
    /// segment.
    fn buffer_record(&mut self, kind: Kind) -> io::Result<()> {
        self.buffer_frame(&Record { kind: Some(kind) })
    }

    fn buffer_frame(&mut self, body: &impl Body) -> io::Result<()> {
        let len = FRAME_HEADER_BYTES + body.size() + TAG_BYTES;
        let segment = self.segment.as_ref().expect("`Wal::open` starts a segment");
        let end = segment.end_offset + (self.buffer.len() + len) as u64;
        if segment.frames > 1 && end > self.segment_bytes {
            self.dirty = true;
            self.flush()?;
            self.start_next_segment()?;
        }
        let segment = self.segment.as_mut().expect("a segment is open after a rollover");
        segment.seal(body, &mut self.buffer);
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let segment = self.segment.as_mut().expect("`Wal::open` starts a segment");
        if !self.buffer.is_empty() {
            check_failpoint("log.write")?;
            segment.file.write_all_at(&self.buffer, segment.end_offset)?;
            segment.end_offset += self.buffer.len() as u64;
            self.buffer.clear();
            if self.buffer.capacity() > 2 * BATCH_BYTES {
                self.buffer = Vec::with_capacity(64 << 10);
            }
            check_failpoint("log.written")?;
        }
        Ok(())
    }

    /// Writes the buffer, syncs if needed, and notifies the waiting callers.
    fn flush(&mut self) -> io::Result<()> {
        self.write()?;
        if self.dirty {
            #[cfg(test)]
            if self.fail_sync.load(std::sync::atomic::Ordering::Relaxed) {
                return Err(io::Error::other("the disk is on fire"));
            }
            let segment = self.segment.as_mut().expect("`Wal::open` starts a segment");
            check_failpoint("log.sync")?;
            segment.file.sync_data()?;
            check_failpoint("log.synced")?;
            segment.durable_offset = segment.end_offset;
            self.dirty = false;
        }
        self.acknowledge();
        Ok(())
    }

    /// Reports success to the waiting callers.
    fn acknowledge(&mut self) {
        for done in self.waiting.drain(..) {
            done.complete(Ok(()));
        }
    }

    /// If `result` is an error, fails all waiting callers and rejects further operations: after a failed write or sync,
    /// the disk's content is unknown.
    fn record_result(&mut self, result: io::Result<()>) {
        let Err(error) = result else { return };
        let segment = self.segment.as_ref().map_or(0, |segment| segment.number);
        let path = segment_path(&self.dir, segment);
        let reason = format!("cannot write {}: {error}; the log must be reopened", path.display());
        tracing::error!(file = %path.display(), %error, "the Raft log is no longer writable");
        for done in self.waiting.drain(..) {
            done.complete(Err(io::Error::new(error.kind(), reason.clone())));
        }
        self.buffer.clear();
        self.failed = Some(reason);
    }

    /// Begins the next segment. Everything before it must have been flushed.
    fn start_next_segment(&mut self) -> io::Result<()> {
        check_failpoint("log.roll")?;
        let number = match self.segment.take() {
            Some(segment) => {
                self.closed_segments
                    .push_back(ClosedSegment { number: segment.number, max_index: segment.max_index });
                segment.number + 1
            }
            None => self.closed_segments.back().map_or(1, |old| old.number + 1),
        };
        let file = SegmentFile::new(self.spares.take()?, &self.backend);
        check_failpoint("log.roll.spare")?;
        let header = Header { identity: self.identity, number, salt: random_bytes() };
        let mut segment = Segment {
            number,
            file,
            key: header.key(&self.key),
            end_offset: HEADER_BYTES as u64,
            durable_offset: HEADER_BYTES as u64,
            frames: 0,
            max_index: None,
        };
        let mut bytes = header.encode().to_vec();
        segment.seal(&Record { kind: Some(Kind::State(self.state)) }, &mut bytes);
        segment.file.write_all_at(&bytes, 0)?;
        check_failpoint("log.roll.header")?;
        segment.file.sync_data()?;
        check_failpoint("log.roll.synced")?;
        segment.end_offset = bytes.len() as u64;
        segment.durable_offset = segment.end_offset;
        // Rename the spare file only now, so that every segment file has a complete first frame.
        std::fs::rename(self.dir.join(SPARE_FILE), segment_path(&self.dir, number))?;
        check_failpoint("log.roll.named")?;
        sync_dir(&self.dir)?;
        check_failpoint("log.rolled")?;
        self.spares.prepare();
        self.segment = Some(segment);
        Ok(())
    }

    /// Whether the next records may need another segment.
    #[cfg(feature = "sim")]
    fn is_segment_nearly_full(&self) -> bool {
        let used = self.segment.as_ref().map_or(0, |segment| segment.end_offset) + self.buffer.len() as u64;
        used + self.segment_bytes / 8 > self.segment_bytes
    }

    /// Marks the end of the log. With this mark, damage to an earlier record can be distinguished from an
    /// incomplete write.
    fn finish(&mut self) {
        if self.failed.is_some() {
            return;
        }
        self.dirty = true;
        let closed = self.flush().and_then(|()| {
            self.buffer_record(Kind::Closed(true))?;
            self.dirty = true;
            self.flush()
        });
        self.record_result(closed);
    }
}
