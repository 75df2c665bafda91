//! Derives the spec of a one-off container from that of a service.

use crate::ServiceId;
use crate::model::{
    API_LABEL, API_NAMESPACES_LABEL, ContainerRole, ContainerSpec, EndpointSpec, HealthSpec, HealthTest,
    Labels, Mode, Mount, ONE_OFF_SERVICE_LABEL, ONE_OFF_STACK_LABEL, OnNodeLoss, RestartCondition,
    RestartPolicy, ServiceSpec, local_name, sibling,
};
use crate::rules::hidden::VISIBLE_LABEL;
use std::sync::Arc;
use std::time::Duration;

/// Other labels are dropped, because proxies and monitors would take the container for a replica.
const INHERITED_LABELS: [&str; 3] = [API_LABEL, API_NAMESPACES_LABEL, VISIBLE_LABEL];
/// Leaves room in a DNS label for the suffixes of the job and of its secrets and configs.
const NAME_PREFIX_BYTES_MAX: usize = 44;

/// A job that runs a service's first container once. It has none of the service's names, addresses, ports or routes.
pub fn derive(service: &ServiceSpec, id: Option<ServiceId>, stack: Option<&str>, random: u32) -> ServiceSpec {
    let source = local_name(&service.name);
    let prefix = &source[..source.floor_char_boundary(NAME_PREFIX_BYTES_MAX)];
    let mut spec = ServiceSpec {
        name: sibling(&service.name, &format!("{prefix}-run-{random:08x}")),
        mode: Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO },
        endpoint: EndpointSpec { allow: service.endpoint.allow.clone(), ..EndpointSpec::default() },
        update: Default::default(),
        rollback: Default::default(),
        scheduling: None,
        strategy: None,
        spelling: None,
        ..service.as_submitted().into_owned()
    };
    keep_inherited(&mut spec.labels);
    spec.labels.insert(ONE_OFF_SERVICE_LABEL.to_owned(), source.to_owned());
    let stack_entry = stack.map(|stack| (ONE_OFF_STACK_LABEL.to_owned(), local_name(stack).to_owned()));
    spec.labels.extend(stack_entry.clone());

    let task = Arc::make_mut(&mut spec.task);
    // With shared attempts, an eviction ends the job instead of starting it again.
    task.restart =
        RestartPolicy { condition: RestartCondition::None, shares_attempts: true, ..Default::default() };
    task.on_node_loss = Some(OnNodeLoss::Wait);
    task.addresses.clear();
    task.placement.affinities.retain(|rule| rule.service != source);
    task.placement.skew_limits.clear();

    // Another main container would keep the task from ending.
    let others = task.containers.split_off(task.containers.len().min(1));
    task.containers.iter_mut().for_each(make_command);
    task.containers.extend(others.into_iter().filter(|container| container.role != ContainerRole::Main));
    for container in &mut task.containers {
        keep_inherited(&mut container.labels);
        container.labels.extend(stack_entry.clone());
        expand_placeholder(container, ".Service.Name", source);
        if let Some(id) = id {
            expand_placeholder(container, ".Service.ID", &id.to_string());
        }
    }
    spec
}

fn keep_inherited(labels: &mut Labels) {
    labels.retain(|key, _| INHERITED_LABELS.contains(&key.as_str()));
}

/// Removes the probes and hooks, which expect the service's own program.
fn make_command(container: &mut ContainerSpec) {
    container.health = HealthSpec { test: HealthTest::None, ..HealthSpec::default() };
    container.readiness = None;
    container.options.startup_probe = None;
    container.options.post_start.clear();
    container.options.pre_stop.clear();
    container.options.standalone = true;
}

/// Expands a placeholder as for the service, since the job's own value would name another volume.
fn expand_placeholder(container: &mut ContainerSpec, key: &str, value: &str) {
    let variables = container.env.iter_mut().filter(|_| !container.options.expands_variables);
    let sources = container.mounts.iter_mut().filter_map(|mount| match mount {
        Mount::Bind { source, .. } | Mount::Volume { source, .. } => Some(source),
        Mount::Tmpfs { .. } => None,
    });
    for text in variables.map(|variable| &mut variable.value).chain(sources) {
        let mut parts = text.split("{{");
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            match part.split_once("}}") {
                Some((name, rest)) if name.trim() == key => expanded.extend([value, rest]),
                _ => expanded.extend(["{{", part]),
            }
        }
        *text = expanded;
    }
}
