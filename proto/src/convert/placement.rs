//! Conversions for placement rules.

use super::{Invalid, OnWire, Problem, field, nested};
use crate::v1 as pb;
use rswarm_control::model::{Affinity, Platform};

nested! { Affinity = pb::Affinity; Platform = pb::Platform; }

impl From<&Affinity> for pb::Affinity {
    fn from(affinity: &Affinity) -> Self {
        Self { rule: affinity.rule.to_wire(), text: affinity.to_string() }
    }
}

impl TryFrom<pb::Affinity> for Affinity {
    type Error = Invalid;

    fn try_from(wire: pb::Affinity) -> Result<Self, Invalid> {
        Self::parse(field("rule", wire.rule)?, &wire.text)
            .map_err(|error| Invalid::new("text", Problem::Malformed(error.to_string())))
    }
}

impl From<&Platform> for pb::Platform {
    fn from(platform: &Platform) -> Self {
        Self { os: platform.os.clone(), arch: platform.arch.clone() }
    }
}

impl From<pb::Platform> for Platform {
    fn from(wire: pb::Platform) -> Self {
        Self { os: wire.os, arch: wire.arch }
    }
}
