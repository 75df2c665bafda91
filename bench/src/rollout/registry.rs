//! A registry with a new image for each measurement. Every node of a lab reaches it on its own loopback.

use crate::site::Site;
use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::stream;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use ring::rand::{SecureRandom as _, SystemRandom};
use rswarm_containers::image::Digest;
use serde_json::json;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::Write as _;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Random bytes at the start of each layer.
const NEW: usize = 32;
/// The size of one chunk of a response, in bytes.
const CHUNK_SIZE: usize = 256 << 10;
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The registry. It ends with the runtime.
pub struct Registry {
    port: u16,
    shelves: Arc<Mutex<Storage>>,
}

#[derive(Default)]
struct Storage {
    /// Blobs by digest.
    blobs: BTreeMap<String, Bytes>,
    manifests: BTreeMap<String, Bytes>,
    /// How often each blob was requested.
    sent: BTreeMap<String, u32>,
    /// The limit for everything that the registry sends, in bytes per second.
    line: Option<u64>,
    /// The time until which the line is busy.
    busy: Option<Instant>,
}

impl Registry {
    /// Listens on the loopback of each node, where all of them use the same name.
    pub fn open(site: &Site) -> Result<Self> {
        let shelves = Arc::<Mutex<Storage>>::default();
        let mut port = 0;
        for listener in site.listen(port)? {
            port = listener.local_addr()?.port();
            tokio::spawn(listen(listener, shelves.clone()));
        }
        Ok(Self { port, shelves })
    }

    /// Sets the bytes per second that the registry sends.
    pub fn limit(&self, line: Option<u64>) {
        self.lock().line = line;
    }

    /// Replaces the image by a new one of `bytes` before compression. Returns its reference.
    pub fn offer(&self, bytes: usize, layers: usize) -> Result<String> {
        let mut shelves = Storage { line: self.lock().line, ..Storage::default() };
        let digest = shelves.fill(bytes, layers)?;
        *self.lock() = shelves;
        Ok(format!("127.0.0.1:{}/new@{digest}", self.port))
    }

    /// The number of blobs that were sent more than once.
    pub fn repeated(&self) -> usize {
        self.lock().sent.values().filter(|times| **times > 1).count()
    }

    fn lock(&self) -> MutexGuard<'_, Storage> {
        self.shelves.lock().expect("nobody panics while holding it")
    }
}

impl Storage {
    /// Builds an image from repeated copies of this binary, because real images consist mostly of binaries. Returns the
    /// image's digest.
    fn fill(&mut self, bytes: usize, layers: usize) -> Result<Digest> {
        let program = std::fs::read("/proc/self/exe").context("cannot read this program")?;
        let (mut diff_ids, mut described) = (Vec::new(), Vec::new());
        for number in 0..layers {
            let each = bytes / layers;
            let mut part: Vec<u8> = program.iter().copied().cycle().skip(number * each).take(each).collect();
            // Random bytes make the layer new to every node.
            SystemRandom::new().fill(&mut part[..NEW]).ok().context("there is no chance")?;
            let mut header = tar::Header::new_gnu();
            header.set_size(part.len() as u64);
            header.set_mode(0o644);
            let mut layer = tar::Builder::new(Vec::new());
            layer.append_data(&mut header, format!("part-{number}"), &part[..])?;
            let layer = layer.into_inner()?;
            diff_ids.push(Digest::compute(&layer));
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            gzip.write_all(&layer)?;
            let blob = gzip.finish()?;
            let (digest, size) = (Digest::compute(&blob), blob.len());
            described.push(json!({"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": digest, "size": size}));
            self.blobs.insert(digest.to_string(), Bytes::from(blob));
        }
        let config =
            json!({"os": "linux", "architecture": "", "rootfs": {"type": "layers", "diff_ids": diff_ids}});
        let config = Bytes::from(config.to_string());
        let digest = Digest::compute(&config);
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "layers": described,
            "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest, "size": config.len()}});
        self.blobs.insert(digest.to_string(), config);
        let manifest = Bytes::from(manifest.to_string());
        let digest = Digest::compute(&manifest);
        self.manifests.insert(digest.to_string(), manifest);
        Ok(digest)
    }
}

async fn listen(listener: tokio::net::TcpListener, shelves: Arc<Mutex<Storage>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let shelves = shelves.clone();
        let response = hyper::service::service_fn(move |request| {
            let answered = answer(&request, &shelves);
            async { Ok::<_, Infallible>(answered) }
        });
        // A node closes the connection when it has enough.
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), response),
        );
    }
}

fn answer(request: &Request<Incoming>, shelves: &Arc<Mutex<Storage>>) -> Response<Body> {
    let mut known = shelves.lock().expect("nobody panics while holding it");
    let last = request.uri().path().rsplit('/').next().unwrap_or_default();
    let found = match known.manifests.get(last) {
        Some(manifest) => Some((MANIFEST, manifest.clone())),
        None => known.blobs.get(last).map(|blob| ("application/octet-stream", blob.clone())),
    };
    let (status, kind, bytes) = match found {
        Some((kind, bytes)) => (StatusCode::OK, kind, bytes),
        None if request.uri().path() == "/v2/" => (StatusCode::OK, "application/json", Bytes::new()),
        None => (StatusCode::NOT_FOUND, "application/json", Bytes::new()),
    };
    let mut response = Response::new(Full::new(Bytes::new()).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response.headers_mut().insert(header::CONTENT_LENGTH, bytes.len().into());
    if request.method() == Method::GET {
        if kind == "application/octet-stream" {
            *known.sent.entry(last.to_owned()).or_default() += 1;
        }
        *response.body_mut() = body(bytes, shelves.clone());
    }
    response
}

/// A response body, throttled to the rate limit.
fn body(bytes: Bytes, shelves: Arc<Mutex<Storage>>) -> Body {
    let parts = stream::unfold((bytes, shelves), async |(mut rest, shelves)| {
        if rest.is_empty() {
            return None;
        }
        let part = rest.split_to(rest.len().min(CHUNK_SIZE));
        let turn = {
            let mut shelves = shelves.lock().expect("nobody panics while holding it");
            shelves.line.map(|line| {
                let free = shelves.busy.unwrap_or_else(Instant::now).max(Instant::now());
                let until = free + Duration::from_secs_f64(part.len() as f64 / line as f64);
                shelves.busy = Some(until);
                until
            })
        };
        if let Some(turn) = turn {
            tokio::time::sleep_until(turn.into()).await;
        }
        Some((Ok(Frame::data(part)), (rest, shelves)))
    });
    StreamBody::new(parts).boxed_unsync()
}
