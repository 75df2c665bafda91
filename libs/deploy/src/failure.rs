//! Errors of deployments and other commands: an exit code, the cause, and advice for the user.

use rswarm_formats::files::repository::ErrorKind;
use std::fmt;
use tonic::Code;

/// The exit codes of a failed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatus {
    /// The request was rejected or failed.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// The service did not converge, and will not without a new request.
    NotConverged = 3,
    /// The service was rolled back to its previous spec.
    RolledBack = 4,
    /// The update of the service is paused.
    Paused = 5,
    /// The command timed out; the cluster continues to work on the request.
    TimedOut = 6,
    /// Canary analysis had too little data to decide on promotion. The canary keeps running.
    Inconclusive = 7,
    /// Another change superseded this one before it finished.
    Superseded = 8,
    /// The command was interrupted; the cluster continues to work on the request.
    Interrupted = 130,
}

/// An error with an exit code and advice for the user.
#[derive(Clone, Debug, thiserror::Error)]
pub struct Failure {
    /// The exit code of the process.
    pub exit_status: ExitStatus,
    /// The error category, which a Git sync uses to decide whether to retry.
    pub(crate) kind: ErrorKind,
    /// Whether the daemon has denied the request.
    is_denied: bool,
    message: String,
    help: Option<String>,
}

impl Failure {
    /// A failure with this exit code.
    pub fn new(exit: ExitStatus, message: impl Into<String>) -> Self {
        Self {
            exit_status: exit,
            kind: ErrorKind::Invalid,
            is_denied: false,
            message: message.into(),
            help: None,
        }
    }

    /// A failure with the exit code [`ExitStatus::Failed`].
    pub fn general(message: impl Into<String>) -> Self {
        Self::new(ExitStatus::Failed, message)
    }

    /// An invalid command line.
    pub fn usage_error(message: impl Into<String>) -> Self {
        Self::new(ExitStatus::Usage, message)
    }

    pub(crate) fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// The advice on what to do next.
    pub fn help(&self) -> Option<&str> {
        self.help.as_deref()
    }

    /// Adds advice on what to do next.
    #[must_use]
    pub fn with_help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<rswarm_client::Error> for Failure {
    fn from(error: rswarm_client::Error) -> Self {
        let kind = match error.code {
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Aborted | Code::Unknown => {
                ErrorKind::Unavailable
            }
            _ => ErrorKind::Invalid,
        };
        let is_denied = error.code == Code::PermissionDenied;
        Self { exit_status: ExitStatus::Failed, kind, is_denied, message: error.message, help: error.help }
    }
}

/// Whether the cause of an error is that the caller lacks a permission.
pub fn is_denied(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Failure>().is_some_and(|failure| failure.is_denied)
        || error
            .downcast_ref::<rswarm_client::Error>()
            .is_some_and(|error| error.code == Code::PermissionDenied)
}

/// Describes an error: the whole chain on one line, then the advice.
pub fn describe_error(error: &anyhow::Error) -> String {
    let mut text = format!("{}\n", rswarm_proto::errors::message(error));
    let help = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref::<Failure>() {
        Some(failure) => failure.help.clone(),
        None => cause.downcast_ref::<rswarm_client::Error>()?.help.clone(),
    };
    for help in error.chain().filter_map(help) {
        text.push_str(&format!("  help: {help}\n"));
    }
    text
}

/// Unwraps the result of an RPC to the daemon into its message or a `Failure`.
pub trait IntoMessage {
    /// The message in a successful result.
    type Message;

    /// The message, or the failure that the status describes.
    fn into_message(self) -> Result<Self::Message, Failure>;
}

impl<T> IntoMessage for Result<tonic::Response<T>, tonic::Status> {
    type Message = T;

    fn into_message(self) -> Result<T, Failure> {
        self.map(tonic::Response::into_inner).map_err(|status| failure_from_status(&status))
    }
}

/// Unwraps the result of reading the next message from a gRPC stream.
impl<T> IntoMessage for Result<Option<T>, tonic::Status> {
    type Message = Option<T>;

    fn into_message(self) -> Result<Option<T>, Failure> {
        self.map_err(|status| failure_from_status(&status))
    }
}

/// Converts a gRPC error status from the daemon into a `Failure`.
pub fn failure_from_status(status: &tonic::Status) -> Failure {
    rswarm_client::Error::from(status).into()
}
