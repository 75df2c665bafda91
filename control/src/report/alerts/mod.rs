//! Decides which alerts to send, and when.
//!
//! ```text
//! problems ─► Observation ─► Notifier::update ─► outbox (stored) ─► Notifier::due ─► webhook
//!                                   ▲                                                  │
//!                                   └───────────────── Notifier::record ◄──────────────┘
//! ```
//!
//! The leader stores outboxes in the log. A manager without a leader stores those for quorum loss on its own disk.
//! A [`Notifier`] holds only timers, so losing it delays or repeats an event, but never drops one or changes its ID.

mod notifier;
mod observation;
mod retry;

pub use notifier::Notifier;
pub use observation::{Observation, truncate};
pub use retry::{DeliveryError, Heartbeat};

use crate::state::State;
use crate::time::Timestamp;

/// Returns the seed from which the leader derives the IDs of newly firing alerts.
pub fn leader_seed(state: &State, now: Timestamp) -> u64 {
    hash(state.id_seed(), [state.applied_index(), now.0].into_iter().flat_map(u64::to_be_bytes))
}

/// Returns the seed for the ID of a quorum-loss alert. All managers compute the same seed without communicating, even
/// if one lacks the last few log entries. The seed changes after the outage, when nodes open new sessions.
pub fn quorum_seed(state: &State) -> u64 {
    hash(state.id_seed(), state.nodes().flat_map(|it| [it.id.0, it.session]).flat_map(u64::to_be_bytes))
}

/// Computes the 64-bit FNV-1a hash of `seed` followed by `bytes`.
fn hash(seed: u64, bytes: impl Iterator<Item = u8>) -> u64 {
    let bytes = seed.to_be_bytes().into_iter().chain(bytes);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests;
