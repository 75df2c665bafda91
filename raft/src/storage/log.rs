//! Implements openraft's log storage: entries are read from memory and written to the write-ahead log.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::oneshot;

use super::wal::{Completion, Op, RecoveredLog, Wal};
use crate::disk::DiskGauge;
use crate::format::payload_len;
use crate::types::{Entry, LogId, Types, Vote};

/// Maximum payload of a message to a follower, unless a single entry is larger.
const MESSAGE_BYTES: usize = 1 << 20;
/// Delay before the commit index is written. Storing the index only speeds up the next start, and writing it at once
/// would wake the writer an extra time for every proposal.
const COMMIT_MARK_DELAY: Duration = Duration::from_millis(100);

/// A handle to the log; clones share it.
#[derive(Clone)]
pub(crate) struct LogStore(Arc<Shared>);

struct Shared {
    memory: RwLock<InMemoryLog>,
    wal: Wal,
    gauge: DiskGauge,
}

/// The in-memory part of the log. **Invariant:** `entries` are consecutive, and start right after `purged`.
/// A log's first entry has index 0, except in openraft's test suite.
struct InMemoryLog {
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Whether a write of `committed` is scheduled but not done yet.
    commit_pending: bool,
    purged: Option<LogId>,
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl InMemoryLog {
    fn first_index(&self) -> u64 {
        match self.purged {
            Some(id) => id.index + 1,
            None => self.entries.front().map_or(0, |entry| entry.log_id.index),
        }
    }

    /// The index that the next entry must have.
    fn next_index(&self) -> Option<u64> {
        self.last_log_id().map(|id| id.index + 1)
    }

    fn last_log_id(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    fn range(&self, range: &impl RangeBounds<u64>) -> std::ops::Range<usize> {
        let first = self.first_index();
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let len = self.entries.len() as u64;
        let start = start.saturating_sub(first).min(len);
        let end = end.saturating_sub(first).min(len);
        start as usize..end.max(start) as usize
    }
}

impl LogStore {
    pub(crate) fn new(wal: Wal, recovered: RecoveredLog, gauge: DiskGauge) -> Self {
        let RecoveredLog { vote, committed, purged, mut entries, .. } = recovered;
        let first = purged.map_or(0, |id| id.index + 1);
        while entries.front().is_some_and(|entry| entry.log_id.index < first) {
            entries.pop_front();
        }
        let bytes = entries.iter().map(payload_len).sum();
        let memory = InMemoryLog { vote, committed, commit_pending: false, purged, entries, bytes };
        Self(Arc::new(Shared { memory: RwLock::new(memory), wal, gauge }))
    }

    /// Total payload held in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.read().bytes
    }

    /// Payload of the entries after `index`, in bytes.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let memory = self.read();
        let later_entries = memory.entries.range(memory.range(&(index + 1..)));
        later_entries.map(|entry| payload_len(entry) as u64).sum()
    }

    /// The index up to which to purge so that at most `bytes` of entries remain; 0 if all entries fit.
    pub(crate) fn purge_index_for_size(&self, bytes: u64) -> u64 {
        let memory = self.read();
        let mut remaining = bytes;
        let fits = |entry: &&Entry| match remaining.checked_sub(payload_len(entry) as u64) {
            Some(left) => {
                remaining = left;
                true
            }
            None => false,
        };
        let newest = memory.entries.iter().rev().take_while(fits).count();
        let before = memory.entries.len() - newest;
        before.checked_sub(1).and_then(|at| memory.entries.get(at)).map_or(0, |entry| entry.log_id.index)
    }

    pub(crate) fn gauge(&self) -> &DiskGauge {
        &self.0.gauge
    }

    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.read().last_log_id()
    }

    /// The [position](crate::types::position) of this log, including writes that are not synced yet.
    pub(crate) fn position(&self) -> Option<LogId> {
        let memory = self.read();
        Some(crate::types::position(memory.vote?.leader_id, memory.last_log_id()))
    }

    /// The last entry from a term before `term`.
    pub(crate) fn last_before(&self, term: u64) -> Option<LogId> {
        let memory = self.read();
        let end = memory.entries.partition_point(|entry| entry.log_id.leader_id.term < term);
        let last = end.checked_sub(1).and_then(|at| memory.entries.get(at));
        last.map(|entry| entry.log_id)
    }

    /// Syncs the log, stops the writer and closes the files; later writes fail. Blocks.
    pub(crate) fn close(&self) {
        self.0.write_commit_index();
        self.0.wal.close();
    }

    fn read(&self) -> RwLockReadGuard<'_, InMemoryLog> {
        self.0.memory.read().expect("nothing panics while it holds this lock")
    }

    fn write(&self) -> RwLockWriteGuard<'_, InMemoryLog> {
        self.0.write()
    }
}

impl Shared {
    fn write(&self) -> RwLockWriteGuard<'_, InMemoryLog> {
        self.memory.write().expect("nothing panics while it holds this lock")
    }

    /// Writes the committed index if it has changed.
    fn write_commit_index(&self) {
        let mut memory = self.write();
        if std::mem::take(&mut memory.commit_pending) {
            self.wal.push(Op::Committed(memory.committed));
        }
    }
}

async fn await_completion(response: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    response.await.unwrap_or_else(|_| Err(io::Error::other("the WAL writer stopped unexpectedly")))
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let memory = self.read();
        Ok(memory.entries.range(memory.range(&range)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.read().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let memory = self.read();
        let mut remaining = MESSAGE_BYTES;
        let mut entries = Vec::new();
        for entry in memory.entries.range(memory.range(&(start..end))) {
            let len = payload_len(entry);
            if len > remaining && !entries.is_empty() {
                break;
            }
            remaining = remaining.saturating_sub(len);
            entries.push(entry.clone());
        }
        Ok(entries)
    }
}

// Each write updates the in-memory log and is queued for the WAL under the same lock, so both see writes in the same
// order.
impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let memory = self.read();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, response) = oneshot::channel();
        {
            let mut memory = self.write();
            memory.vote = Some(*vote);
            self.0.wal.push(Op::Vote { vote: *vote, done: Completion::Notify(done) });
        }
        await_completion(response).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut memory = self.write();
        if memory.committed != committed {
            memory.committed = committed;
            if !std::mem::replace(&mut memory.commit_pending, true) {
                let shared = Arc::downgrade(&self.0);
                tokio::spawn(async move {
                    tokio::time::sleep(COMMIT_MARK_DELAY).await;
                    if let Some(shared) = shared.upgrade() {
                        shared.write_commit_index();
                    }
                });
            }
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let memory = self.read();
        // Clamp the stored commit index to the end of the log: it may refer to entries that were truncated or replaced
        // by a snapshot.
        Ok(memory.committed.min(memory.last_log_id()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let mut memory = self.write();
        let first = entries.first().map_or(0, |entry| entry.log_id.index);
        let next = memory.next_index().unwrap_or(first);
        if let Some((entry, hole)) =
            entries.iter().zip(next..).find(|(entry, next)| entry.log_id.index != *next)
        {
            let index = entry.log_id.index;
            return Err(io::Error::other(format!("log entry {index} would leave a hole at {hole}")));
        }
        memory.bytes += entries.iter().map(payload_len).sum::<usize>();
        memory.entries.extend(entries.iter().cloned());
        self.0.wal.push(Op::Append { entries, done: Completion::Flushed(callback) });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let (done, response) = oneshot::channel();
        {
            let mut memory = self.write();
            let next = last.map_or(0, |id| id.index + 1);
            while memory.entries.back().is_some_and(|entry| entry.log_id.index >= next) {
                let entry = memory.entries.pop_back().expect("the log is not empty");
                memory.bytes -= payload_len(&entry);
            }
            self.0.wal.push(Op::Truncate { after: last, done: Completion::Notify(done) });
        }
        await_completion(response).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let (done, response) = oneshot::channel();
        {
            let mut memory = self.write();
            if memory.purged >= Some(upto) {
                return Ok(());
            }
            while memory.entries.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
                let entry = memory.entries.pop_front().expect("the log is not empty");
                memory.bytes -= payload_len(&entry);
            }
            memory.purged = Some(upto);
            self.0.wal.push(Op::Purge { upto, done: Completion::Notify(done) });
        }
        await_completion(response).await
    }
}
