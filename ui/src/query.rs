//! Parses URL query strings.

use super::error::HttpError;
use std::str::FromStr;

/// A query string. The web UI only sends IDs and numbers, so nothing is percent-encoded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Query<'a>(pub(super) &'a str);

impl<'a> Query<'a> {
    /// All values of this name.
    pub(super) fn all(self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.split('&').filter_map(|pair| pair.split_once('='));
        pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
    }

    /// The value of this name, if there is one.
    pub(super) fn one<T: FromStr>(self, name: &'a str) -> Result<Option<T>, HttpError> {
        let Some(value) = self.all(name).next() else { return Ok(None) };
        let invalid = |_| HttpError::invalid(format!("invalid value `{value}` for `{name}`"));
        value.parse().map(Some).map_err(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_by_name() {
        let query = Query("of=1&of=2&tail=100&until=soon");
        assert_eq!(query.all("of").collect::<Vec<_>>(), ["1", "2"]);
        assert_eq!(query.one("tail"), Ok(Some(100)));
        assert_eq!(query.one::<u64>("since"), Ok(None));
        assert!(query.one::<u64>("until").is_err());
        assert_eq!(Query("").one::<u64>("of"), Ok(None));
    }
}
