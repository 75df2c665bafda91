//! Measures the disk usage of this node's volumes by namespace. A directory walk continues after its request times out,
//! and the next request gets the result.

use super::{DISK_USAGE_TIMEOUT, files};
use arc_swap::ArcSwapOption;
use rswarm_containers::volume::VolumeStore;
use rswarm_control::model::namespace_of;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const WALK_TIMEOUT: Duration = Duration::from_secs(600);
/// The minimum pause between directory walks, as a multiple of the last walk's duration.
const PAUSE_FACTOR: u32 = 20;

/// Caches the latest measurement of volume disk usage, and rate-limits new measurements.
#[derive(Debug, Default)]
pub(super) struct VolumeSizes {
    latest: Arc<ArcSwapOption<pb::VolumeUse>>,
    /// When the next directory walk may begin. The lock is held during a walk.
    next_at: Arc<Mutex<Option<Instant>>>,
}

impl VolumeSizes {
    pub(super) async fn measure(&self, store: Arc<VolumeStore>) -> Option<pb::VolumeUse> {
        let started_at = Instant::now();
        let latest = self.latest.clone();
        let idle = self.next_at.clone().try_lock_owned().ok();
        if let Some(mut next_at) = idle.filter(|at| at.is_none_or(|at| at <= started_at)) {
            let walk = rswarm_base::background::spawn_blocking(move || {
                latest.store(sum_by_namespace(&store, started_at + WALK_TIMEOUT).map(Arc::new));
                *next_at = Some(Instant::now() + started_at.elapsed() * PAUSE_FACTOR);
            });
            let _ = tokio::time::timeout(DISK_USAGE_TIMEOUT, walk).await;
        }
        self.latest.load_full().map(Arc::unwrap_or_clone)
    }
}

fn sum_by_namespace(store: &VolumeStore, deadline: Instant) -> Option<pb::VolumeUse> {
    let mut sums = pb::VolumeUse::default();
    for volume in store.list().ok()?.into_iter().filter(|it| it.spec.options.is_empty()) {
        *sums.bytes.entry(namespace_of(&volume.name).to_owned()).or_default() +=
            files::disk_usage(&volume.path, deadline).ok()?;
    }
    Some(sums)
}
