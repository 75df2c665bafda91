//! Builds a trace for each finished rollout from the timestamps in the cluster state, so a new leader produces the same
//! trace with the same IDs.

use super::messages::{Resource, Span, Status, Traces, attributes};
use crate::cluster::state_name;
use rswarm_control::{ServiceId, TaskId};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::{Observed, UpdateState};
use std::ops::Range;

/// The services whose rollout finished in this time range, in milliseconds since the Unix epoch.
pub(super) fn finished_rollouts<'a>(services: &'a [pb::Service], ms: &Range<u64>) -> Vec<&'a pb::Service> {
    let end_ms = |service: &pb::Service| service.update_status.as_ref()?.completed_at_ms;
    services.iter().filter(|service| end_ms(service).is_some_and(|end_ms| ms.contains(&end_ms))).collect()
}

/// The traces of these services' finished rollouts. The tasks must include their histories.
pub(super) fn traces(resource: Resource, services: &[&pb::Service], tasks: &[pb::Task]) -> Traces {
    let mut traces = Traces::default();
    let spans = services.iter().filter_map(|service| {
        let update = service.update_status.as_ref()?;
        Some(rollout_spans(service, update, update.completed_at_ms?, tasks))
    });
    traces.add(resource, spans.flatten().collect());
    traces
}

/// The span for a whole rollout, and the spans for the tasks that the rollout created.
fn rollout_spans(
    service: &pb::Service,
    update: &pb::UpdateStatus,
    end_ms: u64,
    tasks: &[pb::Task],
) -> Vec<Span> {
    let name = service.spec.as_ref().map_or("", |spec| spec.name.as_str());
    let id = service.id.parse().unwrap_or(ServiceId(0)).0;
    let trace = [id.to_be_bytes(), update.started_at_ms.to_be_bytes()].concat();
    let is_done = update.state() == UpdateState::Completed;
    let root = Span {
        attributes: attributes([("rswarm.service.id", &service.id), ("rswarm.service.name", name)]),
        status: Some(Status { message: update.message.clone(), code: if is_done { 1 } else { 2 } }),
        ..span(&trace, id, None, format!("update {name}"), update.started_at_ms..end_ms)
    };
    let rollout = update.started_at_ms..end_ms;
    let created = tasks.iter().filter(|task| {
        let created_ms = task.meta.as_ref().map(|meta| meta.created_at_ms);
        task.service == service.id && created_ms.is_some_and(|created_ms| rollout.contains(&created_ms))
    });
    std::iter::once(root).chain(created.flat_map(|task| task_spans(&trace, id, task, end_ms))).collect()
}

/// A span from a task's creation until it is running, plus a span for each intermediate state.
fn task_spans(trace: &[u8], parent: u64, task: &pb::Task, end_ms: u64) -> Vec<Span> {
    let id = task.id.parse().unwrap_or(TaskId(0)).0;
    let states: Vec<(Observed, u64)> = task
        .history
        .iter()
        .filter(|change| change.observed() != Observed::Unspecified)
        .map(|change| (change.observed(), change.at_ms))
        .collect();
    let Some((_, begin_ms)) = states.first().copied() else { return Vec::new() };
    let startup_end = states.iter().find(|(state, _)| *state >= Observed::Running);
    let startup_end_ms = startup_end.map_or(end_ms, |(_, at_ms)| *at_ms);
    let failed = matches!(task.observed(), Observed::Failed | Observed::Rejected | Observed::Orphaned);
    let reason = task.status.as_ref().map_or("", |status| status.error.as_str());
    let task_span = Span {
        attributes: attributes([("rswarm.task.id", &task.id), ("host.id", &task.node)]),
        status: Some(Status { message: reason.to_owned(), code: if failed { 2 } else { 1 } }),
        ..span(trace, id, Some(parent), name(task), begin_ms..startup_end_ms)
    };
    let end_times = states.iter().skip(1).map(|(_, at_ms)| *at_ms).chain([startup_end_ms]);
    let phases = states.iter().zip(end_times).take_while(|((state, _), _)| *state < Observed::Running);
    let phases = (1..).zip(phases).map(|(number, ((state, at_ms), end_ms))| {
        let phase_id = id.wrapping_add(number);
        span(trace, phase_id, Some(id), state_name(*state).to_owned(), *at_ms..end_ms)
    });
    std::iter::once(task_span).chain(phases).collect()
}

/// The name of a task, such as `web.1`.
fn name(task: &pb::Task) -> String {
    match task.slot.as_ref().and_then(|slot| slot.kind.as_ref()) {
        Some(pb::slot::Kind::Replica(number)) => format!("{}.{number}", task.service_name),
        Some(pb::slot::Kind::Node(node)) => format!("{}.{node}", task.service_name),
        None => task.service_name.clone(),
    }
}

fn span(trace: &[u8], id: u64, parent: Option<u64>, name: String, ms: Range<u64>) -> Span {
    let ns = |ms: u64| ms.saturating_mul(1_000_000);
    Span {
        trace: trace.to_vec(),
        id: id.to_be_bytes().to_vec(),
        parent: parent.map(|id| id.to_be_bytes().to_vec()).unwrap_or_default(),
        name,
        kind: 1,
        start_ns: ns(ms.start),
        end_ns: ns(ms.end.max(ms.start)),
        ..Span::default()
    }
}
