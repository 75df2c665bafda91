//! How long a client's connection waits for a task on an unresponsive node before another task is tried.

use std::time::Duration;

/// How long to wait for a task before trying a second task in parallel. If the first task's node is unresponsive, the
/// first attempt is abandoned.
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(200);
/// The minimum time that a node gets to respond, however short the round trip is.
const PING_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// [`ATTEMPT_DELAY`], split into the wait before pinging a node and the wait for its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryTimes {
    /// After this long without a packet, the node is pinged.
    pub ping_delay: Duration,
    /// How long to wait for the reply to the ping.
    pub ping_timeout: Duration,
}

/// The timeouts for a node with this round-trip time. The node gets two round trips to respond, within the overall
/// limit. Returns `None` if the round trip is too long for any response to arrive in time.
pub fn retry_times(round_trip: Duration) -> Option<RetryTimes> {
    if round_trip >= ATTEMPT_DELAY {
        return None;
    }
    let ping_timeout = (round_trip * 2).clamp(PING_TIMEOUT_MIN, ATTEMPT_DELAY);
    Some(RetryTimes { ping_delay: ATTEMPT_DELAY - ping_timeout, ping_timeout })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_node_is_pinged_sooner_and_gets_a_longer_timeout() {
        let ms = Duration::from_millis;
        let table = [
            (0, Some((100, 100))),
            (49, Some((100, 100))),
            (50, Some((100, 100))),
            (80, Some((40, 160))),
            (100, Some((0, 200))),
            (150, Some((0, 200))),
            (199, Some((0, 200))),
            (200, None),
            (5000, None),
        ];
        for (round_trip, expected) in table {
            let expected = expected.map(|(ping_delay, ping_timeout)| RetryTimes {
                ping_delay: ms(ping_delay),
                ping_timeout: ms(ping_timeout),
            });
            assert_eq!(retry_times(ms(round_trip)), expected, "{round_trip} ms");
        }
    }
}
