//! Derives reason codes from message text, for feature level 6 and below: such nodes send only text, and such clusters
//! store only text. Each function is the fallback for an absent code, and no other code may match on these messages.
//!
//! Codes are derived when they are read, never stored, so that managers of both versions keep identical state.

mod history;
pub(crate) mod sync;

pub(crate) use history::{
    current_outcome, has_undone_canary, is_rotation, last_settled_revision, released_version,
    revision_records,
};

use crate::model::{PendingReason, TaskReason};

/// The beginning of a node's warning that its daemon has panicked. Older managers match on it.
pub const PANIC_WARNING_PREFIX: &str = "its daemon has panicked";

/// The reason in a task's error or status message.
pub(crate) fn parse_task_reason(message: &str) -> Option<TaskReason> {
    TaskReason::ALL.iter().copied().find(|reason| message.starts_with(reason.message_prefix()))
}

/// Derives the reason code from the scheduler's message on a pending task.
pub fn parse_pending_reason(note: &str) -> PendingReason {
    const PENDING_REASON_PHRASES: [(&str, PendingReason); 17] = [
        (", not on ", PendingReason::Volume),
        ("waiting for its data: ", PendingReason::Volume),
        (" already in use on ", PendingReason::Port),
        ("insufficient memory on ", PendingReason::Memory),
        ("insufficient CPUs on ", PendingReason::Cpus),
        ("insufficient ", PendingReason::Resources),
        ("max replicas per node ", PendingReason::MaxPerNode),
        ("disk pressure on ", PendingReason::Disk),
        ("there is no device ", PendingReason::Device),
        (" is not tolerated on ", PendingReason::Taint),
        ("unsupported platform on ", PendingReason::Platform),
        (" does not hold on ", PendingReason::Constraint),
        ("rswarm is too old ", PendingReason::Version),
        (" shutting down", PendingReason::Node),
        (" drained", PendingReason::Node),
        (" paused", PendingReason::Node),
        (" not ready", PendingReason::Node),
    ];
    PENDING_REASON_PHRASES
        .iter()
        .find(|(phrase, _)| note.contains(phrase))
        .map_or(PendingReason::Other, |(_, reason)| *reason)
}

/// The warning about a panic among a node's warnings.
pub(crate) fn panic_warning(warnings: &[String]) -> Option<&str> {
    warnings.iter().map(String::as_str).find(|warning| warning.starts_with(PANIC_WARNING_PREFIX))
}

/// Whether the error of an overlay connection is about a rejected certificate.
pub fn is_certificate_error(message: &str) -> bool {
    message.contains("certificate")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Description, Observed};
    use crate::state::{Change, Report};
    use crate::testing::{Testbed, spec};

    #[test]
    fn the_statuses_of_older_nodes_are_classified() {
        for (message, reason) in [
            ("has not been given the limits asked for: no memory", Some(TaskReason::UpdateRejected)),
            ("killed by the kernel: out of memory", Some(TaskReason::OutOfMemory)),
            ("not ready: connection refused", Some(TaskReason::NotReady)),
            ("not healthy yet: not ready: 503", Some(TaskReason::StartupProbeFailed)),
            ("unhealthy container", Some(TaskReason::Unhealthy)),
            ("waiting for the files of ./site", Some(TaskReason::Blocked)),
            ("cannot start: waiting for a lock", None),
            ("", None),
        ] {
            assert_eq!(parse_task_reason(message), reason, "{message}");
        }
    }

    #[test]
    fn a_reported_reason_takes_precedence_over_the_message() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let service = testbed.service(spec("web", 1));
        testbed.tick();
        let task = testbed.tasks(service)[0].id;
        let report = Report {
            message: "waiting for the database".into(),
            reason: Some(TaskReason::NotReady),
            ..testbed.report_of(task, Observed::Running)
        };
        let reduced = Change::Report(report.clone().downgrade_to_level(6));
        assert!(crate::field::Field::needs(&reduced) <= 6, "a cluster at level 6 can store it");
        testbed.commit(vec![reduced]).expect("reports are never stale");
        assert_eq!(testbed.tasks(service)[0].reason_detail(TaskReason::Blocked), Some("the database"));
        testbed.commit(vec![Change::Report(report)]).expect("reports are never stale");
        assert_eq!(testbed.tasks(service)[0].reason(), Some(TaskReason::NotReady));
    }

    #[test]
    fn a_panic_is_found_at_every_level() {
        let warning = "its daemon has panicked once since it started, last in `agent`: oops (mod.rs:1)";
        let description = Description {
            warnings: vec!["memory limits are not enforced".into(), warning.into()],
            panic_warning: "reworded".into(),
            ..Description::default()
        };
        assert_eq!(description.clone().downgrade_to_level(7).last_panic(), Some("reworded"));
        assert_eq!(description.downgrade_to_level(6).last_panic(), Some(warning));
        assert_eq!(Description::default().last_panic(), None);
    }
}
