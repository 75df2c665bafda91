//! The metrics of Git syncs. Commit hashes are not used as labels, because each would add a time series.

use super::text::{Kind, Labels, TextEncoder};
use rswarm_control::model::GitSync;

pub(super) fn add(text: &mut TextEncoder, syncs: &[GitSync]) {
    let labels = |sync: &GitSync| Labels::single("sync", &sync.name);
    let errors =
        syncs.iter().map(|it| (labels(it), f64::from(!it.error.is_empty() || !it.rejected.is_empty())));
    text.add(
        Kind::Gauge,
        "rswarm_sync_error",
        "Whether the repository or a part of it cannot be used.",
        errors,
    );
    let mut states = Vec::new();
    let mut drift = Vec::new();
    for sync in syncs {
        for (name, stack) in &sync.stacks {
            states.push((labels(sync).with("stack", name).with("state", sync.status_of(stack)), 1.0));
            drift.push((labels(sync).with("stack", name), stack.drift.len() as f64));
        }
    }
    text.add(Kind::Gauge, "rswarm_sync_stack_state", "The state of a stack's newest commit.", states);
    text.add(Kind::Gauge, "rswarm_sync_drifted_objects", "Objects that were changed manually.", drift);
}
