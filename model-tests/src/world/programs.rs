//! What simulated containers do, which their images decide.

use super::World;
use super::executor::{STOPPED, exited};
use crate::image::{Behavior, CONFIG_PREFIX, Image, PRIVATE_VALUE, Program, SECRET_PREFIX, value_number};
use crate::observation::{Container, End, Event};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::{HealthTest, TaskSpec};
use rswarm_control::worker::Observation;
use rswarm_control::{NodeId, TaskId, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Run time of a task with the image `work`.
const WORK: Duration = Duration::from_secs(10);
/// Time that the image `slow` takes to start.
const SLOW: Duration = Duration::from_secs(5);
const CRASH_DELAY: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a [`Behavior::Late`] image works.
const LATE: Duration = Duration::from_secs(60);

/// A container of an [`Image`].
#[derive(Clone)]
pub struct Process {
    pub container: Container,
    /// Whether it answers requests.
    pub is_listening: bool,
    pub(super) spec: Arc<TaskSpec>,
}

/// What programs keep outside their containers.
#[derive(Clone, Default)]
pub(super) struct Environment {
    /// The schema that each migration service has reached.
    schemas: BTreeMap<String, u32>,
    /// When each late image begins to crash.
    breaks_at: BTreeMap<Image, Timestamp>,
    last_pid: u32,
}

/// A container's first state, and what follows after which time.
type Script = (Observation, Vec<(Duration, Observation)>);

impl World {
    pub(super) fn create_process(&mut self, id: NodeId, task: &AssignedTask) {
        let Ok(image) = task.spec.containers[0].image.parse() else { return };
        let (secret, config) = self.mounted_values(task);
        let machine = self.machine(id);
        let container = Container {
            service: task.service_name.clone(),
            image,
            secret,
            config,
            node: machine.hostname.clone(),
        };
        machine
            .processes
            .insert(task.id, Process { container, is_listening: false, spec: task.spec.clone() });
    }

    /// Gives a running container its new files. Returns whether it is a [`Process`].
    pub(super) fn update_process(&mut self, id: NodeId, task: &AssignedTask) -> bool {
        let (secret, config) = self.mounted_values(task);
        let Some(process) = self.machine(id).processes.get_mut(&task.id) else { return false };
        process.container.secret = secret;
        process.container.config = config;
        true
    }

    fn mounted_values(&self, task: &AssignedTask) -> (Option<u32>, Option<u32>) {
        let find = |prefix| {
            task.spec
                .payload_ids()
                .find_map(|payload| value_number(prefix, &self.state.payload(payload)?.bytes.0))
        };
        (find(SECRET_PREFIX), find(CONFIG_PREFIX))
    }

    pub(super) fn launch(&mut self, id: NodeId, task: TaskId) {
        let (first, later) = match self.machines[&id].processes.get(&task) {
            Some(process) => self.environment.script(process, self.now),
            None => script_by_name(&self.image(task)),
        };
        self.timers.retain(|(_, _, other, _)| *other != task);
        self.timers.extend(later.into_iter().map(|(delay, seen)| (self.now.after(delay), id, task, seen)));
        self.see(id, task, first);
    }

    /// Records what a container is about to do.
    pub(super) fn record_process(&mut self, id: NodeId, task: TaskId, seen: &Observation) {
        let machine = self.machines.get_mut(&id).expect("a machine");
        let is_running = machine.runs(task);
        let Some(process) = machine.processes.get_mut(&task) else { return };
        let end = match seen {
            Observation::Starting { .. } | Observation::Running { .. } => {
                return self.events.push((self.now, Event::Started(process.container.clone())));
            }
            Observation::Healthy | Observation::Ready => {
                process.is_listening = true;
                return;
            }
            Observation::Ended { exit_code: Some(0), .. } => End::Completed,
            Observation::Ended { exit_code: Some(STOPPED), .. } | Observation::Gone => End::Stopped,
            Observation::Ended { .. } => End::Failed,
            Observation::Lost(_) => End::PowerLoss,
            _ => return,
        };
        process.is_listening = false;
        let container = process.container.clone();
        if end == End::Completed && container.image.program == Program::Migrate {
            self.environment.schemas.insert(container.service.clone(), container.image.version.number);
        }
        if is_running {
            self.events.push((self.now, Event::Ended(container, end)));
        }
        if *seen == Observation::Gone {
            machine.processes.remove(&task);
            machine.groups.remove(&task);
        }
    }
}

impl Environment {
    fn script(&mut self, process: &Process, now: Timestamp) -> Script {
        self.last_pid += 1;
        let pid = self.last_pid;
        let spec = &process.spec.containers[0];
        let has_health_check = matches!(spec.health.test, HealthTest::Probe(_));
        let first =
            if has_health_check { Observation::Starting { pid } } else { Observation::Running { pid } };
        let passed =
            (CHECK_INTERVAL, if has_health_check { Observation::Healthy } else { Observation::Ready });
        let crash = (CRASH_DELAY, exited(1));

        let image = process.container.image;
        let schema = self.schemas.get(&process.container.service);
        let later = match image.version.behavior {
            Behavior::Crash | Behavior::Missing => vec![crash],
            _ if schema.is_some_and(|schema| *schema > image.version.number) => vec![crash],
            _ if !image.is_server() => vec![(image.run_time(), exited(0))],
            Behavior::Good | Behavior::Slow | Behavior::Errors => vec![passed],
            Behavior::Late => match self.breaks_at.entry(image).or_insert(now.after(LATE)).since(now) {
                left if left > CHECK_INTERVAL => vec![passed, (left, exited(1))],
                _ => vec![crash],
            },
            Behavior::Unhealthy => {
                let output = format!("cannot log in with {PRIVATE_VALUE}");
                let failure = match (has_health_check, spec.keeps_unhealthy) {
                    (false, _) => Observation::Unready(output),
                    (true, true) => Observation::Degraded(output),
                    (true, false) => Observation::Unhealthy(output),
                };
                vec![(CHECK_INTERVAL * 3, failure)]
            }
        };
        (first, later)
    }
}

/// The images without a version, which handwritten tests use.
fn script_by_name(image: &str) -> Script {
    let pid = 100;
    match image {
        "broken" => (exited(1), Vec::new()),
        "done" => (exited(0), Vec::new()),
        "checked" => (Observation::Starting { pid }, Vec::new()),
        "slow" => (Observation::Starting { pid }, vec![(SLOW, Observation::Healthy)]),
        "work" => (Observation::Running { pid }, vec![(WORK, exited(0))]),
        _ => (Observation::Running { pid }, Vec::new()),
    }
}
