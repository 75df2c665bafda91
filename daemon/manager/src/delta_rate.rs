//! Rate limiting for table deltas: the more there is to send, the less often they are published, so that a large
//! cluster does not overload its leader.

use super::session_progress::SessionProgress;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum bytes per second sent to all sessions combined.
const BYTES_PER_SECOND: u64 = 100_000_000;
/// The fixed cost of a message, expressed in bytes. It equals one millisecond of the send budget: half for the message
/// and the node's response, and half reserved for other work.
const MESSAGE_OVERHEAD_BYTES: u64 = 100_000;
/// The maximum delay of a delta.
const DELAY_MAX: Duration = Duration::from_millis(1500);
/// In larger clusters, the maximum delay is this value times the number of sessions.
const DELAY_PER_SESSION: Duration = Duration::from_micros(600);
/// The maximum delay of an urgent table delta: one that stops traffic to a task, or that a certificate order is waiting
/// for.
const URGENT_DELAY_MAX: Duration = Duration::from_millis(50);
/// In large clusters, where a broadcast takes longer, the maximum delay of an urgent delta is this value times the
/// number of sessions.
const URGENT_DELAY_PER_SESSION: Duration = Duration::from_micros(200);
/// The delay between targeted deltas, which are sent immediately to only a few nodes.
const TARGETED_DELAY: Duration = Duration::from_millis(20);
/// The longest that a non-urgent delta waits for nodes to apply the previous delta.
const ACK_WAIT_MAX: Duration = Duration::from_secs(2);
/// How many nodes may lag behind without delaying the next delta. Clusters up to this size never wait.
const LAGGING_NODES_ALLOWED: usize = 16;
/// In large clusters, `node count / LAGGING_NODES_DIVISOR` nodes may lag without delaying the next delta, if that
/// exceeds `LAGGING_NODES_ALLOWED`.
const LAGGING_NODES_DIVISOR: usize = 8;

/// Returns how many of `sessions` may lag behind without delaying the next delta. This also limits how many nodes may
/// receive a targeted delta.
pub(super) fn lagging_max(sessions: usize) -> usize {
    LAGGING_NODES_ALLOWED.max(sessions / LAGGING_NODES_DIVISOR)
}

/// The times at which the next delta may be published.
pub(super) struct DeltaRate {
    /// The earliest time for a targeted delta, which is sent immediately to only a few nodes.
    pub(super) next_targeted: Instant,
    /// The earliest time for an urgent delta.
    next_urgent: Instant,
    /// The earliest time for a regular delta, once the nodes have applied the previous delta.
    next_regular: Instant,
    /// When a regular delta is published even if nodes have not applied the previous delta.
    next_forced: Instant,
    /// How many nodes may still be applying the previous delta.
    pub(super) lagging_max: usize,
}

impl Default for DeltaRate {
    fn default() -> Self {
        Self::after_broadcast(0, 0)
    }
}

impl DeltaRate {
    /// Computes when the next delta may be published, after `size` bytes of deltas were announced to all `sessions`.
    pub(super) fn after_broadcast(size: u64, sessions: usize) -> Self {
        let sent = (size + MESSAGE_OVERHEAD_BYTES) * sessions as u64;
        let delay = match size {
            0 => Duration::ZERO,
            _ => Duration::from_micros(sent * 1_000_000 / BYTES_PER_SECOND),
        };
        let now = Instant::now();
        Self {
            next_targeted: now,
            next_urgent: now + delay.min(URGENT_DELAY_MAX.max(URGENT_DELAY_PER_SESSION * sessions as u32)),
            next_regular: now + delay.min(DELAY_MAX.max(DELAY_PER_SESSION * sessions as u32)),
            next_forced: now + ACK_WAIT_MAX,
            lagging_max: lagging_max(sessions),
        }
    }

    /// Records that a delta for a few nodes has been published.
    pub(super) fn record_targeted_delta(&mut self) {
        self.next_targeted = Instant::now() + TARGETED_DELAY;
    }

    /// Waits until a delta for all nodes may be published.
    pub(super) async fn wait(&self, is_urgent: bool, session_progress: &SessionProgress) {
        if is_urgent {
            return tokio::time::sleep_until(self.next_urgent).await;
        }
        tokio::time::sleep_until(self.next_regular).await;
        // The wait is limited, in case nodes do not respond.
        let _ = tokio::time::timeout_at(self.next_forced, session_progress.await_caught_up(self.lagging_max))
            .await;
    }
}
