//! Cluster backups in repositories. A snapshot has these files:
//!
//! ```text
//! cluster.backup  as from `rswarm backup -o`, with the repository's password as its passphrase
//! uploads/        the files of relative mounts
//! images/         the blobs of the images that no registry has
//! images.json     the names and manifests of those images
//! ```

mod create;
mod images;
mod restore;
mod staging;

pub use create::run;
pub use restore::{describe_missing, download};

use rswarm_base::backups::Progress;
use rswarm_proto::v1 as pb;
use std::sync::Arc;

const STATE_FILE: &str = "cluster.backup";
const UPLOADS_DIR: &str = "uploads";

/// Receives the progress of a backup or a restore.
pub type Report = Arc<dyn Fn(pb::BackupProgress) + Send + Sync>;

/// Reports the start of a backup or restore step, and returns a callback that reports the step's progress in bytes.
fn begin_step(report: &Report, step: impl Into<String>) -> Progress {
    let report = report.clone();
    let step = step.into();
    let progress: Progress = Arc::new(move |bytes, total_bytes| {
        report(pb::BackupProgress { step: step.clone(), bytes, total_bytes })
    });
    progress(0, 0);
    progress
}
