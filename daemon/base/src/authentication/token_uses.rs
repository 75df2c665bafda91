//! Tracks when each API token was last used on this manager. The times are stored in a local file, so that read
//! requests never write to the Raft log.

use super::locked;
use crate::background;
use rswarm_containers::disk;
use rswarm_control::model::AccountKind;
use rswarm_control::{State, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

const FILE: &str = "token-uses.json";
const RESOLUTION_MS: u64 = 60_000;

static USES: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());
static IS_DIRTY: AtomicBool = AtomicBool::new(false);

pub(super) fn record_use(token_id: u64, now: WallTime) {
    let mut uses = locked(&USES);
    if uses.get(&token_id).is_none_or(|last| last.abs_diff(now.0) >= RESOLUTION_MS) {
        uses.insert(token_id, now.0);
        IS_DIRTY.store(true, Ordering::Relaxed);
    }
}

/// Returns the time of each token's last use, in milliseconds since the Unix epoch, keyed by token ID.
pub fn last_uses() -> BTreeMap<u64, u64> {
    locked(&USES).clone()
}

/// Loads the last-use times that the previous daemon process saved.
pub async fn load_uses(state_dir: &Path) {
    let json = tokio::fs::read(state_dir.join(FILE)).await.unwrap_or_default();
    *locked(&USES) = serde_json::from_slice(&json).unwrap_or_default();
}

/// Saves the last-use times if they have changed, dropping the entries of removed tokens.
pub async fn save_uses(state_dir: &Path, state: &State) {
    if !IS_DIRTY.swap(false, Ordering::Relaxed) {
        return;
    }
    let ids: BTreeSet<_> =
        state.accounts_of(AccountKind::Token).flat_map(|it| &it.token).map(|it| it.id).collect();
    // Keep recently used entries, because their token may have been created after `state` was read.
    let recent = super::now().0.saturating_sub(RESOLUTION_MS);
    locked(&USES).retain(|id, at| ids.contains(id) || *at > recent);
    let path = state_dir.join(FILE);
    let saved = background::spawn_blocking(move || {
        disk::write_without_sync(&path, &serde_json::to_vec(&last_uses())?)
    });
    if let Ok(Err(error)) = saved.await {
        tracing::warn!("cannot save the last use of API tokens: {error:#}");
    }
}
