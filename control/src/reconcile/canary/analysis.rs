//! Compares the requests of a canary with those of its stable revision.

use crate::ids::{NodeId, ServiceId};
use crate::rules::load::{
    Comparison, Histogram, LATENCY_BOUNDS_MS, LoadReports, Outcomes, SILENCE_BOUNDS_MS,
};
use crate::state::State;
use crate::time::Timestamp;

/// The minimum number of requests that a canary must serve before it can pass.
pub const REQUESTS_MIN: u64 = 100;
/// The tolerated canary error rate. Twice the stable revision's rate is tolerated instead, if that is higher.
const ERROR_RATE_MAX: f64 = 0.01;
/// The error rate above which a canary never passes, regardless of the stable revision's error rate.
const ERROR_RATE_CEILING: f64 = 0.5;
/// The tolerated share of requests beyond the latency threshold.
const SLOW_RATE_MAX: f64 = 0.05;
/// The tolerated rise in the share of rejected requests, and in that of redirected ones.
const REJECTION_RISE_MAX: f64 = 0.05;
/// The lowest latency threshold.
const THRESHOLD_MIN_MS: u32 = 100;
/// The p-value below which a difference between the canary and the stable revision is significant.
const SIGNIFICANCE: f64 = 1e-3;
/// The significance level for the last minute of traffic. It is stricter than [`SIGNIFICANCE`], because each minute is
/// another chance of a false alarm.
const RECENT_SIGNIFICANCE: f64 = 1e-5;

/// The result of an analysis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The canary is worse than the stable revision, for this reason.
    Failed(String),
    /// The evidence does not allow a decision, for this reason.
    Inconclusive(String),
    /// The canary has served enough requests, and is not worse.
    Passed,
}

/// The reports of all gateways about one canary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The traffic since the canary began.
    pub total: Comparison,
    /// The traffic of the last minute.
    pub recent: Comparison,
    /// The ready nodes that have not reported.
    pub missing: Vec<NodeId>,
}

impl Evidence {
    /// Adds up the current reports about the canary with this spec version.
    pub fn gather(
        reports: &LoadReports,
        state: &State,
        service: ServiceId,
        spec_version: u64,
        now: Timestamp,
    ) -> Self {
        let reports = reports.canary(state, service, spec_version, now);
        let mut evidence = Self { missing: reports.missing, ..Self::default() };
        for (_, traffic) in reports.current {
            add(&mut evidence.total, &traffic.total);
            add(&mut evidence.recent, &traffic.recent);
        }
        evidence
    }

    /// Judges the canary. Failing does not require a report from every gateway, but passing does.
    pub fn verdict(&self) -> Verdict {
        let total = most_significant_regression(&self.total);
        let recent = most_significant_regression(&self.recent);
        let requests = attempts(&self.total.canary);
        let failed = errors(&self.total.canary);
        match (total, recent) {
            (Some((p, reason)), _) if p < SIGNIFICANCE => Verdict::Failed(reason),
            (_, Some((p, reason))) if p < RECENT_SIGNIFICANCE => {
                Verdict::Failed(format!("{reason}, in the last minute"))
            }
            _ if !self.missing.is_empty() => {
                Verdict::Inconclusive(format!("{} of the gateways did not report", self.missing.len()))
            }
            _ if requests < REQUESTS_MIN => Verdict::Inconclusive(format!(
                "it has served {requests} of the required {REQUESTS_MIN} requests"
            )),
            (Some((_, reason)), _) => Verdict::Inconclusive(format!("{reason}, which may be chance")),
            (None, Some((p, reason))) if p < SIGNIFICANCE => {
                Verdict::Inconclusive(format!("{reason}, in the last minute, which may be chance"))
            }
            _ if failed.rate() > ERROR_RATE_CEILING => Verdict::Inconclusive(format!(
                "{failed} of its requests failed, but so did {} of the stable requests",
                errors(&self.total.stable)
            )),
            (None, _) => Verdict::Passed,
        }
    }

    /// Formats the request statistics of the stable revision and of the canary, one line each.
    pub fn describe(&self) -> Vec<String> {
        let line = |name: &str, outcomes: &Outcomes| {
            let latency = match percentile_95_ms(&outcomes.responses) {
                _ if sum(&outcomes.responses) == 0 => String::new(),
                Some(bound) => format!(", 95% within {bound} ms"),
                None => ", over 5% slower than 10 s".to_owned(),
            };
            let errors = errors(outcomes);
            let aborts = sum(&outcomes.aborts).saturating_sub(outcomes.waiting);
            let others = [
                (outcomes.rejections, "rejected"),
                (outcomes.redirects, "redirected"),
                (outcomes.waiting, "waiting"),
            ];
            let others: String = others
                .iter()
                .filter(|(count, _)| *count > 0)
                .map(|(count, what)| format!(", {count} {what}"))
                .collect();
            format!(
                "{name}: {} requests, {} errors ({errors}), {aborts} aborted{others}{latency}",
                errors.total, errors.count
            )
        };
        vec![line("stable", &self.total.stable), line("canary", &self.total.canary)]
    }
}

/// The number of a revision's failed or slow requests, out of a total.
#[derive(Clone, Copy)]
struct Share {
    count: u64,
    total: u64,
}

impl Share {
    fn rate(self) -> f64 {
        self.count as f64 / self.total.max(1) as f64
    }
}

impl std::fmt::Display for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.1}%", self.rate() * 100.0)
    }
}

/// The most significant way in which the canary exceeds a limit: its p-value and its description.
fn most_significant_regression(Comparison { stable, canary }: &Comparison) -> Option<(f64, String)> {
    let check = |canary: Share, stable: Share, limit: f64, description: &str| {
        (canary.rate() > limit).then(|| {
            let p = match stable.total {
                0 => binomial_tail(canary.count, canary.total, limit),
                // Null hypothesis: bad requests are split between the revisions in the same proportion as all requests.
                _ => binomial_tail(
                    canary.count,
                    canary.count.saturating_add(stable.count),
                    canary.total as f64 / (canary.total as f64 + stable.total as f64),
                ),
            };
            let count = canary.count;
            let total = canary.total;
            let baseline = format!("{} of {} stable requests ({stable})", stable.count, stable.total);
            (
                p,
                format!(
                    "{count} of {total} canary requests ({canary}) {description}, compared with {baseline}"
                ),
            )
        })
    };
    let check_doubling = |canary, stable: Share, limit: f64, description: &str| {
        check(canary, stable, limit.max(2.0 * stable.rate()), description)
    };
    let failing = check_doubling(errors(canary), errors(stable), ERROR_RATE_MAX, "failed");
    let lagging = threshold_bucket(&stable.responses).and_then(|bucket| {
        let description = format!("took longer than {} ms", LATENCY_BOUNDS_MS[bucket]);
        check_doubling(slow_share(canary, bucket), slow_share(stable, bucket), SLOW_RATE_MAX, &description)
    });
    let check_tail = |canary: &Histogram, stable: &Histogram, bucket: usize, description: &str| {
        check_doubling(tail_share(canary, bucket), tail_share(stable, bucket), SLOW_RATE_MAX, description)
    };
    let dragging = threshold_bucket(&stable.durations).and_then(|bucket| {
        let description = format!("took longer than {} ms to finish", LATENCY_BOUNDS_MS[bucket]);
        check_tail(&canary.durations, &stable.durations, bucket, &description)
    });
    let stalling = silence_threshold_bucket(stable).and_then(|bucket| {
        let description = format!("for a stream stalled for over {} ms", SILENCE_BOUNDS_MS[bucket]);
        check_tail(&canary.final_silences, &stable.final_silences, bucket, &description)
    });

    let check_odds = |count: fn(&Outcomes) -> u64, description: &str| {
        let baseline = response_share(stable, count(stable));
        check(response_share(canary, count(canary)), baseline, rejection_limit(baseline)?, description)
    };
    let rejecting = check_odds(|outcomes| outcomes.rejections, "were rejected, as with a 4xx status");
    let redirecting = check_odds(|outcomes| outcomes.redirects, "were redirected");

    [failing, lagging, dragging, stalling, rejecting, redirecting]
        .into_iter()
        .flatten()
        .min_by(|one, other| one.0.total_cmp(&other.0))
}

fn response_share(outcomes: &Outcomes, count: u64) -> Share {
    let total = sum(&outcomes.responses);
    Share { count: count.min(total), total }
}

/// The share of a histogram beyond the upper bound of `bucket`.
fn tail_share(histogram: &Histogram, bucket: usize) -> Share {
    Share { count: sum(&histogram[bucket + 1..]), total: sum(histogram) }
}

/// The tolerated share of rejections or redirects, if the stable revision gives a baseline. It doubles the odds instead
/// of the rate, because some sites normally reject most requests.
fn rejection_limit(stable: Share) -> Option<f64> {
    let rate = stable.rate();
    (stable.total > 0).then(|| (2.0 * rate / (1.0 + rate)).max(rate + REJECTION_RISE_MAX))
}

fn attempts(outcomes: &Outcomes) -> u64 {
    sum(&outcomes.responses).saturating_add(outcomes.failed_attempts)
}

fn errors(outcomes: &Outcomes) -> Share {
    let total = attempts(outcomes);
    Share { count: outcomes.server_errors.saturating_add(outcomes.failed_attempts).min(total), total }
}

/// The share of requests slower than the upper bound of `bucket`. Requests aborted sooner are excluded, because they
/// say nothing about the task's latency.
fn slow_share(outcomes: &Outcomes, bucket: usize) -> Share {
    let late_aborts = sum(&outcomes.aborts[bucket + 1..]);
    Share {
        count: sum(&outcomes.responses[bucket + 1..]).saturating_add(late_aborts),
        total: sum(&outcomes.responses).saturating_add(late_aborts),
    }
}

/// The bucket whose bound is the latency threshold, if the stable revision gives a baseline.
fn threshold_bucket(stable: &Histogram) -> Option<usize> {
    let baseline = percentile_95_ms(stable).filter(|_| sum(stable) > 0)?;
    LATENCY_BOUNDS_MS.iter().position(|bound| *bound >= THRESHOLD_MIN_MS.max(2 * baseline))
}

/// The bucket whose bound is the longest tolerated silence, if the stable revision has streams. The baseline is their
/// longest silence, because streams that share a heartbeat are all in the same phase of it.
fn silence_threshold_bucket(stable: &Outcomes) -> Option<usize> {
    let streams = &stable.longest_silences;
    let baseline = percentile_95_bucket(streams).filter(|_| sum(streams) > 0)?;
    Some(baseline + 1).filter(|bucket| *bucket < SILENCE_BOUNDS_MS.len())
}

fn percentile_95_ms(responses: &Histogram) -> Option<u32> {
    percentile_95_bucket(responses).map(|bucket| LATENCY_BOUNDS_MS[bucket])
}

/// `None` for the last bucket, which has no bound.
fn percentile_95_bucket(histogram: &Histogram) -> Option<usize> {
    let tail_max = sum(histogram) / 20;
    (0..histogram.len() - 1).find(|bucket| sum(&histogram[bucket + 1..]) <= tail_max)
}

/// The probability of at least `successes` in `trials`, for a number of successes above the mean.
fn binomial_tail(successes: u64, trials: u64, probability: f64) -> f64 {
    /// The terms fall geometrically, so later ones do not matter.
    const TERMS_MAX: usize = 200;
    let term = |hits: u64| {
        let misses = trials - hits;
        let ln_combinations = ln_factorial(trials) - ln_factorial(hits) - ln_factorial(misses);
        (ln_combinations + hits as f64 * probability.ln() + misses as f64 * (-probability).ln_1p()).exp()
    };
    (successes..=trials).take(TERMS_MAX).map(term).sum()
}

/// Approximates `ln(number!)` with Stirling's series.
fn ln_factorial(number: u64) -> f64 {
    if number < 2 {
        return 0.0;
    }
    let n = number as f64;
    n * n.ln() - n + (std::f64::consts::TAU * n).ln() / 2.0 + 1.0 / (12.0 * n)
}

fn sum(counts: &[u64]) -> u64 {
    counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
}

fn add(sum: &mut Comparison, increment: &Comparison) {
    *sum = sum.combine(*increment, u64::saturating_add);
}

#[cfg(test)]
mod tests;
