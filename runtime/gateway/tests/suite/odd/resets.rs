//! A connection that breaks on one side of the gateway must not end cleanly on the other.

use super::fixture::{Fixture, head, soon};
use rswarm_routes::GatewaySettings;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const UPGRADE: [&str; 2] = [
    "GET / HTTP/1.1\r\nhost: a.test\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
];
const RESET: Result<String, ErrorKind> = Err(ErrorKind::ConnectionReset);

/// Exchanges headers, and returns the task's connection.
async fn begin(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    listener: &TcpListener,
    [request, response]: [&str; 2],
) -> TcpStream {
    client.write_all(request.as_bytes()).await.expect("it is sent");
    let (mut task, _) = soon(listener.accept()).await.expect("a connection");
    soon(head(&mut task)).await.expect("a request");
    task.write_all(response.as_bytes()).await.expect("it is sent");
    soon(head(client)).await.expect("a response");
    task
}

async fn read_rest(mut stream: impl AsyncRead + Unpin) -> Result<String, ErrorKind> {
    let mut text = String::new();
    soon(stream.read_to_string(&mut text)).await.map_err(|error| error.kind())?;
    Ok(text)
}

fn reset(stream: TcpStream) {
    rustix::net::sockopt::set_socket_linger(stream, Some(Duration::ZERO)).expect("a socket");
}

#[tokio::test]
async fn a_websocket_ends_on_one_side_as_it_did_on_the_other() {
    let (fixture, listener) = Fixture::with_task_listener(GatewaySettings::default()).await;
    for (close, expected) in [(reset as fn(TcpStream), RESET), (drop, Ok(String::new()))] {
        let mut client = fixture.connect().await;
        close(begin(&mut client, &listener, UPGRADE).await);
        assert_eq!(read_rest(client).await, expected);

        let mut client = fixture.connect_tls("a.test", "http/1.1", b"").await;
        close(begin(&mut client, &listener, UPGRADE).await);
        assert_eq!(read_rest(client).await, expected);

        let mut client = fixture.connect().await;
        let task = begin(&mut client, &listener, UPGRADE).await;
        close(client);
        assert_eq!(read_rest(task).await, expected);

        let mut client = fixture.connect_tls("a.test", "http/1.1", b"").await;
        let task = begin(&mut client, &listener, UPGRADE).await;
        close(client.into_inner().0);
        assert_eq!(read_rest(task).await, expected);
    }
}

#[tokio::test]
async fn a_truncated_response_resets_an_http_1_0_client() {
    let (fixture, listener) = Fixture::with_task_listener(GatewaySettings::default()).await;
    let messages = [
        "GET / HTTP/1.0\r\nhost: a.test\r\n\r\n",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\ntext\r\n",
    ];
    for (end, expected) in [("", RESET), ("0\r\n\r\n", Ok("text".to_owned()))] {
        let mut client = fixture.connect().await;
        let mut task = begin(&mut client, &listener, messages).await;
        task.write_all(end.as_bytes()).await.expect("it is sent");
        drop(task);
        assert_eq!(read_rest(client).await, expected);
    }
}
