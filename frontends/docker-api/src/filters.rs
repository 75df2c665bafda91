//! The `filters` parameter of list endpoints: `{"label":{"a=b":true}}`, or `{"label":["a=b"]}` from old clients.

use crate::Failure;
use crate::timestamp::parse_timestamp;
use rswarm_control::model::{STACK_LABEL, local_name};
use rswarm_formats::docker::container::NameFilter;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// The values of each filter. An object must match at least one value of every filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Parses the `filters` query parameter. `allowed` lists the filters that the endpoint supports.
    pub(crate) fn read(text: &str, allowed: &[&str]) -> Result<Self, Failure> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let invalid = || Failure::invalid("invalid filter: expected a JSON object of lists".to_owned());
        let json: BTreeMap<String, Json> = serde_json::from_str(text).map_err(|_| invalid())?;
        let mut filters = BTreeMap::new();
        for (name, values) in json {
            if !allowed.contains(&name.as_str()) {
                return Err(Failure::invalid(format!("invalid filter '{name}'")));
            }
            let values: Vec<String> = match values {
                // As in Docker, a filter value applies even if it is mapped to `false`.
                Json::Object(values) => values.into_iter().map(|(value, _)| value).collect(),
                Json::Array(values) => {
                    let text = |value: &Json| value.as_str().map(str::to_owned);
                    values.iter().map(text).collect::<Option<_>>().ok_or_else(invalid)?
                }
                _ => return Err(invalid()),
            };
            filters.insert(name, values);
        }
        Ok(Self(filters))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.values().all(Vec::is_empty)
    }

    /// The values of a filter; none if it is not set.
    pub(crate) fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether an object matches a filter: either the filter is unset, or `is_match` is true for one of its values.
    pub(crate) fn passes(&self, name: &str, is_match: impl Fn(&str) -> bool) -> bool {
        let values = self.values(name);
        values.is_empty() || values.iter().any(|value| is_match(value))
    }

    /// Whether the labels match every value of the filter, each of which is `KEY` or `KEY=VALUE`.
    pub(crate) fn labels(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(name).iter().all(|filter| has_label(labels, filter))
    }

    /// Whether the object with this name has all labels of the `label` filter. The stack `app` of the namespace `shop`
    /// matches only as `shop/app`: otherwise `docker stack rm app` would remove that stack in every namespace.
    pub(crate) fn matches_object_labels(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values("label").iter().all(|filter| match (filter.split_once('='), name.split_once('/')) {
            (Some((STACK_LABEL, stack)), Some((namespace, _))) => {
                labels.get(STACK_LABEL).is_some_and(|stack_label| {
                    stack.split_once('/') == Some((namespace, local_name(stack_label)))
                })
            }
            _ => has_label(labels, filter),
        })
    }

    /// Whether an object may be pruned: it has all labels of `label`, and none of `label!`.
    pub(crate) fn selects_for_pruning(&self, labels: &BTreeMap<String, String>) -> bool {
        self.labels("label", labels)
            && !self.values("label!").iter().any(|excluded| has_label(labels, excluded))
    }

    /// Parses the `name` filter for containers, networks and volumes.
    pub(crate) fn names(&self) -> Result<NameFilter, Failure> {
        NameFilter::new(self.values("name")).map_err(Failure::invalid)
    }

    /// The value of a boolean filter.
    pub(crate) fn parse_bool(&self, name: &str) -> Result<Option<bool>, Failure> {
        match self.values(name) {
            [] => Ok(None),
            [value] if ["1", "t", "true"].contains(&value.to_lowercase().as_str()) => Ok(Some(true)),
            [value] if ["0", "f", "false"].contains(&value.to_lowercase().as_str()) => Ok(Some(false)),
            values => Err(Failure::invalid(format!("invalid filter '{name}={}'", values.join(",")))),
        }
    }

    /// Parses the `until` filter, as Unix milliseconds.
    pub(crate) fn until_ms(&self) -> Result<Option<u64>, Failure> {
        match self.values("until") {
            [] => Ok(None),
            [value] => parse_timestamp(value).map(Some),
            _ => Err(Failure::invalid("more than one until filter specified")),
        }
    }

    /// Checks that every value of the filter `name` is one of `valid`.
    pub(crate) fn validate_one_of(&self, name: &str, valid: &[&str]) -> Result<(), Failure> {
        self.validate_with(name, |value| valid.contains(&value))
    }

    /// Checks that all values of a filter are valid.
    pub(crate) fn validate_with(&self, name: &str, is_valid: impl Fn(&str) -> bool) -> Result<(), Failure> {
        match self.values(name).iter().find(|value| !is_valid(value)) {
            Some(value) => Err(Failure::invalid(format!("invalid filter '{name}={value}'"))),
            None => Ok(()),
        }
    }
}

fn has_label(labels: &BTreeMap<String, String>, filter: &str) -> bool {
    match filter.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|actual| actual == value),
        None => labels.contains_key(filter),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_filter_encodings_are_equivalent() {
        let read = |text| Filters::read(text, &["label", "name"]);
        let new = read(r#"{"label":{"a=b":false}}"#).expect("it is a filter");
        assert_eq!(new, read(r#"{"label":["a=b"]}"#).expect("so is this"));
        assert!(new.labels("label", &[("a".to_owned(), "b".to_owned())].into()));
        assert!(!new.labels("label", &BTreeMap::new()) && new.passes("name", |_| false));
        assert_eq!(
            read(r#"{"size":["1"]}"#).map_err(|failure| failure.message),
            Err("invalid filter 'size'".into())
        );
        assert!(!new.is_empty() && read(r#"{"name":{}}"#).is_ok_and(|filters| filters.is_empty()));
        assert!(read("[1]").is_err() && read(r#"{"label":7}"#).is_err());
    }
}
