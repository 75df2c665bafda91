//! Error responses in Docker's form: a status and a message.

use http::StatusCode;
use rswarm_proto::errors::Reason;
use tonic::Code;

/// The reason why a request failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    /// The human-readable message. Some clients match on parts of Docker's own messages.
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    /// The request is invalid regardless of the cluster's state.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// The request is valid in Docker, but not supported here.
    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }
}

impl From<rswarm_client::Error> for Failure {
    fn from(error: rswarm_client::Error) -> Self {
        let needs_manager = matches!(error.reason, Some(Reason::NoCluster | Reason::NotManager));
        let status = match error.code {
            _ if error.reason == Some(Reason::Locked) => StatusCode::SERVICE_UNAVAILABLE,
            Code::FailedPrecondition if needs_manager => StatusCode::SERVICE_UNAVAILABLE,
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists => StatusCode::CONFLICT,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let help = error.help.map(|help| format!("; {help}")).unwrap_or_default();
        let message = if needs_manager {
            // Docker clients match on the first sentence of this message.
            let capitalized = error.message.replacen("this", "This", 1);
            format!("This node is not a swarm manager. {capitalized}{help}")
        } else {
            format!("{}{help}", error.message)
        };
        Self { status, message }
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        rswarm_client::Error::from(status).into()
    }
}

impl From<rswarm_formats::note::Rejection> for Failure {
    fn from(rejected: rswarm_formats::note::Rejection) -> Self {
        Self::invalid(rejected.to_string())
    }
}
