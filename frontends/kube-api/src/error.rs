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
    /// The resource and name of the object that is missing, or already exists.
    pub subject: Option<(String, String)>,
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
        Self { status, reason, message: message.into(), causes: Vec::new(), subject: None, is_audited: false }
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
        let subject = Some((plural.into(), name.into()));
        Self { subject, ..Self::new(StatusCode::NOT_FOUND, format!("{plural} {name:?} not found")) }
    }

    pub fn name_taken(plural: &str, name: &str) -> Self {
        let subject = Some((plural.into(), name.into()));
        Self { subject, ..Self::already_exists(format!("{plural} {name:?} already exists")) }
    }

    pub fn expired() -> Self {
        Self::new(StatusCode::GONE, "too old resource version; list the objects again")
    }

    pub fn unknown_path() -> Self {
        Self::new(StatusCode::NOT_FOUND, "the server could not find the requested resource")
    }

    fn already_exists(message: String) -> Self {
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

    /// The `Status` object, with its keys in Kubernetes' order, because clients show it as they receive it.
    pub fn to_text(&self) -> String {
        let message = json!(self.message.replace(|it: char| it.is_control() && it != '\n', " "));
        let details = match &self.subject {
            Some((resource, name)) => {
                let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
                let group =
                    if group.is_empty() { String::new() } else { format!(r#""group":{},"#, json!(group)) };
                format!(r#""details":{{"name":{},{group}"kind":{}}},"#, json!(name), json!(plural))
            }
            None if self.causes.is_empty() => String::new(),
            None => format!(r#""details":{},"#, json!({"causes": self.causes})),
        };
        let head = r#""kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure""#;
        format!(
            r#"{{{head},"message":{message},"reason":"{}",{details}"code":{}}}"#,
            self.reason,
            self.status.as_u16()
        )
    }

    pub fn to_json(&self) -> Value {
        serde_json::from_str(&self.to_text()).expect("the text is valid JSON")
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
