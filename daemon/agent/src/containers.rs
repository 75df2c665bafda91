//! This node's containers as local clients see them: the executor's containers, combined with their tasks from the
//! assignment.

use super::{Agent, group_store, node_api, task_runner};
use rswarm_containers::executor::{Container, Event, Executor, State};
use rswarm_control::ids::ContainerId;
use rswarm_proto::v1 as pb;

/// Lists all containers. `agent` is `None` while the node is not part of a cluster.
pub fn list(executor: &Executor, agent: Option<&Agent>) -> pb::ListContainersResponse {
    let assignment = agent.map(Agent::assignment).unwrap_or_default();
    let ports = agent.map(Agent::published_ports).unwrap_or_default();
    let describe = |container: Container| {
        let id: ContainerId = container.id.parse().ok()?;
        let task = id.task;
        let index = usize::from(id.index);
        let report = agent.and_then(|agent| agent.latest_report(task)).and_then(|report| report.status);
        let is_paused = executor.is_paused(&container.id);
        let assigned = assignment.tasks.get(&task);
        let service = assigned
            .filter(|_| index == 0 && matches!(container.state, State::Running(_)))
            .map(|task| task.service);
        let status = report.as_ref().and_then(|report| report.containers.get(index).cloned());
        let name =
            group_store::parse_layout(&container).and_then(|it| Some(it.containers.get(index)?.name.clone()));
        Some(pb::Container {
            health: status.as_ref().map(|it| it.health).or(report.map(|it| it.health)).unwrap_or_default(),
            status,
            container_name: name.unwrap_or_default(),
            assigned: assigned.map(|task| (&*task.for_container(index)).into()),
            ports: ports.iter().filter(|(of, _)| Some(*of) == service).map(|(_, port)| port.into()).collect(),
            ..to_proto(container, is_paused)
        })
    };
    pb::ListContainersResponse {
        containers: executor.list().into_iter().filter_map(describe).collect(),
        networks: assignment.networks.values().map(|network| (&**network).into()).collect(),
        node: agent.map(|agent| agent.node.clone()).unwrap_or_default(),
        hostname: rswarm_base::machine::hostname(),
        http: None,
        namespace_usage: Default::default(),
    }
}

/// Converts a container's start or exit to the event that the managers publish later. `None` for other events.
pub fn to_cluster_event(executor: &Executor, agent: &Agent, event: Event) -> Option<pb::Event> {
    let (id, action, exit) = match event {
        Event::Started { id, .. } => (id, "start", None),
        Event::Exited { id, exit } => (id, "die", Some(exit.code)),
        Event::Missed => return None,
    };
    task_runner::parse_task_id(&id)?;
    let exit = exit.map(|code| pb::event::Attribute { name: "exitCode".into(), value: code.to_string() });
    let mut event = pb::Event {
        // This event has no Raft log index. Use the maximum, because clients skip indexes that they have already seen.
        index: u64::MAX,
        at_ms: rswarm_base::clock::now().0,
        r#type: "container".into(),
        action: action.into(),
        name: executor.inspect(&id).ok()?.labels.remove(task_runner::NAME_LABEL)?,
        id,
        attributes: exit.into_iter().collect(),
        ..Default::default()
    };
    add_task_details(agent, &mut event);
    Some(event)
}

/// Adds task details to a container event.
pub fn add_task_details(agent: &Agent, event: &mut pb::Event) {
    let Some(ContainerId { task, index }) = event.id.parse().ok().filter(|_| event.r#type == "container")
    else {
        return;
    };
    event.node.clone_from(&agent.node);
    if let Some(task) = agent.assignment().tasks.get(&task) {
        event.service = task.service.to_string();
        let image = task.spec.containers.get(usize::from(index)).map(|spec| spec.image.clone());
        event.attributes.extend(image.map(|value| pb::event::Attribute { name: "image".into(), value }));
    }
}

/// Adds the results of the last health checks.
pub fn add_health_logs(agent: &Agent, containers: &mut [pb::Container]) {
    containers.iter_mut().for_each(|container| container.health_log = agent.health_logs.get(&container.task));
}

/// Adds the current resource usage of running containers, including pressure stall information if requested.
pub async fn add_usage(executor: &Executor, containers: &mut [pb::Container], pressure: bool) {
    let mut measured = executor.measure_containers(pressure).await;
    let machine_bytes = rswarm_base::machine::memory_bytes();
    for container in containers {
        let used = measured.remove(&container.task);
        container.usage =
            used.map(|(usage, traffic)| node_api::usage_to_proto(usage, traffic, machine_bytes));
    }
}

fn to_proto(container: Container, is_paused: bool) -> pb::Container {
    use pb::container::State as WireState;
    let label = |name: &str| container.labels.get(name).cloned().unwrap_or_default();
    let proto = pb::Container {
        name: label(task_runner::NAME_LABEL),
        created_at_ms: label(task_runner::CREATED_LABEL).parse().unwrap_or_default(),
        task: container.id.clone(),
        ..Default::default()
    };
    match container.state {
        State::Created => pb::Container { state: WireState::Created.into(), ..proto },
        State::Running(running) => pb::Container {
            state: if is_paused { WireState::Paused } else { WireState::Running }.into(),
            started_at_ns: running.started_unix_ns,
            pid: running.pid.unsigned_abs(),
            ..proto
        },
        State::Exited(exit) => pb::Container {
            state: WireState::Exited.into(),
            started_at_ns: exit.started_unix_ns.unwrap_or_default(),
            finished_at_ns: exit.finished_unix_ns,
            exit_code: exit.code,
            oom_killed: exit.oom_killed,
            error: exit.error.unwrap_or_default(),
            ..proto
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_shim::protocol::ExitRecord;

    #[test]
    fn an_exited_container_reports_its_status_and_exit_time() {
        let exit = ExitRecord {
            code: 137,
            signal: Some(9),
            oom_killed: true,
            pid_limit_hit: None,
            error: None,
            reason_code: None,
            started_unix_ns: Some(5),
            finished_unix_ns: 9,
            log_dropped_bytes: 0,
        };
        let labels = [(task_runner::NAME_LABEL, "web.1"), (task_runner::CREATED_LABEL, "3")];
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let container = Container { id: "00000000000t1".into(), labels, state: State::Exited(exit) };
        let report = to_proto(container, false);
        assert_eq!((report.name.as_str(), report.created_at_ms), ("web.1", 3));
        assert_eq!((report.started_at_ns, report.finished_at_ns), (5, 9));
        assert_eq!((report.state(), report.exit_code), (pb::container::State::Exited, 137));
        assert!(report.oom_killed);
    }
}
