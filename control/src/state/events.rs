//! Events, named as in Docker: `service create`, `node update`, `container die`.
//!
//! Each manager derives the same events from the log entries that it applies, and keeps the most recent events in the
//! replicated state. They are included in snapshots, and survive leader changes.

mod schedules;
mod syncs;

use crate::ids::{FileObjectId, NetworkId, NodeId, ServiceId, TaskId};
use crate::level;
use crate::model::{Desired, FileObject, FileObjectKind, Health, Node, Observed, Service, Task, UpdateState};
use crate::state::{ApplyResult, Object, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;

/// Maximum number of stored events.
pub const EVENTS_MAX: usize = 10_000;

/// Something that happened to an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The index of the log entry that caused it.
    pub index: u64,
    /// The time, by the clock of the leader that wrote the entry.
    pub at: Timestamp,
    /// The object that the event is about.
    pub subject: Subject,
    /// What happened to the object.
    pub action: Action,
    /// The object's name: `web`, `n1`, `web.1`.
    pub name: Box<str>,
    /// Further details, using Docker's attribute names where they exist: `replicas.new`, `exitCode`.
    pub attributes: Vec<(String, String)>,
}

/// The object of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum Subject {
    /// The cluster itself.
    Swarm,
    /// A node.
    Node(NodeId),
    /// A service.
    Service(ServiceId),
    /// A network.
    Network(NetworkId),
    /// A secret, a config or a credential.
    FileObject { id: FileObjectId, kind: FileObjectKind },
    /// A cron job, identified by [`Event::name`].
    CronJob,
    /// The backups of the cluster, or of the volume identified by [`Event::name`].
    Backup,
    /// A Git sync, identified by [`Event::name`].
    Sync,
    /// A task, or its containers.
    Task {
        task: TaskId,
        service: ServiceId,
        /// The task's node, if it had one.
        node: Option<NodeId>,
    },
}

named_enum! {
    /// An action on an object.
    Action {
        /// The object was created. For a container: its image and file systems are ready.
        Create = "create",
        /// The object was changed.
        Update = "update",
        /// The object was removed.
        Remove = "remove",
        /// A task was assigned to a node.
        Assign = "assign",
        /// A task was asked to stop, or a cron run was replaced.
        Shutdown = "shutdown",
        /// A task could not be prepared or started.
        Reject = "reject",
        /// A task was lost with its node, so its outcome will never be known.
        Orphan = "orphan",
        /// A container was started.
        Start = "start",
        /// A container has exited.
        Die = "die",
        /// An exited container was deleted.
        Destroy = "destroy",
        /// A cron run, backup or Git sync has succeeded.
        Succeed = "succeed",
        /// A cron run, backup or Git sync has failed.
        Fail = "fail",
        /// A cron run was skipped, because an earlier run was still active.
        Skip = "skip",
        /// A cron run was missed, because the cluster had no leader at the scheduled time.
        Miss = "miss",
        /// A container of a task has exited, and is restarted in place.
        Restart = "restart",
        /// A backup was restored and checked.
        Verify = "verify",
        /// A container's health check succeeded.
        Healthy = "health_status: healthy",
        /// A container's health check failed too often.
        Unhealthy = "health_status: unhealthy",
    }
}

impl Event {
    /// Docker's name for the kind of object. For a task, this is `container` or `task`, depending on the action.
    pub fn kind(&self) -> &'static str {
        match (self.subject, self.action) {
            (Subject::Swarm, _) => "swarm",
            (Subject::CronJob, _) => "cron",
            (Subject::Sync, _) => "sync",
            (Subject::Backup, _) => "backup",
            (Subject::Node(_), _) => "node",
            (Subject::Service(_), _) => "service",
            (Subject::Network(_), _) => "network",
            (Subject::FileObject { kind, .. }, _) => kind.word(),
            (
                Subject::Task { .. },
                Action::Create
                | Action::Start
                | Action::Die
                | Action::Destroy
                | Action::Healthy
                | Action::Unhealthy,
            ) => "container",
            (Subject::Task { .. }, _) => "task",
        }
    }
}

/// The events caused by one entry of the log.
pub(crate) fn events_between(
    before: &State,
    after: &State,
    applied: &ApplyResult,
    at: Timestamp,
) -> Vec<Event> {
    let reports_health = after.feature_level() >= level::HEALTH_EVENTS;
    let mut collector = EventCollector { index: applied.index, at, reports_health, events: Vec::new() };
    collector.collect_sync_events(before, after);
    collector.collect_schedule_events(before, after);
    let mut seen = BTreeSet::new();
    for object in applied.events.iter().map(|event| event.object) {
        if !seen.insert(object) {
            continue;
        }
        match object {
            Object::Cluster => collector.collect_cluster_events(before, after),
            Object::Node(id) => collector.collect_node_events(
                id,
                before.node(id).map(AsRef::as_ref),
                after.node(id).map(AsRef::as_ref),
            ),
            Object::Service(id) => {
                let service_in = |state: &State| state.service(id).cloned();
                collector.collect_service_events(
                    id,
                    service_in(before).as_deref(),
                    service_in(after).as_deref(),
                );
            }
            Object::Network(id) => match (before.network(id), after.network(id)) {
                (None, Some(network)) => {
                    collector.add(Subject::Network(id), Action::Create, &network.name, vec![])
                }
                (Some(network), None) => {
                    collector.add(Subject::Network(id), Action::Remove, &network.name, vec![])
                }
                (Some(old), Some(new)) if old.isolated != new.isolated => {
                    let attribute =
                        |suffix: &str, is_isolated| (format!("isolated.{suffix}"), format!("{is_isolated}"));
                    let attributes = vec![attribute("new", new.isolated), attribute("old", old.isolated)];
                    collector.add(Subject::Network(id), Action::Update, &new.name, attributes)
                }
                _ => {}
            },
            Object::FileObject(id) => {
                let old = before.file_object(id);
                let new = after.file_object(id);
                let visible =
                    |file_object: &FileObject| (file_object.current_version().0, file_object.labels.clone());
                let action = match (old, new) {
                    (None, Some(_)) => Action::Create,
                    (Some(_), None) => Action::Remove,
                    (Some(old), Some(new)) if visible(old) != visible(new) => Action::Update,
                    _ => continue,
                };
                if let Some(file_object) = new.or(old) {
                    let subject = Subject::FileObject { id, kind: file_object.kind };
                    let name = &file_object.name;
                    collector.add(subject, action, name, vec![]);
                }
            }
            Object::Task(id) => collector
                .collect_task_events(before.task(id).map(AsRef::as_ref), after.task(id).map(AsRef::as_ref)),
        }
    }
    collector.events
}

struct EventCollector {
    index: u64,
    at: Timestamp,
    /// Whether to report health events; managers at a lower feature level do not support these actions.
    reports_health: bool,
    events: Vec<Event>,
}

type Attributes = Vec<(String, String)>;

impl EventCollector {
    fn add(&mut self, subject: Subject, action: Action, name: &str, attributes: Attributes) {
        let index = self.index;
        let at = self.at;
        let name = name.into();
        self.events.push(Event { index, at, subject, action, name, attributes });
    }

    fn collect_cluster_events(&mut self, before: &State, after: &State) {
        let Some(cluster) = after.cluster() else { return };
        let action = if before.cluster().is_none() { Action::Create } else { Action::Update };
        let mut attributes = Attributes::new();
        if !before.shares_certificates_with(after) {
            let failing = after.certificates().filter_map(|certificate| {
                let failure = certificate.failure.as_ref().filter(|failure| failure.is_persistent())?;
                let was_known = before.certificate(&certificate.host) == Some(certificate);
                (!was_known)
                    .then(|| (format!("certificate.{}", certificate.host), truncate_error(&failure.message)))
            });
            attributes.extend(failing);
        }
        self.add(Subject::Swarm, action, &cluster.name, attributes);
    }

    fn collect_node_events(&mut self, id: NodeId, before: Option<&Node>, after: Option<&Node>) {
        let subject = Subject::Node(id);
        let (old, new) = match (before, after) {
            (None, Some(node)) => {
                let role = vec![("role".to_owned(), node.role.to_string())];
                return self.add(subject, Action::Create, &node.hostname, role);
            }
            (Some(node), None) => return self.add(subject, Action::Remove, &node.hostname, Vec::new()),
            (Some(old), Some(new)) => (old, new),
            (None, None) => return,
        };
        let mut changed = Attributes::new();
        push_if_changed(&mut changed, "state", old.status.to_string(), new.status.to_string());
        push_if_changed(
            &mut changed,
            "availability",
            old.availability.to_string(),
            new.availability.to_string(),
        );
        push_if_changed(&mut changed, "role", old.role.to_string(), new.role.to_string());
        push_if_changed(&mut changed, "addr", old.addr.clone(), new.addr.clone());
        push_if_changed(&mut changed, "name", old.hostname.clone(), new.hostname.clone());
        let labels = |node: &Node| {
            let pairs = node.labels.iter().map(|(key, value)| format!("{key}={value}"));
            pairs.collect::<Vec<_>>().join(",")
        };
        push_if_changed(&mut changed, "labels", labels(old), labels(new));
        let taints = |node: &Node| node.taints.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        push_if_changed(&mut changed, "taints", taints(old), taints(new));
        if new.status != old.status && !new.message.is_empty() {
            changed.push(("message".into(), new.message.clone()));
        }
        // Emit no event if no visible attribute changed, as when a ready node merely opens a new session.
        if !changed.is_empty() {
            self.add(subject, Action::Update, &new.hostname, changed);
        }
    }

    fn collect_service_events(&mut self, id: ServiceId, before: Option<&Service>, after: Option<&Service>) {
        let subject = Subject::Service(id);
        let author = |service: &Service| Some(service.author.clone()).filter(|author| !author.is_empty());
        let author_attribute =
            |service: &Service| author(service).map(|author| ("author".to_owned(), author));
        let (old, new) = match (before, after) {
            (None, Some(new)) => {
                return self.add(
                    subject,
                    Action::Create,
                    &new.spec.name,
                    author_attribute(new).into_iter().collect(),
                );
            }
            (Some(old), None) => return self.add(subject, Action::Remove, &old.spec.name, Vec::new()),
            (Some(old), Some(new)) => (old, new),
            (None, None) => return,
        };
        let mut changed = Attributes::new();
        let image = |service: &Service| {
            service.spec.task.containers.first().map_or(String::new(), |container| container.image.clone())
        };
        let state = |service: &Service| {
            let status = service.update_status.as_ref();
            status.map_or(String::new(), |status| docker_name(status.state).into())
        };
        let replicas = |service: &Service| {
            service.effective_mode().replicas().map_or(String::new(), |replicas| replicas.to_string())
        };
        push_if_changed(&mut changed, "replicas", replicas(old), replicas(new));
        let policy = |it: &Service| it.autoscale.as_ref().map(|it| it.policy.to_string()).unwrap_or_default();
        push_if_changed(&mut changed, "autoscale", policy(old), policy(new));
        let decision = new.last_scale_decision().filter(|it| Some(*it) != old.last_scale_decision());
        changed.extend(decision.map(|it| ("reason".to_owned(), it.reason.clone())));
        push_if_changed(&mut changed, "image", image(old), image(new));
        push_if_changed(&mut changed, "updatestate", state(old), state(new));
        let canary = |service: &Service| service.canary().map_or(String::new(), |it| it.phase.to_string());
        push_if_changed(&mut changed, "canary", canary(old), canary(new));
        push_if_changed(&mut changed, "revision", old.revision.to_string(), new.revision.to_string());
        if new.revision != old.revision {
            changed.extend(author_attribute(new));
        }
        self.add(subject, Action::Update, &new.spec.name, changed);
    }

    fn collect_task_events(&mut self, before: Option<&Task>, after: Option<&Task>) {
        let Some(task) = after.or(before) else { return };
        let subject = Subject::Task { task: task.id, service: task.service, node: task.node };
        let name = task.name();
        let previous = before.map_or(Observed::New, |task| task.observed);
        let Some(after) = after else {
            let action = if task.status.running_at.is_some() { Action::Destroy } else { Action::Remove };
            return self.add(subject, action, &name, Vec::new());
        };
        let reports_health = self.reports_health;
        let mut emit = |action, attributes| self.add(subject, action, &name, attributes);
        let pair = |name: &str, value: String| (name.to_owned(), value);
        let image = after.spec.containers.first().map(|container| container.image.clone());
        let image = |mut extra: Attributes| {
            extra.extend(image.clone().map(|image| pair("image", image)));
            extra
        };
        if before.is_none_or(|task| task.node.is_none()) && after.node.is_some() {
            emit(Action::Assign, Vec::new());
        }
        let reached = |observed: Observed| previous < observed && after.observed >= observed;
        let just_exited = after.observed.is_terminal() && !previous.is_terminal();
        let has_started = after.status.running_at.is_some()
            || after.status.exit_code.is_some()
            || previous == Observed::Starting;
        if reached(Observed::Ready) && (!after.observed.is_terminal() || has_started) {
            emit(Action::Create, image(Vec::new()));
        }
        if reached(Observed::Running)
            && (after.observed == Observed::Running || after.status.running_at.is_some())
        {
            emit(Action::Start, image(Vec::new()));
        }
        let health = before.map_or(Health::Unchecked, |task| task.status.health);
        if reports_health && health != after.status.health {
            match after.status.health {
                Health::Healthy => emit(Action::Healthy, image(Vec::new())),
                Health::Unhealthy => emit(Action::Unhealthy, image(Vec::new())),
                Health::Unchecked | Health::Starting => {}
            }
        }
        for (index, (spec, status)) in after.container_statuses().enumerate() {
            if status.restarts
                > before.and_then(|it| it.status.containers.get(index)).map_or(0, |it| it.restarts)
            {
                let error = pair("error", truncate_error(&status.last_exit));
                emit(Action::Restart, vec![pair("container", spec.name.clone()), error]);
            }
        }
        let was_wanted = before.is_none_or(Task::is_wanted);
        if was_wanted && !after.is_wanted() && !previous.is_terminal() {
            let reason = after.history.iter().rev().find(|step| {
                matches!(step.to, crate::model::Step::Desired(Desired::Shutdown | Desired::Remove))
            });
            let reason =
                reason.filter(|step| !step.why.is_empty()).map(|step| pair("reason", step.why.to_string()));
            emit(Action::Shutdown, reason.into_iter().collect());
        }
        if !just_exited {
            return;
        }
        let mut exit_attributes = Attributes::new();
        exit_attributes.extend(after.status.exit_code.map(|code| pair("exitCode", code.to_string())));
        let error = Some(&after.status.error).filter(|error| !error.is_empty());
        let message = Some(&after.status.message).filter(|_| after.observed == Observed::Orphaned);
        exit_attributes.extend(error.or(message).map(|error| pair("error", truncate_error(error))));
        match after.observed {
            Observed::Orphaned => emit(Action::Orphan, exit_attributes),
            _ if has_started => emit(Action::Die, image(exit_attributes)),
            Observed::Shutdown => {}
            _ => emit(Action::Reject, image(exit_attributes)),
        }
    }
}

/// Adds the old and the new value of an attribute, if they differ.
fn push_if_changed(changed: &mut Attributes, field: &str, old: String, new: String) {
    if old != new {
        changed.push((format!("{field}.new"), new));
        changed.push((format!("{field}.old"), old));
    }
}

fn docker_name(state: UpdateState) -> &'static str {
    match state {
        UpdateState::Updating => "updating",
        UpdateState::Paused => "paused",
        UpdateState::Completed => "completed",
        UpdateState::RollbackStarted => "rollback_started",
        UpdateState::RollbackPaused => "rollback_paused",
        UpdateState::RollbackCompleted => "rollback_completed",
    }
}

/// Shortens a long error; the task keeps the whole text.
fn truncate_error(text: &str) -> String {
    text.chars().take(crate::model::Transition::REASON_LEN_MAX).collect()
}
