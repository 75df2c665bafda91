//! `rswarm http stats`: requests, errors and latencies, as counted by the gateways of all nodes.

use crate::output::{Listing, Options, Struct, filter};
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
    options: Options,
}

const LISTING: Listing = Listing {
    columns: &[
        ("Service", "SERVICE"),
        ("Revision", "REVISION"),
        ("Requests", "REQUESTS"),
        ("Errors", "ERRORS"),
        ("ErrorRate", "ERROR RATE"),
        ("Aborted", "ABORTED"),
        ("Median", "MEDIAN"),
        ("P95", "95 %"),
        ("P99", "99 %"),
    ],
    table: "{{.Service}}\t{{.Revision}}\t{{.Requests}}\t{{.Errors}}\t{{.ErrorRate}}\t{{.Median}}\t{{.P95}}\t{{.P99}}\t{{.Aborted}}",
    raw: "service: {{.Service}}\nrevision: {{.Revision}}\nrequests: {{.Requests}}\nerrors: {{.Errors}}\n",
};

/// The requests of one revision on all nodes.
#[derive(Clone, Debug, Default, PartialEq)]
struct Totals {
    requests: u64,
    /// 5xx responses.
    errors: u64,
    /// Requests aborted by the client. They are not included in the other counts.
    aborted: u64,
    /// Response counts by latency upper bound in milliseconds; `u32::MAX` is the overflow bucket.
    latencies: BTreeMap<u32, u64>,
}

/// Totals by service and task spec version.
type TotalsByRevision = BTreeMap<(String, u64), Totals>;

impl Stats {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        filter::known(&self.options.filters, &["service"])?;
        let mut client = cx.client().await?;
        let (mut sums, mut warnings) = ask(&mut client).await?;
        if let Some(during) = self.during {
            tokio::time::sleep(during).await;
            let before = std::mem::take(&mut sums);
            (sums, warnings) = ask(&mut client).await?;
            subtract(&mut sums, &before);
        }
        let services = super::services(&mut client).await?;
        cx.print(&render(&sums, &services, &self.options)?)?;
        cx.warn(&warnings)?;
        Ok(())
    }
}

/// Totals across all nodes, and warnings about unresponsive nodes.
async fn ask(client: &mut Client) -> Result<(TotalsByRevision, Vec<String>)> {
    let request = Some(pb::UseRequest { http: true, ..Default::default() });
    let nodes = client
        .insight
        .usage(pb::UsageRequest { nodes: Vec::new(), ask: request })
        .await
        .into_message()?
        .nodes;
    let (mut sums, mut warnings) = (TotalsByRevision::new(), Vec::new());
    for pb::NodeUsage { node, problem, r#use } in nodes {
        match r#use.and_then(|all| all.http) {
            Some(http) => add(&mut sums, http),
            None if problem.is_empty() => {
                warnings.push(format!("node {node} runs an older version that does not count requests"));
            }
            None => warnings.push(format!("no request statistics from node {node}: {problem}")),
        }
    }
    Ok((sums, warnings))
}

fn add(sums: &mut TotalsByRevision, http: pb::HttpCounts) {
    for count in http.counts {
        let sum = sums.entry((count.service, count.version)).or_default();
        sum.requests += count.classes.iter().sum::<u64>();
        sum.errors += count.classes.get(4).copied().unwrap_or_default();
        sum.aborted += count.aborted;
        let bounds = http.latencies_ms.iter().copied().chain([u32::MAX]);
        for (bound, responses) in bounds.zip(count.latencies) {
            *sum.latencies.entry(bound).or_default() += responses;
        }
    }
}

/// Keeps only the counts since `before`. A gateway that started in the meantime is treated as new.
fn subtract(sums: &mut TotalsByRevision, before: &TotalsByRevision) {
    for (key, sum) in sums.iter_mut() {
        let Some(before) = before.get(key).filter(|before| before.requests <= sum.requests) else { continue };
        sum.requests -= before.requests;
        sum.errors = sum.errors.saturating_sub(before.errors);
        sum.aborted = sum.aborted.saturating_sub(before.aborted);
        for (bound, responses) in &mut sum.latencies {
            *responses = responses.saturating_sub(before.latencies.get(bound).copied().unwrap_or_default());
        }
    }
    sums.retain(|_, sum| sum.requests + sum.aborted > 0);
}

impl Totals {
    /// The upper bound of the bucket that contains this percentile.
    fn percentile(&self, percent: u64) -> String {
        let all: u64 = self.latencies.values().sum();
        let mut below = 0;
        let bound = self.latencies.iter().find(|(_, responses)| {
            below += **responses;
            below * 100 >= all * percent
        });
        let slowest = self.latencies.keys().rev().find(|bound| **bound != u32::MAX);
        match (bound, slowest) {
            (Some((&u32::MAX, _)), Some(slowest)) => format!("> {slowest} ms"),
            (Some((bound, _)), _) if all > 0 => format!("≤ {bound} ms"),
            _ => "--".to_owned(),
        }
    }
}

fn render(sums: &TotalsByRevision, services: &[Service], options: &Options) -> Result<String> {
    let matching = sums
        .iter()
        .filter(|((service, _), _)| filter::any(&options.filters, "service", |name| name == service));
    let row = |((name, version), sum): (&(String, u64), &Totals)| {
        let service = services.iter().find(|service| service.spec.name == *name);
        let revision = match version {
            // Requests that no task served, such as redirects.
            0 => "--".to_owned(),
            version => service
                .and_then(|service| service.revision_of(*version))
                .map_or("earlier".to_owned(), |revision| revision.to_string()),
        };
        let rate = sum.errors as f64 * 100.0 / sum.requests.max(1) as f64;
        Struct::new("count")
            .with("Aborted", sum.aborted)
            .with("ErrorRate", format!("{rate:.2} %"))
            .with("Errors", sum.errors)
            .with("Median", sum.percentile(50))
            .with("P95", sum.percentile(95))
            .with("P99", sum.percentile(99))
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
        };
        pb::HttpCounts { latencies_ms: vec![5, 100], counts: vec![count] }
    }

    fn shown(sums: &TotalsByRevision) -> String {
        let format = "{{.Service}} {{.Revision}} {{.Requests}} {{.ErrorRate}} {{.Median}} {{.P99}}";
        let options = Options { format: Some(format.into()), ..Options::default() };
        let mut service = samples::service("web");
        (service.revision, service.spec_version) = (12, 7);
        render(sums, &[service], &options).expect("it renders")
    }

    #[test]
    fn the_requests_of_all_nodes_are_added_by_revision() {
        let mut sums = TotalsByRevision::new();
        add(&mut sums, counts(0, [0, 0, 4, 0, 0], [4, 0, 0]));
        add(&mut sums, counts(7, [0, 90, 0, 0, 0], [80, 10, 0]));
        add(&mut sums, counts(7, [0, 8, 0, 0, 2], [0, 0, 10]));
        assert_eq!(shown(&sums), "web -- 4 0.00 % ≤ 5 ms ≤ 5 ms\nweb 12 100 2.00 % ≤ 5 ms > 100 ms\n");
    }

    #[test]
    fn requests_before_the_first_look_do_not_count() {
        let (mut before, mut sums) = (TotalsByRevision::new(), TotalsByRevision::new());
        add(&mut before, counts(1, [0, 10, 0, 0, 0], [10, 0, 0]));
        add(&mut before, counts(2, [0, 10, 0, 0, 5], [15, 0, 0]));
        add(&mut sums, counts(1, [0, 10, 0, 0, 0], [10, 0, 0]));
        add(&mut sums, counts(2, [0, 12, 0, 0, 5], [15, 2, 0]));
        subtract(&mut sums, &before);
        assert_eq!(shown(&sums), "web earlier 2 0.00 % ≤ 100 ms ≤ 100 ms\n");
    }
}
