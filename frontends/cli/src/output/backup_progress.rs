//! The progress line of a backup, a restore or a verification.

use super::progress::ProgressDisplay;
use super::terminal::Output;
use super::units::size;
use rswarm_proto::v1 as pb;
use std::io::{self, Write};

/// Without a terminal, progress is printed in steps of this many percent.
const STEP_PERCENT: u64 = 10;

impl ProgressDisplay {
    /// Shows the progress of the work on `subject`, such as a volume's name.
    pub(crate) fn show_backup(
        &mut self,
        out: &mut Output<impl Write>,
        subject: &str,
        progress: &pb::BackupProgress,
    ) -> io::Result<()> {
        self.redraw(out, vec![format!("{subject}: {}", format_progress(progress, self.is_terminal))])
    }
}

fn format_progress(progress: &pb::BackupProgress, is_live: bool) -> String {
    let pb::BackupProgress { step, bytes, total_bytes } = progress;
    match bytes.saturating_mul(100).checked_div(*total_bytes).map(|percent| percent.min(100)) {
        Some(percent) if is_live => format!("{step}, {percent}% of {}", size(*total_bytes)),
        Some(percent) => format!("{step}, {}% of {}", percent - percent % STEP_PERCENT, size(*total_bytes)),
        None if is_live && *bytes > 0 => format!("{step}, {}", size(*bytes)),
        None => step.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_coarse_without_a_terminal() {
        for (bytes, total_bytes, live, logged) in [
            (370, 1000, "uploading, 37% of 1kB", "uploading, 30% of 1kB"),
            (370, 0, "uploading, 370B", "uploading"),
            (u64::MAX, 1, "uploading, 100% of 1B", "uploading, 100% of 1B"),
        ] {
            let progress = pb::BackupProgress { step: "uploading".into(), bytes, total_bytes };
            assert_eq!([true, false].map(|is_live| format_progress(&progress, is_live)), [live, logged]);
        }
    }
}
