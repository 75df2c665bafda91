//! Request bodies for uploads. They can be recreated, because a request may be resent after an authentication
//! challenge.

use std::io;
use std::path::Path;
use std::pin::Pin;

use futures_util::TryStreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;

use super::RequestError;
use super::http::{Body, full_body};

type BodyFuture<'a> = Pin<Box<dyn Future<Output = Result<Body, RequestError>> + Send + 'a>>;

/// The body of a request.
pub trait Payload: Sync {
    fn size(&self) -> u64;
    fn body(&self) -> BodyFuture<'_>;
}

impl Payload for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn body(&self) -> BodyFuture<'_> {
        Box::pin(async { Ok(full_body(self.clone())) })
    }
}

/// A file that is being uploaded.
pub struct Upload<'a, F> {
    pub path: &'a Path,
    pub size: u64,
    pub on_progress: &'a F,
}

impl<F: Fn(u64) + Send + Sync + Clone + 'static> Payload for Upload<'_, F> {
    fn size(&self) -> u64 {
        self.size
    }

    fn body(&self) -> BodyFuture<'_> {
        Box::pin(async {
            let file = tokio::fs::File::open(self.path).await;
            let file =
                file.map_err(|error| RequestError::Protocol(format!("cannot read the blob: {error}")))?;
            let sent = self.on_progress.clone();
            let mut sent_bytes = 0;
            let frames = tokio_util::io::ReaderStream::with_capacity(file, 128 << 10).map_ok(move |bytes| {
                sent_bytes += bytes.len() as u64;
                sent(sent_bytes);
                Frame::data(bytes)
            });
            Ok(StreamBody::new(frames.map_err(io::Error::other)).boxed_unsync())
        })
    }
}
