//! Requests are divided between revisions by weight, and their outcomes are counted.

use super::{Proxy, head, respond_with, until};
use rswarm_gateway::CanaryCounts;
use rswarm_gateway::table::{Service, Split, Task};
use rswarm_routes::Route;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
const ERROR: &str = "HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n";

/// A service with a canary task that sends `response`, and a healthy stable task.
async fn start(percent: u8, response: Option<&'static str>) -> (Proxy, Service) {
    let addresses = [2, 1].map(|last| Ipv4Addr::new(127, 0, 0, last));
    let stable = TcpListener::bind((addresses[1], 0)).await.expect("a free port");
    let port = stable.local_addr().expect("an address").port();
    respond_with(stable, Some(OK));
    respond_with(TcpListener::bind((addresses[0], port)).await.expect("a free port"), response);
    let service = Service {
        routes: vec![Route { cookie: Some("task".into()), ..Route::new("*".parse().expect("a rule"), port) }],
        tasks: addresses.map(|address| Task { network: 1, address }).into(),
        versions: vec![2, 1],
        split: Some(Split { version: 2, percent }),
        ..Service::default()
    };
    (Proxy::for_service(&service).await, service)
}

fn counts(proxy: &Proxy) -> CanaryCounts {
    proxy.gateway.load_counts().canaries.remove(&0).expect("a canary")
}

/// Sends requests, and returns how many failed.
async fn failures(proxy: &Proxy, requests: usize, cookie: &str) -> u64 {
    let request = format!("GET / HTTP/1.1\r\nhost: a\r\ncookie: {cookie}\r\n\r\n");
    let mut stream = proxy.send(b"").await;
    let mut failed = 0;
    for _ in 0..requests {
        stream.write_all(request.as_bytes()).await.expect("it is open");
        failed += u64::from(!head(&mut stream).await.starts_with("HTTP/1.1 200"));
    }
    failed
}

#[tokio::test]
async fn a_canary_gets_its_share_and_keeps_its_counts_until_it_is_replaced() {
    let (proxy, mut service) = start(10, Some(ERROR)).await;
    let failed = failures(&proxy, 1_000, "").await;
    assert!((50..160).contains(&failed), "{failed}");
    proxy.apply(&service);
    let outcomes = counts(&proxy).outcomes.map(|it| (it.responses.iter().sum::<u64>(), it.server_errors));
    assert_eq!(outcomes, [(1_000 - failed, 0), (failed, failed)]);
    service.split = Some(Split { version: 3, percent: 100 });
    proxy.apply(&service);
    assert_eq!(counts(&proxy).outcomes.map(|it| it.server_errors), [0, 0]);
    service.split = None;
    proxy.apply(&service);
    assert_eq!(proxy.gateway.load_counts(), Default::default());
}

#[tokio::test]
async fn sticky_clients_keep_their_revision_unless_it_has_no_share() {
    let (proxy, service) = start(0, Some(ERROR)).await;
    let set_share =
        |percent| proxy.apply(&Service { split: Some(Split { version: 2, percent }), ..service.clone() });
    for (first, expected) in [(0, [0, 0, 20]), (100, [0, 20, 20])] {
        set_share(first);
        let response = proxy.get("/").await;
        let cookie = response.split([' ', ';']).find(|it| it.starts_with("task=")).expect("a cookie");
        for (percent, expected) in [0, 50, 100].into_iter().zip(expected) {
            set_share(percent);
            assert_eq!(failures(&proxy, 20, cookie).await, expected, "from {first}% to {percent}%");
        }
    }
}

#[tokio::test]
async fn closed_connections_count_although_retries_succeed() {
    let (proxy, _) = start(50, None).await;
    assert_eq!(failures(&proxy, 60, "").await, 0);
    assert_eq!(counts(&proxy).outcomes.map(|it| it.failed_attempts > 0), [false, true]);
}

#[tokio::test]
async fn a_hanging_canary_is_visible_before_and_after_clients_give_up() {
    let (proxy, mut service) = start(100, Some("")).await;
    let upload = proxy.send(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nab").await;
    let waiting = proxy.send(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    until(|| counts(&proxy).waiting[1].iter().sum::<u64>() == 1).await;
    drop((upload, waiting));
    until(|| proxy.gateway.counts().iter().map(|it| it.aborted).sum::<u64>() == 2).await;
    let canary = counts(&proxy).outcomes[1];
    assert_eq!(
        (canary.aborts[7..].iter().sum::<u64>(), canary.failed_attempts),
        (1, 0),
        "the upload does not count"
    );

    service.routes[0].timeouts.response = Some(Duration::from_millis(20));
    proxy.apply(&service);
    assert!(proxy.get("/").await.starts_with("HTTP/1.1 504"));
    assert_eq!(counts(&proxy).outcomes[1].failed_attempts, 1);
}
