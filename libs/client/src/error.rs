//! Errors for rejected requests and unreachable daemons.

use rswarm_proto::errors::Reason;
use tonic::{Code, Status};

/// A request that failed, with advice for the user.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The kind of the failure, for clients that act on it.
    pub code: Code,
    /// A more specific cause, if the daemon gave one.
    pub reason: Option<Reason>,
    /// The cause, on one line.
    pub message: String,
    /// Advice on what to do next.
    pub help: Option<String>,
}

impl Error {
    /// An error without advice.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, reason: None, message: message.into(), help: None }
    }

    #[must_use]
    pub(crate) fn with_help(self, help: &str) -> Self {
        Self { help: Some(help.into()), ..self }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::from(&status)
    }
}

impl From<&Status> for Error {
    fn from(status: &Status) -> Self {
        let message = status.message();
        let failed =
            |what: &str| Self { reason: Reason::from_status(status), ..Self::new(status.code(), what) };
        match status.code() {
            // Match on tonic's message: a transport error has no distinct code, and loses its source type when relayed.
            Code::Unavailable if message.is_empty() || message.contains("transport error") => {
                failed("lost the connection to the daemon")
                    .with_help("check the daemon log and `rswarm status`")
            }
            _ if message.starts_with("h2 protocol error") => failed("the connection was interrupted")
                .with_help("a node, the leader or the network may have failed; see `rswarm status`"),
            Code::Unimplemented if message.is_empty() => failed("the daemon does not support this request")
                .with_help("the daemon runs a different version; see `rswarm version`"),
            Code::Unimplemented
                if ["no such call:", "unknown RPC method:"].iter().any(|it| message.starts_with(it)) =>
            {
                failed("the daemon is too old for this command")
                    .with_help("upgrade rswarm on this node and on the managers; see `rswarm version`")
            }
            code if message.is_empty() => failed(code.description()),
            _ => {
                // The daemon may send its advice on a second line.
                let mut lines = message.splitn(2, "\n");
                let error = failed(lines.next().unwrap_or_default());
                match lines.next().map(|help| help.trim().trim_start_matches("help: ")) {
                    Some(help) if !help.is_empty() => error.with_help(help),
                    _ => error,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_method_asks_for_an_upgrade() {
        for message in ["no such call: /a/B", "unknown RPC method: /a/B"] {
            let error = Error::from(Status::unimplemented(message));
            assert_eq!(error.code, Code::Unimplemented);
            assert!(error.help.is_some_and(|help| help.starts_with("upgrade")));
        }
    }
}
