//! Deduplicates requests by ID, so that a retry after a lost response does not apply a request twice.

use crate::time::Timestamp;
use imbl::{OrdMap, Vector};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Maximum number of remembered requests.
pub const RETAINED_REQUESTS_MAX: usize = 10_000;
/// Maximum time for which a request is remembered: longer than any client retries.
pub const REQUEST_RETENTION: Duration = Duration::from_secs(600);

/// The id that a client gives to a request and to all its retries: 128 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u128);

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for an invalid request ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a request ID must be 32 hexadecimal digits")]
pub struct ParseRequestIdError;

impl FromStr for RequestId {
    type Err = ParseRequestIdError;

    fn from_str(text: &str) -> Result<Self, ParseRequestIdError> {
        let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = digits.then(|| u128::from_str_radix(text, 16).ok()).flatten();
        number.map(Self).ok_or(ParseRequestIdError)
    }
}

/// The most recently applied requests, with their responses. It is deterministic: its contents depend only on the
/// sequence of [`RequestCache::record`] calls.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestCache<A: Clone> {
    responses: OrdMap<RequestId, A>,
    /// The requests in order, oldest first.
    arrival_order: Vector<(RequestId, Timestamp)>,
}

impl<A: Clone> Default for RequestCache<A> {
    fn default() -> Self {
        Self { responses: OrdMap::new(), arrival_order: Vector::new() }
    }
}

impl<A: Clone> RequestCache<A> {
    /// The response to a request, if it was applied and is still stored.
    pub fn stored_response(&self, request: RequestId) -> Option<&A> {
        self.responses.get(&request)
    }

    /// When a request was applied, if it is still stored.
    pub fn applied_at(&self, request: RequestId) -> Option<Timestamp> {
        self.arrival_order.iter().rev().find(|(existing, _)| *existing == request).map(|(_, at)| *at)
    }

    /// Records a request, and evicts the oldest ones beyond the age and count limits. Returns `false` and changes
    /// nothing if the request is already recorded.
    pub fn record(&mut self, request: RequestId, at: Timestamp, response: A) -> bool {
        if self.responses.contains_key(&request) {
            return false;
        }
        self.responses.insert(request, response);
        self.arrival_order.push_back((request, at));
        while let Some((oldest, recorded_at)) = self.arrival_order.front().copied()
            && (self.arrival_order.len() > RETAINED_REQUESTS_MAX || recorded_at.after(REQUEST_RETENTION) < at)
        {
            self.arrival_order.pop_front();
            self.responses.remove(&oldest);
        }
        true
    }

    /// All remembered requests, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (RequestId, Timestamp, &A)> {
        self.arrival_order
            .iter()
            .filter_map(|(request, at)| Some((*request, *at, self.responses.get(request)?)))
    }
}

impl<A: Clone> FromIterator<(RequestId, Timestamp, A)> for RequestCache<A> {
    fn from_iter<I: IntoIterator<Item = (RequestId, Timestamp, A)>>(entries: I) -> Self {
        let mut requests = Self::default();
        for (request, at, response) in entries {
            requests.record(request, at, response);
        }
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_recorded_once_and_restored_from_a_list() {
        let mut requests = RequestCache::default();
        assert!(requests.record(RequestId(7), Timestamp(1), "first"));
        assert!(!requests.record(RequestId(7), Timestamp(2), "second"));
        assert_eq!(requests.stored_response(RequestId(7)), Some(&"first"));
        let again: RequestCache<_> = requests.iter().map(|(id, at, response)| (id, at, *response)).collect();
        assert_eq!(again, requests);
    }

    #[test]
    fn remembered_requests_are_bounded_in_number_and_time() {
        let mut requests = RequestCache::default();
        for number in 0..RETAINED_REQUESTS_MAX as u128 + 3 {
            assert!(requests.record(RequestId(number), Timestamp(1), number));
        }
        assert_eq!(requests.iter().count(), RETAINED_REQUESTS_MAX);
        assert_eq!(
            (requests.stored_response(RequestId(2)), requests.stored_response(RequestId(3))),
            (None, Some(&3))
        );
        let late = Timestamp(2).after(REQUEST_RETENTION);
        requests.record(RequestId(u128::MAX), late, 0);
        assert_eq!(requests.iter().count(), 1, "the others are too old");
    }

    #[test]
    fn an_id_is_hexadecimal() {
        let id = RequestId(0xabc);
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["", "abc", &"g".repeat(32), &"0".repeat(33), "+0000000000000000000000000000abc"] {
            assert_eq!(bad.parse::<RequestId>(), Err(ParseRequestIdError), "{bad}");
        }
    }
}
