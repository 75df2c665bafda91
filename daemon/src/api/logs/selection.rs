//! Resolves the services, stack and labels of a log search to containers.

use super::removed::RemovedLogs;
use super::{LogTarget, log_sources};
use rswarm_control::admission::{
    Rejection, find_running_task, find_service, is_run_name, no_such_service_or_task,
};
use rswarm_control::ids::ContainerId;
use rswarm_control::model::{Labels, Node, QualifiedName, Service, Task, local_name, sibling, stack_label};
use rswarm_control::rules::access::View;
use rswarm_control::state::State;
use rswarm_manager::cluster::rejection_status;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Status;

/// The maximum number of names and labels in a request.
const SELECTORS_MAX: usize = 64;

/// The logs that a caller has selected and may read.
pub struct Selection {
    targets: Vec<LogTarget>,
    container: String,
    /// The number of matching services whose logs the caller may not read.
    pub(super) denied: usize,
    pub(super) removed: RemovedLogs,
}

/// The log of one container.
pub(super) struct ContainerLog {
    pub(super) id: ContainerId,
    pub(super) node: Arc<Node>,
    /// The task, if it can still write to the log.
    pub(super) live_task: Option<Arc<Task>>,
    /// A template line with the task and node metadata for this container's log lines.
    pub(super) origin: pb::LogLine,
}

impl Selection {
    /// Resolves a request in the caller's view of the state. `authorize` takes a service's name.
    pub fn resolve(
        state: &View,
        request: &pb::SearchLogsRequest,
        mut removed: RemovedLogs,
        authorize: impl Fn(&str) -> Result<(), Status>,
    ) -> Result<Self, Status> {
        if request.of.len() + request.labels.len() > SELECTORS_MAX {
            return Err(Status::invalid_argument(format!(
                "too many names and labels (maximum {SELECTORS_MAX})"
            )));
        }
        removed.logs.retain(|id, (_, log)| is_removed_log_selected(state, *id, log, request));
        let mut selection =
            Self { removed, targets: Vec::new(), container: request.container.clone(), denied: 0 };
        for name in &request.of {
            let (target, service, service_name) = match find_service(state, name) {
                Ok(service) => (LogTarget::Service(service.id), service.id, service.spec.name.clone()),
                Err(Rejection::NotFound(_))
                    if let Some(job) = state.cron_job(QualifiedName::normalize(name)) =>
                {
                    authorize(&job.name)?;
                    let runs = state.services().filter(|run| run.run_of.as_ref() == Some(&job.name));
                    let selected = runs.filter(|run| is_selected(state, run, request));
                    selection.targets.extend(selected.map(|run| LogTarget::Service(run.id)));
                    continue;
                }
                Err(Rejection::NotFound(_)) => {
                    let Ok(task) = find_running_task(state, name) else {
                        if selection.removed.logs.iter().any(|(id, (_, log))| is_named(state, name, *id, log))
                        {
                            continue;
                        }
                        return Err(
                            selection.qualify(rejection_status(&no_such_service_or_task(state, name)))
                        );
                    };
                    (LogTarget::Task(task.id), task.service, task.service_name.clone())
                }
                Err(error) => return Err(rejection_status(&error)),
            };
            authorize(&service_name)?;
            if state.service(service).is_some_and(|service| is_selected(state, service, request)) {
                selection.targets.push(target);
            }
        }
        let is_task = |target: &LogTarget| matches!(target, LogTarget::Task(_));
        let listed_tasks = selection.targets.iter().filter(|target| is_task(target)).count();
        if !request.of.is_empty() && listed_tasks == request.of.len() {
            selection.removed.skipped_nodes.clear();
        }
        let mut error = selection.qualify(Status::not_found(
            "no service matches the selection\nhelp: `rswarm service ls` and `rswarm stack ls` show the names",
        ));
        for service in state.services().filter(|it| request.of.is_empty() && is_selected(state, it, request))
        {
            match authorize(&service.spec.name) {
                Ok(()) => selection.targets.push(LogTarget::Service(service.id)),
                Err(denial) => (error, selection.denied) = (denial, selection.denied + 1),
            }
        }
        if selection.targets.is_empty() && selection.removed.logs.is_empty() {
            Err(error)
        } else {
            Ok(selection)
        }
    }

    /// Adds to the error for an unknown name that a node which did not answer may know it.
    fn qualify(&self, not_found: Status) -> Status {
        match self.removed.describe_skipped_nodes() {
            Some(note) => Status::not_found(format!("{note}, and otherwise {}", not_found.message())),
            None => not_found,
        }
    }

    /// Lists the logs of the selected containers, for both running and exited tasks, without duplicates.
    pub(super) fn logs(&self, state: &State) -> Vec<ContainerLog> {
        let sources = self.targets.iter().flat_map(|target| log_sources(state, *target));
        let sources: BTreeMap<_, _> = sources.map(|source| (source.task.id, source)).collect();
        let mut logs = Vec::new();
        for source in sources.values() {
            let task = &source.task;
            let Some(node) = task.node.and_then(|id| state.node(id)) else { continue };
            let containers = task.spec.containers.iter().enumerate();
            for (index, spec) in
                containers.filter(|(_, it)| self.container.is_empty() || it.name == self.container)
            {
                let mut origin = source.empty_line();
                if index > 0 {
                    origin.task_name = format!("{}:{}", origin.task_name, spec.name);
                }
                logs.push(ContainerLog {
                    id: task.id.container(index),
                    node: node.clone(),
                    live_task: task.is_live().then(|| task.clone()),
                    origin,
                });
            }
        }
        for (id, (node, log)) in &self.removed.logs {
            let task_name = match id.index {
                0 => log.task_name.clone(),
                _ => format!("{}:{}", log.task_name, log.container_name),
            };
            let origin = pb::LogLine {
                task_id: id.task.to_string(),
                task_name,
                node_name: node.hostname.clone(),
                ..Default::default()
            };
            logs.push(ContainerLog { id: *id, node: node.clone(), live_task: None, origin });
        }
        logs
    }

    /// Whether more logs can appear.
    pub(super) fn can_produce_more_logs(&self, state: &State) -> bool {
        self.targets.iter().any(|target| !target.is_over(state))
    }
}

fn is_selected(state: &State, service: &Service, request: &pb::SearchLogsRequest) -> bool {
    let spec = &service.spec;
    let labels = || std::iter::once(&spec.labels).chain(spec.task.containers.iter().map(|it| &it.labels));
    let mut task_specs = std::iter::once(&spec.task).chain(state.tasks_of(service.id).map(|task| &task.spec));
    (request.stack.is_empty()
        || stack_of(state, service).is_some_and(|it| it == QualifiedName::normalize(&request.stack)))
        && request.labels.iter().all(|selector| labels().any(|labels| has_label(labels, selector)))
        && (request.container.is_empty()
            || task_specs.any(|it| it.find_container(Some(&request.container)).is_ok()))
}

/// Of a removed service, only the name and the stack are known.
fn is_removed_log_selected(
    state: &State,
    id: ContainerId,
    log: &pb::StoredLog,
    request: &pb::SearchLogsRequest,
) -> bool {
    let is_in_stack = || {
        !log.stack.is_empty()
            && sibling(&log.service_name, &log.stack) == QualifiedName::normalize(&request.stack)
    };
    let is_service_selected = match state.service_by_name(&log.service_name) {
        Some(service) => is_selected(state, service, request),
        None => request.labels.is_empty() && (request.stack.is_empty() || is_in_stack()),
    };
    is_service_selected
        && (request.container.is_empty() || request.container == log.container_name)
        && (request.of.is_empty() || request.of.iter().any(|name| is_named(state, name, id, log)))
}

/// A slot's name stands for its current task, as long as it has one.
fn is_named(state: &State, name: &str, id: ContainerId, log: &pb::StoredLog) -> bool {
    let name = QualifiedName::normalize(name);
    let is_service_id = state
        .service_by_name(&log.service_name)
        .is_some_and(|service| service.id.to_string() == local_name(name));
    name == log.service_name
        || is_service_id
        || is_run_name(name, &log.service_name)
        || local_name(name) == id.task.to_string()
        || (name == log.task_name && find_running_task(state, name).is_err())
}

/// The stack that a service belongs to. A cron run belongs to the stack of its cron job.
fn stack_of(state: &State, service: &Service) -> Option<String> {
    let cron_job = service.run_of.as_ref().and_then(|name| state.cron_job(name));
    match cron_job.map_or(&service.declaration, |job| &job.declaration) {
        Some(declaration) => Some(declaration.owner.clone()),
        None => stack_label(&service.spec.labels).map(|stack| sibling(&service.spec.name, stack)),
    }
}

fn has_label(labels: &Labels, selector: &str) -> bool {
    match selector.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|it| it == value),
        None => labels.contains_key(selector),
    }
}
