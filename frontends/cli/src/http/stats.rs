//! `rswarm http stats`: requests, errors and latencies, as counted by the gateways of all nodes.

use crate::output::{ListFormat, ListOptions, Struct, filter};
use crate::{Client, Context, IntoMessage, pb};
use anyhow::Result;
use rswarm_control::model::Service;
use rswarm_formats::short::parse_duration;
use std::collections::BTreeMap;
use std::time::Duration;

/// Show request counts and latencies for each service revision
///
/// Counters reset when a gateway restarts, including on upgrade.
#[derive(Debug, clap::Args)]
pub struct Stats {
    /// Sample for this duration, and count only the requests within it
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    during: Option<Duration>,
    #[command(flatten)]
    options: ListOptions,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Service", "SERVICE"),
        ("Revision", "REVISION"),
        ("Requests", "REQUESTS"),
        ("Errors", "ERRORS"),
        ("ErrorRate", "ERROR RATE"),
        ("Aborted", "ABORTED"),
        ("Broken", "BROKEN"),
        ("Median", "MEDIAN"),
        ("P95", "95 %"),
        ("P99", "99 %"),
    ],
    table: "{{.Service}}\t{{.Revision}}\t{{.Requests}}\t{{.Errors}}\t{{.ErrorRate}}\t{{.Median}}\t{{.P95}}\t{{.P99}}\t{{.Aborted}}\t{{.Broken}}",
    raw_template: "service: {{.Service}}\nrevision: {{.Revision}}\nrequests: {{.Requests}}\nerrors: {{.Errors}}\n",
};

/// HTTP request counters for one service revision, summed over all nodes.
#[derive(Clone, Debug, Default, PartialEq)]
struct RequestTotals {
    requests: u64,
    /// 5xx responses.
    server_errors: u64,
    /// Requests aborted by the client. They are not included in the other counts.
    aborted_requests: u64,
    /// Responses that failed despite their status.
    broken_responses: u64,
    /// Response counts by latency upper bound in milliseconds; `u32::MAX` is the overflow bucket.
    latency_buckets: BTreeMap<u32, u64>,
}

/// Totals by service and task spec version.
type TotalsByRevision = BTreeMap<(String, u64), RequestTotals>;

impl Stats {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["service"])?;
        let mut client = cx.client().await?;
        let (mut sums, mut warnings) = fetch_totals(&mut client).await?;
        if let Some(duration) = self.during {
            tokio::time::sleep(duration).await;
            let before = std::mem::take(&mut sums);
            (sums, warnings) = fetch_totals(&mut client).await?;
            subtract_baseline(&mut sums, &before);
        }
        let services = super::services(&mut client).await?;
        cx.print(&render(&sums, &services, &self.options)?)?;
        cx.print_warnings(&warnings)?;
        Ok(())
    }
}

/// Totals across all nodes, and warnings about unresponsive nodes.
async fn fetch_totals(client: &mut Client) -> Result<(TotalsByRevision, Vec<String>)> {
    let request = Some(pb::UseRequest { http: true, ..Default::default() });
    let nodes = client
        .diagnostics
        .usage(pb::UsageRequest { nodes: Vec::new(), ask: request })
        .await
        .into_message()?
        .nodes;
    let mut sums = TotalsByRevision::new();
    let mut warnings = Vec::new();
    for pb::NodeUsage { node, problem, r#use } in nodes {
        match r#use.and_then(|usage| usage.http) {
            Some(http) => add_node_counts(&mut sums, http),
            None if problem.is_empty() => {
                warnings.push(format!("node {node} runs an older version that does not count requests"));
            }
            None => warnings.push(format!("no request statistics from node {node}: {problem}")),
        }
    }
    Ok((sums, warnings))
}

fn add_node_counts(sums: &mut TotalsByRevision, http: pb::HttpCounts) {
    for count in http.counts {
        let sum = sums.entry((count.service, count.version)).or_default();
        sum.requests += count.classes.iter().sum::<u64>();
        sum.server_errors += count.classes.get(4).copied().unwrap_or_default();
        sum.aborted_requests += count.aborted;
        sum.broken_responses += count.broken;
        let bounds = http.latencies_ms.iter().copied().chain([u32::MAX]);
        for (bound, responses) in bounds.zip(count.latencies) {
            *sum.latency_buckets.entry(bound).or_default() += responses;
        }
    }
}

/// Subtracts the earlier totals in `before`. Totals that have decreased (a gateway restarted) are left unchanged.
fn subtract_baseline(sums: &mut TotalsByRevision, before: &TotalsByRevision) {
    for (key, sum) in sums.iter_mut() {
        let Some(before) = before.get(key).filter(|before| before.requests <= sum.requests) else { continue };
        sum.requests -= before.requests;
        sum.server_errors = sum.server_errors.saturating_sub(before.server_errors);
        sum.aborted_requests = sum.aborted_requests.saturating_sub(before.aborted_requests);
        sum.broken_responses = sum.broken_responses.saturating_sub(before.broken_responses);
        for (bound, responses) in &mut sum.latency_buckets {
            *responses =
                responses.saturating_sub(before.latency_buckets.get(bound).copied().unwrap_or_default());
        }
    }
    sums.retain(|_, sum| sum.requests + sum.aborted_requests > 0);
}

impl RequestTotals {
    /// The upper bound of the bucket that contains this percentile.
    fn format_percentile(&self, percent: u64) -> String {
        let total: u64 = self.latency_buckets.values().sum();
        let mut cumulative = 0;
        let bound = self.latency_buckets.iter().find(|(_, responses)| {
            cumulative += **responses;
            cumulative * 100 >= total * percent
        });
        let slowest = self.latency_buckets.keys().rev().find(|bound| **bound != u32::MAX);
        match (bound, slowest) {
            (Some((&u32::MAX, _)), Some(slowest)) => format!("> {slowest} ms"),
            (Some((bound, _)), _) if total > 0 => format!("≤ {bound} ms"),
            _ => "--".to_owned(),
        }
    }
}

fn render(sums: &TotalsByRevision, services: &[Service], options: &ListOptions) -> Result<String> {
    let matching = sums
        .iter()
        .filter(|((service, _), _)| filter::matches_any(&options.filters, "service", |name| name == service));
    let row = |((name, version), sum): (&(String, u64), &RequestTotals)| {
        let service = services.iter().find(|service| service.spec.name == *name);
        let revision = match version {
            // Version 0 counts the requests that no task served, such as redirects.
            0 => "--".to_owned(),
            version => service
                .and_then(|service| service.first_revision_of(*version))
                .map_or("earlier".to_owned(), |revision| revision.to_string()),
        };
        let rate = sum.server_errors as f64 * 100.0 / sum.requests.max(1) as f64;
        Struct::new("count")
            .with("Aborted", sum.aborted_requests)
            .with("Broken", sum.broken_responses)
            .with("ErrorRate", format!("{rate:.2} %"))
            .with("Errors", sum.server_errors)
            .with("Median", sum.format_percentile(50))
            .with("P95", sum.format_percentile(95))
            .with("P99", sum.format_percentile(99))
            .with("Requests", sum.requests)
            .with("Revision", revision)
            .with("Service", name.as_str())
    };
    let rows: Vec<Struct> = matching.map(row).collect();
    LISTING.print(&rows, "Service", options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;

    fn counts(version: u64, classes: [u64; 5], latencies: [u64; 3]) -> pb::HttpCounts {
        let count = pb::HttpCount {
            service: "web".into(),
            version,
            classes: classes.into(),
            latencies: latencies.into(),
            latency_us: 0,
            aborted: 0,
            broken: 0,
        };
        pb::HttpCounts { latencies_ms: vec![5, 100], counts: vec![count] }
    }

    fn render_totals(sums: &TotalsByRevision) -> String {
        let format = "{{.Service}} {{.Revision}} {{.Requests}} {{.ErrorRate}} {{.Median}} {{.P99}}";
        let options = ListOptions { format: Some(format.into()), ..ListOptions::default() };
        let mut service = samples::sample_service("web");
        service.revision = 12;
        service.spec_version = 7;
        render(sums, &[service], &options).expect("it renders")
    }

    #[test]
    fn the_requests_of_all_nodes_are_added_by_revision() {
        let mut sums = TotalsByRevision::new();
        add_node_counts(&mut sums, counts(0, [0, 0, 4, 0, 0], [4, 0, 0]));
        add_node_counts(&mut sums, counts(7, [0, 90, 0, 0, 0], [80, 10, 0]));
        add_node_counts(&mut sums, counts(7, [0, 8, 0, 0, 2], [0, 0, 10]));
        assert_eq!(
            render_totals(&sums),
            "web -- 4 0.00 % ≤ 5 ms ≤ 5 ms\nweb 12 100 2.00 % ≤ 5 ms > 100 ms\n"
        );
    }

    #[test]
    fn requests_before_the_first_sample_are_excluded() {
        let mut before = TotalsByRevision::new();
        let mut sums = TotalsByRevision::new();
        add_node_counts(&mut before, counts(1, [0, 10, 0, 0, 0], [10, 0, 0]));
        add_node_counts(&mut before, counts(2, [0, 10, 0, 0, 5], [15, 0, 0]));
        add_node_counts(&mut sums, counts(1, [0, 10, 0, 0, 0], [10, 0, 0]));
        add_node_counts(&mut sums, counts(2, [0, 12, 0, 0, 5], [15, 2, 0]));
        subtract_baseline(&mut sums, &before);
        assert_eq!(render_totals(&sums), "web earlier 2 0.00 % ≤ 100 ms ≤ 100 ms\n");
    }
}
