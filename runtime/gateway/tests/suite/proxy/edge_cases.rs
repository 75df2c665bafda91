//! HTTP/1.1 edge cases, and clients that are slow or disconnect.

use super::{Proxy, head, rest, soon};
use rswarm_gateway::ClientTimeouts;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

/// Returns what the client receives when a task sends `response`, and how many requests the task received.
async fn relayed(response: String) -> (String, usize) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    let task = move |mut stream| {
        let response = response.clone();
        let counted = counted.clone();
        async move {
            head(&mut stream).await;
            counted.fetch_add(1, Ordering::SeqCst);
            stream.write_all(response.as_bytes()).await
        }
    };
    let proxy = Proxy::start(&[], ClientTimeouts::default(), task).await;
    (proxy.get("/").await, count.load(Ordering::SeqCst))
}

#[tokio::test]
async fn responses_that_other_proxies_accept_are_passed_on_whole() {
    let cookies = "set-cookie: a=1\r\n".repeat(150);
    for headers in ["content-length: 2\r\n", &cookies, "x-folded: a\r\n b\r\n", "x-space : a\r\n"] {
        let response =
            format!("HTTP/1.1 200 OK\r\n{headers}transfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n");
        let (relayed, _) = relayed(response).await;
        assert!(relayed.starts_with("HTTP/1.1 200 ") && relayed.contains("hello"), "{relayed}");
        assert_eq!(relayed.matches("set-cookie").count(), headers.matches("set-cookie").count());
    }
}

#[tokio::test]
async fn a_response_that_is_not_http_is_a_bad_gateway_and_is_not_retried() {
    let (relayed, count) = relayed("SSH-2.0-OpenSSH\r\n\r\n".into()).await;
    assert!(relayed.ends_with("502 Bad Gateway: the server sent an invalid response\n"), "{relayed}");
    assert_eq!(count, 1);
}

#[tokio::test]
async fn targets_that_other_proxies_accept_reach_the_task() {
    let proxy = Proxy::echoing(&[]).await;
    let long = "/a".repeat(10_000);
    for (sent, seen) in
        [("/q?up{job=\"x\"}<1", "/q?up{job=%22x%22}%3C1"), ("/a`<\\b", "/a%60%3C%5Cb"), (&long, &long)]
    {
        let response = proxy.get(sent).await;
        assert!(response.contains(&format!("GET {seen} HTTP/1.1")), "{response}");
    }
    let large = format!("GET / HTTP/1.1\r\nhost: a.test\r\nx: {}\r\n\r\n", "1".repeat(70_000));
    assert!(head(&mut proxy.send(large.as_bytes()).await).await.starts_with("HTTP/1.1 431 "));
}

#[tokio::test]
async fn a_body_that_looks_like_a_request_line_is_left_alone() {
    let (seen, mut bodies) = tokio::sync::mpsc::unbounded_channel();
    let task = move |mut stream: tokio::net::TcpStream| {
        let seen = seen.clone();
        async move {
            head(&mut stream).await;
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
            let mut body = [0; 9];
            stream.read_exact(&mut body).await.map(|_| seen.send(body))
        }
    };
    let proxy = Proxy::start(&[], ClientTimeouts::default(), task).await;
    let mut stream = proxy.send(b"POST / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 9\r\n\r\n").await;
    assert!(head(&mut stream).await.starts_with("HTTP/1.1 204 "));
    stream.write_all(b"GET /<<<<").await.expect("it is open");
    assert_eq!(soon(bodies.recv()).await.as_ref(), Some(b"GET /<<<<"));
}

#[tokio::test]
async fn the_task_decides_whether_a_client_continues() {
    for response in ["HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n", "HTTP/1.1 100 Continue\r\n\r\n"] {
        let proxy = Proxy::start(&[], ClientTimeouts::default(), async move |mut stream| {
            assert!(head(&mut stream).await.contains("expect: 100-continue"));
            stream.write_all(response.as_bytes()).await.expect("it is open");
            rest(stream).await
        });
        let request =
            b"PUT / HTTP/1.1\r\nhost: a.test\r\nexpect: 100-continue\r\ncontent-length: 9999999\r\n\r\n";
        assert_eq!(head(&mut proxy.await.send(request).await).await[..12], response[..12]);
    }
}

#[tokio::test]
async fn clients_that_stall_or_give_up_are_not_errors_of_the_service() {
    let timeouts = ClientTimeouts { body: Duration::from_millis(200), ..ClientTimeouts::default() };
    let proxy = Proxy::start(&[], timeouts, rest).await;
    let request = b"POST / HTTP/1.1\r\nhost: a.test\r\ncontent-length: 99\r\n\r\npart";
    assert!(head(&mut proxy.send(request).await).await.starts_with("HTTP/1.1 408 "));
    drop(proxy.send(request).await);
    let counted = soon(async {
        loop {
            match proxy.gateway.counts().pop().filter(|count| count.aborted > 0) {
                Some(count) => break count,
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    });
    let count = counted.await;
    assert_eq!((count.classes, count.aborted), ([0, 0, 0, 1, 0], 1));
}

#[tokio::test]
async fn a_slow_download_is_not_taken_for_a_stalled_one() {
    const BYTES: usize = 8 << 20;
    let timeouts = ClientTimeouts { send: Duration::from_secs(2), ..ClientTimeouts::default() };
    let proxy = Proxy::start(&[], timeouts, async |mut stream| {
        head(&mut stream).await;
        stream.write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {BYTES}\r\n\r\n").as_bytes()).await?;
        stream.write_all(&vec![b'x'; BYTES]).await
    });
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(64 << 10).expect("a buffer size");
    let mut stream = socket.connect(proxy.await.address).await.expect("the gateway listens");
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n")
        .await
        .expect("it is open");
    head(&mut stream).await;
    // At this rate, draining a third of a full send buffer takes longer than the timeout.
    for _ in 0..40 {
        stream.read_exact(&mut [0; 32 << 10]).await.expect("more of the body");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(rest(stream).await.len(), BYTES - 40 * (32 << 10));
}

#[tokio::test]
async fn a_request_waits_for_the_only_task_while_its_listen_queue_is_full() {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let listener = socket.listen(0).expect("a listener");
    let address = listener.local_addr().expect("an address");
    let queued = tokio::net::TcpStream::connect(address).await.expect("the queue holds one connection");
    let proxy = Proxy::for_port(address.port(), &[], ClientTimeouts::default()).await;
    tokio::spawn(async move {
        // Longer than the gateway's retry period for an unreachable task.
        tokio::time::sleep(Duration::from_millis(6_500)).await;
        drop(queued);
        while let Ok((mut stream, _)) = listener.accept().await {
            head(&mut stream).await;
            let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await;
        }
    });
    let response = proxy.get("/").await;
    assert!(response.starts_with("HTTP/1.1 204"), "{response}");
}
