//! Identifies standby tasks: the side of a traffic split that gets no new connections.
//!
//! Published ports and routes still list these tasks, because nodes learn of a blue/green switch at different times,
//! and a node accepts forwarded connections only for tasks that it lists.

use super::Backend;
use crate::model::TrafficSplit;

/// Removes the backends whose share is 0%. The stable ones remain if there is no canary backend.
pub fn remove_standby(backends: &mut Vec<Backend>, split: Option<TrafficSplit>) {
    let is_standby = standby_versions(backends, split);
    backends.retain(|backend| !is_standby(backend.spec_version));
}

/// A predicate for the spec versions whose share is 0%.
pub(super) fn standby_versions(
    backends: &[Backend],
    split: Option<TrafficSplit>,
) -> impl Fn(u64) -> bool + use<> {
    let has_canary =
        split.is_some_and(|split| backends.iter().any(|it| it.spec_version == split.spec_version));
    move |version| match split {
        Some(TrafficSplit { spec_version, percent: 0 }) => version == spec_version,
        Some(TrafficSplit { spec_version, percent: 100.. }) => has_canary && version != spec_version,
        _ => false,
    }
}
