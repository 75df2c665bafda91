//! Conversions for load reports.

use super::{Invalid, OnWire, Problem, messages};
use crate::v1::{self as pb, load_report as wire};
use rswarm_control::rules::load::{
    CanaryTraffic, Comparison, CpuSample, Histogram, LoadReport, Outcomes, RequestLoad,
};
use std::net::IpAddr;

/// The maximum value of a counter in a load report, so that the leader can sum the counters of all nodes without
/// overflow.
const COUNT_MAX: u64 = 1 << 40;

messages! {
    LoadReport = pb::LoadReport { cpu, requests, canaries, has_no_gateway }
    CpuSample = wire::CpuSample { task, millicores, memory_bytes, window [window_ns]; |sample| check_counts(&[sample.millicores]) }
    RequestLoad = wire::RequestLoad {
        service [service_id], window [window_ns], started, errors, open, idle_for [idle_ns], last_client;
        |it| {
            // `last_client` is shown to users, so discard it unless it is a valid IP address.
            if it.last_client.parse::<IpAddr>().is_err() {
                it.last_client.clear();
            }
            check_counts(&[it.started, it.errors, it.open])
        }
    }
    CanaryTraffic = wire::CanaryTraffic { service [service_id], spec_version, total, recent }
    Comparison = wire::Comparison [unless default] { stable, canary }
    Outcomes = wire::Outcomes [unless default] {
        responses, server_errors, failed_attempts, aborts, waiting, rejections, durations, redirects,
        longest_silences, final_silences;
        |it| check_counts(&[it.server_errors, it.failed_attempts, it.waiting, it.rejections, it.redirects])
    }
}

impl OnWire<Vec<u64>> for Histogram {
    fn to_wire(&self) -> Vec<u64> {
        self.to_vec()
    }

    fn from_wire(wire: Vec<u64>) -> Result<Self, Invalid> {
        // An older node lacks some histograms.
        if wire.is_empty() {
            return Ok(Self::default());
        }
        check_counts(&wire)?;
        wire.try_into()
            .map_err(|_| Problem::Malformed("the histogram has the wrong number of buckets".into()).into())
    }
}

fn check_counts(counts: &[u64]) -> Result<(), Invalid> {
    match counts.iter().find(|count| **count > COUNT_MAX) {
        Some(&value) => Err(Problem::TooLarge { value, max: COUNT_MAX }.into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::{ServiceId, TaskId};
    use std::time::Duration;

    #[test]
    fn a_load_report_round_trips_and_implausible_values_do_not() {
        let service = ServiceId(7);
        let window = Duration::from_secs(5);
        let canary = Outcomes {
            responses: [1; 14],
            server_errors: 2,
            failed_attempts: 3,
            aborts: [4; 14],
            waiting: 5,
            rejections: 6,
            durations: [7; 14],
            redirects: 8,
            longest_silences: [9; 14],
            final_silences: [10; 14],
        };
        let total = Comparison { canary, ..Comparison::default() };
        let last_client = "::1".into();
        let report = LoadReport {
            cpu: vec![CpuSample { task: TaskId(1), millicores: 500, memory_bytes: Some(1 << 20), window }],
            requests: vec![RequestLoad {
                service,
                window,
                started: 3,
                errors: 2,
                open: 1,
                idle_for: window,
                last_client,
            }],
            canaries: vec![CanaryTraffic { service, spec_version: 2, total, recent: Comparison::default() }],
            has_no_gateway: true,
        };
        let mut message = pb::LoadReport::from(&report);
        assert_eq!(LoadReport::try_from(message.clone()), Ok(report));
        message.requests[0].last_client = "\x1b[2J".into();
        assert_eq!(LoadReport::try_from(message.clone()).expect("a report").requests[0].last_client, "");
        message.requests[0].open = u64::MAX;
        assert!(LoadReport::try_from(message).is_err());
    }
}
