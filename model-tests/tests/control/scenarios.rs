//! Scripts with their output, one file each: `tests/scenarios/*.txt`. Indented lines are output;
//! `UPDATE_EXPECT=1` rewrites them.

use crate::file_objects;
use rswarm_control::admission::{NodeUpdate, Request};
use rswarm_control::ids::TaskId;
use rswarm_control::model::*;
use rswarm_control::worker::Observation;
use rswarm_control::{level, reconcile::convergence};
use rswarm_model_tests::world::{GIB, World, capacity, spec};
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

#[test]
fn scenarios_produce_their_expected_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let mut files: Vec<_> =
        std::fs::read_dir(&folder).expect("scenarios").map(|f| f.expect("a file").path()).collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let script = std::fs::read_to_string(&file).expect("a script");
        expect_test::expect_file![&file].assert_eq(&play(&script));
    }
}

fn play(script: &str) -> String {
    let mut world = World::new();
    let mut out = String::new();
    for line in script.lines().filter(|line| !line.starts_with("  ")) {
        say!(out, "{line}");
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Err(why) = command(&mut world, &words, &mut out) {
            say!(out, "  refused: {}", why.replace('\n', "\n  "));
        }
    }
    out
}

pub fn command(world: &mut World, words: &[&str], out: &mut String) -> Result<(), String> {
    let name = words.get(1).copied().unwrap_or_default();
    match words[0] {
        "node" => {
            let role = if words.contains(&"manager") { Role::Manager } else { Role::Worker };
            let memory = option(words, "memory").map_or(8, |text| text.parse().expect("GiB"));
            let level = option(words, "level").map_or(level::LATEST, |text| text.parse().expect("a level"));
            world.join_at(level, name, role, capacity(memory)).map_err(|rejected| rejected.to_string())?;
            let labels_add = labels(words);
            let node = name.into();
            submit(world, Request::UpdateNode(NodeUpdate { node, labels_add, ..NodeUpdate::default() }))?;
        }
        "service" => submit(
            world,
            Request::CreateService { spec: described(words, spec(name, 1, "demo")), networks: vec![] },
        )?,
        "update" => {
            let old = world.state.service_by_name(name).ok_or("no such service")?.spec.clone();
            let spec = described(words, old);
            let update =
                Request::UpdateService { service: name.into(), version: None, spec, networks: vec![] };
            submit(world, update.with_abandon_data(words.contains(&"abandon")))?;
        }
        "scale" => {
            let replicas = words[2].parse().expect("a number");
            submit(world, Request::ScaleService { service: name.into(), replicas })?;
        }
        "rollback" => {
            let to = option(words, "to").map(|to| to.parse().expect("a revision"));
            submit(world, Request::RollbackService { service: name.into(), version: None, to })?;
        }
        "rebalance" => {
            let services = words[1..].iter().map(|name| (*name).to_owned()).collect();
            let request = Box::new(Request::Rebalance { services });
            submit(world, Request::By { author: "ann".into(), request })?;
        }
        "rebalance-on-return" => {
            let mut settings = world.state.cluster().expect("a cluster").settings.clone();
            settings.rebalance_since = Some(world.now);
            submit(world, Request::UpdateSettings { version: None, settings })?;
        }
        "pause" | "resume" => {
            submit(world, Request::PauseUpdate { service: name.into(), pause: words[0] == "pause" })?;
        }
        "history" => history(world, name, out),
        "why" => crate::why::why(world, name, out)?,
        "events" => crate::why::events(world, name, out)?,
        "rm" => submit(world, Request::RemoveService { service: name.into() })?,
        "config" => file_objects::put(world, name, words[2])?,
        "config-rm" => submit(
            world,
            Request::RemoveFileObject { kind: FileObjectKind::Config, file_object: name.into() },
        )?,
        "files" => file_objects::files(world, name, out),
        "node-rm" => {
            submit(world, Request::RemoveNode { node: name.into(), force: words.contains(&"force") })?
        }
        "node-update" => {
            let availability = option(words, "availability").map(|text| match text {
                "active" => Availability::Active,
                "pause" => Availability::Pause,
                _ => Availability::Drain,
            });
            let role = option(words, "role")
                .map(|text| if text == "manager" { Role::Manager } else { Role::Worker });
            let taints =
                |prefix: &'static str| words.iter().filter_map(move |word| word.strip_prefix(prefix));
            let update = NodeUpdate {
                node: name.into(),
                availability,
                role,
                labels_add: labels(words),
                taints_add: taints("taint:").map(|text| text.parse().expect("a taint")).collect(),
                taints_rm: taints("untaint:").map(|text| text.parse().expect("a pattern")).collect(),
                ..NodeUpdate::default()
            };
            submit(world, Request::UpdateNode(update))?;
        }
        "leave" => {
            submit(world, Request::Leave { node: world.node_named(name), force: words.contains(&"force") })?;
        }
        "silence" => {
            for name in &words[1..] {
                world.hear(world.node_named(name), false);
            }
        }
        "hear" => {
            for name in &words[1..] {
                world.hear(world.node_named(name), true);
            }
            world.settle();
        }
        "power-off" => world.power_off(world.node_named(name)),
        "power-on" => {
            world.power_on(world.node_named(name));
            world.settle();
        }
        "restart-daemon" => {
            world.restart_daemon(world.node_named(name));
            world.settle();
        }
        "new-leader" => world.new_leader(),
        "exit" => {
            let code = words[2].parse().expect("an exit code");
            world.exit(youngest(world, name)?, code);
            world.settle();
        }
        "healthy" | "unhealthy" | "ailing" | "ready" | "unready" => {
            let output = words[2..].join(" ");
            let seen = match words[0] {
                "healthy" => Observation::Healthy,
                "unhealthy" => Observation::Unhealthy(output),
                "ailing" => Observation::StartupProbeFailed(output),
                "ready" => Observation::Ready,
                _ => Observation::Unready(output),
            };
            world.find(youngest(world, name)?, &seen);
            world.settle();
        }
        "routes" => routes(world, name, out),
        "skip" => {
            world.step(duration(name));
        }
        "wait" => world.run(duration(name)),
        "tasks" => tasks(world, out),
        "drains" => {
            for left in rswarm_control::report::drain::remaining_tasks(&world.state, world.node_named(name)) {
                say!(out, "  {}: {}", left.name, left.message);
            }
        }
        "spare" => spare(world, out),
        "problems" => crate::why::problems(world, out),
        "brake" => {
            if let Some(rescheduling_pause) =
                rswarm_control::reconcile::liveness::rescheduling_pause_from_state(&world.state, world.now)
            {
                say!(
                    out,
                    "  {} of {} nodes are silent",
                    rescheduling_pause.unresponsive_nodes,
                    rescheduling_pause.nodes
                );
            }
        }
        "running" => running(world, out),
        "nodes" => nodes(world, out),
        "progress" => progress(world, name, out),
        _ => crate::volume_scripts::command(world, words, out)?,
    }
    Ok(())
}

/// Prints the tasks that would be unschedulable after the loss of each node.
fn spare(world: &World, out: &mut String) {
    let spare = rswarm_control::report::headroom::compute_headroom(&world.state, world.now);
    let examined = spare.examined_nodes;
    let of = spare.candidate_nodes;
    if spare.intolerable_losses.is_empty() {
        say!(out, "  any of {of} nodes may be lost");
    }
    assert_eq!(examined, of, "a small cluster is looked at as a whole");
    for loss in &spare.intolerable_losses {
        for short in &loss.shortfalls {
            let host = &loss.hostname;
            let tasks = short.tasks;
            let name = &short.name;
            let why = &short.reason;
            say!(out, "  {host}: {tasks} of {name}: {why}");
        }
    }
}

pub fn submit(world: &mut World, request: Request) -> Result<(), String> {
    world.submit(&request).map_err(|rejected| rejected.to_string())?;
    world.settle();
    Ok(())
}

pub fn option<'a>(words: &[&'a str], key: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

fn labels(words: &[&str]) -> Labels {
    let labels = words.iter().filter_map(|word| word.strip_prefix("label:")?.split_once('='));
    labels.map(|(key, value)| (key.into(), value.into())).collect()
}

pub fn described(words: &[&str], mut spec: ServiceSpec) -> ServiceSpec {
    let task = Arc::make_mut(&mut spec.task);
    for word in words.iter().skip(2) {
        if let Some((kind, text)) = word.split_once(':').filter(|(kind, _)| !kind.contains('=')) {
            rule(&mut task.placement, kind, text);
            continue;
        }
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        match key {
            "replicas" if spec.mode.is_job() => drop(spec.mode.resize(value.parse().expect("a number"))),
            "replicas" => spec.mode = Mode::Replicated { replicas: value.parse().expect("a number") },
            "job" | "global-job" => {
                task.restart.condition = RestartCondition::OnFailure;
                let max_concurrent = 0;
                let deadline = Duration::ZERO;
                spec.mode = match key {
                    "job" => Mode::ReplicatedJob { completions: 1, max_concurrent, deadline },
                    _ => Mode::GlobalJob { deadline },
                };
            }
            "concurrent" | "deadline" => match &mut spec.mode {
                Mode::ReplicatedJob { max_concurrent, .. } if key == "concurrent" => {
                    *max_concurrent = value.parse().expect("a number");
                }
                Mode::ReplicatedJob { deadline, .. } | Mode::GlobalJob { deadline } => {
                    *deadline = duration(value)
                }
                other => panic!("{other:?} is no job"),
            },
            "image" => task.containers[0].image = value.into(),
            "memory" => task.resources.reservations.memory_bytes = value.parse::<u64>().expect("GiB") * GIB,
            "max" => task.placement.max_per_node = value.parse().expect("a number"),
            "global" => spec.mode = Mode::Global,
            "unconstrained" => task.placement.constraints.clear(),
            "ready-tcp" => {
                let probe = Probe::Tcp(value.parse().expect("a port"));
                task.containers[0].readiness = Some(Readiness::new(probe));
            }
            "force" => task.force += 1,
            "abandon" => {}
            "after" => drop(spec.depends_on.insert(value.into(), Condition::Healthy)),
            "bind" | "bind-ro" | "shared" => task.containers[0].mounts.push(Mount::Bind {
                source: value.into(),
                target: value.into(),
                read_only: key == "bind-ro",
                propagation: Propagation::default(),
                scope: if key == "shared" { VolumeScope::Shared } else { VolumeScope::Auto },
            }),
            "config" | "config-hup" => {
                let is_read_again = key == "config-hup";
                let on_change =
                    if is_read_again { OnChange::Signal("HUP".into()) } else { OnChange::Restart };
                task.containers[0].options.configs.push(file_objects::file(value, on_change));
            }
            "loss" => {
                task.on_node_loss = Some(match value {
                    "replace" => OnNodeLoss::Replace,
                    "fence" => OnNodeLoss::Fence,
                    _ => OnNodeLoss::Wait,
                });
            }
            "volume" | "reads" => {
                let mount = Mount::Volume {
                    source: value.into(),
                    target: format!("/data{}", task.containers[0].mounts.len()),
                    read_only: key == "reads",
                    no_copy: false,
                    spec: VolumeSpec::default(),
                    scope: VolumeScope::Auto,
                    upload: None,
                };
                task.containers[0].mounts.push(mount);
            }
            "delay" => task.restart.delay = duration(value),
            "window" => task.restart.window = duration(value),
            "attempts" => task.restart.max_attempts = Some(value.parse().expect("a number")),
            "condition" => {
                task.restart.condition = match value {
                    "any" => RestartCondition::Any,
                    "on-failure" => RestartCondition::OnFailure,
                    _ => RestartCondition::None,
                }
            }
            _ if set_update_option(&mut spec.update, key.strip_prefix("update-"), value) => {}
            _ if set_update_option(&mut spec.rollback, key.strip_prefix("rollback-"), value) => {}
            "label" => drop(spec.labels.insert(value.into(), String::new())),
            "publish" | "host" => {
                let (published, target) = value.split_once(':').expect("PUBLISHED:TARGET");
                let mode = if key == "host" { PortMode::Host } else { PortMode::Ingress };
                spec.endpoint.ports.push(PortSpec {
                    published: published.parse().ok(),
                    target: target.parse().expect("a port"),
                    protocol: Protocol::Tcp,
                    mode,
                    proxy_protocol: false,
                    host_ip: None,
                });
            }
            other => panic!("no such option: {other}"),
        }
    }
    spec
}

fn rule(placement: &mut Placement, kind: &str, text: &str) {
    let near = |rule| Affinity::parse(rule, text).expect("a rule");
    match kind {
        "constraint" => placement.constraints.push(text.parse().expect("a constraint")),
        "pref" => placement.preferences.push(text.parse().expect("a preference")),
        "near" => placement.affinities.push(near(AffinityRule::Together)),
        "far" => placement.affinities.push(near(AffinityRule::Apart)),
        "tolerate" => placement.tolerations.push(text.parse().expect("a toleration")),
        other => panic!("no such rule: {other}"),
    }
}

/// Sets an option of an update. Returns `false` if the key is not one.
fn set_update_option(config: &mut UpdateConfig, key: Option<&str>, value: &str) -> bool {
    match key {
        Some("parallelism") => config.parallelism = value.parse().expect("a number"),
        Some("delay") => config.delay = duration(value),
        Some("monitor") => config.monitor = duration(value),
        Some("deadline") => config.progress_deadline = duration(value),
        Some("healthy") => config.healthy_time = duration(value),
        Some("ratio") => {
            config.max_failure_permille = (value.parse::<f32>().expect("a number") * 1000.0) as u16;
        }
        Some("order") => {
            config.order =
                if value == "start-first" { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
        }
        Some("action") => {
            config.failure_action = match value {
                "pause" => FailureAction::Pause,
                "continue" => FailureAction::Continue,
                _ => FailureAction::Rollback,
            }
        }
        _ => return false,
    }
    true
}

fn history(world: &World, name: &str, out: &mut String) {
    let service = world.state.service_by_name(name).expect("a service");
    let line = |number: u64, spec: &ServiceSpec, settled: bool| {
        let image = &spec.task.containers[0].image;
        let replicas = spec.mode.replicas().map_or(spec.mode.name().into(), |replicas| replicas.to_string());
        let settled = if settled { "" } else { ", never complete" };
        format!("  {number}: {image} times {replicas}{settled}\n")
    };
    for revision in &service.previous {
        out.push_str(&line(revision.number, &revision.spec, revision.settled));
    }
    out.push_str(&line(service.revision, &service.spec, service.is_settled()));
}

fn duration(text: &str) -> Duration {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: f32 = digits.parse().expect("a duration");
    match &text[digits.len()..] {
        "ms" => Duration::from_secs_f32(number / 1000.0),
        "s" => Duration::from_secs_f32(number),
        "m" => Duration::from_secs_f32(number * 60.0),
        "h" => Duration::from_secs_f32(number * 3600.0),
        other => panic!("no such unit: {other}"),
    }
}

fn tasks(world: &World, out: &mut String) {
    let mut tasks: Vec<_> = world.state.tasks().collect();
    let place = |task: &Task| match task.slot {
        Slot::Replica(number) => (number, String::new()),
        Slot::Node(_) => (0, name(world, task)),
    };
    tasks.sort_by_key(|task| (&task.service_name, place(task), task.meta.number));
    for task in &tasks {
        write!(out, "  {} {}", name(world, task), task.observed).expect("a string takes everything");
        if let Some(node) = task.node {
            let name = world.state.node(node).map_or("a removed node", |node| node.hostname.as_str());
            write!(out, " on {name}").expect("a string takes everything");
        }
        if task.is_live() && task.desired != Desired::Running {
            write!(out, ", wanted {}", task.desired).expect("a string takes everything");
        }
        let message = task.status_text();
        if message != task.observed.to_string() {
            write!(out, ": {message}").expect("a string takes everything");
        }
        out.push('\n');
    }
    if tasks.is_empty() {
        out.push_str("  none\n");
    }
}

/// The containers that are actually running, whatever the managers believe.
fn running(world: &World, out: &mut String) {
    let running = world.running();
    let line = |(task, node): (&TaskId, &rswarm_control::NodeId)| {
        let task = world.state.task(*task).map_or("a forgotten task".into(), |task| name(world, task));
        let node = world.state.node(*node).map_or("a removed node", |node| &node.hostname);
        format!("  {task} on {node}\n")
    };
    let mut lines: Vec<String> = running.iter().map(line).collect();
    lines.sort();
    out.push_str(if lines.is_empty() { "  nothing\n" } else { "" });
    lines.iter().for_each(|line| out.push_str(line));
}

/// The tasks of a service that get new connections.
fn routes(world: &World, name: &str, out: &mut String) {
    let service = world.state.service_by_name(name).expect("a service");
    let from = world.node_named(rswarm_model_tests::world::BOOTSTRAP_NODE);
    let routable = rswarm_control::dispatch::endpoints::routable_tasks(&world.state, service, from);
    let home =
        |task: &Task| task.node.and_then(|node| world.state.node(node)).map(|node| node.hostname.clone());
    let mut names: Vec<_> = routable
        .iter()
        .map(|task| {
            format!(
                "{} on {} ({})",
                task.name(),
                home(task).unwrap_or_default(),
                task.spec.containers[0].image
            )
        })
        .collect();
    names.sort();
    say!(out, "  {}", if names.is_empty() { "nowhere".into() } else { names.join(", ") });
}

/// The last task of a slot.
fn youngest(world: &World, called: &str) -> Result<TaskId, String> {
    let tasks = world.state.tasks().filter(|task| name(world, task) == called);
    Ok(tasks.max_by_key(|task| task.meta.number).ok_or("no such task")?.id)
}

/// A task's name, with the node's hostname instead of its ID.
fn name(world: &World, task: &Task) -> String {
    let node = task.slot.node().and_then(|node| world.state.node(node));
    node.map_or_else(|| task.name(), |node| format!("{}.{}", task.service_name, node.hostname))
}

fn nodes(world: &World, out: &mut String) {
    let mut nodes: Vec<_> = world.state.nodes().collect();
    nodes.sort_by_key(|node| &node.hostname);
    for node in nodes {
        let member_id = node.raft.map_or(String::new(), |raft| format!(" seat {raft}"));
        let colon = if node.message.is_empty() { "" } else { ": " };
        let name = &node.hostname;
        let role = node.role;
        let message = &node.message;
        say!(out, "  {name} {role}{member_id} {:?} {:?}{colon}{message}", node.availability, node.status);
    }
}

fn progress(world: &World, name: &str, out: &mut String) {
    let service = world.state.service_by_name(name).expect("a service");
    let progress = convergence::service_progress(&world.state, service.id).expect("a service");
    let convergence::ServiceProgress {
        replicas,
        running,
        up_to_date: current,
        stopping: leaving,
        status: verdict,
        ..
    } = progress;
    if progress.is_job {
        let completed = progress.completed;
        let wanted = convergence::desired_task_count(&world.state, service);
        say!(out, "  {verdict:?}: {running}/{wanted} ({completed}/{replicas} completed)");
        if let Some(problem) = progress.stuck_task {
            say!(out, "  {}: {}", problem.name, problem.message);
        }
        return;
    }
    say!(out, "  {verdict:?}: {running}/{replicas} running, {current} current, {leaving} leaving");
    if let Some(problem) = progress.stuck_task {
        say!(out, "  {}: {}", problem.name, problem.message);
    }
    if let Some(status) = &service.update_status {
        let message = status.message.split(" (").next().unwrap_or_default();
        say!(out, "  {:?}: {message}", status.state);
    }
}
