//! Conversions for the service fields whose wire form differs from the model.

use super::{Invalid, OnWire, field, pair};
use crate::v1 as pb;
use rswarm_control::model::{Condition, Protocol};
use rswarm_control::reconcile::convergence::TaskCounts;
use rswarm_control::{NetworkId, TaskId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

pair!((String, Condition) = pb::Dependency { service, condition });

pair!((TaskId, String) = pb::rebalance::Moving { task, why });
pair!((NetworkId, BTreeSet<String>) = pb::Aliases { network, names });
pair!((String, BTreeMap<NetworkId, Ipv4Addr>) = pb::NamedVips { name, vips });

impl From<TaskCounts> for pb::ServiceStatus {
    fn from(counts: TaskCounts) -> Self {
        let TaskCounts { running, desired, completed, total, .. } = counts;
        Self { running, desired, completed, total }
    }
}

/// `None`, which allows all ports and protocols, is encoded as `(0, 0)`.
impl OnWire<(i32, u32)> for Option<(u16, Protocol)> {
    fn to_wire(&self) -> (i32, u32) {
        self.map_or((0, 0), |(port, protocol)| (protocol.to_wire(), port.to_wire()))
    }

    fn from_wire((protocol, port): (i32, u32)) -> Result<Self, Invalid> {
        if (protocol, port) == (0, 0) {
            return Ok(None);
        }
        Ok(Some((field("port", port)?, field("protocol", protocol)?)))
    }
}
