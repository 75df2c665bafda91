//! Generic resources: administrator-defined resources that nodes offer and tasks reserve, such as `gpu=2` or
//! `nic=eth1`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A node's inventory of one kind of generic resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GenericResource {
    /// A number of interchangeable units.
    Count(u64),
    /// Named units, each of which is assigned to one task at a time.
    Named(BTreeSet<String>),
}

impl GenericResource {
    /// The number of units.
    pub fn len(&self) -> u64 {
        match self {
            Self::Count(count) => *count,
            Self::Named(names) => names.len() as u64,
        }
    }

    /// Whether there are no units.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A node's generic resources, by kind.
pub type GenericResources = BTreeMap<String, GenericResource>;

/// The named generic resources that a task was given, by kind.
pub type ResourceClaims = BTreeMap<String, BTreeSet<String>>;

/// The error for an invalid generic resource.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages are self-explanatory")]
pub enum ParseGenericResourceError {
    #[error("invalid generic resource `{0}`: expected KIND=NUMBER, for example gpu=2, or KIND=NAME")]
    Malformed(String),
    #[error("generic resource `{0}` cannot be both counted and named")]
    CountedAndNamed(String),
    #[error("generic resource `{0}` is counted twice")]
    DuplicateCount(String),
    #[error("`{0}`: a task cannot request a generic resource by name; use KIND=NUMBER, for example gpu=1")]
    Named(String),
}

/// Maximum number of generic resource kinds on a node, and of named units of each kind.
const KINDS_MAX: usize = 1_000;

fn split_kind_and_value(text: &str) -> Result<(String, &str), ParseGenericResourceError> {
    let malformed = || ParseGenericResourceError::Malformed(text.chars().take(80).collect());
    let (kind, value) = text.split_once('=').ok_or_else(malformed)?;
    let kind = kind.trim();
    let value = value.trim();
    let is_valid = |text: &str| {
        !text.is_empty()
            && text.len() <= 255
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/".contains(c))
    };
    if is_valid(kind) && is_valid(value) { Ok((kind.into(), value)) } else { Err(malformed()) }
}

/// Parses a node's generic resources, each written as `gpu=4` or `nic=eth1`.
pub fn parse_node_resources<T: AsRef<str>>(
    texts: &[T],
) -> Result<GenericResources, ParseGenericResourceError> {
    let mut inventory = GenericResources::new();
    for text in texts {
        let (kind, value) = split_kind_and_value(text.as_ref())?;
        let count = value.parse::<u64>().ok();
        match (inventory.get_mut(&kind), count) {
            (None, Some(count)) => drop(inventory.insert(kind, GenericResource::Count(count))),
            (None, None) => {
                drop(inventory.insert(kind, GenericResource::Named(BTreeSet::from([value.into()]))))
            }
            (Some(GenericResource::Named(names)), None) if names.len() < KINDS_MAX => {
                names.insert(value.into());
            }
            (Some(GenericResource::Count(_)), Some(_)) => {
                return Err(ParseGenericResourceError::DuplicateCount(kind));
            }
            (Some(_), _) => return Err(ParseGenericResourceError::CountedAndNamed(kind)),
        }
        if inventory.len() > KINDS_MAX {
            return Err(ParseGenericResourceError::Malformed(format!("more than {KINDS_MAX} kinds")));
        }
    }
    Ok(inventory)
}

/// Formats generic resources as the strings that [`parse_node_resources`] parses, sorted.
pub fn format_generic_resources(inventory: &GenericResources) -> Vec<String> {
    let texts = inventory.iter().flat_map(|(kind, resource)| match resource {
        GenericResource::Count(count) => vec![format!("{kind}={count}")],
        GenericResource::Named(names) => names.iter().map(|name| format!("{kind}={name}")).collect(),
    });
    texts.collect()
}

/// A task's request for one kind of generic resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenericResourceRequest {
    /// The kind.
    pub kind: String,
    /// The number of units; at least 1.
    pub count: u64,
}

impl std::str::FromStr for GenericResourceRequest {
    type Err = ParseGenericResourceError;

    fn from_str(text: &str) -> Result<Self, ParseGenericResourceError> {
        let (kind, value) = split_kind_and_value(text)?;
        match value.parse::<u64>() {
            Ok(0) => Err(ParseGenericResourceError::Malformed(text.into())),
            Ok(count) => Ok(Self { kind, count }),
            Err(_) => Err(ParseGenericResourceError::Named(text.into())),
        }
    }
}

impl fmt::Display for GenericResourceRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.kind, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generic_resources_are_counted_or_named() {
        let texts = ["gpu=4", "nic=eth1", "nic=eth2"];
        let read = parse_node_resources(&texts).expect("all make sense");
        assert_eq!(read["gpu"].len(), 4);
        assert_eq!(read["nic"].len(), 2);
        assert_eq!(format_generic_resources(&read), texts);
    }

    #[test]
    fn errors_name_the_invalid_value() {
        let why = |texts: &[&str]| parse_node_resources(texts).expect_err("it is refused").to_string();
        assert!(why(&["gpu"]).contains("KIND=NUMBER"));
        assert!(why(&["gpu=1", "gpu=2"]).contains("counted twice"));
        assert!(why(&["gpu=1", "gpu=a"]).contains("both counted and named"));
        assert!(
            "gpu=a"
                .parse::<GenericResourceRequest>()
                .expect_err("a name")
                .to_string()
                .contains("cannot request a generic resource by name")
        );
        assert!("gpu=0".parse::<GenericResourceRequest>().is_err());
    }
}
