//! A container on the local node, with the ID, name and labels that Docker tools expect.

use crate::{Result, decode_one, pb};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::{ContainerSpec, Resources, STACK_LABEL};
use rswarm_formats::docker::container::swarm_labels;
use rswarm_formats::docker::container_id;
use rswarm_proto::v1::container::State;
use std::collections::BTreeMap;

/// A container and its task.
#[derive(Debug)]
pub struct Container {
    /// The container ID in Docker's format.
    pub id: String,
    /// The container's state, as reported by the daemon.
    pub state: pb::Container,
    /// The container's task; `None` if the node has not received the assignment since the daemon started.
    pub task: Option<AssignedTask>,
}

impl Container {
    /// Creates a container from the daemon's protobuf message.
    pub fn new(mut state: pb::Container) -> Result<Self> {
        let task = state.assigned.take().map(decode_one).transpose()?;
        Ok(Self { id: container_id::from_task_id_text(&state.task), state, task })
    }

    /// The container's name as in Docker, such as `web.1.TASK_ID`. A namespace prefix is joined with a dot, because
    /// Docker clients treat a name with a slash as a container link.
    pub fn name(&self) -> String {
        let name = format!("{}.{}", self.state.name.replace('/', "."), self.task_id());
        if self.is_first() { name } else { format!("{name}.{}", self.state.container_name) }
    }

    /// The ID of the container's task.
    pub fn task_id(&self) -> &str {
        self.state.task.split_once('-').map_or(&self.state.task, |(task, _)| task)
    }

    /// Whether this is the first container of its task.
    pub fn is_first(&self) -> bool {
        self.task_id() == self.state.task
    }

    /// How many times the container has been restarted within the same task.
    pub fn restarts(&self) -> u32 {
        self.state.status.as_ref().map_or(0, |status| status.restarts)
    }

    /// Whether the container is running or paused.
    pub fn is_running_or_paused(&self) -> bool {
        matches!(self.state.state(), State::Running | State::Paused)
    }

    /// The container's spec, if its task is known.
    pub fn spec(&self) -> Option<&ContainerSpec> {
        self.task.as_ref()?.spec.containers.first()
    }

    /// The container's resource limits; 0 means unlimited.
    pub fn limits(&self) -> Resources {
        self.task.as_ref().map(|task| task.spec.resources.limits).unwrap_or_default()
    }

    /// When the container was created, in milliseconds since the Unix epoch.
    pub fn created_at_ms(&self) -> u64 {
        match self.state.created_at_ms {
            0 => self.state.started_at_ns / 1_000_000,
            created => created,
        }
    }

    /// The spec's labels, plus the labels that Docker tools use to identify a service's containers.
    pub fn labels(&self, node: &str) -> BTreeMap<String, String> {
        let mut labels = self.spec().map(|spec| spec.labels.clone()).unwrap_or_default();
        let service = self.task.as_ref().map(|task| task.service.to_string()).unwrap_or_default();
        labels.extend(swarm_labels(node, &service, &self.state.name, self.task_id()));
        if !self.state.owner.is_empty() {
            labels.entry(STACK_LABEL.into()).or_insert_with(|| self.state.owner.clone());
        }
        labels
    }
}
