//! The options of one router, service or middleware. Reading an option removes it, so leftover options had no effect.

use super::Warning;
use std::collections::BTreeMap;
use std::str::FromStr;

/// Options by their lowercase names, each with its label and its value.
#[derive(Default)]
pub(super) struct Options<'a>(BTreeMap<String, (&'a str, &'a str)>);

impl<'a> Options<'a> {
    pub(super) fn insert(&mut self, name: &str, label: &'a str, value: &'a str) {
        self.0.insert(name.to_owned(), (label, value));
    }

    /// Removes an option and returns its value as written.
    pub(super) fn take_raw(&mut self, name: &str) -> Option<&'a str> {
        self.0.remove(name).map(|(_, value)| value)
    }

    /// Removes an option and returns its value, or an empty string if it is not set.
    pub(super) fn text(&mut self, name: &str) -> &'a str {
        self.take_raw(name).unwrap_or_default().trim()
    }

    /// Removes an option and returns the items of its comma-separated value.
    pub(super) fn list(&mut self, name: &str) -> Vec<String> {
        self.text(name).split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
    }

    pub(super) fn parsed_list<T: FromStr<Err: ToString>>(&mut self, name: &str) -> Result<Vec<T>, String> {
        self.list(name).iter().map(|item| item.parse().map_err(|error: T::Err| error.to_string())).collect()
    }

    pub(super) fn flag(&mut self, name: &str) -> Result<Option<bool>, String> {
        self.parse_with(name, parse_bool, "true or false")
    }

    pub(super) fn is_on(&mut self, name: &str) -> bool {
        self.flag(name) == Ok(Some(true))
    }

    pub(super) fn number<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, String> {
        self.parse_with(name, |text| text.parse().ok(), "a valid number")
    }

    /// Removes the options that start with a prefix, and returns them with the prefix stripped.
    pub(super) fn take_prefixed(&mut self, prefix: &str) -> Vec<(String, &'a str)> {
        let matching = self.0.extract_if(.., |name, _| name.starts_with(prefix));
        matching.map(|(name, (_, value))| (name[prefix.len()..].to_owned(), value.trim())).collect()
    }

    pub(super) fn has_prefix(&self, prefix: &str) -> bool {
        self.0.keys().any(|name| name.starts_with(prefix))
    }

    /// Fails if any option is unread. Used for objects whose options may be security-relevant.
    pub(super) fn reject_unread(&self) -> Result<(), String> {
        self.0.values().next().map_or(Ok(()), |(label, _)| Err(format!("{label} is not supported")))
    }

    /// Removes the options below a prefix, with a warning for each.
    pub(super) fn warn(&mut self, prefix: &str, text: &str, warnings: &mut Vec<Warning>) {
        let matching = self.0.extract_if(.., |name, _| name.starts_with(prefix));
        warnings.extend(
            matching.map(|(_, (label, _))| Warning { label: label.to_owned(), text: text.to_owned() }),
        );
    }

    fn parse_with<T>(
        &mut self,
        name: &str,
        parse: fn(&str) -> Option<T>,
        expected: &str,
    ) -> Result<Option<T>, String> {
        let Some((label, value)) = self.0.remove(name) else { return Ok(None) };
        parse(value.trim()).map(Some).ok_or_else(|| format!("{label}: `{value}` is not {expected}"))
    }
}

/// Parses a boolean as Go does.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}
