//! Distinguishes an overloaded leader or network from failed nodes. A failed node sends no heartbeats, whereas
//! congestion makes many heartbeats arrive late.

use crate::time::Timestamp;
use std::collections::VecDeque;
use std::time::Duration;

/// Minimum cluster size for congestion detection. Smaller clusters cannot overload their leader, and a few slow nodes
/// would be mistaken for congestion.
pub(super) const NODES_MIN: usize = 100;
/// The number of late heartbeats within [`WINDOW`] that indicates congestion.
const LATE_HEARTBEATS_MIN: usize = 16;
const WINDOW: Duration = Duration::from_secs(10);

/// Detects congestion from the most recent late heartbeats of all nodes: when each arrived, and the gap before it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Congestion {
    late: VecDeque<(Timestamp, Duration)>,
    gap: Duration,
}

impl Congestion {
    /// Records a heartbeat, with the gap before it if it was late.
    pub(super) fn record(&mut self, at: Timestamp, late_gap: Option<Duration>) {
        self.late.extend(late_gap.map(|gap| (at, gap)));
        while self.late.len() > LATE_HEARTBEATS_MIN
            || self.late.front().is_some_and(|(it, _)| at.since(*it) > WINDOW || it.is_ahead_of(at))
        {
            self.late.pop_front();
        }
        if self.late.len() < LATE_HEARTBEATS_MIN {
            self.gap = Duration::ZERO;
        } else if late_gap.is_some() {
            self.gap = self.late.iter().map(|(_, gap)| *gap).sum::<Duration>() / LATE_HEARTBEATS_MIN as u32;
        }
    }

    /// The average gap before the recent late heartbeats, which is tolerated from every node; zero without congestion.
    pub(super) fn gap(&self) -> Duration {
        self.gap
    }
}
