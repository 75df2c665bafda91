//! Errors of registry requests, with the registry's own message.

use std::time::Duration;

use rswarm_control::rules::images::FailureKind;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The maximum length of a registry's error message, in characters.
const MESSAGE_MAX: usize = 400;

/// The reasons why a request to a registry failed.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum RequestError {
    /// No connection could be made.
    #[error("{error_message}")]
    Unreachable {
        /// The error.
        error_message: String,
        /// The connection was refused, as happens while a registry restarts.
        is_connection_refused: bool,
    },
    /// The connection was interrupted, or no more data came.
    #[error("{0}")]
    Interrupted(String),
    /// The registry requires credentials, or rejected those that were sent.
    #[error(
        "{}{}credentials are required: {error_message}",
        if *.repository_may_be_missing { "the repository does not exist, or " } else { "" },
        if *.had_credentials { "different " } else { "" }
    )]
    Denied {
        error_message: String,
        /// Whether the message quotes the registry.
        has_reason: bool,
        /// Whether the request had credentials.
        had_credentials: bool,
        /// Whether the repository might not exist. Many registries respond alike for missing and private repositories.
        repository_may_be_missing: bool,
    },
    /// The registry returned an error status.
    #[error("{error_message}")]
    Status {
        /// The HTTP status.
        status: u16,
        error_message: String,
        /// Whether the message quotes the registry.
        has_reason: bool,
        /// The delay in `Retry-After`, if any.
        retry_after: Option<Duration>,
    },
    /// The response violates the protocol.
    #[error("{0}")]
    Protocol(String),
}

impl RequestError {
    /// Whether the failure may be transient, so that the request can be retried.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Interrupted(_) => true,
            Self::Unreachable { is_connection_refused, .. } => *is_connection_refused,
            Self::Status { status, .. } => *status >= 500 && *status != 501 || *status == 429,
            Self::Denied { .. } | Self::Protocol(_) => false,
        }
    }

    /// What the failure says about the image.
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::Denied { .. } => FailureKind::Denied,
            Self::Status { status: 404, .. } => FailureKind::Missing,
            Self::Status { status: 429, .. } => FailureKind::RateLimited,
            Self::Status { .. } | Self::Unreachable { .. } | Self::Interrupted(_) | Self::Protocol(_) => {
                FailureKind::Unreachable
            }
        }
    }

    /// Whether the registry has responded, but without a message.
    pub fn lacks_reason(&self) -> bool {
        matches!(self, Self::Denied { has_reason: false, .. } | Self::Status { has_reason: false, .. })
    }

    /// The delay that the registry requests before a retry.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Status { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Whether the registry does not support the request's HTTP method.
    pub fn is_unsupported_method(&self) -> bool {
        matches!(self, Self::Status { status: 405 | 501, .. })
    }
}

#[derive(Deserialize)]
struct ErrorResponse {
    errors: Vec<ErrorDetail>,
}

#[derive(Deserialize)]
struct ErrorDetail {
    #[serde(default)]
    code: String,
    #[serde(default)]
    message: String,
}

/// The JSON keys in which token servers report errors, most detailed first. Many servers set several of them.
const ERROR_MESSAGE_KEYS: [&str; 5] = ["details", "detail", "error_description", "message", "error"];

/// The message in an error response from a registry or a token server.
pub fn error_detail(body: &[u8]) -> Option<String> {
    let error_message = match serde_json::from_slice::<ErrorResponse>(body) {
        Ok(ErrorResponse { errors }) => {
            let format_error = |error: &ErrorDetail| match (&*error.message, &*error.code) {
                ("", code) => code.to_owned(),
                (message, "") => message.to_owned(),
                (message, code) => format!("{message} ({code})"),
            };
            errors.iter().take(5).map(format_error).collect::<Vec<_>>().join(", ")
        }
        Err(_) => {
            let response: Map<String, Value> = serde_json::from_slice(body).ok()?;
            let text = |key: &&str| response.get(*key)?.as_str().filter(|text| !text.is_empty());
            ERROR_MESSAGE_KEYS.iter().find_map(text)?.to_owned()
        }
    };
    Some(sanitize(&error_message)).filter(|error_message| !error_message.is_empty())
}

/// Whether an error response has one of the distribution specification's codes for a denial.
pub fn has_denial_code(body: &[u8]) -> bool {
    let is_denial = |error: &ErrorDetail| matches!(error.code.as_str(), "DENIED" | "UNAUTHORIZED");
    serde_json::from_slice::<ErrorResponse>(body).is_ok_and(|response| response.errors.iter().any(is_denial))
}

/// Truncates an untrusted message and strips control characters, which could move a terminal's cursor.
pub fn sanitize(error_message: &str) -> String {
    error_message.chars().filter(|character| !character.is_control()).take(MESSAGE_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_keeps_the_registry_message_without_control_characters() {
        let errors = br#"{"errors":[{"code":"DENIED","message":"requested\u001b[2J access"},{"code":"X"}]}"#;
        assert_eq!(error_detail(errors).as_deref(), Some("requested[2J access (DENIED), X"));
        for response in [
            r#"{"details":"wrong password"}"#,
            r#"{"error":"invalid_grant","error_description":"wrong password"}"#,
            r#"{"message":"wrong password","error":"","detail":{}}"#,
        ] {
            assert_eq!(error_detail(response.as_bytes()).as_deref(), Some("wrong password"), "{response}");
        }
        assert_eq!(error_detail(b"<html>"), None);
        assert_eq!(error_detail(&[b'['; 5000]), None);
        let long = format!(r#"{{"details":"{}"}}"#, "x".repeat(10_000));
        assert_eq!(error_detail(long.as_bytes()).unwrap().len(), MESSAGE_MAX);
    }
}
