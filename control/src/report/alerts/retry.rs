//! Retry backoff for alert webhooks, and heartbeat scheduling.

use crate::model::{AlertReceiver, SecretString};
use crate::time::Timestamp;
use std::time::Duration;

const BACKOFF_MAX: Duration = Duration::from_secs(60);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// A delivery failure is stored only once the retry delay reaches this value, so that brief failures cause no writes.
const REPORTED_DELAY_MIN: Duration = Duration::from_secs(4);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Why a webhook or heartbeat request failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryError {
    /// The error message. It contains no part of the URL, which is secret.
    pub message: String,
    /// The delay that the server has asked for.
    pub retry_after: Duration,
}

/// Exponential backoff, with one request at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Backoff {
    url: Option<SecretString>,
    is_in_flight: bool,
    failures: u32,
    finished_at: Timestamp,
    delay: Duration,
    /// The delivery error to store in the receiver: empty after a success, or `None` to leave the stored error
    /// unchanged.
    error: Option<String>,
}

impl Backoff {
    /// Starts a request, if one is allowed now.
    pub(super) fn try_start(&mut self, url: Option<&SecretString>, now: Timestamp) -> bool {
        if self.is_in_flight {
            return false;
        }
        if self.url.as_ref() != url {
            *self = Self { url: url.cloned(), ..Self::default() };
        }
        // Clamp the timestamp, so that a backward clock step does not postpone the next request.
        self.finished_at = self.finished_at.min(now);
        self.is_in_flight = url.is_some() && now.since(self.finished_at) >= self.delay;
        self.is_in_flight
    }

    /// Finishes the request. After a success, the next one waits for `interval`.
    pub(super) fn finish(&mut self, result: Result<(), DeliveryError>, interval: Duration, now: Timestamp) {
        self.is_in_flight = false;
        self.finished_at = now;
        let Err(error) = result else {
            self.failures = 0;
            self.delay = interval;
            self.error = Some(String::new());
            return;
        };
        let backoff = Duration::from_secs(2u64.saturating_pow(self.failures)).min(BACKOFF_MAX);
        self.delay = backoff.max(error.retry_after.min(RETRY_AFTER_MAX));
        self.failures = self.failures.saturating_add(1);
        if self.delay >= REPORTED_DELAY_MIN {
            self.error = Some(error.message);
        }
    }

    /// Copies the latest delivery error into `stored`, unless the URL has changed since that attempt.
    pub(super) fn report(&self, url: Option<&SecretString>, stored: &mut String) {
        if let Some(error) = self.error.as_ref().filter(|_| self.url.as_ref() == url) {
            stored.clone_from(error);
        }
    }
}

/// The heartbeats of one receiver, for a dead man's switch.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat(Backoff);

impl Heartbeat {
    /// Whether to send a heartbeat now. Heartbeats stop while the webhook is failing, so that the dead man's switch
    /// reports the failure.
    pub fn try_start(&mut self, receiver: &AlertReceiver, now: Timestamp) -> bool {
        receiver.outbox.error.is_empty() && self.0.try_start(receiver.spec.heartbeat.as_ref(), now)
    }

    /// Records the result of a heartbeat.
    pub fn record(&mut self, result: Result<(), DeliveryError>, now: Timestamp) {
        self.0.finish(result, HEARTBEAT_INTERVAL, now);
    }

    /// Stores the latest heartbeat error in the receiver, or clears it after a success.
    pub fn update(&self, receiver: &mut AlertReceiver) {
        self.0.report(receiver.spec.heartbeat.as_ref(), &mut receiver.heartbeat_error);
    }
}
