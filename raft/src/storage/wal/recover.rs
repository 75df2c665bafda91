//! Reads the log after a restart.

use std::collections::VecDeque;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::super::Identity;
use super::super::seal::MasterKey;
use super::segment::{Header, Kind, Record, State, read_frames, segment_numbers, segment_path};
use crate::format::{EntryPb, Malformed};
use crate::types::{Entry, LogId, Vote};
use crate::{ClusterEpoch, OpenError};

/// The Raft state that was recovered from the WAL's segments.
#[derive(Debug, Default)]
pub(crate) struct RecoveredLog {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    /// The ID of the last entry, just before index `next`; `None` if no entry was ever written.
    pub(crate) last: Option<LogId>,
    pub(crate) entries: VecDeque<Entry>,
    pub(crate) epoch: ClusterEpoch,
    /// The index the next entry will have.
    pub(super) next: u64,
    has_replayed_state: bool,
}

/// A segment that is no longer written to.
pub(super) struct ClosedSegment {
    pub(super) number: u64,
    pub(super) max_index: Option<u64>,
}

pub(super) fn recover(
    dir: &Path,
    identity: Identity,
    key: &MasterKey,
) -> Result<(RecoveredLog, VecDeque<ClosedSegment>), OpenError> {
    let numbers = segment_numbers(dir).map_err(|error| OpenError::io(dir, error))?;
    let mut recovered = RecoveredLog::default();
    let mut old = VecDeque::new();
    for (at, &number) in numbers.iter().enumerate() {
        let path = segment_path(dir, number);
        if at > 0 && numbers[at - 1] + 1 != number {
            return Err(OpenError::damaged(&path, 0, "the previous segment is missing"));
        }
        let mut bytes = std::fs::read(&path).map_err(|error| OpenError::io(&path, error))?;
        let header = Header::decode(&bytes, &path, number, identity)?;
        let newest = at + 1 == numbers.len();
        let mut max_index = None;
        let end = read_frames(&mut bytes, &header.key(key), &path, newest, |offset, record| {
            let index = recovered
                .replay(record)
                .map_err(|Malformed(what)| OpenError::damaged(&path, offset as u64, what))?;
            max_index = max_index.max(index);
            Ok(())
        })?;
        if newest && end < bytes.len() {
            // Truncate the unreadable tail now, since only the newest segment is allowed to have a torn tail.
            // Rewrite the readable part: after a failed sync, the page cache can hold data that is not on disk.
            let cut = || -> io::Result<()> {
                let contents = std::fs::read(&path)?;
                let file = OpenOptions::new().write(true).open(&path)?;
                file.write_all_at(&contents[..end], 0)?;
                file.set_len(end as u64)?;
                file.sync_all()
            };
            cut().map_err(|error| OpenError::io(&path, error))?;
        }
        old.push_back(ClosedSegment { number, max_index });
    }
    let missing = match recovered.entries.front() {
        Some(first) => first.log_id.index > recovered.purged.map_or(0, |id| id.index.saturating_add(1)),
        None => recovered.next > recovered.purged.map_or(0, |id| id.index.saturating_add(1)),
    };
    if missing {
        let path = numbers.first().map_or(dir.to_owned(), |number| segment_path(dir, *number));
        return Err(OpenError::damaged(&path, 0, "earlier log entries are missing, and were not compacted"));
    }
    Ok((recovered, old))
}

/// The index that follows `id`.
fn next_index(id: LogId) -> Result<u64, Malformed> {
    id.index.checked_add(1).ok_or(Malformed("log index overflow"))
}

impl RecoveredLog {
    /// Replays a recorded operation. Returns the index if the record is an entry.
    fn replay(&mut self, record: Record) -> Result<Option<u64>, Malformed> {
        match record.kind.ok_or(Malformed("unknown record type"))? {
            Kind::State(state) => self.replay_state(state)?,
            Kind::Entry(entry) => return self.replay_entry(entry).map(Some),
            Kind::Forced(forced) => {
                self.epoch = ClusterEpoch(forced.epoch);
                self.vote = Some(forced.vote.into());
                return self.replay_entry(forced.entry).map(Some);
            }
            Kind::Vote(vote) => self.vote = Some(vote.into()),
            Kind::Committed(committed) => self.committed = committed.id.map(LogId::from),
            Kind::Truncate(after) => {
                let after = after.id.map(LogId::from);
                let next = after.map_or(Ok(0), next_index)?;
                if next > self.next {
                    return Err(Malformed("a truncation removes entries that were never written"));
                }
                self.next = next;
                self.last = after;
                while self.entries.back().is_some_and(|entry| entry.log_id.index >= self.next) {
                    self.entries.pop_back();
                }
                // Check the truncation point only if entries remain; otherwise it can lie within the range that a
                // snapshot covers.
                if self.entries.back().is_some_and(|entry| Some(entry.log_id) != after) {
                    return Err(Malformed("a truncation starts after an entry that was never written"));
                }
            }
            Kind::Purge(upto) => {
                let upto = LogId::from(upto);
                self.purged = Some(upto);
                while self.entries.front().is_some_and(|entry| entry.log_id.index <= upto.index) {
                    self.entries.pop_front();
                }
                let next = next_index(upto)?;
                if next > self.next {
                    self.next = next;
                    self.last = Some(upto);
                }
            }
            Kind::Closed(_) => {}
        }
        Ok(None)
    }

    fn replay_entry(&mut self, entry: EntryPb) -> Result<u64, Malformed> {
        let entry = entry.into_entry()?;
        let index = entry.log_id.index;
        if index != self.next {
            return Err(Malformed("an entry does not follow the one before it"));
        }
        self.next = next_index(entry.log_id)?;
        self.last = Some(entry.log_id);
        self.entries.push_back(entry);
        Ok(index)
    }

    fn replay_state(&mut self, state: State) -> Result<(), Malformed> {
        let has_started = self.has_replayed_state || self.next > 0;
        if has_started && (state.next != self.next || state.last.map(LogId::from) != self.last) {
            return Err(Malformed("a segment does not follow the one before it"));
        }
        self.has_replayed_state = true;
        self.vote = state.vote.map(Vote::from);
        self.committed = state.committed.map(LogId::from);
        self.purged = state.purged.map(LogId::from);
        self.last = state.last.map(LogId::from);
        self.next = state.next;
        self.epoch = ClusterEpoch(state.epoch.max(ClusterEpoch::FIRST.0));
        Ok(())
    }
}
