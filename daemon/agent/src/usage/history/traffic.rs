//! The gateway's responses over the last hour and the last day, computed from samples of its counters.

use rswarm_proto::v1 as pb;
use rswarm_proto::v1::traffic_step::Responses;
use std::collections::BTreeMap;

/// The (bucket length, history length) in milliseconds, for the one-hour and the one-day history.
const PERIODS_MS: [(u64, u64); 2] = [(30_000, 3_600_000), (600_000, 86_400_000)];
/// The maximum number of services recorded in one time bucket.
const SERVICES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Traffic {
    histories: [Vec<pb::TrafficStep>; 2],
    sampled_at_ms: Option<u64>,
    /// The last counters, by service and spec version.
    counters: BTreeMap<(String, u64), Responses>,
}

impl Traffic {
    pub(super) fn new(hour: Vec<pb::TrafficStep>, day: Vec<pb::TrafficStep>) -> Self {
        Self { histories: [hour, day], ..Self::default() }
    }

    pub(super) fn steps(&self, use_last_day: bool) -> Vec<pb::TrafficStep> {
        self.histories[usize::from(use_last_day)].clone()
    }

    /// Records how much the gateway's counters have increased since the last sample. The first sample is only a
    /// baseline, because the gateway may have been running long before it.
    pub(super) fn add(&mut self, now_ms: u64, counts: Vec<pb::HttpCount>) {
        let counters = BTreeMap::from_iter(counts.into_iter().map(|count| {
            let server_errors = count.classes.get(4).copied().unwrap_or_default();
            ((count.service, count.version), Responses { latencies: count.latencies, server_errors })
        }));
        if let Some(before_ms) = self.sampled_at_ms.replace(now_ms) {
            for (steps, (step_ms, period_ms)) in self.histories.iter_mut().zip(PERIODS_MS) {
                let start_ms = now_ms - now_ms % step_ms;
                steps.retain(|it| start_ms.checked_sub(it.start_ms).is_some_and(|age| age < period_ms));
                let current = steps.pop_if(|it| it.start_ms == start_ms);
                let mut step = current.unwrap_or_else(|| pb::TrafficStep { start_ms, ..Default::default() });
                step.sampled_ms += now_ms.saturating_sub(before_ms);
                for (key, now) in counters.iter().filter(|(key, now)| self.counters.get(key) != Some(now)) {
                    if step.services.len() < SERVICES_MAX || step.services.contains_key(&key.0) {
                        add_increase(
                            step.services.entry(key.0.clone()).or_default(),
                            now,
                            self.counters.get(key),
                        );
                    }
                }
                steps.push(step);
            }
        }
        // Keep the previous baseline if the gateway did not respond, because its counters have not been reset.
        if !counters.is_empty() {
            self.counters = counters;
        }
    }
}

fn add_increase(sum: &mut Responses, now: &Responses, before: Option<&Responses>) {
    // If a counter has decreased, the gateway has restarted, so count from zero.
    let before =
        before.filter(|it| it.latencies.iter().zip(&now.latencies).all(|(before, now)| before <= now));
    let errors = now.server_errors.saturating_sub(before.map_or(0, |it| it.server_errors));
    sum.server_errors = sum.server_errors.saturating_add(errors);
    sum.latencies.resize(now.latencies.len(), 0);
    for (bucket, (sum, now)) in sum.latencies.iter_mut().zip(&now.latencies).enumerate() {
        *sum = sum.saturating_add(now - before.and_then(|it| it.latencies.get(bucket)).unwrap_or(&0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_response_counts_once_across_restarts_and_missed_samples() {
        let mut traffic = Traffic::default();
        let count = |all| pb::HttpCount { service: "web".into(), latencies: vec![all], ..Default::default() };
        for (step, total) in (0..).zip([Some(100), Some(107), None, Some(110), Some(2)]) {
            traffic.add(step * 30_000, Vec::from_iter(total.map(count)));
        }
        let counts = |use_last_day| {
            Vec::from_iter(
                traffic
                    .steps(use_last_day)
                    .iter()
                    .map(|it| it.services.get("web").map_or(0, |it| it.latencies[0])),
            )
        };
        assert_eq!((counts(false), counts(true)), (vec![7, 0, 3, 2], vec![12]));
        (5..4_000).for_each(|step| traffic.add(step * 30_000, Vec::new()));
        assert_eq!((traffic.steps(false).len(), traffic.steps(true).len()), (120, 144));
    }
}
