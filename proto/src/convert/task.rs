//! Protobuf conversions for tasks and for the task status reports that nodes send.

use super::{Invalid, OnWire, field, nested, pair, required};
use crate::v1 as pb;
use rswarm_control::model::{
    Actor, ContainerRole, PendingReason, ResourceClaims, Slot, Step, Task, TaskReason, TaskSpec, TaskStatus,
};
use rswarm_control::{NetworkId, NodeId, Report};
use std::net::Ipv4Addr;
use std::sync::Arc;

pair!((NetworkId, Ipv4Addr) = pb::Attachment { network, address });

/// Reason codes are sent by name. An unknown code from a newer version is treated as absent, so the status is accepted.
macro_rules! reason_codes {
    ($($type:ty),+) => {$(
        impl OnWire<String> for Option<$type> {
            fn to_wire(&self) -> String {
                self.map_or("", <$type>::word).to_owned()
            }

            fn from_wire(wire: String) -> Result<Self, Invalid> {
                Ok(<$type>::of(&wire))
            }
        }
    )+};
}
reason_codes!(PendingReason, TaskReason);

/// Encoded as the role's name, or as an empty string for a main container.
impl OnWire<String> for ContainerRole {
    fn to_wire(&self) -> String {
        if *self == Self::Main { String::new() } else { self.word().to_owned() }
    }

    fn from_wire(wire: String) -> Result<Self, Invalid> {
        if wire.is_empty() { Ok(Self::Main) } else { Ok(Self::of(&wire).ok_or(crate::Problem::Missing)?) }
    }
}

impl From<&Task> for pb::Task {
    fn from(task: &Task) -> Self {
        Self { spec: task.spec.to_wire(), ..task_without_spec(task) }
    }
}

/// A task without its spec, which is sent or stored separately.
pub(crate) fn task_without_spec(task: &Task) -> pb::Task {
    pb::Task { history: task.history.to_wire(), ..without_spec_and_history(task) }
}

pub(super) fn without_spec_and_history(task: &Task) -> pb::Task {
    let Task {
        id,
        meta,
        service,
        service_name,
        slot,
        spec: _,
        spec_version,
        node,
        desired,
        observed,
        status,
        addresses,
        claims,
        note,
        start_at,
        restarts,
        failures,
        history: _,
    } = task;
    pb::Task {
        id: id.to_wire(),
        meta: meta.to_wire(),
        service: service.to_wire(),
        service_name: service_name.clone(),
        slot: slot.to_wire(),
        spec: None,
        spec_version: *spec_version,
        node: node.to_wire(),
        desired: desired.to_wire(),
        observed: observed.to_wire(),
        status: status.to_wire(),
        addresses: addresses.to_wire(),
        note: note.clone(),
        start_at_ms: start_at.to_wire(),
        restarts: *restarts,
        failures: *failures,
        claims: claims.to_wire(),
        history: Vec::new(),
    }
}

impl TryFrom<pb::Task> for Task {
    type Error = Invalid;

    fn try_from(mut wire: pb::Task) -> Result<Self, Invalid> {
        let spec = field("spec", wire.spec.take())?;
        decode_task(wire, spec)
    }
}

/// Decodes a task with the given spec, ignoring any spec in the message.
pub(crate) fn decode_task(wire: pb::Task, spec: Arc<TaskSpec>) -> Result<Task, Invalid> {
    Ok(Task {
        id: field("id", wire.id)?,
        meta: field("meta", wire.meta)?,
        service: field("service", wire.service)?,
        service_name: wire.service_name,
        slot: field("slot", wire.slot)?,
        spec,
        spec_version: wire.spec_version,
        node: field("node", wire.node)?,
        desired: field("desired", wire.desired)?,
        observed: field("observed", wire.observed)?,
        status: field("status", wire.status)?,
        addresses: field("addresses", wire.addresses)?,
        claims: field("claims", wire.claims)?,
        note: wire.note,
        start_at: field("start_at_ms", wire.start_at_ms)?,
        restarts: wire.restarts,
        failures: wire.failures,
        history: field("history", wire.history)?,
    })
}

nested! { Slot = pb::Slot; }

impl From<&Slot> for pb::Slot {
    fn from(slot: &Slot) -> Self {
        use pb::slot::Kind;
        let kind = match slot {
            Slot::Replica(number) => Kind::Replica(*number),
            Slot::Node(node) => Kind::Node(node.to_wire()),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<pb::Slot> for Slot {
    type Error = Invalid;

    fn try_from(wire: pb::Slot) -> Result<Self, Invalid> {
        use pb::slot::Kind;
        match required("kind", wire.kind)? {
            Kind::Replica(number) => Ok(Self::Replica(number)),
            Kind::Node(node) => field("node", node).map(Self::Node),
        }
    }
}

impl OnWire<Vec<pb::Claim>> for ResourceClaims {
    fn to_wire(&self) -> Vec<pb::Claim> {
        let to_claim = |kind: &String, name: &String| pb::Claim { kind: kind.clone(), name: name.clone() };
        self.iter().flat_map(|(kind, names)| names.iter().map(move |name| to_claim(kind, name))).collect()
    }

    fn from_wire(wire: Vec<pb::Claim>) -> Result<Self, Invalid> {
        let mut claims = Self::new();
        for claim in wire {
            claims.entry(claim.kind).or_default().insert(claim.name);
        }
        Ok(claims)
    }
}

/// Encoded as an observed state and a desired state, of which exactly one is set.
impl OnWire<(i32, i32)> for Step {
    fn to_wire(&self) -> (i32, i32) {
        match self {
            Self::Observed(observed) => (observed.to_wire(), 0),
            Self::Desired(desired) => (0, desired.to_wire()),
        }
    }

    fn from_wire((observed, desired): (i32, i32)) -> Result<Self, Invalid> {
        match field("desired", desired)? {
            Some(desired) => Ok(Self::Desired(desired)),
            None => field("observed", observed).map(Self::Observed),
        }
    }
}

/// Encoded as a flag that is set if the task's node reported the change.
impl OnWire<bool> for Actor {
    fn to_wire(&self) -> bool {
        *self == Self::Node
    }

    fn from_wire(by_node: bool) -> Result<Self, Invalid> {
        Ok(if by_node { Self::Node } else { Self::Managers })
    }
}

/// The node ID is not encoded, because the agent session already identifies the node.
impl From<&Report> for pb::TaskReport {
    fn from(report: &Report) -> Self {
        let Report {
            task,
            node: _,
            observed,
            message,
            error,
            exit_code,
            pid,
            health,
            ready,
            exposed_port,
            closed_ports,
            image_digests,
            containers,
            reason,
        } = report;
        let status = pb::TaskStatus {
            message: message.clone(),
            error: error.clone(),
            exit_code: *exit_code,
            pid: *pid,
            health: health.to_wire(),
            exposed_port: exposed_port.to_wire(),
            closed_ports: closed_ports.to_wire(),
            image_digests: image_digests.to_wire(),
            containers: containers.to_wire(),
            reason: reason.to_wire(),
            ..pb::TaskStatus::default()
        };
        Self { task_id: task.to_wire(), observed: observed.to_wire(), status: Some(status), ready: *ready }
    }
}

/// Decodes the report that `node` sent in its session. Timestamps in the message are ignored; the leader assigns them.
///
/// # Errors
/// If the message names no task, or has an invalid state.
pub fn decode_report(node: NodeId, wire: pb::TaskReport) -> Result<Report, Invalid> {
    let TaskStatus {
        message,
        error,
        exit_code,
        pid,
        health,
        exposed_port,
        closed_ports,
        image_digests,
        containers,
        reason,
        ..
    } = field("status", wire.status)?;
    let task = field("task_id", wire.task_id)?;
    let observed = field("observed", wire.observed)?;
    Ok(Report {
        task,
        node,
        observed,
        message,
        error,
        exit_code,
        pid,
        health,
        ready: wire.ready,
        exposed_port,
        closed_ports,
        image_digests,
        reason,
        containers,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_accepted_with_a_known_an_unknown_or_no_reason() {
        for (name, reason) in
            [("OOMKilled", Some(TaskReason::OutOfMemory)), ("FromALaterVersion", None), ("", None)]
        {
            let wire = pb::TaskReport {
                task_id: rswarm_control::TaskId(1).to_string(),
                observed: pb::Observed::Failed.into(),
                status: Some(pb::TaskStatus { reason: name.into(), ..Default::default() }),
                ready: None,
            };
            assert_eq!(decode_report(NodeId(1), wire).expect("the report is valid").reason, reason);
        }
    }
}
