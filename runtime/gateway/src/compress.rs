//! Streaming response compression. Each chunk is flushed immediately, so event streams are not delayed.

use crate::body::{Body, BodyError};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::Response;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue, VARY,
};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame};
use std::io::Write as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The minimum size to compress. Shorter responses do not benefit from compression.
const BYTES_MIN: u64 = 1_024;
/// Substrings of compressible content types.
const COMPRESSIBLE_TYPES: [&str; 7] = ["text/", "json", "javascript", "xml", "wasm", "svg", "font/ttf"];

/// The maximum number of responses that are compressed concurrently. Each needs about 300 KB, and clients can request
/// thousands of responses that they never read.
const ENCODERS_MAX: usize = 1_024;

/// The permits for compression. A response that gets no permit is sent uncompressed.
pub(crate) struct CompressionPermits(Arc<Semaphore>);

impl Default for CompressionPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ENCODERS_MAX)))
    }
}

/// Whether the client accepts gzip.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let codings = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    codings.flat_map(|value| value.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let is_refused = weight.trim().strip_prefix("q=").is_some_and(|q| q.parse::<f32>() == Ok(0.0));
        name.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

/// Compresses a response if that is worthwhile and allowed.
pub(crate) fn compress(
    mut response: Response<Body>,
    CompressionPermits(permits): &CompressionPermits,
) -> Response<Body> {
    let is_long = response.body().size_hint().upper().is_none_or(|bytes| bytes >= BYTES_MIN);
    let headers = response.headers_mut();
    let header_contains = |headers: &HeaderMap, name: HeaderName, part: &str| {
        let value = headers.get(name).and_then(|value| value.to_str().ok());
        value.is_some_and(|value| value.contains(part))
    };
    let is_text = COMPRESSIBLE_TYPES.iter().any(|part| header_contains(headers, CONTENT_TYPE, part));
    let must_not_transform = headers.contains_key(CONTENT_ENCODING)
        || headers.contains_key(CONTENT_RANGE)
        || header_contains(headers, CACHE_CONTROL, "no-transform");
    if !is_text || must_not_transform || !is_long {
        return response;
    }
    let Ok(permit) = permits.clone().try_acquire_owned() else { return response };
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(VARY, HeaderValue::from_static("accept-encoding"));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    // The bytes change but their meaning does not, so the ETag becomes weak.
    if let Some(tag) = headers.get(ETAG).filter(|tag| tag.as_bytes().starts_with(b"\""))
        && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
    {
        headers.insert(ETAG, weak);
    }
    response.map(|body| {
        let encoder = GzEncoder::new(Vec::new(), Compression::fast());
        GzipBody { body, encoder: Some(encoder), trailers: None, _permit: permit }.boxed_unsync()
    })
}

struct GzipBody {
    body: Body,
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// The trailers, which follow the compressed data.
    trailers: Option<Frame<Bytes>>,
    _permit: OwnedSemaphorePermit,
}

impl HttpBody for GzipBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            if self.encoder.is_none() {
                return Poll::Ready(self.trailers.take().map(Ok));
            }
            let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()?;
            let data = match frame.map(Frame::into_data) {
                Some(Ok(data)) => data,
                other => {
                    self.trailers = other.and_then(Result::err);
                    let Some(encoder) = self.encoder.take() else { continue };
                    return Poll::Ready(Some(Ok(Frame::data(encoder.finish()?.into()))));
                }
            };
            let Some(encoder) = &mut self.encoder else { continue };
            encoder.write_all(&data)?;
            encoder.flush()?;
            let bytes = std::mem::take(encoder.get_mut());
            if !bytes.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(bytes.into()))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;
    use std::io::Read as _;

    fn accepts(codings: &'static str) -> bool {
        accepts_gzip(&[(ACCEPT_ENCODING, HeaderValue::from_static(codings))].into_iter().collect())
    }

    #[test]
    fn accept_encoding_is_parsed() {
        assert!(accepts("gzip") && accepts("br, GZIP;q=0.5") && !accepts("br") && !accepts("gzip;q=0, br"));
    }

    fn response_of(kind: &'static str, bytes: usize) -> Response<Body> {
        let body = Full::new(Bytes::from(vec![b'a'; bytes])).map_err(|never| match never {});
        let mut response = Response::new(body.boxed_unsync());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        response
    }

    #[test]
    fn unread_responses_use_bounded_memory() {
        let encoders = CompressionPermits(Arc::new(Semaphore::new(1)));
        let is_compressed = |response: &Response<Body>| response.headers().contains_key(CONTENT_ENCODING);
        let first = compress(response_of("text/html", 9_000), &encoders);
        assert!(
            is_compressed(&first) && !is_compressed(&compress(response_of("text/html", 9_000), &encoders))
        );
        drop(first);
        assert!(is_compressed(&compress(response_of("text/html", 9_000), &encoders)));
    }

    #[tokio::test]
    async fn long_texts_are_compressed_and_come_out_as_they_were() {
        for (kind, bytes, is_compressed) in
            [("text/html", 9_000, true), ("text/html", 10, false), ("image/png", 9_000, false)]
        {
            let response = compress(response_of(kind, bytes), &CompressionPermits::default());
            assert_eq!(response.headers().contains_key(CONTENT_ENCODING), is_compressed, "{kind} {bytes}");
            let sent = response.into_body().collect().await.expect("a body").to_bytes();
            if is_compressed {
                let mut text = Vec::new();
                flate2::read::GzDecoder::new(&sent[..]).read_to_end(&mut text).expect("it is whole");
                assert!(sent.len() < 500 && text == vec![b'a'; bytes]);
            } else {
                assert_eq!(sent.len(), bytes);
            }
        }
    }
}
