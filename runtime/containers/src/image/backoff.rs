//! Retries with exponential backoff for requests to a registry that is overloaded or restarting.

use std::time::Duration;

use super::registry::RequestError;

/// The maximum number of attempts, and the delay before the first retry. The delay doubles each time, which gives a
/// registry 3 s to restart.
const MAX_ATTEMPTS: u32 = 5;
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
/// The longest `Retry-After` that is honored. If the server asks for a longer delay, the request is not retried.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The retry state of a request: the remaining attempts and the next delay.
pub(super) struct Backoff {
    attempts_left: u32,
    delay: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { attempts_left: MAX_ATTEMPTS - 1, delay: INITIAL_BACKOFF }
    }
}

impl Backoff {
    /// Sleeps before retrying after `error`. Returns `false` if the request should not be retried.
    pub async fn retry(&mut self, error: &RequestError) -> bool {
        let Some(delay) = self.next_delay(error) else { return false };
        tokio::time::sleep(delay).await;
        true
    }

    /// The delay before the next attempt, if there should be one.
    pub fn next_delay(&mut self, error: &RequestError) -> Option<Duration> {
        let retry_after = error.retry_after().unwrap_or_default();
        if self.attempts_left == 0 || retry_after > RETRY_AFTER_MAX {
            return None;
        }
        self.attempts_left -= 1;
        let delay = self.delay.max(retry_after);
        self.delay *= 2;
        Some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_honored_within_bounds() {
        let busy = |seconds: Option<u64>| RequestError::Status {
            status: 429,
            error_message: String::new(),
            has_reason: false,
            retry_after: seconds.map(Duration::from_secs),
        };
        let mut attempts = Backoff::default();
        assert_eq!(attempts.next_delay(&busy(None)), Some(INITIAL_BACKOFF));
        assert_eq!(attempts.next_delay(&busy(Some(7))), Some(Duration::from_secs(7)));
        assert_eq!(attempts.next_delay(&busy(Some(0))), Some(INITIAL_BACKOFF * 4));
        assert_eq!(attempts.next_delay(&busy(Some(3600))), None);
        assert!(attempts.next_delay(&busy(None)).is_some());
        assert_eq!(attempts.next_delay(&busy(None)), None);
    }
}
