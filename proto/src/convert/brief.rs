//! Abbreviated ("brief") service and task lists, for clients that frequently read many objects. They omit previous
//! specs, histories, and specs that were already sent with another task.

use super::task::{decode_task, without_spec_and_history};
use super::{Invalid, OnWire, field, required};
use crate::v1 as pb;
use prost::Message;
use rswarm_control::ServiceId;
use rswarm_control::model::{PendingSpec, Service, ServiceSpec, Task, TaskSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Encodes a service with only its `previous_max` most recent previous specs. With `without_tasks`, it has no previous
/// specs and an empty task spec.
pub fn brief_service(service: &Service, previous_max: usize, without_tasks: bool) -> pb::Service {
    let Service {
        id,
        meta,
        spec,
        author,
        spec_since,
        revision,
        previous,
        spec_version,
        version_since,
        expired_at,
        endpoint,
        update_status,
        rebalance,
        declaration,
        held,
        autoscale,
        pins_host_paths,
        rollout,
        pending,
        run_of,
        record,
        skips_run,
        stop,
    } = service;
    let (spec, previous_max): (pb::ServiceSpec, usize) = if without_tasks {
        ((&ServiceSpec { task: Arc::default(), ..spec.clone() }).into(), 0)
    } else {
        (spec.into(), previous_max)
    };
    let previous = previous.iter().skip(previous.len().saturating_sub(previous_max));
    pb::Service {
        id: id.to_wire(),
        meta: meta.to_wire(),
        spec: Some(spec),
        revision: *revision,
        previous: previous.map(Into::into).collect(),
        spec_version: *spec_version,
        endpoint: endpoint.to_wire(),
        update_status: update_status.to_wire(),
        author: author.clone(),
        spec_since_ms: spec_since.to_wire(),
        version_since_ms: version_since.to_wire(),
        expired_at_ms: expired_at.to_wire(),
        rebalance: rebalance.to_wire(),
        declaration: declaration.to_wire(),
        run_of: run_of.clone(),
        autoscale: autoscale.as_deref().map(|autoscale| {
            let mut brief = pb::Autoscale::from(autoscale);
            brief.decisions.drain(..autoscale.decisions.len().saturating_sub(previous_max.max(1)));
            brief
        }),
        record: record.to_wire(),
        skips_run: *skips_run,
        stop: stop.to_wire(),
        held: *held,
        pins_host_paths: *pins_host_paths,
        rollout: Some(rollout).filter(|it| **it != Default::default()).map(Into::into),
        pending: pending.as_deref().map(|pending| {
            if without_tasks {
                (&PendingSpec {
                    spec: ServiceSpec { task: Arc::default(), ..pending.spec.clone() },
                    ..pending.clone()
                })
                    .into()
            } else {
                pending.into()
            }
        }),
    }
}

/// A service's encoded message, which a client compares to detect changes.
pub fn service_bytes(service: &pb::Service) -> Vec<u8> {
    service.encode_to_vec()
}

/// Encodes tasks for a brief list. Histories are omitted, and so is a spec that was already sent with the previous task
/// of the same service and version.
pub fn brief_tasks<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> Vec<pb::Task> {
    let mut sent: BTreeMap<(ServiceId, u64), &'a Arc<TaskSpec>> = BTreeMap::new();
    let to_brief = |task: &'a Task| {
        let last = sent.insert((task.service, task.spec_version), &task.spec);
        let is_sent = last.is_some_and(|last| Arc::ptr_eq(last, &task.spec) || *last == task.spec);
        let spec = if is_sent { None } else { task.spec.to_wire() };
        pb::Task { spec, ..without_spec_and_history(task) }
    };
    tasks.into_iter().map(to_brief).collect()
}

/// The decoded tasks of a brief or full list. Tasks with identical specs share one allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tasks(pub Vec<Task>);

impl TryFrom<Vec<pb::Task>> for Tasks {
    type Error = Invalid;

    fn try_from(wire: Vec<pb::Task>) -> Result<Self, Invalid> {
        let mut specs: BTreeMap<(ServiceId, u64), Arc<TaskSpec>> = BTreeMap::new();
        let expand_task = |mut wire: pb::Task| {
            let service: ServiceId = field("service", wire.service.clone())?;
            let version = (service, wire.spec_version);
            if wire.spec.is_some() {
                specs.insert(version, field("spec", wire.spec.take())?);
            }
            let spec = required("spec", specs.get(&version))?.clone();
            decode_task(wire, spec)
        };
        wire.into_iter().map(expand_task).collect::<Result<_, _>>().map(Self)
    }
}
