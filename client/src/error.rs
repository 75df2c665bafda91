//! Refused requests, and daemons that do not answer.

use tonic::{Code, Status};

/// A request that failed, with advice for the user.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{what}")]
pub struct Error {
    /// The kind of the failure, for clients that act on it.
    pub code: Code,
    /// The cause, on one line.
    pub what: String,
    /// Advice on what to do next.
    pub help: Option<String>,
}

impl Error {
    /// An error without advice.
    pub fn new(code: Code, what: impl Into<String>) -> Self {
        Self { code, what: what.into(), help: None }
    }

    #[must_use]
    pub(crate) fn help(self, help: &str) -> Self {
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
        let words = status.message();
        let failed = |what: &str| Self::new(status.code(), what);
        match status.code() {
            Code::Unavailable if words.is_empty() || words.contains("transport error") => {
                failed("the connection to the daemon broke").help("see its log, and `rswarm status`")
            }
            Code::Unimplemented if words.is_empty() => failed("the daemon does not know this request")
                .help("it is of another version; see `rswarm version`"),
            code if words.is_empty() => failed(code.description()),
            _ => {
                // The daemon may send its advice on a second line.
                let mut lines = words.splitn(2, "\n");
                let error = failed(lines.next().unwrap_or_default());
                match lines.next().map(|help| help.trim().trim_start_matches("help: ")) {
                    Some(help) if !help.is_empty() => error.help(help),
                    _ => error,
                }
            }
        }
    }
}
