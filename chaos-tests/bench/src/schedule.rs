//! The cost of the leader's decisions: reconcile passes on in-memory clusters. It measures the CPU time of one
//! thread, so that other load on the machine matters little.

use super::figure::{Figure, Samples, Stat};
use super::log_progress;
use anyhow::{Context, Result, ensure};
use rswarm_control::admission::{self, ClusterInit, NetworkSpec, Request, RequestResult};
use rswarm_control::model::{
    Affinity, AffinityRule, Availability, ContainerSpec, Description, Health, JoinTokens, Meta, Node,
    NodeStatus, Observed, PlacementPreference, Resources, Role, SecretString, ServiceSpec, Settings, Task,
    TaskSpec,
};
use rswarm_control::reconcile::liveness::Heartbeats;
use rswarm_control::{Change, ControlLoop, NodeId, Proposal, Report, State, Timestamp, tick};
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::time::Duration;

/// The current time in these clusters.
pub const NOW: Timestamp = Timestamp(1_700_000_000_000);
const SEED: u64 = 7;
const ZONES: usize = 5;
/// A network with room for a hundred thousand tasks; the default one is too small.
const LARGE_SUBNET: &str = "172.16.0.0/14";
/// The number of services, and of the tasks of each.
const SERVICES: usize = 10;
const REPLICAS: u32 = 1_000;

/// Measures decisions per second on 5,000 nodes, and an idle reconcile pass on 1,000.
pub fn run(trials: usize) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (metric, description, target, rules) in [
        ("sched.plain.per_s", "decisions, 5,000 nodes", ">=50000", plain as fn(&mut TaskSpec, usize)),
        ("sched.spread.per_s", "spread over 5 zones", ">=20000", spread),
        ("sched.antiaffinity.per_s", "with two anti-affinity rules", ">=10000", anti_affinity),
    ] {
        let state = pending_cluster(5_000, REPLICAS, rules).context(metric)?;
        let samples = (0..trials)
            .map(|_| measure_decision_rate(&state))
            .collect::<Result<Samples>>()
            .context(metric)?;
        log_progress(&format!("{metric}: {:.0}", samples.median().unwrap_or_default()));
        figures.extend(figure(metric, description, &samples, "1/s", Some(target)));
    }
    let state = converged_cluster()?;
    let heartbeats = Heartbeats::new(NOW);
    let mut first = Samples::default();
    let mut next = Samples::default();
    let idle = |control_loop: &mut ControlLoop| {
        let started_at = thread_cpu_time();
        let plan = control_loop.reconcile(&state, &heartbeats, NOW);
        let elapsed_ms = (thread_cpu_time() - started_at).as_secs_f64() * 1_000.0;
        ensure!(plan.changes.is_empty(), "reconciling a converged cluster produced changes");
        Ok(elapsed_ms)
    };
    for _ in 0..trials {
        // A new leader examines the whole state in its first reconcile pass.
        let mut control_loop = ControlLoop::default();
        first.push(idle(&mut control_loop)?);
        for _ in 0..10 {
            next.push(idle(&mut control_loop)?);
        }
    }
    let description = "a leader's first reconcile pass, nothing to do, 1,000 nodes, 10,000 tasks";
    figures.extend(figure("sched.tick_first_ms", description, &first, "ms", None));
    let description = "later reconcile passes, nothing to do";
    figures.extend(figure("sched.tick_idle_ms", description, &next, "ms", Some("<=2")));
    Ok(figures)
}

/// The CPU time of this thread.
fn thread_cpu_time() -> Duration {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
}

fn figure(
    metric: &'static str,
    description: &'static str,
    samples: &Samples,
    unit: &'static str,
    target: Option<&'static str>,
) -> Option<Figure> {
    let figure = Figure::new(metric, description, Stat::Median, samples, unit)?;
    let figure = match target {
        Some(target) => figure.target(target),
        None => figure,
    };
    Some(Figure { seed: Some(SEED), ..figure })
}

fn plain(_: &mut TaskSpec, _: usize) {}

fn spread(task: &mut TaskSpec, _: usize) {
    task.placement.preferences.extend("spread=node.labels.zone".parse::<PlacementPreference>());
}

/// Keeps the tasks of each service on different nodes, and away from those of the adjacent service.
fn anti_affinity(task: &mut TaskSpec, number: usize) {
    for other in [number, number ^ 1] {
        let rule = Affinity::parse(AffinityRule::Apart, &name(other));
        task.placement.affinities.extend(rule);
    }
}

/// Runs one reconcile pass that schedules every pending task. Returns decisions per second.
fn measure_decision_rate(state: &State) -> Result<f64> {
    let started_at = thread_cpu_time();
    let plan = tick(state, &Heartbeats::new(NOW), NOW);
    let elapsed = thread_cpu_time() - started_at;
    let decided = plan.changes.iter().filter(|change| matches!(change, Change::Assign { .. })).count();
    ensure!(decided == SERVICES * REPLICAS as usize, "only {decided} tasks were scheduled");
    Ok(decided as f64 / elapsed.as_secs_f64())
}

/// A cluster whose nodes have just become available, so that all tasks wait for one.
fn pending_cluster(nodes: usize, replicas: u32, rules: fn(&mut TaskSpec, usize)) -> Result<State> {
    let mut state = cluster(nodes)?;
    for number in 0..SERVICES {
        create_service(&mut state, number, replicas, rules)?;
    }
    while reconcile_once(&mut state)? {}
    Ok(activate_workers(state))
}

/// A cluster in its desired state.
fn converged_cluster() -> Result<State> {
    let mut state = pending_cluster(1_000, REPLICAS, plain)?;
    reconcile_once(&mut state)?;
    mark_all_running(&mut state)?;
    Ok(state)
}

/// A cluster of any size. Its reconcile passes share one [`ControlLoop`], as a leader's do.
pub fn large_cluster(nodes: usize, services: usize, replicas: u32) -> Result<State> {
    let mut state = activate_workers(cluster(nodes)?);
    let network = NetworkSpec { subnet: LARGE_SUBNET.parse().ok(), ..NetworkSpec::new("large") };
    let (changes, _) = admission::admit(&state, &Request::CreateNetwork(network), NOW)?;
    commit(&mut state, changes)?;
    for number in 0..services {
        create_service_in(&mut state, number, replicas, plain, vec!["large".into()])?;
    }
    let mut control_loop = ControlLoop::default();
    let heartbeats = Heartbeats::new(NOW);
    loop {
        let plan = control_loop.reconcile(&state, &heartbeats, NOW);
        if plan.changes.is_empty() {
            break;
        }
        commit(&mut state, plan.changes)?;
    }
    ensure!(state.tasks().all(|task| task.node.is_some()), "not every task was scheduled");
    mark_all_running(&mut state)?;
    Ok(state)
}

fn mark_all_running(state: &mut State) -> Result<()> {
    let changes = state.tasks().filter_map(|task| running_report(task, "")).collect();
    commit(state, changes)
}

/// The same state with all workers available.
fn activate_workers(state: State) -> State {
    let mut snapshot = state.snapshot();
    for node in snapshot.nodes.iter_mut().filter(|node| node.role == Role::Worker) {
        Arc::make_mut(node).availability = Availability::Active;
    }
    State::restore(snapshot)
}

/// A node's report that its task runs.
pub fn running_report(task: &Task, message: &str) -> Option<Change> {
    Some(Change::Report(Report {
        task: task.id,
        node: task.node?,
        observed: Observed::Running,
        message: message.into(),
        error: String::new(),
        exit_code: None,
        pid: None,
        health: Health::Unchecked,
        ready: None,
        closed_ports: Default::default(),
        image_digests: Default::default(),
        containers: Vec::new(),
        exposed_port: Default::default(),
        reason: None,
    }))
}

/// Runs one reconcile pass. Returns whether there was anything to do.
fn reconcile_once(state: &mut State) -> Result<bool> {
    let plan = tick(state, &Heartbeats::new(NOW), NOW);
    let has_changes = !plan.changes.is_empty();
    commit(state, plan.changes)?;
    Ok(has_changes)
}

fn commit(state: &mut State, changes: Vec<Change>) -> Result<()> {
    let index = state.applied_index() + 1;
    state.apply(index, &Proposal { changes, proposed_at: NOW })?;
    Ok(())
}

fn name(number: usize) -> String {
    format!("s{number}")
}

fn create_service(
    state: &mut State,
    number: usize,
    replicas: u32,
    rules: fn(&mut TaskSpec, usize),
) -> Result<()> {
    create_service_in(state, number, replicas, rules, Vec::new())
}

fn create_service_in(
    state: &mut State,
    number: usize,
    replicas: u32,
    rules: fn(&mut TaskSpec, usize),
    networks: Vec<String>,
) -> Result<()> {
    let mut spec = ServiceSpec::new(name(number), replicas, ContainerSpec::new("bench"));
    let task = Arc::make_mut(&mut spec.task);
    task.resources.reservations = Resources { nano_cpus: 10_000_000, memory_bytes: 16 << 20 };
    rules(task, number);
    let request = Request::CreateService { spec, networks };
    let (changes, response) = admission::admit(state, &request, NOW)?;
    ensure!(matches!(response, RequestResult::Service(_)), "the service was not created");
    commit(state, changes)
}

/// A drained manager, and paused workers.
fn cluster(nodes: usize) -> Result<State> {
    let mut state = State::default();
    let capacity = Resources { nano_cpus: 16_000_000_000, memory_bytes: 64 << 30 };
    let description =
        Description { capacity, os: "linux".into(), arch: "x86_64".into(), ..Description::default() };
    let secret = |letter: &str| SecretString(letter.repeat(16));
    let init = ClusterInit {
        name: "bench".into(),
        id_seed: SEED,
        ca_cert_pem: String::new(),
        ca_key_pem: secret("k"),
        tokens: JoinTokens { worker: secret("w"), manager: secret("m") },
        settings: Settings::default(),
        hostname: "m1".into(),
        addr: "192.0.2.1:2377".into(),
        availability: Availability::Drain,
        description: description.clone(),
    };
    let (changes, _) = admission::init(&state, &init, NOW)?;
    commit(&mut state, changes)?;
    let mut snapshot = state.snapshot();
    for number in 0..nodes {
        let meta = Meta { number: snapshot.next_number, version: 1, created_at: NOW, updated_at: NOW };
        snapshot.next_number += 1;
        snapshot.nodes.push(Arc::new(Node {
            id: NodeId::mint(SEED, meta.number),
            meta,
            hostname: format!("n{number}"),
            addr: format!("198.51.{}.{}:2377", number / 250, number % 250 + 1),
            role: Role::Worker,
            raft: None,
            availability: Availability::Pause,
            labels: [("zone".to_owned(), format!("z{}", number % ZONES))].into(),
            taints: Vec::new(),
            status: NodeStatus::Ready,
            status_since: NOW,
            message: String::new(),
            description: description.clone(),
            session: 1,
            conditions: Vec::new(),
        }));
    }
    Ok(State::restore(snapshot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_tasks_of_a_large_cluster_are_running() {
        let state = large_cluster(40, 3, 50).expect("a cluster");
        assert_eq!(state.tasks().filter(|task| task.observed == Observed::Running).count(), 150);
    }

    #[test]
    fn one_pass_schedules_all_pending_tasks() {
        for rules in [plain as fn(&mut TaskSpec, usize), spread, anti_affinity] {
            let mut state = pending_cluster(40, 20, rules).expect("a cluster");
            reconcile_once(&mut state).expect("a reconcile pass");
            assert!(state.tasks().all(|task| task.node.is_some()));
        }
    }
}
