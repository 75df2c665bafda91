//! Decides when a container's health check runs and what its results mean. The rules are Docker's, with one
//! difference: if there is no start period, the first interval acts as one. Docker runs no checks during that
//! interval, but checking early lets a fast-starting container become healthy sooner.

use crate::model::{Health, HealthCheck, Observed, Readiness, Task};
use crate::time::Timestamp;

/// The health check of one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthMonitor {
    check: HealthCheck,
    started_at: Timestamp,
    status: Status,
    /// Consecutive failures, excluding those ignored during the start period.
    consecutive_failures: u32,
    next_at: Timestamp,
}

/// The result of a health check so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The check has never succeeded, and has not reached the failure threshold.
    Starting,
    /// The check has succeeded, and has not reached the failure threshold since.
    Healthy,
    /// The check has reached the failure threshold. This is final, unless it [recovers](HealthCheck::recovers).
    Unhealthy,
}

impl HealthMonitor {
    /// Creates a monitor for a container started at `started_at`. An already running container that was adopted is
    /// checked immediately.
    pub fn new(check: HealthCheck, started_at: Timestamp, now: Timestamp) -> Self {
        let mut this = Self {
            check,
            started_at,
            status: Status::Starting,
            consecutive_failures: 0,
            next_at: started_at,
        };
        this.next_at = this.next_probe_at(started_at).max(now);
        this
    }

    /// The current status.
    pub fn status(&self) -> Status {
        self.status
    }

    /// When the next check is due.
    pub fn next_at(&self) -> Timestamp {
        self.next_at
    }

    /// Records a check that began at `probed_at` and ended at `now`, and returns the status after it.
    pub fn record_probe(&mut self, passed: bool, probed_at: Timestamp, now: Timestamp) -> Status {
        match self.status {
            Status::Unhealthy if !self.check.recovers => return Status::Unhealthy,
            _ if passed => (self.status, self.consecutive_failures) = (Status::Healthy, 0),
            Status::Unhealthy => {}
            Status::Starting if probed_at < self.start_period_end() => {}
            Status::Starting | Status::Healthy => {
                self.consecutive_failures += 1;
                if self.consecutive_failures >= self.check.retries {
                    self.status = Status::Unhealthy;
                }
            }
        }
        self.next_at = self.next_probe_at(now);
        self.status
    }

    /// Records that the container was paused until `now` and could not be checked.
    pub fn record_resume(&mut self, now: Timestamp) {
        self.next_at = self.next_probe_at(now);
    }

    /// The end of the start period. Until then, failures do not count unless the check has succeeded before.
    fn start_period_end(&self) -> Timestamp {
        let period = self.check.start_period;
        self.started_at.after(if period.is_zero() { self.check.interval } else { period })
    }

    fn next_probe_at(&self, from: Timestamp) -> Timestamp {
        let regular = from.after(self.check.interval);
        let start_period_end = self.start_period_end();
        if self.status != Status::Starting || from >= start_period_end {
            return regular;
        }
        let startup_probe_at = from.after(self.check.start_interval);
        // Without a start period, check no later than Docker's first check would run.
        if self.check.start_period.is_zero() {
            startup_probe_at.min(start_period_end)
        } else {
            startup_probe_at
        }
    }
}

/// The readiness probe of one container: whether it may get connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadinessMonitor {
    readiness: Readiness,
    is_ready: Option<bool>,
    consecutive_failures: u32,
    next_at: Timestamp,
}

impl ReadinessMonitor {
    /// A monitor whose first probe is due immediately.
    pub fn new(readiness: Readiness, now: Timestamp) -> Self {
        Self { readiness, is_ready: None, consecutive_failures: 0, next_at: now }
    }

    /// When the next probe is due.
    pub fn next_at(&self) -> Timestamp {
        self.next_at
    }

    /// Records a probe that ended at `now`, and returns whether the container is ready; `None` if that is not known
    /// yet. After a daemon restart, `None` keeps the previous result in effect until enough probes have failed.
    pub fn record_probe(&mut self, passed: bool, now: Timestamp) -> Option<bool> {
        self.next_at = now.after(self.readiness.interval);
        self.consecutive_failures = if passed { 0 } else { self.consecutive_failures.saturating_add(1) };
        if passed {
            self.is_ready = Some(true);
        } else if self.consecutive_failures >= self.readiness.retries {
            self.is_ready = Some(false);
        }
        self.is_ready
    }

    /// Records that the container was paused until `now` and could not be probed.
    pub fn record_resume(&mut self, now: Timestamp) {
        self.next_at = now.after(self.readiness.interval);
    }
}

/// The health of a live task, as Docker writes it after a container's state; `None` without a health check.
pub fn health_text(task: &Task) -> Option<&'static str> {
    match task.status.health {
        _ if !matches!(task.observed, Observed::Starting | Observed::Running) => None,
        Health::Starting => Some("(health: starting)"),
        Health::Unhealthy => Some("(unhealthy)"),
        Health::Healthy | Health::Unchecked if task.status.unready => Some("(not ready)"),
        Health::Healthy => Some("(healthy)"),
        Health::Unchecked => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Probe;
    use std::fmt::Write;
    use std::time::Duration;

    fn check(times: &str) -> HealthCheck {
        let mut check = HealthCheck::new(Probe::Tcp(80));
        for word in times.split_whitespace() {
            let (key, value) = word.split_once('=').expect("KEY=SECONDS");
            let number: u32 = value.parse().expect("a number");
            let time = Duration::from_secs(number.into());
            match key {
                "interval" => check.interval = time,
                "retries" => check.retries = number,
                "period" => check.start_period = time,
                "start" => check.start_interval = time,
                other => panic!("no such time: {other}"),
            }
        }
        check
    }

    /// Runs a series of checks, each as soon as it is due (`+` success, `-` failure, `2-` failure after two
    /// seconds), and returns when each ran and the status after it.
    fn simulate_probes(times: &str, probe_results: &str) -> String {
        let start = Timestamp(1_000_000);
        let mut monitor = HealthMonitor::new(check(times), start, start);
        let mut out = String::new();
        for response in probe_results.split_whitespace() {
            let (took, passed) = response.split_at(response.len() - 1);
            let probed_at = monitor.next_at();
            let now = probed_at.after(Duration::from_secs(took.parse().unwrap_or(0)));
            let status = monitor.record_probe(passed == "+", probed_at, now);
            let letter = match status {
                Status::Starting => "s",
                Status::Healthy => "H",
                Status::Unhealthy => "U",
            };
            write!(out, "{}{letter} ", probed_at.since(start).as_secs()).expect("a string takes everything");
        }
        out.trim_end().to_owned()
    }

    #[rustfmt::skip]
    #[test]
    fn probe_results_determine_health() {
        for (times, probe_results, is) in [
            ("", "+ + -", "5H 35H 65H"),
            ("", "- - + +", "5s 10s 15H 45H"),
            ("", "- - - - - - - -", "5s 10s 15s 20s 25s 30s 60s 90U"),
            ("interval=2", "- - -", "2s 4s 6U"),
            ("interval=2 retries=1", "-", "2U"),
            ("interval=10 period=7", "- - - -", "5s 10s 20s 30U"),
            ("interval=10 period=7", "+ - - + - - -", "5H 15H 25H 35H 45H 55H 65U"),
            ("interval=10 period=60", "- - + - - -", "5s 10s 15H 25H 35H 45U"),
            ("interval=10 period=60 start=1", "- - -", "1s 2s 3s"),
            ("interval=10 period=20 start=30", "- - -", "30s 40s 50U"),
            ("interval=2", "1- 1- +", "2s 5s 8H"),
            ("interval=2", "- - - + +", "2s 4s 6U 8U 8U"),
            ("interval=2 retries=2 period=4 start=3", "3- -", "3s 8s"),
        ] {
            assert_eq!(simulate_probes(times, probe_results), is, "{times:?} {probe_results:?}");
        }
    }

    #[test]
    fn a_running_container_is_checked_at_once_and_has_no_second_start_period() {
        let start = Timestamp(1_000_000);
        let now = Timestamp(1_100_000);
        let mut monitor = HealthMonitor::new(check("interval=30 period=60 retries=2"), start, now);
        assert_eq!(monitor.next_at(), now);
        assert_eq!(monitor.record_probe(false, now, now), Status::Starting);
        let later = monitor.next_at();
        assert_eq!(later, now.after(Duration::from_secs(30)));
        assert_eq!(monitor.record_probe(false, later, later), Status::Unhealthy);
    }

    #[test]
    fn the_next_check_after_a_pause_waits_for_an_interval() {
        let start = Timestamp(1_000_000);
        let mut monitor = HealthMonitor::new(check("interval=30"), start, start);
        let probed_at = monitor.next_at();
        monitor.record_probe(true, probed_at, probed_at);
        let resumed = Timestamp(5_000_000);
        monitor.record_resume(resumed);
        assert_eq!(monitor.next_at(), resumed.after(Duration::from_secs(30)));
        assert_eq!(monitor.status(), Status::Healthy);
    }

    #[test]
    fn readiness_is_lost_after_consecutive_failures_and_restored_by_one_success() {
        let now = Timestamp(1_000_000);
        let mut gate = ReadinessMonitor::new(Readiness { retries: 2, ..Readiness::new(Probe::Tcp(80)) }, now);
        assert_eq!(gate.next_at(), now);
        let report: Vec<_> = [false, true, false, true, false, false, false, true]
            .map(|passed| gate.record_probe(passed, now))
            .into();
        let ready = Some(true);
        let not = Some(false);
        assert_eq!(report, [None, ready, ready, ready, ready, not, not, ready]);
        assert_eq!(gate.next_at(), now.after(Duration::from_secs(2)));
    }
}
