//! Protobuf conversions for health checks, readiness probes, and their results.

use super::{Invalid, OnWire, field, nested, required};
use crate::v1 as pb;
use rswarm_control::model::{Health, HealthTest, Probe};

nested! { Probe = pb::Probe; }

impl From<&Probe> for pb::Probe {
    fn from(probe: &Probe) -> Self {
        use pb::probe::{Command, Kind};
        let kind = match probe {
            Probe::Command(args) => Kind::Command(Command { args: args.clone() }),
            Probe::Shell(line) => Kind::Shell(line.clone()),
            Probe::Http(probe) => Kind::Http(probe.into()),
            Probe::Grpc(probe) => Kind::Grpc(probe.into()),
            Probe::Tcp(port) => Kind::TcpPort(port.to_wire()),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<pb::Probe> for Probe {
    type Error = Invalid;

    fn try_from(wire: pb::Probe) -> Result<Self, Invalid> {
        use pb::probe::{Command, Kind};
        Ok(match required("kind", wire.kind)? {
            Kind::Command(Command { args }) => Self::Command(args),
            Kind::Shell(line) => Self::Shell(line),
            Kind::Http(probe) => Self::Http(probe.try_into()?),
            Kind::Grpc(probe) => Self::Grpc(probe.try_into()?),
            Kind::TcpPort(port) => Self::Tcp(field("tcp_port", port)?),
        })
    }
}

/// Encoded as the probe and a flag that disables the image's check.
impl OnWire<(Option<pb::Probe>, bool)> for HealthTest {
    fn to_wire(&self) -> (Option<pb::Probe>, bool) {
        match self {
            Self::Probe(probe) => (Some(probe.into()), false),
            Self::Image => (None, false),
            Self::None => (None, true),
        }
    }

    fn from_wire((probe, disabled): (Option<pb::Probe>, bool)) -> Result<Self, Invalid> {
        match probe {
            _ if disabled => Ok(Self::None),
            Some(probe) => field("probe", probe).map(Self::Probe),
            None => Ok(Self::Image),
        }
    }
}

/// A missing or unknown value decodes as `Unchecked`: tasks stored before health checks were introduced have no health
/// value.
impl OnWire<i32> for Health {
    fn to_wire(&self) -> i32 {
        let health = match self {
            Self::Unchecked => pb::Health::Unchecked,
            Self::Starting => pb::Health::Starting,
            Self::Healthy => pb::Health::Healthy,
            Self::Unhealthy => pb::Health::Unhealthy,
        };
        health.into()
    }

    fn from_wire(wire: i32) -> Result<Self, Invalid> {
        Ok(match pb::Health::try_from(wire) {
            Ok(pb::Health::Starting) => Self::Starting,
            Ok(pb::Health::Healthy) => Self::Healthy,
            Ok(pb::Health::Unhealthy) => Self::Unhealthy,
            Ok(pb::Health::Unchecked | pb::Health::Unspecified) | Err(_) => Self::Unchecked,
        })
    }
}
