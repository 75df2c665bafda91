//! Requests for an idle service wait until one of its tasks listens.

use super::{Proxy, head, respond_with, soon, until};
use rswarm_gateway::DemandCounts;
use rswarm_gateway::table::{Autoscale, Service, Task};
use rswarm_routes::Route;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::TcpSocket;

const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const POST: &[u8] = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nab";
const OK: Option<&str> = Some("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
const MINUTE: Option<Duration> = Some(Duration::from_secs(60));

/// A service without tasks. As with a route to an image's exposed port, its port is not known yet.
fn idle(wake_timeout: Option<Duration>) -> Service {
    let routes = vec![Route::new("*".parse().expect("a rule"), 0)];
    Service { id: 7, routes, autoscale: Some(Autoscale { wake_timeout }), ..Service::default() }
}

/// The service with a task whose socket is not listening yet.
fn running() -> (Service, TcpSocket) {
    let mut service = idle(MINUTE);
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
    service.routes[0].target.port = socket.local_addr().expect("an address").port();
    service.tasks.push(Task { network: 1, address: Ipv4Addr::LOCALHOST });
    (service, socket)
}

fn demand(proxy: &Proxy) -> DemandCounts {
    proxy.gateway.load_counts().demand[&7]
}

#[tokio::test]
async fn a_thousand_requests_wait_until_the_task_listens_and_more_are_rejected() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("a higher limit");
    let proxy = Proxy::for_service(&idle(MINUTE)).await;
    let mut clients = Vec::new();
    for _ in 0..1_000 {
        clients.push(proxy.send(POST).await);
    }
    until(|| demand(&proxy).open == 1_000).await;
    assert!(proxy.get("/").await.contains("retry-after: 5"));
    for _ in 0..2 {
        assert_eq!(soon(proxy.gateway.next_wake_calls()).await[0].service, 7, "the call is repeated");
    }
    let (service, socket) = running();
    proxy.apply(&service);
    // The application's startup time.
    tokio::time::sleep(Duration::from_millis(50)).await;
    respond_with(socket.listen(1_024).expect("a listener"), OK);
    for mut client in clients {
        assert!(head(&mut client).await.starts_with("HTTP/1.1 200"));
    }
    until(|| demand(&proxy).open == 0).await;
    assert_eq!((demand(&proxy).started, demand(&proxy).errors), (1_001, 1));
}

#[tokio::test]
async fn a_request_waits_for_the_wake_timeout_unless_the_service_is_stopped() {
    let mut service = idle(Some(Duration::from_millis(100)));
    service.routes[0].timeouts.response = Some(Duration::from_millis(10));
    let proxy = Proxy::for_service(&service).await;
    let response = proxy.get("/").await;
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("retry-after: 5"), "{response}");
    proxy.apply(&idle(MINUTE));
    let mut client = proxy.send(GET).await;
    until(|| demand(&proxy).open == 1).await;
    proxy.apply(&idle(None));
    for response in [head(&mut client).await, proxy.get("/").await] {
        assert!(response.starts_with("HTTP/1.1 503") && !response.contains("retry-after"), "{response}");
    }
}

#[tokio::test]
async fn requests_that_race_with_scaling_to_zero_reach_the_next_task() {
    let (service, socket) = running();
    let proxy = Proxy::for_service(&service).await;
    let listener = socket.listen(8).expect("a listener");
    let interrupted = proxy.send(GET).await;
    let (mut accepted, _) = soon(listener.accept()).await.expect("a connection");
    head(&mut accepted).await;
    drop(listener);
    let refused = proxy.send(POST).await;
    until(|| demand(&proxy).open == 2).await;
    proxy.apply(&idle(MINUTE));
    drop(accepted);
    soon(proxy.gateway.next_wake_calls()).await;
    let (service, socket) = running();
    respond_with(socket.listen(8).expect("a listener"), OK);
    proxy.apply(&service);
    for mut client in [interrupted, refused] {
        assert!(head(&mut client).await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test]
async fn a_websocket_ends_idleness_at_once_and_stays_open_without_traffic() {
    let (service, socket) = running();
    let accepted = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    respond_with(socket.listen(8).expect("a listener"), Some(accepted));
    let proxy = Proxy::for_service(&service).await;
    until(|| demand(&proxy).idle_for > Duration::from_secs(1)).await;
    let mut client =
        proxy.send(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n").await;
    assert!(head(&mut client).await.starts_with("HTTP/1.1 101"));
    assert_eq!(soon(proxy.gateway.next_wake_calls()).await[0].client, Ipv4Addr::LOCALHOST);
    assert_eq!((demand(&proxy).open, demand(&proxy).idle_for), (1, Duration::ZERO));
    drop(client);
    until(|| demand(&proxy).open == 0).await;
}
