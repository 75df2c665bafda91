//! Converts the gateway's cumulative counters into the per-interval values of a load report. The daemon and the gateway
//! each hold a canary's totals, so either can restart without losing them.

use rswarm_control::ids::ServiceId;
use rswarm_control::rules::load::{CanaryTraffic, Comparison, LoadReport, Outcomes, RequestLoad};
use rswarm_gateway::{CanaryCounts, DemandCounts, LoadCounts};
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The period of [`CanaryTraffic::recent`].
const RECENT_PERIOD: Duration = Duration::from_secs(60);
/// The shortest and longest sampling windows that yield a meaningful request rate.
const WINDOW_MIN: Duration = Duration::from_secs(1);
const WINDOW_MAX: Duration = Duration::from_secs(20);

/// The gateway's counters at the previous sample, from which deltas are computed.
#[derive(Default)]
pub(super) struct TrafficHistory {
    demand: BTreeMap<u64, DemandCounts>,
    /// The traffic history of each canary, by service ID and spec version.
    canaries: BTreeMap<(u64, u64), CanaryHistory>,
}

#[derive(Default)]
struct CanaryHistory {
    last: CanaryCounts,
    total: Comparison,
    /// The recent increments of `total`.
    increments: VecDeque<(Instant, Comparison)>,
}

impl TrafficHistory {
    pub(super) fn add_to_report(&mut self, counts: LoadCounts, now: Instant, report: &mut LoadReport) {
        report
            .requests
            .extend(counts.demand.iter().filter_map(|(id, counts)| self.request_load(*id, counts)));
        self.demand = counts.demand;
        // Expire canary histories by age rather than absence, because a restarted gateway lists no canaries until it
        // has its routing table.
        self.canaries.retain(|_, it| it.increments.back().is_some_and(|(at, _)| now - *at < RECENT_PERIOD));
        for (id, counts) in counts.canaries {
            let history = self.canaries.entry((id, counts.version)).or_default();
            report.canaries.push(history.advance(ServiceId(id), counts, now));
        }
    }

    fn request_load(&self, id: u64, counts: &DemandCounts) -> Option<RequestLoad> {
        let before =
            self.demand.get(&id).filter(|it| it.series == counts.series).copied().unwrap_or_default();
        let window = counts.age.saturating_sub(before.age).max(WINDOW_MIN);
        (window <= WINDOW_MAX).then(|| RequestLoad {
            service: ServiceId(id),
            window,
            started: counts.started.saturating_sub(before.started),
            errors: counts.errors.saturating_sub(before.errors),
            open: counts.open,
            idle_for: counts.idle_for,
            last_client: counts.last_client.map(|it| it.to_string()).unwrap_or_default(),
        })
    }
}

impl CanaryHistory {
    fn advance(&mut self, service: ServiceId, counts: CanaryCounts, now: Instant) -> CanaryTraffic {
        if self.last.series != counts.series {
            self.last = CanaryCounts::default();
        }
        let add = |a: Comparison, b| a.combine(b, u64::saturating_add);
        let increment = comparison(&counts).combine(comparison(&self.last), u64::saturating_sub);
        self.total = add(self.total, increment);
        let is_recent = counts.age.saturating_sub(self.last.age) <= RECENT_PERIOD;
        self.increments.retain(|(at, _)| now - *at < RECENT_PERIOD);
        self.increments.push_back((now, if is_recent { increment } else { Comparison::default() }));
        // Count pending requests as aborted by their clients, so that a task that never responds is detected.
        let [stable, canary] = [0, 1].map(|revision| Outcomes {
            aborts: counts.waiting[revision],
            waiting: counts.waiting[revision].iter().sum(),
            ..outcomes(counts.unfinished[revision])
        });
        let waiting = Comparison { stable, canary };
        let spec_version = counts.version;
        self.last = counts;
        let recent = self.increments.iter().map(|(_, increment)| *increment).fold(waiting, add);
        CanaryTraffic { service, spec_version, total: add(self.total, waiting), recent }
    }
}

fn comparison(counts: &CanaryCounts) -> Comparison {
    let [stable, canary] = counts.outcomes.map(outcomes);
    Comparison { stable, canary }
}

fn outcomes(counted: rswarm_gateway::Outcomes) -> Outcomes {
    Outcomes {
        responses: counted.responses,
        server_errors: counted.server_errors,
        failed_attempts: counted.failed_attempts,
        aborts: counted.aborts,
        waiting: 0,
        rejections: counted.rejections,
        durations: counted.durations,
        redirects: counted.redirects,
        longest_silences: counted.longest_silences,
        final_silences: counted.final_silences,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_stay_correct_across_restarts_of_the_daemon_and_the_gateway() {
        assert_eq!(rswarm_gateway::LATENCIES_MS, rswarm_control::rules::load::LATENCY_BOUNDS_MS);
        assert_eq!(rswarm_gateway::SILENCES_MS, rswarm_control::rules::load::SILENCE_BOUNDS_MS);
        let mut history = TrafficHistory::default();
        let start = Instant::now();
        for (case, second, (series, version, age, count), expected) in [
            ("a new daemon finds an old gateway", 0, (1, 2, 600, 100), (None, 100, 0)),
            ("counts grow", 5, (1, 2, 605, 110), (Some(10), 110, 10)),
            ("the gateway restarts", 50, (2, 2, 3, 4), (Some(4), 114, 14)),
            ("a minute passes", 65, (2, 2, 18, 5), (Some(1), 115, 5)),
            ("another canary begins", 70, (3, 3, 1, 2), (Some(2), 2, 2)),
        ] {
            let age = Duration::from_secs(age);
            let demand = DemandCounts { series, age, started: count, ..DemandCounts::default() };
            let mut canary = CanaryCounts { series, age, version, ..CanaryCounts::default() };
            canary.outcomes[1].failed_attempts = count;
            canary.waiting[1][13] = 1;
            let counts = LoadCounts { demand: [(7, demand)].into(), canaries: [(7, canary)].into() };
            let mut report = LoadReport::default();
            history.add_to_report(counts, start + Duration::from_secs(second), &mut report);
            let total = report.canaries[0].total.canary;
            let recent = report.canaries[0].recent.canary;
            let started = report.requests.first().map(|it| it.started);
            assert_eq!((started, total.failed_attempts, recent.failed_attempts), expected, "{case}");
            assert_eq!((total.aborts[13], recent.aborts[13]), (1, 1), "a waiting request counts once");
        }
    }
}
