//! HTTP/2 at the frame level: floods, flow control and WebSockets.

use super::fixture::{Fixture, exchange, soon};
use rswarm_routes::GatewaySettings;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The error code with which a server disconnects a client that generates excessive load.
const ENHANCE_YOUR_CALM: u32 = 11;

struct Frame {
    kind: u8,
    stream: u32,
    payload: Vec<u8>,
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("it is short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

async fn next(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    let mut head = [0; 9];
    stream.read_exact(&mut head).await?;
    let [_, a, b, kind, _, stream_id @ ..] = head;
    let mut payload = vec![0; usize::from(u16::from_be_bytes([a, b]))];
    stream.read_exact(&mut payload).await?;
    Ok(Frame { kind, stream: u32::from_be_bytes(stream_id), payload })
}

/// Encodes headers as HPACK literals.
fn fields(fields: &[(&str, &str)]) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).expect("it is short")][..], text.as_bytes()].concat();
    fields.iter().flat_map(|(name, value)| [vec![0], text(name), text(value)].concat()).collect()
}

fn request() -> Vec<u8> {
    fields(&[(":method", "GET"), (":scheme", "https"), (":path", "/"), (":authority", "a.test")])
}

fn begin() -> Vec<u8> {
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat()
}

/// Sends `make(0)`, `make(1)` and so on until the gateway disconnects, and returns its GOAWAY error code.
async fn flood(fixture: &Fixture, make: impl Fn(u32) -> Vec<u8>) -> Option<u32> {
    let (mut read, mut write) = tokio::io::split(fixture.connect_tls("a.test", "h2", b"").await);
    let sent = async {
        write.write_all(&begin()).await?;
        for number in 0..100_000 {
            write.write_all(&make(number)).await?;
        }
        write.flush().await
    };
    let reason = async {
        while let Ok(frame) = next(&mut read).await {
            if frame.kind == GOAWAY {
                return frame.payload.get(4..8)?.try_into().ok().map(u32::from_be_bytes);
            }
        }
        None
    };
    let sent = async {
        let _: io::Result<()> = sent.await;
        std::future::pending::<()>().await;
    };
    soon(async {
        tokio::select! {
            reason = reason => reason,
            () = sent => None,
        }
    })
    .await
}

#[tokio::test]
async fn a_flooding_client_is_disconnected_and_others_are_served() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    // Rapid Reset: many requests in one write, each canceled immediately.
    let resets = |number: u32| {
        let pair = |at: u32| {
            let stream = 2 * (100 * number + at) + 1;
            let reset = frame(RESET, 0, stream, &8u32.to_be_bytes());
            [frame(HEADERS, END_HEADERS | END_STREAM, stream, &request()), reset].concat()
        };
        (0..100).flat_map(pair).collect()
    };
    assert_eq!(flood(&fixture, resets).await, Some(ENHANCE_YOUR_CALM));
    // A CONTINUATION flood.
    let more = fields(&[("x", "1"); 1_000]);
    let head = |number: u32| match number {
        0 => frame(HEADERS, END_STREAM, 1, &request()),
        _ => frame(CONTINUATION, 0, 1, &more),
    };
    assert_eq!(flood(&fixture, head).await, Some(ENHANCE_YOUR_CALM));
    let request = b"GET / HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n";
    assert!(exchange(fixture.connect().await, request).await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn websockets_work_over_http2_streams() {
    let fixture = Fixture::new(GatewaySettings::default()).await;
    let mut stream = fixture.connect_tls("a.test", "h2", b"").await;
    let wish = fields(&[
        (":method", "CONNECT"),
        (":protocol", "websocket"),
        (":scheme", "https"),
        (":path", "/socket"),
        (":authority", "a.test"),
        ("sec-websocket-version", "13"),
    ]);
    let wish = [begin(), frame(HEADERS, END_HEADERS, 1, &wish)].concat();
    stream.write_all(&wish).await.expect("it is sent");
    let response = async {
        loop {
            let frame = next(&mut stream).await.expect("a frame");
            if frame.stream == 1 {
                return frame;
            }
        }
    };
    let response = soon(response).await;
    // The first header is `:status: 200`.
    assert_eq!((response.kind, response.payload.first()), (HEADERS, Some(&0x88)));
    let head = fixture.heads.get().concat();
    for line in
        ["GET /socket HTTP/1.1\r\n", "upgrade: websocket\r\n", "sec-websocket-key: ", "host: a.test\r\n"]
    {
        assert!(head.contains(line), "{line} in {head}");
    }
    stream.write_all(&frame(DATA, 0, 1, b"still there")).await.expect("it is sent");
    let echo = async {
        let mut echo = Vec::new();
        while echo.len() < 11 {
            let frame = next(&mut stream).await.expect("a frame");
            if (frame.kind, frame.stream) == (DATA, 1) {
                echo.extend(frame.payload);
            }
        }
        echo
    };
    assert_eq!(soon(echo).await, b"still there");
}

#[tokio::test]
async fn stalled_uploads_cannot_use_up_the_window_of_their_connection() {
    const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
    const DEFAULT_WINDOW: u32 = 65_535;
    let fixture = Fixture::new(GatewaySettings::default()).await;
    let mut stream = fixture.connect().await;
    stream.write_all(&begin()).await.expect("it is sent");
    let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().expect("four bytes"));
    let settings = soon(next(&mut stream)).await.expect("the settings").payload;
    let setting = settings.chunks(6).find_map(|it| it.strip_prefix(&INITIAL_WINDOW_SIZE));
    let stream_window = setting.map_or(DEFAULT_WINDOW, number);
    let connection_window = loop {
        let frame = soon(next(&mut stream)).await.expect("a frame");
        if frame.kind == WINDOW_UPDATE {
            break DEFAULT_WINDOW + number(&frame.payload);
        }
    };
    // A stalled upload holds at most the window of its stream.
    assert!(connection_window > 3 * stream_window, "three stalled uploads leave room");
    assert!(connection_window <= 4 << 20, "memory is bounded");
}
