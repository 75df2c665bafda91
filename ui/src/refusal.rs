//! Refused requests of the page, in words for its reader.

use http::StatusCode;
use std::fmt::Display;

/// A refused request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) words: String,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, words: impl Into<String>) -> Self {
        Self { status, words: words.into() }
    }

    /// A request that makes no sense.
    pub(super) fn invalid(why: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why.to_string())
    }
}

impl From<anyhow::Error> for Refusal {
    fn from(error: anyhow::Error) -> Self {
        let words = rswarm_cli::failure::report(&error);
        Self::new(StatusCode::CONFLICT, words.trim_start_matches("Error: ").trim_end())
    }
}

impl From<tonic::Status> for Refusal {
    fn from(status: tonic::Status) -> Self {
        anyhow::Error::from(rswarm_cli::failure::refused(&status)).into()
    }
}
