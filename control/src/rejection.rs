//! Errors for rejected requests.

/// Why a request was rejected, with a message for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The request names an object that does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request would create an object that already exists.
    #[error("{0}")]
    AlreadyExists(String),
    /// The request is invalid in any cluster.
    #[error("{0}")]
    Invalid(String),
    /// The request is not possible in the cluster's current state.
    #[error("{0}")]
    FailedPrecondition(String),
    /// Another request has changed the object first.
    #[error("{0}")]
    Conflict(String),
    /// The caller lacks the permission.
    #[error("{0}")]
    Denied(String),
}

impl Rejection {
    /// Prefixes the message with the object that it is about, for requests that affect several.
    pub(crate) fn with_object_prefix(self, object: &str) -> Self {
        let add = |text: String| format!("{object}: {text}");
        match self {
            Self::NotFound(text) => Self::NotFound(add(text)),
            Self::AlreadyExists(text) => Self::AlreadyExists(add(text)),
            Self::Invalid(text) => Self::Invalid(add(text)),
            Self::FailedPrecondition(text) => Self::FailedPrecondition(add(text)),
            Self::Conflict(text) => Self::Conflict(add(text)),
            Self::Denied(text) => Self::Denied(add(text)),
        }
    }
}

/// The error on a machine that is not part of a cluster.
pub(crate) fn no_cluster_error() -> Rejection {
    Rejection::FailedPrecondition(
        "this machine is not part of a cluster; run `rswarm init` or `rswarm join`".into(),
    )
}
