//! Reason codes and messages of errors.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The trailer with the reason code of a gRPC error.
const REASON_TRAILER: &str = "rswarm-reason";

/// A machine-readable reason for a failed request, for cases in which the gRPC status code is not specific enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The request requires a cluster, but the node is not part of one.
    NoCluster,
    /// The request requires a manager, but the node is a worker.
    NotManager,
    /// The manager is locked and is waiting for its unlock key.
    Locked,
}

impl Reason {
    /// Builds the gRPC error for this reason, with `details` appended to the standard message.
    pub fn status(self, details: &str) -> Status {
        let (code, prefix) = self.wire_form();
        let mut status = Status::failed_precondition(format!("{prefix}{details}"));
        status.metadata_mut().insert(REASON_TRAILER, MetadataValue::from_static(code));
        status
    }

    /// The reason code of an error; `None` if it has none or the code is unknown to this version.
    pub fn from_status(status: &Status) -> Option<Self> {
        [Self::NoCluster, Self::NotManager, Self::Locked].into_iter().find(|reason| {
            let (code, prefix) = reason.wire_form();
            status
                .metadata()
                .get(REASON_TRAILER)
                .map_or_else(|| status.message().starts_with(prefix), |sent| sent == code)
        })
    }

    /// Returns the reason code and the message prefix. The prefix must not change: older versions (feature level 6 and
    /// below) recognize the error only by its prefix.
    fn wire_form(self) -> (&'static str, &'static str) {
        match self {
            Self::NoCluster => ("no-cluster", "this node is not part of a cluster"),
            Self::NotManager => ("not-manager", "this node is a worker"),
            Self::Locked => ("locked", "this manager is locked"),
        }
    }
}

/// Formats an error and its causes on one line, skipping any cause whose text is already in the previous message.
pub fn message(error: &anyhow::Error) -> String {
    let mut chain: Vec<String> = Vec::new();
    for cause in error.chain().map(ToString::to_string) {
        if !chain.last().is_some_and(|last| last.ends_with(&cause)) {
            chain.push(cause);
        }
    }
    chain.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_code_takes_precedence_and_the_message_is_a_legacy_fallback() {
        let metadata = Reason::NotManager.status("").metadata().clone();
        let reworded = Status::with_metadata(tonic::Code::FailedPrecondition, "not a manager", metadata);
        assert_eq!(Reason::from_status(&reworded), Some(Reason::NotManager));
        let earlier = Status::failed_precondition("this node is not part of a cluster: make one");
        assert_eq!(Reason::from_status(&earlier), Some(Reason::NoCluster));
        assert_eq!(Reason::from_status(&Status::failed_precondition("the volume is in use")), None);
    }
}
