//! The optional access log: one line of JSON per request. If the reader is slow or there are too many requests, lines
//! are dropped; logging never delays a request.

use crate::body::Body;
use bytes::Bytes;
use http::header::USER_AGENT;
use http::{Request, Response};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use serde::Serialize;
use std::io::Write;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The maximum number of lines per second.
const LINES_PER_SECOND_MAX: u32 = 1_000;
/// The maximum number of lines that are queued for a slow reader.
const QUEUE_MAX: usize = 1_000;
/// The maximum length of a client-supplied value, in characters.
const VALUE_CHARS_MAX: usize = 1_000;

/// The access log.
#[derive(Clone)]
pub(crate) struct Log {
    lines: SyncSender<Vec<u8>>,
    skipped: Arc<AtomicU64>,
}

impl Log {
    /// Creates an access log that writes to `output`.
    pub(crate) fn new(mut output: Box<dyn Write + Send>) -> Self {
        let (sender, lines) = sync_channel(QUEUE_MAX);
        let skipped = Arc::new(AtomicU64::new(0));
        let missed = skipped.clone();
        std::thread::spawn(move || write(&lines, &mut output, &missed));
        Self { lines: sender, skipped }
    }

    fn add(&self, line: &Line) {
        let Ok(mut line) = serde_json::to_vec(line) else { return };
        line.push(b'\n');
        if self.lines.try_send(line).is_err() {
            self.skipped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Writes lines until the log is dropped.
fn write(lines: &Receiver<Vec<u8>>, output: &mut dyn Write, skipped: &AtomicU64) {
    let mut limit = RateLimit { since: Instant::now(), lines: 0 };
    for line in lines {
        if !limit.try_admit(Instant::now()) {
            skipped.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        if limit.lines == 1 {
            let skipped = skipped.swap(0, Ordering::Relaxed);
            if skipped > 0 {
                let _ = writeln!(output, "{{\"skipped\":{skipped}}}");
            }
        }
        // Ignore write errors: the gateway must keep running even if nothing reads the log.
        let _ = output.write_all(&line).and_then(|()| output.flush());
    }
}

/// Counts the lines in the current second.
struct RateLimit {
    since: Instant,
    lines: u32,
}

impl RateLimit {
    fn try_admit(&mut self, now: Instant) -> bool {
        if now.duration_since(self.since) >= Duration::from_secs(1) {
            *self = Self { since: now, lines: 0 };
        }
        let admits = self.lines < LINES_PER_SECOND_MAX;
        self.lines += u32::from(admits);
        admits
    }
}

/// A log entry. The query is omitted, because it may contain secrets.
#[derive(Serialize)]
pub(crate) struct Line {
    time_ms: u128,
    client: IpAddr,
    method: String,
    host: String,
    path: String,
    agent: String,
    protocol: String,
    service: String,
    version: u64,
    status: u16,
    /// The number of response body bytes that were sent.
    bytes: u64,
    /// The time until the response started, and until it completed.
    latency_us: u128,
    duration_us: u128,
}

impl Line {
    /// Creates the entry for a request that has just arrived.
    pub(crate) fn new(client: IpAddr, host: &str, request: &Request<Incoming>) -> Self {
        let short = |text: &str| text.chars().take(VALUE_CHARS_MAX).collect::<String>();
        let agent = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        Self {
            time_ms: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis(),
            client,
            method: short(request.method().as_str()),
            host: short(host),
            path: short(request.uri().path()),
            agent: short(agent.unwrap_or_default()),
            protocol: format!("{:?}", request.version()),
            service: String::new(),
            version: 0,
            status: 0,
            bytes: 0,
            latency_us: 0,
            duration_us: 0,
        }
    }

    /// Wraps a response, so that the entry is written when it completes. `served_by` is the service that responded, with the
    /// spec version of its task.
    pub(crate) fn log_on_completion(
        mut self,
        response: Response<Body>,
        served_by: Option<(&str, u64)>,
        started: Instant,
        log: Log,
    ) -> Response<LoggedBody> {
        if let Some((service, version)) = served_by {
            self.service = service.to_owned();
            self.version = version;
        }
        self.status = response.status().as_u16();
        self.latency_us = started.elapsed().as_micros();
        response.map(|body| LoggedBody { body, line: self, started, log })
    }
}

/// A response body that writes its log entry when it is dropped, whether or not it is complete.
pub(crate) struct LoggedBody {
    body: Body,
    line: Line,
    started: Instant,
    log: Log,
}

impl HttpBody for LoggedBody {
    type Data = Bytes;
    type Error = crate::body::BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            self.line.bytes += data.len() as u64;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for LoggedBody {
    fn drop(&mut self) {
        self.line.duration_us = self.started.elapsed().as_micros();
        self.log.add(&self.line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_per_second_are_limited() {
        let begin = Instant::now();
        let mut limit = RateLimit { since: begin, lines: 0 };
        let admitted = |limit: &mut RateLimit, after_ms: u64| {
            let now = begin + Duration::from_millis(after_ms);
            (0..5_000).filter(|_| limit.try_admit(now)).count()
        };
        assert_eq!(
            [0, 999, 1_000, 1_500, 9_000].map(|after| admitted(&mut limit, after)),
            [1_000, 0, 1_000, 0, 1_000]
        );
    }

    #[test]
    fn lines_that_were_skipped_are_counted() {
        let (sender, lines) = sync_channel(2);
        for line in ["one\n", "two\n"] {
            sender.send(line.into()).expect("there is room");
        }
        drop(sender);
        let mut output = Vec::new();
        write(&lines, &mut output, &AtomicU64::new(7));
        assert_eq!(String::from_utf8_lossy(&output), "{\"skipped\":7}\none\ntwo\n");
    }
}
