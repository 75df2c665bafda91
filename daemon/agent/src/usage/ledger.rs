//! Usage by namespace. Each sample is attributed when it is taken, so that tasks still count after they are deleted.

use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;

const SAMPLES_MAX: usize = 360;
const BUCKET_MS: u64 = 300_000;
/// One day of five-minute buckets, plus the bucket that is being filled.
const BUCKETS_MAX: usize = 289;

/// Resource usage by namespace: the last hour's samples, five-minute buckets for the last day, and running totals.
#[derive(Debug, Default)]
pub struct UsageLedger(pub(super) pb::UseLedger);

impl UsageLedger {
    pub(super) fn add(&mut self, sample: pb::UsePeriod) {
        let pb::UseLedger { samples, buckets, total } = &mut self.0;
        add_usage(total, &sample.namespaces, 1.0);
        match buckets.last_mut().filter(|it| it.start_ms / BUCKET_MS == sample.start_ms / BUCKET_MS) {
            Some(bucket) => {
                bucket.end_ms = sample.end_ms;
                bucket.sampled_ms += sample.sampled_ms;
                add_usage(&mut bucket.namespaces, &sample.namespaces, 1.0);
            }
            None => buckets.push(sample.clone()),
        }
        samples.push(sample);
        samples.drain(..samples.len().saturating_sub(SAMPLES_MAX));
        if buckets.len() > BUCKETS_MAX {
            buckets.remove(0);
            total.retain(|name, _| buckets.iter().rev().any(|it| it.namespaces.contains_key(name)));
        }
    }

    /// The usage in a period that ends with the last sample.
    pub(super) fn sum(&self, period_ms: u64) -> pb::UsePeriod {
        let pb::UseLedger { samples, buckets, .. } = &self.0;
        let end_ms = samples.last().map_or(0, |it| it.end_ms);
        let start_ms = end_ms.saturating_sub(period_ms);
        let mut sum = pb::UsePeriod { start_ms, end_ms, ..Default::default() };
        let parts = if samples.first().is_some_and(|it| it.start_ms <= start_ms) { samples } else { buckets };
        for part in parts.iter().filter(|it| it.end_ms > start_ms && it.end_ms <= end_ms) {
            let share =
                ((part.end_ms - start_ms) as f64 / part.end_ms.saturating_sub(part.start_ms) as f64).min(1.0);
            sum.sampled_ms += (part.sampled_ms as f64 * share).round() as u64;
            add_usage(&mut sum.namespaces, &part.namespaces, share);
        }
        sum
    }
}

/// Adds the usage of each namespace to `sums`, multiplied by `factor`.
pub fn add_usage<'a>(
    sums: &mut BTreeMap<String, pb::NamespaceUse>,
    additions: impl IntoIterator<Item = (&'a String, &'a pb::NamespaceUse)>,
    factor: f64,
) {
    for (namespace, used) in additions {
        let sum = sums.entry(namespace.clone()).or_default();
        sum.cpu_seconds += used.cpu_seconds * factor;
        sum.memory_byte_seconds += used.memory_byte_seconds * factor;
        sum.reserved_cpu_seconds += used.reserved_cpu_seconds * factor;
        sum.reserved_memory_byte_seconds += used.reserved_memory_byte_seconds * factor;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_includes_exited_tasks_and_shows_gaps() {
        let mut ledger = UsageLedger::default();
        // One CPU for an hour, no samples for the next, and no tasks in the third.
        for step in (0..360).chain(720..1080) {
            let used = ("shop".to_owned(), pb::NamespaceUse { cpu_seconds: 10.0, ..Default::default() });
            let start_ms = step * 10_000;
            let namespaces = (step < 360).then_some(used).into_iter().collect();
            ledger.add(pb::UsePeriod { start_ms, end_ms: start_ms + 10_000, sampled_ms: 10_000, namespaces });
        }
        let sum = |seconds: u64| {
            let sum = ledger.sum(seconds * 1000);
            (sum.namespaces.get("shop").map(|it| it.cpu_seconds as u64), sum.sampled_ms / 1000)
        };
        assert_eq!([1, 7350, 86_400].map(sum), [(None, 1), (Some(150), 3750), (Some(3600), 7200)]);
    }
}
