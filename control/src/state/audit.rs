//! The audit log in the replicated state. Causing a denied request takes no permission, so denied requests have a
//! separate retention limit and cannot evict the records of allowed ones.

use super::State;
use crate::model::AuditRecord;
use crate::time::{Timestamp, WallTime};
use std::sync::Arc;

/// The number of retained records of allowed requests.
const ALLOWED_RECORDS_MAX: u64 = 10_000;
/// The number of retained records of denied requests.
const DENIED_RECORDS_MAX: u64 = 2_000;

fn limit(denied: bool) -> u64 {
    if denied { DENIED_RECORDS_MAX } else { ALLOWED_RECORDS_MAX }
}

impl State {
    /// The records with a sequence number greater than `after`, oldest first.
    pub fn audit_records_after(&self, after: u64) -> Vec<&Arc<AuditRecord>> {
        let newest = |denied| self.audit_records_of(denied).rev().take_while(|it| it.sequence > after);
        let mut records: Vec<_> = newest(false).chain(newest(true)).collect();
        records.sort_by_key(|record| record.sequence);
        records
    }

    /// The time up to which records may have been discarded.
    pub fn audit_incomplete_until(&self) -> Option<WallTime> {
        let full = [false, true]
            .into_iter()
            .filter(|denied| self.audit_counts[usize::from(*denied)] >= limit(*denied));
        full.filter_map(|denied| Some(self.audit_records_of(denied).next()?.at)).max()
    }

    fn audit_records_of(&self, denied: bool) -> impl DoubleEndedIterator<Item = &Arc<AuditRecord>> {
        self.audit_records.range((denied, 0)..=(denied, u64::MAX)).map(|(_, record)| record)
    }

    /// Appends an audit record for the Raft log entry `index`. Its sequence number is at least `index`, so sequence
    /// numbers keep increasing across a restore, as the index does.
    pub(super) fn append_audit_record(&mut self, record: &AuditRecord, index: u64, now: Timestamp) {
        let last = |denied| self.audit_records_of(denied).next_back().map_or(0, |it| it.sequence);
        let sequence = last(false).max(last(true)).saturating_add(1).max(index);
        let at = if record.at == WallTime::default() { WallTime(now.0) } else { record.at };
        self.put_audit_record(Arc::new(AuditRecord { sequence, at, ..record.clone() }));
    }

    pub(super) fn put_audit_record(&mut self, record: Arc<AuditRecord>) {
        let denied = record.denied;
        if self.audit_records.insert((denied, record.sequence), record).is_some() {
            return;
        }
        let count = &mut self.audit_counts[usize::from(denied)];
        if *count < limit(denied) {
            *count += 1;
        } else {
            let oldest = self.audit_records_of(denied).next().map_or(0, |it| it.sequence);
            self.audit_records.remove(&(denied, oldest));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Identity, IdentityKind};

    #[test]
    fn denied_requests_do_not_push_out_other_records() {
        let mut state = State::default();
        let allowed =
            AuditRecord::new(&Identity::new(IdentityKind::User, "dev"), "service.remove", "shop", "web");
        state.append_audit_record(&allowed, 7, Timestamp(1));
        assert_eq!(state.audit_incomplete_until(), None);
        for time in 1..=DENIED_RECORDS_MAX + 5 {
            state.append_audit_record(&AuditRecord { denied: true, ..allowed.clone() }, 8, Timestamp(time));
        }
        let records = state.audit_records_after(0);
        assert_eq!(
            (records.len() as u64, records[0].sequence, records[0].denied),
            (DENIED_RECORDS_MAX + 1, 7, false)
        );
        assert_eq!(state.audit_incomplete_until(), Some(WallTime(6)));
        assert_eq!(State::restore(state.snapshot()), state);
    }
}
