//! The progress of an ACME order. Each step produces a new version of the host's certificate record.

use super::DAY;
use crate::ids::{FileObjectId, PayloadId};
use crate::level;
use crate::model::{CertificateOrder, ChallengeResponse, HostCertificate, OrderFailure};
use crate::state::Change;
use crate::time::Timestamp;
use std::ops::Range;
use std::time::Duration;

/// The backoff after the first failure. It doubles with each failure, which limits a host to five failures an hour.
const BACKOFF_MIN: Duration = Duration::from_secs(120);
/// The maximum backoff, unless the CA requests a longer one.
const BACKOFF_MAX: Duration = Duration::from_secs(6 * 3600);
/// The longest `Retry-After` that is honored.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(8 * 24 * 3600);
/// The bounds of the backoff after a transient failure.
const TRANSIENT_BACKOFF: Range<Duration> = Duration::from_secs(5)..Duration::from_secs(300);
/// The cooldown after the second order of a day. Each further order quadruples it, which limits the orders placed with
/// a CA that always suggests immediate renewal.
const COOLDOWN_MIN: Duration = Duration::from_secs(600);
/// The longest cooldown. Let's Encrypt allows one more duplicate certificate every 34 hours.
const COOLDOWN_MAX: Duration = Duration::from_secs(34 * 3600);
/// Maximum length of a failure message, in characters.
const MESSAGE_CHARS_MAX: usize = 1_000;
/// Certificates with a shorter lifetime than this are renewed halfway through their lifetime, as Let's Encrypt
/// recommends.
const SHORT_LIFETIME: Duration = Duration::from_secs(10 * 24 * 3600);

/// A failure of an order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrderError {
    /// The error message.
    pub message: String,
    /// How long the CA has asked to wait before retrying, if it has.
    pub pause: Option<Duration>,
    /// Whether the CA has invalidated the order, so that the next attempt needs a new one.
    pub is_final: bool,
    /// Whether the pause applies to the whole account, and not only to this host or its domain.
    pub for_all: bool,
    /// Whether the failure is transient rather than a decision by the CA, such as when the CA is unreachable.
    pub is_transient: bool,
}

impl HostCertificate {
    /// Creates the record for a host that has no order yet.
    pub fn new(host: &str) -> Self {
        Self { host: host.to_owned(), ..Self::default() }
    }

    /// The change that stores this record, conditional on the version that it was derived from.
    pub fn into_change(self) -> Change {
        Change::SetCertificate {
            host: self.host.clone(),
            version: self.version,
            certificate: Some(Box::new(self)),
        }
    }

    /// Starts an order with this private key. It counts toward the rate limit whether or not the CA receives it.
    pub fn begin(mut self, key: PayloadId, now: Timestamp) -> Self {
        self.ordered.retain(|at| at.after(DAY) > now);
        self.ordered.push(now);
        self.order = Some(CertificateOrder { key, ..CertificateOrder::default() });
        self
    }

    /// Records that the CA has accepted the order, and will validate these challenge responses.
    pub fn accept(mut self, url: &str, challenge_responses: Vec<ChallengeResponse>) -> Self {
        if let Some(order) = &mut self.order {
            order.url = url.to_owned();
            order.challenge_responses = challenge_responses;
        }
        self
    }

    /// Records that the order has failed.
    pub fn with_failure(mut self, error: &OrderError, now: Timestamp) -> Self {
        let (since, count) = self.failure.as_ref().map_or((now, 0), |last| (last.since, last.count));
        let count = count.saturating_add(u32::from(!error.is_transient));
        let retry_after = error.pause.unwrap_or_default().min(RETRY_AFTER_MAX);
        let backoff = if error.is_transient {
            (now.since(since) / 2).clamp(TRANSIENT_BACKOFF.start, TRANSIENT_BACKOFF.end)
        } else {
            backoff_after(count)
        };
        let for_all = error.for_all && error.pause.is_some();
        self.failure = Some(OrderFailure {
            since,
            at: now,
            count,
            message: error
                .message
                .chars()
                .map(|c| if c.is_control() { ' ' } else { c })
                .take(MESSAGE_CHARS_MAX)
                .collect(),
            // This host's exponential backoff must not delay other hosts.
            retry_at: now.after(if for_all {
                retry_after.max(TRANSIENT_BACKOFF.start)
            } else {
                retry_after.max(backoff)
            }),
            for_all,
            is_rate_limit: error.pause.is_some(),
        });
        if error.is_final {
            self.order = None;
        }
        self
    }

    /// Records that the CA has issued the certificate, which is stored in this secret.
    pub fn issue(
        mut self,
        secret: FileObjectId,
        expires_at: Timestamp,
        renew_at: Timestamp,
        now: Timestamp,
    ) -> Self {
        self.order = None;
        self.failure = None;
        self.is_requested = false;
        self.secret = Some(secret);
        self.issued_at = now;
        self.expires_at = expires_at;
        self.renew_at = renew_at;
        self
    }

    /// Strips the fields that managers at a lower feature level cannot store.
    pub fn downgrade_to_level(mut self, level: u32) -> Self {
        self.prefers_tls &= level >= level::PREFERRED_CHALLENGE;
        if level < level::HTTP_OPTIONS {
            self.issuer.clear();
            self.order.iter_mut().for_each(|order| order.issuer.clear());
            self.failure.iter_mut().for_each(|failure| failure.is_rate_limit = false);
        }
        self
    }

    /// The end of the cooldown, before which the certificate is not renewed even if renewal is due.
    pub(super) fn cooldown_until(&self) -> Timestamp {
        let repeats = self.ordered.iter().filter(|at| **at <= self.issued_at).count().checked_sub(2);
        let cooldown = repeats.map_or(Duration::ZERO, |repeats| COOLDOWN_MIN * (1 << (2 * repeats.min(4))));
        self.issued_at.after(cooldown.min(COOLDOWN_MAX).min(self.expires_at.since(self.issued_at) / 2))
    }
}

/// The backoff after this many failures.
fn backoff_after(failures: u32) -> Duration {
    (BACKOFF_MIN * 2_u32.pow(failures.saturating_sub(1).min(10))).min(BACKOFF_MAX)
}

impl OrderFailure {
    /// When the next attempt is made for this host.
    pub fn next_at(&self) -> Timestamp {
        if self.for_all && self.count > 0 {
            self.retry_at.max(self.at.after(backoff_after(self.count)))
        } else {
            self.retry_at
        }
    }
}

/// When to renew a certificate with this validity period (in Unix seconds). Uses the CA's suggested window (ARI) if
/// there is one. Otherwise renews after two thirds of the lifetime, or half for a short-lived certificate. A hash of
/// the host picks the time within the window, so that a cluster's certificates are not all renewed at once.
pub fn renewal_time(host: &str, valid: &Range<u64>, advised: Option<&Range<u64>>) -> Timestamp {
    let lifetime = valid.end.saturating_sub(valid.start);
    let share = host.bytes().fold(7, |sum, byte| (sum * 31 + u64::from(byte)) % 1000);
    let at = match advised.filter(|advised| advised.start <= advised.end) {
        Some(advised) => advised.start + (advised.end - advised.start) / 1000 * share,
        None if lifetime < SHORT_LIFETIME.as_secs() => valid.start + lifetime / 2,
        None => valid.start + lifetime / 3 * 2,
    };
    // Leave time for failed attempts, even if the CA suggests a later renewal.
    let last = valid.end.saturating_sub((lifetime / 10).min(3 * DAY.as_secs()));
    Timestamp(at.min(last).saturating_mul(1000))
}
