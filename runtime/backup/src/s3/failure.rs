//! Explains why a request failed, and decides whether another attempt can help.

use crate::error::printable;
use bytes::Bytes;
use http::Response;
use std::error::Error;
use std::io::{self, ErrorKind};

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub kind: ErrorKind,
    pub message: String,
    pub is_transient: bool,
}

impl Failure {
    pub fn permanent(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), is_transient: false }
    }

    pub fn transient(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), is_transient: true }
    }

    pub fn from_connection(error: &(dyn Error + 'static)) -> Self {
        let text = printable(&causes(error).map(ToString::to_string).collect::<Vec<_>>().join(": "));
        // rustls reports TLS errors as I/O errors of the kind `InvalidData`.
        if causes(error)
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|io| io.kind() == ErrorKind::InvalidData)
        {
            let fix = "check the endpoint's scheme, and that the node trusts its certificate";
            return Self::permanent(ErrorKind::InvalidData, format!("TLS failed: {text}; {fix}"));
        }
        Self::transient(ErrorKind::NotConnected, format!("{text}; check the S3 endpoint and the network"))
    }

    /// Classifies an S3 error response. `secrets` are redacted from the server's message, which may quote the request.
    pub fn from_response(response: &Response<Bytes>, is_listing: bool, secrets: &[String]) -> Self {
        let status = response.status().as_u16();
        let body = String::from_utf8_lossy(response.body());
        let element = |name| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim());
        let clean =
            |text: &str| printable(&secrets.iter().fold(text.to_owned(), |text, it| text.replace(it, "***")));
        let code = element("Code").unwrap_or_default();
        let message = element("Message").unwrap_or_default();
        let region = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region = region.or_else(|| element("Region")).filter(|region| !region.is_empty());
        let set_region = format!("set AWS_REGION to {}", clean(region.unwrap_or("the bucket's region")));
        // S3 has no standard error code for a full bucket (Backblaze B2 sends `AccessDenied`), so search the message
        // too.
        let text = format!("{code} {message}").to_lowercase();
        let is_full = ["quotaexceeded", "quota exceeded", "storagefull", "storage cap", "no space left"]
            .iter()
            .any(|sign| text.contains(sign));
        let (kind, problem, fix) = match (status, code) {
            _ if status == 507 || (is_full && status != 429) => {
                (ErrorKind::StorageFull, "the destination is full", "raise its quota, or keep fewer backups")
            }
            (_, "NoSuchBucket") => (ErrorKind::InvalidInput, "the bucket does not exist", "create it first"),
            (404, _) if code == "NoSuchKey" || !is_listing => {
                (ErrorKind::NotFound, "a file does not exist", "check the endpoint and the bucket")
            }
            (_, "RequestTimeTooSkewed") => {
                (ErrorKind::InvalidInput, "the node's clock differs from the S3 server's", "synchronize it")
            }
            (
                _,
                "PermanentRedirect" | "AuthorizationHeaderMalformed" | "InvalidRegion" | "InvalidRegionName",
            )
            | (_, "IllegalLocationConstraintException" | "TemporaryRedirect") => {
                (ErrorKind::InvalidInput, "the bucket is in another region", set_region.as_str())
            }
            (_, "ExpiredToken" | "InvalidToken") => (
                ErrorKind::PermissionDenied,
                "the S3 server rejected the credentials",
                "renew AWS_SESSION_TOKEN",
            ),
            (401, _) | (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => (
                ErrorKind::PermissionDenied,
                "the S3 server rejected the credentials",
                "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ),
            (403, _) => (
                ErrorKind::PermissionDenied,
                "the S3 server denied access",
                "check that the credentials may list, read, write and delete in the bucket",
            ),
            (408 | 429 | 500 | 502.., _)
            | (_, "RequestTimeout" | "OperationAborted" | "IncompleteBody" | "BadDigest") => (
                ErrorKind::ResourceBusy,
                "the S3 server failed",
                "check its log, and whether its disk is full",
            ),
            _ => {
                (ErrorKind::Other, "the server rejected the request", "check the S3 endpoint and the bucket")
            }
        };
        let is_explained =
            matches!(kind, ErrorKind::InvalidInput | ErrorKind::NotFound) || code.starts_with("Sign");
        let detail =
            if is_explained || message.is_empty() { code.to_owned() } else { format!("{code}: {message}") };
        let detail = format!("HTTP {status} {}", clean(&detail));
        let message = format!("{problem} ({}); {fix}", detail.trim_end_matches([' ', '.']));
        Self { kind, message, is_transient: kind == ErrorKind::ResourceBusy }
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        causes(&error).find_map(|cause| cause.downcast_ref::<Self>()).cloned().unwrap_or_else(|| {
            let cause = printable(&causes(&error).last().map(ToString::to_string).unwrap_or_default());
            Self::permanent(
                ErrorKind::InvalidData,
                format!("invalid S3 response ({cause}); check the endpoint"),
            )
        })
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
