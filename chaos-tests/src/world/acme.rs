//! A simulated ACME server (RFC 8555): it accepts orders, validates challenges through gateways or DNS records, and
//! issues certificates. During fault injection it also rate-limits, forgets orders and responds slowly. It counts
//! the requests that it receives.

use super::rng::Rng;
use rswarm_control::model::{ChallengeResponse, FileObject};
use rswarm_control::rules::certificates::{HOST_ORDERS_MAX, OrderError};
use rswarm_control::{State, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// In seconds.
const DAY_SECONDS: u64 = 86_400;
/// The maximum number of orders for one host while rate-limited, unless each is from another term: a leader may fail
/// before it records the limit.
const ORDERS_WHILE_LIMITED_MAX: usize = 3;
/// The probability of a fault at each step of an order, in percent.
const FAULT_PERCENT: u64 = 20;

/// A simulated CA. All times are true simulation times, in milliseconds.
#[derive(Default)]
pub(super) struct AcmeServer {
    rng: Rng,
    /// Counts orders, keys and certificates.
    number: u64,
    /// The orders by their URLs.
    orders: BTreeMap<String, Order>,
    /// The orders whose records are in DNS.
    records: BTreeSet<String>,
    /// The hosts whose orders have hit a fault. Each gets only one, so that no host waits long after faults stop.
    faulted_hosts: BTreeSet<String>,
    /// No orders are accepted before this time.
    rate_limited_until: u64,
    /// The end of the rate limit in cluster time. A clock that is set forward ends the cluster's pause early.
    pause_ends_at: Timestamp,
    /// The hosts whose latest attempt met a fault that outlasted the repair of all others: a rate limit that had not
    /// ended yet, a cluster in which the user had left no node with a gateway, or a gateway that was cut off during the
    /// wait for its challenge response.
    pub delayed_hosts: BTreeSet<String>,
    /// The term of each order that was placed for a host despite the rate limit.
    orders_while_limited: BTreeMap<String, Vec<u64>>,
    /// When orders were placed for each host.
    placed: BTreeMap<String, Vec<u64>>,
}

struct Order {
    host: String,
    status: Status,
    certificate: Option<Certificate>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Pending,
    Valid,
    Invalid,
}

/// A certificate, with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    number: u64,
    pub host: String,
    /// In seconds since the epoch.
    pub valid: Range<u64>,
}

impl AcmeServer {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, ..Self::default() }
    }

    /// The round-trip time between a leader and the CA.
    pub(super) fn delay(&mut self) -> u64 {
        self.rng.between(20, 800)
    }

    /// The private key for another certificate.
    pub(super) fn key(&mut self) -> String {
        self.number += 1;
        format!("key {}", self.number)
    }

    /// Accepts an order and returns its URL. If `faults_stopped`, no faults are injected.
    pub(super) fn place_order(
        &mut self,
        host: &str,
        term: u64,
        now: u64,
        cluster_time: Timestamp,
        faults_stopped: bool,
    ) -> Result<String, OrderError> {
        self.placed.entry(host.to_owned()).or_default().push(now);
        if now < self.rate_limited_until {
            self.delayed_hosts.extend(faults_stopped.then(|| host.to_owned()));
            self.orders_while_limited.entry(host.to_owned()).or_default().push(term);
        } else if self.should_fail(host, faults_stopped) {
            self.rate_limited_until = now + self.rng.between(5_000, 40_000);
            self.pause_ends_at = Timestamp::default();
        } else {
            self.number += 1;
            let url = format!("https://ca.test/order/{}", self.number);
            let order = Order { host: host.to_owned(), status: Status::Pending, certificate: None };
            self.orders.insert(url.clone(), order);
            return Ok(url);
        }
        let pause = Duration::from_millis(self.rate_limited_until - now);
        if cluster_time >= self.pause_ends_at {
            self.pause_ends_at = cluster_time.after(pause);
            self.orders_while_limited.clear();
        }
        Err(OrderError {
            message: "too many orders".into(),
            pause: Some(pause),
            for_all: true,
            ..OrderError::default()
        })
    }

    /// The limit that the orders for a host exceed, if they exceed one.
    pub(super) fn exceeded_limit(&self, host: &str, now: u64) -> Option<String> {
        let day = |at: &&u64| **at + DAY_SECONDS * 1_000 > now;
        let today = self.placed.get(host)?.iter().filter(day).count();
        let terms = self.orders_while_limited.get(host).map(Vec::as_slice).unwrap_or_default();
        let orders_while_limited = terms.len();
        let leaders = BTreeSet::from_iter(terms).len();
        let is_exceeded =
            today > HOST_ORDERS_MAX || orders_while_limited > ORDERS_WHILE_LIMITED_MAX.max(leaders);
        is_exceeded
            .then(|| format!("{today} orders for {host} in a day, {orders_while_limited} while rate-limited"))
    }

    /// Whether the host of an order is already validated.
    pub(super) fn is_validated(&mut self, url: &str, faults_stopped: bool) -> Result<bool, OrderError> {
        let host = self.order(url)?.host.clone();
        if self.should_fail(&host, faults_stopped) {
            self.orders.remove(url);
        }
        match self.order(url)?.status {
            Status::Pending => Ok(false),
            Status::Valid => Ok(true),
            Status::Invalid => Err(permanent_error("the host failed validation")),
        }
    }

    /// Validates the challenge at one of the gateways. `gateways` says whether each has the challenge response.
    pub(super) fn check(
        &mut self,
        url: &str,
        gateways: &[bool],
        faults_stopped: bool,
    ) -> Result<(), OrderError> {
        let host = self.order(url)?.host.clone();
        if self.should_fail(&host, faults_stopped) {
            return Err(OrderError { message: "the CA timed out".into(), ..OrderError::default() });
        }
        if faults_stopped && gateways.is_empty() {
            self.delayed_hosts.insert(host);
        } else {
            self.delayed_hosts.remove(&host);
        }
        let is_served = self.rng.pick(gateways).unwrap_or(false);
        let order = self.order(url)?;
        if order.status == Status::Pending {
            order.status = if is_served { Status::Valid } else { Status::Invalid };
        }
        match order.status {
            Status::Invalid => Err(permanent_error("the challenge response was not found")),
            Status::Pending | Status::Valid => Ok(()),
        }
    }

    /// Writes the record of an order in DNS.
    pub(super) fn write_record(&mut self, url: &str) {
        self.records.insert(url.to_owned());
    }

    /// Validates an order's DNS record and then removes it. A previous leader may already have done so.
    pub(super) fn check_record(&mut self, url: &str, faults_stopped: bool) -> Result<(), OrderError> {
        let has_record = self.records.remove(url);
        self.check(url, &[has_record], faults_stopped)
    }

    /// Issues the certificate of an order. A repeated request returns the same certificate.
    pub(super) fn issue(&mut self, url: &str, now: u64) -> Result<Certificate, OrderError> {
        let host = self.order(url)?.host.clone();
        let days = self.rng.pick(&[6, 90]).unwrap_or(90);
        let certificate = self.certify(&host, now / 1_000, days);
        Ok(self.order(url)?.certificate.get_or_insert(certificate).clone())
    }

    /// A certificate that is valid for `days`, starting at the second `from`.
    pub(super) fn certify(&mut self, host: &str, from: u64, days: u64) -> Certificate {
        self.number += 1;
        Certificate { number: self.number, host: host.to_owned(), valid: from..from + days * DAY_SECONDS }
    }

    fn order(&mut self, url: &str) -> Result<&mut Order, OrderError> {
        self.orders.get_mut(url).ok_or_else(|| permanent_error("there is no such order"))
    }

    fn should_fail(&mut self, host: &str, faults_stopped: bool) -> bool {
        !faults_stopped
            && !self.faulted_hosts.contains(host)
            && self.rng.percent(FAULT_PERCENT)
            && self.faulted_hosts.insert(host.to_owned())
    }
}

fn permanent_error(message: &str) -> OrderError {
    OrderError { message: message.to_owned(), is_final: true, ..OrderError::default() }
}

/// Whether these bytes are a certificate with its key, or the key for one. No task mounts them.
pub(super) fn is_secret(bytes: &[u8]) -> bool {
    bytes.starts_with(b"key ") || bytes.starts_with(b"certificate ")
}

/// The challenge response that the CA expects.
pub(super) fn challenge_response(host: &str, url: &str, by_tls: bool) -> ChallengeResponse {
    let token = format!("{url}/{by_tls}");
    let text = format!("answer for {url}");
    ChallengeResponse { host: host.to_owned(), token, text, by_tls }
}

/// The text that stands for the certificate in a secret.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, host, valid } = self;
        write!(f, "certificate {number} {host} {} {}", valid.start, valid.end)
    }
}

impl Certificate {
    /// The certificate in these bytes, if they are one.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let fields: Vec<&str> = std::str::from_utf8(bytes).ok()?.split(' ').collect();
        let ["certificate", number, host, start, end] = fields[..] else { return None };
        let valid = start.parse().ok()?..end.parse().ok()?;
        Some(Self { number: number.parse().ok()?, host: host.to_owned(), valid })
    }

    /// The certificate in a secret.
    pub(super) fn of(state: &State, secret: &FileObject) -> Option<Self> {
        Self::read(&state.payload(secret.current_version().1.payload)?.bytes.0)
    }
}
