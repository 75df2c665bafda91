//! Finds the services that fail most of the requests of one gateway, although their tasks may look healthy.

use crate::model::NodeCondition;
use crate::model::problem_kind::Kind;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How often a node samples the counters of its gateway.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The fewest requests on which a service is judged.
const REQUESTS_MIN: u64 = 10;
/// The fewest samples with requests, so that one burst during a restart does not count.
const SAMPLES_MIN: usize = 3;
/// A quiet service is judged on requests that are up to ten minutes old.
const SAMPLES_MAX: usize = 120;
/// Leaves room for the node's other conditions.
const SERVICES_MAX: usize = 16;

/// The requests that the tasks of a service were given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestTally {
    /// All of them.
    pub requests: u64,
    /// Those that got a 5xx status, a broken response, or none before their client gave up.
    pub failures: u64,
}

/// The recent requests of each service.
#[derive(Default)]
pub struct FailureWatch {
    /// The last counters, unless there was no sample yet.
    totals: Option<BTreeMap<String, RequestTally>>,
    /// Their increases, newest first.
    increases: BTreeMap<String, VecDeque<RequestTally>>,
}

impl FailureWatch {
    /// Takes a sample of the counters, by service name. Returns a condition for each failing service.
    pub fn observe(&mut self, totals: BTreeMap<String, RequestTally>) -> Vec<NodeCondition> {
        self.increases.retain(|service, _| totals.contains_key(service));
        let before = self.totals.as_ref().unwrap_or(&totals);
        for (service, total) in &totals {
            let old = before.get(service).copied().unwrap_or_default();
            let requests = total.requests.saturating_sub(old.requests);
            let failures = total.failures.saturating_sub(old.failures);
            let samples = self.increases.entry(service.clone()).or_default();
            samples.push_front(RequestTally { requests, failures });
            samples.truncate(SAMPLES_MAX);
        }
        self.totals = Some(totals);
        let failing = self.increases.iter().filter(|(_, samples)| is_failing(samples));
        let condition = |service: &String| NodeCondition {
            service: service.clone(),
            ..NodeCondition::new(Kind::Route, format!("most HTTP requests to {service} fail"), "")
        };
        failing.map(|(service, _)| condition(service)).take(SERVICES_MAX).collect()
    }
}

/// Whether most requests have failed in each of the latest samples.
fn is_failing(samples: &VecDeque<RequestTally>) -> bool {
    let active = samples.iter().filter(|sample| sample.requests > 0);
    let failing: Vec<_> = active.take_while(|sample| sample.failures > sample.requests / 2).collect();
    let requests = failing.iter().map(|sample| sample.requests).fold(0, u64::saturating_add);
    failing.len() >= SAMPLES_MIN && requests >= REQUESTS_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_reported(increases: &[(u64, u64)]) -> bool {
        let mut watch = FailureWatch::default();
        let mut total = RequestTally { requests: 1_000, failures: 1_000 };
        let mut conditions = watch.observe([("web".to_owned(), total)].into());
        for (requests, failures) in increases {
            total.requests += requests;
            total.failures += failures;
            conditions = watch.observe([("web".to_owned(), total)].into());
        }
        !conditions.is_empty()
    }

    #[test]
    fn only_lasting_failures_are_reported() {
        let outage = [(50, 50); 3];
        assert!(is_reported(&outage));
        assert!(is_reported(&[(1, 1), (0, 0)].repeat(10)));
        assert!(!is_reported(&outage[1..]));
        assert!(!is_reported(&[(50, 20); 9]));
        assert!(!is_reported(&[&outage[..], &[(1, 0)]].concat()));
        assert!(!is_reported(&[&outage[..], &[(0, 0); SAMPLES_MAX]].concat()));
    }
}
