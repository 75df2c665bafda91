//! A registry with a new image for each measurement. Every node of a lab reaches it on its own loopback.

use crate::testbed::Testbed;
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
const RANDOM_PREFIX_BYTES: usize = 32;
/// The size of one chunk of a response, in bytes.
const CHUNK_SIZE: usize = 256 << 10;
const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The registry. It stops with the runtime.
pub struct Registry {
    port: u16,
    storage: Arc<Mutex<Storage>>,
}

#[derive(Default)]
struct Storage {
    /// Blobs by digest.
    blobs: BTreeMap<String, Bytes>,
    manifests: BTreeMap<String, Bytes>,
    /// How often each blob was requested.
    sent: BTreeMap<String, u32>,
    /// The limit for everything that the registry sends, in bytes per second.
    rate_limit: Option<u64>,
    /// The time until which the link is busy.
    busy_until: Option<Instant>,
}

impl Registry {
    /// Listens on the loopback of each node, where all of them use the same name.
    pub fn open(testbed: &Testbed) -> Result<Self> {
        let storage = Arc::<Mutex<Storage>>::default();
        let mut port = 0;
        for listener in testbed.listen(port)? {
            port = listener.local_addr()?.port();
            tokio::spawn(listen(listener, storage.clone()));
        }
        Ok(Self { port, storage })
    }

    /// Sets the bytes per second that the registry sends.
    pub fn set_rate_limit(&self, rate_limit: Option<u64>) {
        self.lock().rate_limit = rate_limit;
    }

    /// Replaces the image by a new one of `bytes` before compression. Returns its reference.
    pub fn publish_image(&self, bytes: usize, layers: usize) -> Result<String> {
        let mut storage = Storage { rate_limit: self.lock().rate_limit, ..Storage::default() };
        let digest = storage.fill(bytes, layers)?;
        *self.lock() = storage;
        Ok(format!("127.0.0.1:{}/new@{digest}", self.port))
    }

    /// The number of blobs that were sent more than once.
    pub fn repeated_blobs(&self) -> usize {
        self.lock().sent.values().filter(|times| **times > 1).count()
    }

    fn lock(&self) -> MutexGuard<'_, Storage> {
        self.storage.lock().expect("the lock is not poisoned")
    }
}

impl Storage {
    /// Builds an image from repeated copies of this binary, because real images consist mostly of binaries. Returns the
    /// image's digest.
    fn fill(&mut self, bytes: usize, layers: usize) -> Result<Digest> {
        let program = std::fs::read("/proc/self/exe").context("cannot read the current executable")?;
        let mut diff_ids = Vec::new();
        let mut descriptors = Vec::new();
        for number in 0..layers {
            let layer_bytes = bytes / layers;
            let mut part: Vec<u8> =
                program.iter().copied().cycle().skip(number * layer_bytes).take(layer_bytes).collect();
            // Random bytes make the layer new to every node.
            SystemRandom::new()
                .fill(&mut part[..RANDOM_PREFIX_BYTES])
                .ok()
                .context("cannot generate random bytes")?;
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
            let digest = Digest::compute(&blob);
            let size = blob.len();
            descriptors.push(json!({"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": digest, "size": size}));
            self.blobs.insert(digest.to_string(), Bytes::from(blob));
        }
        let config =
            json!({"os": "linux", "architecture": "", "rootfs": {"type": "layers", "diff_ids": diff_ids}});
        let config = Bytes::from(config.to_string());
        let digest = Digest::compute(&config);
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST_MEDIA_TYPE, "layers": descriptors,
            "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": digest, "size": config.len()}});
        self.blobs.insert(digest.to_string(), config);
        let manifest = Bytes::from(manifest.to_string());
        let digest = Digest::compute(&manifest);
        self.manifests.insert(digest.to_string(), manifest);
        Ok(digest)
    }
}

async fn listen(listener: tokio::net::TcpListener, storage: Arc<Mutex<Storage>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let storage = storage.clone();
        let service = hyper::service::service_fn(move |request| {
            let response = respond(&request, &storage);
            async { Ok::<_, Infallible>(response) }
        });
        // A node closes the connection when it is done.
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
        );
    }
}

fn respond(request: &Request<Incoming>, storage: &Arc<Mutex<Storage>>) -> Response<Body> {
    let mut guard = storage.lock().expect("the lock is not poisoned");
    let last = request.uri().path().rsplit('/').next().unwrap_or_default();
    let found = match guard.manifests.get(last) {
        Some(manifest) => Some((MANIFEST_MEDIA_TYPE, manifest.clone())),
        None => guard.blobs.get(last).map(|blob| ("application/octet-stream", blob.clone())),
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
            *guard.sent.entry(last.to_owned()).or_default() += 1;
        }
        *response.body_mut() = body(bytes, storage.clone());
    }
    response
}

/// A response body, throttled to the rate limit.
fn body(bytes: Bytes, storage: Arc<Mutex<Storage>>) -> Body {
    let parts = stream::unfold((bytes, storage), async |(mut rest, storage)| {
        if rest.is_empty() {
            return None;
        }
        let part = rest.split_to(rest.len().min(CHUNK_SIZE));
        let send_at = {
            let mut storage = storage.lock().expect("the lock is not poisoned");
            storage.rate_limit.map(|rate_limit| {
                let free = storage.busy_until.unwrap_or_else(Instant::now).max(Instant::now());
                let until = free + Duration::from_secs_f64(part.len() as f64 / rate_limit as f64);
                storage.busy_until = Some(until);
                until
            })
        };
        if let Some(send_at) = send_at {
            tokio::time::sleep_until(send_at.into()).await;
        }
        Some((Ok(Frame::data(part)), (rest, storage)))
    });
    StreamBody::new(parts).boxed_unsync()
}
