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

    /// An invalid request.
    pub(super) fn invalid(why: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why.to_string())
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
        anyhow::Error::from(rswarm_cli::failure::failure_from_status(&status)).into()
    }
}
