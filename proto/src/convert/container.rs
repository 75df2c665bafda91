//! Conversions for the mount options and resource limits whose wire form differs from the model.

use super::{Invalid, OnWire, Problem, nested};
use crate::v1 as pb;
use rswarm_control::model::{Propagation, Resources, Swap, VolumeScope, VolumeSpec};
use std::collections::BTreeMap;

/// Encoded as Docker's name for the mode; empty for the default.
impl OnWire<String> for Propagation {
    fn to_wire(&self) -> String {
        if *self == Self::Private { String::new() } else { self.name().into() }
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        if wire.is_empty() {
            return Ok(Self::Private);
        }
        let unknown =
            || Problem::Malformed(format!("`{wire}` is unknown; the sender may be running a newer version"));
        Ok(Self::from_name(&wire).ok_or_else(unknown)?)
    }
}

/// Encoded as an empty string unless a scope is declared.
impl OnWire<String> for VolumeScope {
    fn to_wire(&self) -> String {
        if *self == Self::Auto { String::new() } else { self.word().into() }
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        let unknown =
            || Problem::Malformed(format!("`{wire}` is unknown; the sender may be running a newer version"));
        Ok(if wire.is_empty() { Self::Auto } else { Self::of(&wire).ok_or_else(unknown)? })
    }
}

type StringMap = BTreeMap<String, String>;

impl OnWire<(StringMap, StringMap)> for VolumeSpec {
    fn to_wire(&self) -> (StringMap, StringMap) {
        let Self { labels, options } = self.clone();
        (labels, options)
    }

    fn from_wire((labels, options): (StringMap, StringMap)) -> Result<Self, Invalid> {
        Ok(Self { labels, options })
    }
}

impl OnWire<Option<u64>> for Swap {
    fn to_wire(&self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::Unlimited => Some(u64::MAX),
            Self::Bytes(bytes) => Some(*bytes),
        }
    }

    fn from_wire(wire: Option<u64>) -> Result<Self, Invalid> {
        Ok(match wire {
            None => Self::None,
            Some(u64::MAX) => Self::Unlimited,
            Some(bytes) => Self::Bytes(bytes),
        })
    }
}

// `Resources` is converted by hand with `From` rather than `TryFrom`, because decoding it cannot fail.
nested! { Resources = pb::Resources [or default]; }

impl From<&Resources> for pb::Resources {
    fn from(resources: &Resources) -> Self {
        let Resources { nano_cpus, memory_bytes } = *resources;
        Self { nano_cpus, memory_bytes }
    }
}

impl From<pb::Resources> for Resources {
    fn from(wire: pb::Resources) -> Self {
        Self { nano_cpus: wire.nano_cpus, memory_bytes: wire.memory_bytes }
    }
}
