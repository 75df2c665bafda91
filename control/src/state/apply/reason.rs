//! Derives the reason for each task transition from the state. Reasons are recorded when the transition happens, since
//! the cause (a drained node, a replaced spec) may be gone later.

use crate::model::matching;
use crate::model::{Availability, Desired, Service, Task, Transition, namespace_of};
use crate::state::{NewTask, Report, State};

/// Why a task was created.
pub(super) fn creation_reason(service: &Service, new: &NewTask) -> Box<str> {
    let stable =
        service.revision_for_version(new.spec_version).filter(|_| new.spec_version != service.spec_version);
    let (revision, author) = stable.map_or((service.revision, &service.author), |it| (it.number, &it.author));
    let requested = match author.as_str() {
        "" => format!("for revision {revision}"),
        author => format!("for revision {revision} by {author}"),
    };
    match (new.restarts, new.failures) {
        (0, _) => requested.into(),
        (restarts, 0 | 1) => format!("{requested}, restart {restarts}").into(),
        (restarts, failures) => format!("{requested}, restart {restarts} after {failures} failures").into(),
    }
}

/// Why the desired state of a task has changed.
pub(super) fn desired_state_reason(state: &State, task: &Task, desired: Desired) -> Box<str> {
    if desired == Desired::Running {
        return Box::default();
    }
    let Some(service) = state.service(task.service) else { return "the service was removed".into() };
    if service.is_stopped() {
        return "the service was stopped".into();
    }
    if !task.is_live() {
        return "another task has its slot".into();
    }
    if let Some(id) = task.node {
        let Some(node) = state.node(id) else { return "its node was removed".into() };
        let name = &node.hostname;
        if node.status.is_lost() {
            return format!("it was replaced since its node {name} is lost").into();
        }
        if node.description.shutting_down {
            return format!("its node {name} is shutting down").into();
        }
        if node.availability == Availability::Drain {
            return format!("its node {name} is drained").into();
        }
        let is_backed_up = |volume: &&str| state.node_quiesced_for_backup(volume) == Some(id);
        if let Some(volume) = task.spec.volumes().find(is_backed_up) {
            return truncate_reason(&format!("stopped for a backup of volume {volume}"));
        }
        if let Some(reason) = service.move_reason(task.id) {
            return truncate_reason(&format!("rebalanced: {reason}"));
        }
        if !matching::may_stay_on_node(&service.spec.task.placement, node) {
            return format!("its node {name} may no longer run it").into();
        }
    }
    match desired {
        _ if task.spec_version != service.spec_version => {
            format!("revision {} takes its place", service.revision).into()
        }
        Desired::Remove => match service.effective_mode().replicas() {
            Some(replicas) => format!("not needed any more: {replicas} are asked for").into(),
            None => "not needed any more".into(),
        },
        _ => "another task has its slot".into(),
    }
}

/// Why a task was stopped in favor of a task of `service`.
pub(super) fn preemption_reason(service: &Service, victim: &Task) -> Box<str> {
    let name = service.workload_name();
    if namespace_of(name) == namespace_of(&victim.service_name) {
        truncate_reason(&format!("preempted by {name}, which has priority {}", service.spec.priority()))
    } else {
        "preempted by a service in another namespace".into()
    }
}

/// The reason in a node's report: the error, or the current activity.
pub(super) fn report_reason(report: &Report) -> Box<str> {
    match (report.error.as_str(), report.exit_code, report.observed.is_terminal()) {
        ("", Some(code), true) => format!("exited with code {code}").into(),
        ("", _, _) => truncate_reason(&report.message),
        (error, _, _) => truncate_reason(error),
    }
}

/// Shortens a text to [`Transition::REASON_LEN_MAX`] characters.
pub(super) fn truncate_reason(text: &str) -> Box<str> {
    match text.char_indices().nth(Transition::REASON_LEN_MAX) {
        Some((end, _)) => text[..end].into(),
        None => text.into(),
    }
}
