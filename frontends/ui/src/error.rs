//! Error responses of the web UI, with messages for the user.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use std::fmt::Display;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HttpError {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl HttpError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(super) fn not_found(name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("`{name}` was not found"))
    }

    /// Creates a 409 Conflict error, for a valid request that cannot be executed.
    pub(super) fn rejected(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, reason)
    }

    /// Creates a 400 Bad Request error.
    pub(super) fn invalid(reason: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason.to_string())
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.status, self.message).into_response()
    }
}

impl From<anyhow::Error> for HttpError {
    fn from(error: anyhow::Error) -> Self {
        let message = rswarm_cli::failure::format_error(&error);
        Self::new(StatusCode::CONFLICT, message.trim_start_matches("Error: ").trim_end())
    }
}

impl From<tonic::Status> for HttpError {
    fn from(status: tonic::Status) -> Self {
        rswarm_client::Error::from(status).into()
    }
}

impl From<rswarm_client::Error> for HttpError {
    fn from(error: rswarm_client::Error) -> Self {
        let status = match error.code {
            tonic::Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            tonic::Code::PermissionDenied => StatusCode::FORBIDDEN,
            tonic::Code::NotFound => StatusCode::NOT_FOUND,
            _ => StatusCode::CONFLICT,
        };
        Self { status, ..anyhow::Error::from(error).into() }
    }
}

/// Maps every rejection to 403 Forbidden, because role checks are the only admission checks that the web UI runs.
impl From<rswarm_control::admission::Rejection> for HttpError {
    fn from(denial: rswarm_control::admission::Rejection) -> Self {
        Self::new(StatusCode::FORBIDDEN, denial.to_string())
    }
}
