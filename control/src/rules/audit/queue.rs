//! Holds records until the leader has stored them, and aggregates those of busy clients, so that no client can fill
//! the log or a manager's memory.

use crate::model::{AuditRecord, Identity, IdentityKind};
use crate::time::WallTime;
use std::collections::BTreeMap;

const WINDOW_MS: u64 = 60_000;
/// The number of a client's requests per window that are recorded individually; the rest are aggregated. Allowed and
/// denied requests are counted separately.
const SINGLE_RECORDS_MAX: u32 = 10;
/// How many combinations of action and namespace are aggregated separately for a client.
const AGGREGATES_MAX: usize = 16;
/// The maximum number of clients tracked per window, and of queued records.
const ENTRIES_MAX: usize = 4096;
/// Replaces a value that differs among aggregated records.
const VARIOUS: &str = "(various)";

/// Buffers the audit records of requests that do not change the cluster state.
#[derive(Debug, Default)]
pub struct Queue {
    ready: Vec<AuditRecord>,
    window_start: WallTime,
    clients: BTreeMap<(IdentityKind, String, bool), Client>,
    dropped: u32,
}

#[derive(Debug, Default)]
struct Client {
    single_records: u32,
    aggregates: Vec<AuditRecord>,
}

impl Queue {
    /// Adds the record of a request that was made at `now`.
    pub fn push(&mut self, record: AuditRecord, now: WallTime) {
        self.advance(now);
        let record = AuditRecord { at: now, ..record.sanitized() };
        // An anonymous client can claim any name, so treat all of them as a single client.
        let name = if record.kind == IdentityKind::Anonymous { "" } else { &record.name };
        let key = (record.kind, name.to_owned(), record.denied);
        if self.ready.len() >= ENTRIES_MAX
            || self.clients.len() >= ENTRIES_MAX && !self.clients.contains_key(&key)
        {
            self.dropped = self.dropped.saturating_add(1);
            return;
        }
        let client = self.clients.entry(key).or_default();
        if client.single_records < SINGLE_RECORDS_MAX {
            client.single_records += 1;
            self.ready.push(record);
        } else {
            client.aggregate(record);
        }
    }

    /// Removes up to `count` records that are ready to be stored.
    pub fn take(&mut self, count: usize, now: WallTime) -> Vec<AuditRecord> {
        self.advance(now);
        if self.dropped > 0 && self.ready.is_empty() {
            let lost =
                AuditRecord::new(&Identity::new(IdentityKind::Anonymous, ""), "audit.overflow", "", "");
            self.ready.push(AuditRecord { at: now, count: std::mem::take(&mut self.dropped), ..lost });
        }
        self.ready.drain(..count.min(self.ready.len())).collect()
    }

    /// Whether records will become ready at the end of the window.
    pub fn has_aggregates(&self) -> bool {
        self.clients.values().any(|client| !client.aggregates.is_empty())
    }

    fn advance(&mut self, now: WallTime) {
        if now.0.abs_diff(self.window_start.0) >= WINDOW_MS {
            self.window_start = now;
            self.ready.extend(std::mem::take(&mut self.clients).into_values().flat_map(|it| it.aggregates));
        }
    }
}

impl Client {
    fn aggregate(&mut self, mut record: AuditRecord) {
        let find = |record: &AuditRecord| {
            self.aggregates
                .iter()
                .position(|it| it.action == record.action && it.namespace == record.namespace)
        };
        if find(&record).is_none() && self.aggregates.len() >= AGGREGATES_MAX {
            record.action = VARIOUS.into();
            record.namespace = String::new();
        }
        let Some(position) = find(&record) else { return self.aggregates.push(record) };
        let sum = &mut self.aggregates[position];
        sum.count = sum.count.saturating_add(1);
        for (value, other) in [
            (&mut sum.name, record.name),
            (&mut sum.front_end, record.front_end),
            (&mut sum.address, record.address),
            (&mut sum.object, record.object),
            (&mut sum.detail, record.detail),
        ] {
            if *value != other {
                VARIOUS.clone_into(value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exec(kind: IdentityKind, name: &str, namespace: &str) -> AuditRecord {
        AuditRecord::new(&Identity::new(kind, name), "task.exec", namespace, "web.1")
    }

    #[test]
    fn requests_beyond_ten_per_minute_are_counted_in_one_record() {
        let mut queue = Queue::default();
        (0..25).for_each(|_| queue.push(exec(IdentityKind::User, "busy", "shop"), WallTime(1)));
        queue.push(exec(IdentityKind::User, "other", "shop"), WallTime(2));
        assert_eq!(queue.take(100, WallTime(3)).len(), 11);
        let [rest] = &queue.take(100, WallTime(WINDOW_MS))[..] else { panic!("one aggregate") };
        assert_eq!((rest.name.as_str(), rest.object.as_str(), rest.count), ("busy", "web.1", 15));
    }

    #[test]
    fn a_flood_is_counted_in_bounded_memory() {
        for (kind, records_max) in [(IdentityKind::Anonymous, 27), (IdentityKind::User, ENTRIES_MAX + 1)] {
            let mut queue = Queue::default();
            (0..10_000).for_each(|n| queue.push(exec(kind, &format!("u{n}"), &format!("n{n}")), WallTime(1)));
            let records = [(); 2].map(|()| queue.take(usize::MAX, WallTime(WINDOW_MS))).concat();
            assert_eq!(records.len(), records_max);
            assert_eq!(records.iter().map(|it| it.count).sum::<u32>(), 10_000);
        }
    }
}
