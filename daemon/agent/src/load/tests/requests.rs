//! Real requests through a gateway, to tasks that fail their clients in different ways.

use super::cluster::Cluster;
use super::site::{CANARY_VERSION, REQUESTS, Reply, Site, UPGRADED};
use rswarm_base::gateway::request_tallies;
use rswarm_control::reconcile::canary::analysis::{Evidence, Verdict};
use rswarm_control::rules::load::failures::FailureWatch;
use rswarm_control::rules::load::{CanaryTraffic, Outcomes};
use std::time::Duration;
use tokio::time::timeout;

const OK: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
const PARTIAL: &str = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nab";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n";
const EVENTS: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n";

/// A way of failing clients: how its attempts are counted, and what the reason for the rollback says.
#[derive(Clone, Copy)]
struct Fault {
    count: fn(&Outcomes) -> u64,
    reason: &'static str,
}

const FAILED: Fault =
    Fault { count: |outcomes| outcomes.server_errors + outcomes.failed_attempts, reason: ") failed" };
const REJECTED: Fault = Fault { count: |outcomes| outcomes.rejections, reason: "were rejected" };
const REDIRECTED: Fault = Fault { count: |outcomes| outcomes.redirects, reason: "were redirected" };
const UNANSWERED: Fault = Fault { count: |outcomes| outcomes.aborts.iter().sum(), reason: "took longer" };
/// This and the next count the buckets from about one second.
const UNFINISHED: Fault =
    Fault { count: |outcomes| outcomes.durations[10..].iter().sum(), reason: "to finish" };
const STALLED: Fault =
    Fault { count: |outcomes| outcomes.final_silences[2..].iter().sum(), reason: "stalled" };

fn status(code: u16) -> Reply {
    Reply::Close(OK.replace("200", &code.to_string()))
}

fn grpc(headers: &str, trailers: &str) -> Reply {
    let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked";
    Reply::Close(format!("{head}\r\n{headers}\r\n1\r\na\r\n0\r\n{trailers}\r\n"))
}

/// Sends requests until the canary fails, with half a visit's worth of them counted as this fault.
async fn visit_until_failed(site: &Site, fault: Fault) -> CanaryTraffic {
    loop {
        site.visit(Duration::from_secs(3)).await;
        let traffic = site.traffic();
        let verdict = Evidence { total: traffic.total, ..Evidence::default() }.verdict();
        if matches!(verdict, Verdict::Failed(_)) && (fault.count)(&traffic.total.canary) >= REQUESTS / 2 {
            return traffic;
        }
    }
}

/// Each case is the stable reply, the canary's, its fault, and whether the metrics count its responses as broken.
async fn assert_rolled_back<const N: usize>(cases: [(Reply, Reply, Fault, bool); N]) {
    for (stable, canary, fault, is_broken) in cases {
        println!("{canary:?}");
        let site = Site::start(stable, canary).await;
        let traffic = timeout(Duration::from_secs(40), visit_until_failed(&site, fault)).await.unwrap();
        assert_eq!((fault.count)(&traffic.total.stable), 0);
        for count in site.gateway.counts() {
            let responses: u64 = count.classes.iter().sum();
            assert_eq!(
                count.broken,
                if is_broken && count.version == CANARY_VERSION { responses } else { 0 }
            );
        }

        let mut cluster = Cluster::new();
        cluster.start_canary();
        assert_eq!(cluster.serving_images(), ["canary", "stable"]);
        cluster.report_traffic(traffic);
        assert_eq!(cluster.serving_images(), ["stable"]);
        assert!(cluster.status().contains(fault.reason), "{}", cluster.status());
    }
}

#[tokio::test]
async fn a_release_with_wrong_responses_is_rolled_back() {
    let call = || grpc("", "grpc-status: 0\r\n");
    assert_rolled_back([
        (status(200), status(500), FAILED, false),
        (status(200), status(404), REJECTED, false),
        (status(200), status(401), REJECTED, false),
        (status(200), status(302), REDIRECTED, false),
        (status(304), status(308), REDIRECTED, false),
        (status(200), Reply::Close(String::new()), FAILED, false),
        (status(200), Reply::Close("SSH-2.0\r\n\r\n".into()), FAILED, false),
        (status(200), Reply::Close(PARTIAL.into()), FAILED, true),
        (call(), grpc("", "grpc-status: 13\r\n"), FAILED, true),
        (call(), grpc("grpc-status: 12\r\n", ""), FAILED, true),
        (call(), grpc("", ""), FAILED, true),
        (call(), grpc("", "grpc-status: 5\r\n"), REJECTED, false),
    ])
    .await;
}

#[tokio::test]
async fn a_release_that_hangs_or_stalls_is_rolled_back() {
    assert_rolled_back([
        (status(200), Reply::Hang(""), UNANSWERED, false),
        (status(200), Reply::Hang(PARTIAL), UNFINISHED, true),
        (Reply::Stream(EVENTS), Reply::Hang(EVENTS), STALLED, false),
    ])
    .await;
}

#[tokio::test]
async fn a_release_with_broken_websockets_is_rolled_back() {
    assert_rolled_back([
        (Reply::Hang(UPGRADED), status(200), REJECTED, false),
        (Reply::Hang(UPGRADED), Reply::Close(UPGRADED.into()), REJECTED, false),
        (Reply::Stream(UPGRADED), Reply::Hang(UPGRADED), STALLED, false),
    ])
    .await;
}

#[tokio::test]
async fn the_silence_of_a_task_on_a_lost_node_never_counts() {
    let mut site = Site::start(status(200), Reply::Hang("")).await;
    site.visit(Duration::from_millis(300)).await;
    assert_eq!(site.traffic().total.canary, Default::default());

    site.table.services[0].tasks.pop();
    site.gateway.apply(&site.table);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!(site.traffic().total.canary, Default::default());
}

#[tokio::test]
async fn status_reports_a_service_that_fails_hangs_or_stalls_but_not_one_that_streams() {
    for (reply, is_reported) in [
        (status(500), true),
        (Reply::Hang(""), true),
        (Reply::Hang(PARTIAL), true),
        (Reply::Hang(CHUNKED), true),
        (status(404), false),
        (Reply::Stream(CHUNKED), false),
        (Reply::Hang(EVENTS), false),
    ] {
        let site = Site::start(reply.clone(), reply.clone()).await;
        let mut watch = FailureWatch::default();
        let mut conditions = watch.observe(request_tallies(site.gateway.counts()));
        for _ in 0..3 {
            site.visit(Duration::from_millis(1_500)).await;
            conditions = watch.observe(request_tallies(site.gateway.counts()));
        }

        let mut cluster = Cluster::new();
        cluster.report_conditions(conditions);
        let problem = "most of its latest HTTP requests through n1 have failed";
        assert_eq!(cluster.status().contains(problem), is_reported, "{reply:?}: {}", cluster.status());
    }
}
