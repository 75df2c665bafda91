//! When this manager last saw each API token. The times are in a local file, so that reads never write to the log.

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

/// Milliseconds since the Unix epoch, by token ID.
pub fn last_uses() -> BTreeMap<u64, u64> {
    locked(&USES).clone()
}

/// Reads the times that the previous daemon saved.
pub async fn load_uses(state_dir: &Path) {
    let json = tokio::fs::read(state_dir.join(FILE)).await.unwrap_or_default();
    *locked(&USES) = serde_json::from_slice(&json).unwrap_or_default();
}

/// Saves the times if they have changed, and forgets those of removed tokens.
pub async fn save_uses(state_dir: &Path, state: &State) {
    if !IS_DIRTY.swap(false, Ordering::Relaxed) {
        return;
    }
    let ids: BTreeSet<_> =
        state.accounts_of(AccountKind::Token).flat_map(|it| &it.token).map(|it| it.id).collect();
    // A token that was just used may be newer than `state`.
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
