//! Sends the requests of `object_store`. A request may take any time, as long as it makes progress.

use super::failure::Failure;
use crate::storage::FILE_BYTES_MAX;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use rswarm_https::HttpsClient;
use rswarm_https::progress::SentBytes;
use std::fmt;
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A request has stalled if it transfers less than this within the stall timeout.
const PROGRESS_BYTES_MIN: usize = 1024;
const ERROR_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone)]
pub struct Transport {
    pub client: HttpsClient,
    pub secrets: Vec<String>,
    pub stall_timeout: Duration,
}

impl Transport {
    async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, Failure> {
        let progress = Arc::new(AtomicUsize::new(0));
        request.extensions_mut().insert(SentBytes(progress.clone()));
        // Allow large uploads more time: their last bytes wait in socket buffers and proxies, where progress cannot be
        // observed.
        let timeout = self.stall_timeout * if request.body().len() > 64 << 10 { 3 } else { 1 };
        let mut exchange = pin!(self.exchange(request, &progress));
        loop {
            if let Ok(result) = tokio::time::timeout(timeout, &mut exchange).await {
                return result;
            }
            if progress.swap(0, Ordering::Relaxed) < PROGRESS_BYTES_MIN {
                let seconds = timeout.as_secs();
                let message =
                    format!("the S3 server did not respond for {seconds} s; check it and the network");
                return Err(Failure::transient(ErrorKind::TimedOut, message));
            }
        }
    }

    async fn exchange(
        &self,
        request: Request<Bytes>,
        progress: &AtomicUsize,
    ) -> Result<Response<Bytes>, Failure> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let response = self.client.send_streaming(request).await;
        let (parts, mut body) = response.map_err(|error| Failure::from_connection(&*error))?.into_parts();
        let limit = if parts.status.is_success() { FILE_BYTES_MAX } else { ERROR_BYTES_MAX };
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let data =
                frame.map_err(|error| Failure::from_connection(&error))?.into_data().unwrap_or_default();
            progress.fetch_add(data.len(), Ordering::Relaxed);
            if (bytes.len() + data.len()) as u64 > limit {
                let message = format!("the S3 server's response is larger than {} MiB", limit >> 20);
                return Err(Failure::permanent(ErrorKind::InvalidData, message));
            }
            bytes.extend_from_slice(&data);
        }
        let mut response = Response::from_parts(parts, Bytes::from(bytes));
        if !response.status().is_success() {
            return Err(Failure::from_response(&response, is_listing, &self.secrets));
        }
        // Without this check, any XML or HTML document would be parsed as an empty listing.
        if is_listing && !String::from_utf8_lossy(response.body()).contains("ListBucket") {
            return Err(Failure::permanent(
                ErrorKind::InvalidData,
                "the endpoint is not an S3 server; check its URL",
            ));
        }
        // rclone responds to range requests with status 200, so correct the status to 206.
        if response.headers().contains_key(http::header::CONTENT_RANGE) {
            *response.status_mut() = http::StatusCode::PARTIAL_CONTENT;
        }
        // `object_store` requires this header, which chunked responses lack.
        let length = response.body().len();
        response.headers_mut().insert(http::header::CONTENT_LENGTH, length.into());
        Ok(response)
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let mut request = Request::from_parts(parts, body.collect().await?.to_bytes());
        add_checksum(&mut request);
        let response =
            self.send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))?;
        Ok(response.map(Into::into))
    }
}

/// A bucket with Object Lock takes no upload without a checksum. Of the headers for that, all servers know `Content-MD5`.
fn add_checksum(request: &mut Request<Bytes>) {
    if request.method() == Method::PUT
        && let Ok(checksum) = BASE64_STANDARD.encode(Md5::digest(request.body())).parse()
    {
        request.headers_mut().insert("content-md5", checksum);
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}
