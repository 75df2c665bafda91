//! Errors, which clients receive as `Status` objects.

use http::StatusCode;
use rswarm_control::admission::Rejection;
use rswarm_proto::v1::write_objects_response::Conflict;
use serde_json::{Value, json};
use tonic::Code;

pub(crate) type Result<T, E = ApiError> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub status: StatusCode,
    /// The machine-readable cause, on which clients act.
    pub reason: &'static str,
    pub message: String,
    /// The `StatusCause` of each conflict of a server-side apply.
    pub causes: Vec<Value>,
    /// Whether the error comes from a call whose denials the daemon records.
    pub is_audited: bool,
}

impl ApiError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let reason = match status.as_u16() {
            400 => "BadRequest",
            401 => "Unauthorized",
            403 => "Forbidden",
            404 => "NotFound",
            405 => "MethodNotAllowed",
            406 => "NotAcceptable",
            408 | 504 => "Timeout",
            409 => "Conflict",
            410 => "Expired",
            413 => "RequestEntityTooLarge",
            415 => "UnsupportedMediaType",
            422 => "Invalid",
            429 => "TooManyRequests",
            503 => "ServiceUnavailable",
            _ => "InternalError",
        };
        Self { status, reason, message: message.into(), causes: Vec::new(), is_audited: false }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, message)
    }

    pub fn internal(cause: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, cause.to_string())
    }

    pub fn not_found(plural: &str, name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{plural} {name:?} not found"))
    }

    pub fn unknown_path() -> Self {
        Self::new(StatusCode::NOT_FOUND, "the server could not find the requested resource")
    }

    pub fn already_exists(message: String) -> Self {
        Self { reason: "AlreadyExists", ..Self::new(StatusCode::CONFLICT, message) }
    }

    /// The error for server-side apply conflicts. It uses Kubernetes' wording, which scripts and guides rely on.
    pub fn apply_conflict(conflicts: &[Conflict]) -> Self {
        let describe_group = |group: &[Conflict]| {
            let paths = Vec::from_iter(group.iter().map(|it| it.path.as_str()));
            format!("conflicts with {}:\n- {}", group[0].manager, paths.join("\n- "))
        };
        let message = match conflicts {
            [only] => format!("Apply failed with 1 conflict: conflict with {}: {}", only.manager, only.path),
            group => {
                let lists = Vec::from_iter(group.chunk_by(|a, b| a.manager == b.manager).map(describe_group));
                format!("Apply failed with {} conflicts: {}", group.len(), lists.join("\n"))
            }
        };
        let cause = |it: &Conflict| {
            let message = format!("conflict with {}", it.manager);
            json!({"reason": "FieldManagerConflict", "message": message, "field": it.path})
        };
        Self { causes: conflicts.iter().map(cause).collect(), ..Self::new(StatusCode::CONFLICT, message) }
    }

    pub fn to_json(&self) -> Value {
        let message = self.message.replace(|it: char| it.is_control() && it != '\n', " ");
        let mut status = json!({
            "apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure",
            "code": self.status.as_u16(), "reason": self.reason, "message": message,
        });
        if !self.causes.is_empty() {
            status["details"] = json!({"causes": self.causes});
        }
        status
    }
}

impl From<rswarm_client::Error> for ApiError {
    fn from(error: rswarm_client::Error) -> Self {
        let message = error.help.iter().fold(error.message, |cause, help| format!("{cause}; {help}"));
        let status = match error.code {
            Code::AlreadyExists => return Self::already_exists(message),
            Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
                StatusCode::UNPROCESSABLE_ENTITY
            }
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Aborted => StatusCode::CONFLICT,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { is_audited: true, ..Self::new(status, message) }
    }
}

impl From<tonic::Status> for ApiError {
    fn from(status: tonic::Status) -> Self {
        rswarm_client::Error::from(status).into()
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Denied(message) => Self::new(StatusCode::FORBIDDEN, message),
            other => Self::invalid(other.to_string()),
        }
    }
}
