//! `--filter KEY=VALUE`.

use super::super::failure::Failure;
use anyhow::Result;
use std::collections::BTreeMap;
use std::str::FromStr;

/// A filter, such as `name=web`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    pub(crate) key: String,
    pub(crate) value: String,
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => {
                Ok(Self { key: key.trim().into(), value: value.trim().into() })
            }
            _ => Err("expected KEY=VALUE, for example name=web".into()),
        }
    }
}

/// Checks that only these keys are used.
pub fn validate_keys(filters: &[Filter], keys: &[&str]) -> Result<()> {
    match filters.iter().find(|filter| !keys.contains(&filter.key.as_str())) {
        None => Ok(()),
        Some(filter) => {
            let message = format!("invalid filter `{}`", filter.key);
            Err(Failure::usage_error(message).with_help(format!("valid filters: {}", keys.join(", "))).into())
        }
    }
}

/// Checks that the filters on `key` have valid values.
pub fn validate_values(filters: &[Filter], key: &str, allowed: &[&str]) -> Result<()> {
    let is_known = |value: &str| allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(value));
    match values(filters, key).find(|value| !is_known(value)) {
        None => Ok(()),
        Some(value) => {
            let failure = Failure::usage_error(format!("invalid value for filter {key}: `{value}`"));
            Err(failure.with_help(format!("valid values for {key}: {}", allowed.join(", "))).into())
        }
    }
}

/// Checks that the filters on `key` have boolean values.
pub fn validate_bool(filters: &[Filter], key: &str) -> Result<()> {
    validate_values(filters, key, &["true", "false", "1", "0"])
}

/// Whether a filter value checked by [`validate_bool`] is true.
pub fn is_true(value: &str) -> bool {
    value == "1" || value.eq_ignore_ascii_case("true")
}

/// The values of all filters on `key`.
pub fn values<'a>(filters: &'a [Filter], key: &'a str) -> impl Iterator<Item = &'a str> {
    filters.iter().filter(move |filter| filter.key == key).map(|filter| filter.value.as_str())
}

/// Whether any filter on `key` matches. Also true if there is no filter on `key`.
pub fn matches_any(filters: &[Filter], key: &str, predicate: impl Fn(&str) -> bool) -> bool {
    let mut conditions = filters.iter().filter(|filter| filter.key == key).peekable();
    conditions.peek().is_none() || conditions.any(|filter| predicate(&filter.value))
}

/// Whether `labels` matches every filter on `key`. A filter value is `NAME` or `NAME=VALUE`.
pub fn labels(filters: &[Filter], key: &str, labels: &BTreeMap<String, String>) -> bool {
    filters.iter().filter(|filter| filter.key == key).all(|filter| match filter.value.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|actual| actual == value),
        None => labels.contains_key(&filter.value),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(texts: &[&str]) -> Vec<Filter> {
        texts.iter().map(|text| text.parse().expect(text)).collect()
    }

    #[test]
    fn any_filter_on_a_key_may_match_but_all_label_filters_must() {
        let both = filters(&["name=web", "name=db", "label=a", "label=b=1"]);
        assert!(matches_any(&both, "name", |value| value == "db"));
        assert!(!matches_any(&both, "name", |value| value == "cache"));
        assert!(matches_any(&both, "mode", |_| false));
        let with = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        assert!(labels(&both, "label", &with(&[("a", ""), ("b", "1")])));
        assert!(!labels(&both, "label", &with(&[("a", ""), ("b", "2")])));
    }

    #[test]
    fn an_unknown_key_is_rejected_with_a_list_of_the_known_ones() {
        let error = validate_keys(&filters(&["nmae=web"]), &["id", "name"]).expect_err("it is misspelt");
        assert_eq!(error.to_string(), "invalid filter `nmae`");
        assert!("name".parse::<Filter>().is_err());
    }

    #[test]
    fn an_impossible_value_is_rejected_with_a_list_of_the_possible_ones() {
        let given = filters(&["role=Manager", "role=boss", "name=boss"]);
        let error =
            validate_values(&given, "role", &["manager", "worker"]).expect_err("there is no such role");
        assert_eq!(
            crate::failure::format_error(&error),
            "Error: invalid value for filter role: `boss`\n  help: valid values for role: manager, worker\n"
        );
        validate_values(&given, "name", &["boss"]).expect("it exists");
        assert!(validate_bool(&filters(&["dangling=maybe"]), "dangling").is_err());
    }
}
