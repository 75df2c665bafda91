//! What a manager does about one change, which has to cost the same among any number of other objects.

use crate::cluster::{Cluster, STACKS, report};
use crate::meter::Meter;
use crate::stacks::REPLICAS;
use anyhow::{Context, Result, ensure};
use rswarm_control::admission::{self, Request};
use rswarm_control::dispatch::affected_nodes::{self, AffectedNodes};
use rswarm_control::dispatch::endpoints;
use rswarm_control::model::{Mode, Observed, Service, ServiceSpec, Task};
use rswarm_control::rules::access::Caller;
use rswarm_control::{Change, ControlLoop, Plan, Proposal};
use rswarm_proto::store;
use std::hint::black_box;
use std::sync::Arc;

/// The names of this module's operations.
pub const OPERATIONS: [&str; 11] = [
    "admit-data-update",
    "admit-update",
    "apply-entry",
    "dispatch-report",
    "dispatch-update",
    "place-task",
    "reconcile-data-report",
    "reconcile-idle",
    "reconcile-report",
    "reconcile-unschedulable",
    "reconcile-update",
];

/// Takes one sample of each operation.
pub fn sample(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    admit_update(cluster, first_service(cluster)?, "admit-update", meter).context("admit-update")?;
    admit_update(cluster, first_database(cluster)?, "admit-data-update", meter)
        .context("admit-data-update")?;
    dispatch(cluster, meter).context("dispatch")?;
    apply_entry(cluster, meter).context("apply-entry")?;
    reconcile(cluster, meter).context("reconcile")
}

/// Admits and audits a new image for one service.
fn admit_update(
    cluster: &Cluster,
    service: &Service,
    operation: &'static str,
    meter: &mut Meter,
) -> Result<()> {
    let request = image_update(service);
    let caller = Caller::root();
    let changes = meter.sample(operation, || -> Result<_> {
        let (mut changes, _) = admission::admit_as(&cluster.state, &caller, None, &request, cluster.now)?;
        changes.extend(admission::record_write(&cluster.state, &caller, &request, &changes));
        Ok(changes)
    })?;
    ensure!(!changes.is_empty(), "the update changes nothing");
    Ok(())
}

/// Decodes and applies one task's report, while readers hold the earlier state.
fn apply_entry(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    let task = running_task(cluster, first_service(cluster)?)?;
    let changes = vec![report(task, Observed::Failed)?];
    let entry = store::encode_proposal(&Proposal { changes, proposed_at: cluster.now });
    let mut state = cluster.state.clone();
    meter.sample("apply-entry", || -> Result<_> {
        Ok(state.apply(state.applied_index() + 1, &store::decode_proposal(&entry)?)?)
    })?;
    ensure!(state.task(task.id).is_some_and(|task| task.observed == Observed::Failed), "the task still runs");
    Ok(())
}

/// Finds out what the nodes have to be told about a task's failure, and about an update.
fn dispatch(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    let service = first_service(cluster)?;
    let mut failed = cluster.clone();
    failed.commit(vec![report(running_task(cluster, service)?, Observed::Failed)?])?;
    let mut updated = cluster.clone();
    updated.submit(&image_update(service))?;
    updated.settle_with(&mut ControlLoop::default())?;

    for (operation, changed) in [("dispatch-report", failed), ("dispatch-update", updated)] {
        let before = &cluster.state;
        let after = &changed.state;
        let (deltas, affected) = meter.sample(operation, || {
            black_box(endpoints::removes_backends(before, after));
            black_box(endpoints::is_published(after));
            black_box(affected_nodes::fully_scheduled_nodes(before, after));
            (endpoints::deltas_between(before, after), affected_nodes::affected_between(before, after))
        });
        ensure!(!deltas.is_empty() && affected != AffectedNodes::All, "{operation} affects {affected:?}");
    }
    Ok(())
}

/// The passes of a leader that has placed tasks before: with nothing to do, and after one change each.
fn reconcile(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    let other = cluster.state.service_by_name("stack001_web0000").context("the second stack is missing")?;
    let mut pass_after = |operation: &'static str,
                          change: &dyn Fn(&mut Cluster) -> Result<()>|
     -> Result<Plan> {
        let mut cluster = cluster.clone();
        let mut control_loop = ControlLoop::default();
        cluster.submit(&add_replica(other))?;
        cluster.settle_with(&mut control_loop)?;
        change(&mut cluster)?;
        Ok(meter
            .sample(operation, || control_loop.reconcile(&cluster.state, &cluster.heartbeats, cluster.now)))
    };
    let service = first_service(cluster)?;

    let idle = pass_after("reconcile-idle", &|_| Ok(()))?;
    ensure!(idle.changes.is_empty(), "a cluster at rest has changes");

    let updated =
        pass_after("reconcile-update", &|cluster| cluster.submit(&image_update(service)).map(drop))?;
    ensure!(!updated.changes.is_empty(), "the update does not begin");

    for (operation, service) in
        [("reconcile-report", service), ("reconcile-data-report", first_database(cluster)?)]
    {
        let task = running_task(cluster, service)?;
        let replaced =
            pass_after(operation, &|cluster| cluster.commit(vec![report(task, Observed::Failed)?]))?;
        let is_replaced = replaced.changes.iter().any(|change| matches!(change, Change::CreateTask(_)));
        ensure!(is_replaced, "the failed task of {} is not replaced", service.spec.name);
    }

    let scaled = pass_after("place-task", &|cluster| cluster.submit(&add_replica(service)).map(drop))?;
    check_one_placement(&scaled)
}

/// The pass that replaces a failed task, while a tenth as many tasks as there are running fit on no node.
pub fn sample_among_unschedulable(cluster: &Cluster, samples: usize, meter: &mut Meter) -> Result<()> {
    let mut cluster = cluster.clone();
    let plain = cluster.state.service_by_name("stack000_web0001").context("the second service is missing")?;
    let mut spec = ServiceSpec { endpoint: Default::default(), ..plain.spec.clone() };
    Arc::make_mut(&mut spec.task).networks.clear();
    Arc::make_mut(&mut spec.task).placement.constraints = vec!["node.labels.disk==ssd".parse()?];
    for number in 0..cluster.services / STACKS {
        spec.name = format!("waiting{number:04}");
        cluster.submit(&Request::CreateService { spec: spec.clone(), networks: Vec::new() })?;
    }
    let mut control_loop = ControlLoop::default();
    cluster.settle_with(&mut control_loop)?;
    let waiting = cluster.state.tasks().filter(|task| task.observed == Observed::Pending).count();
    ensure!(waiting == cluster.services / STACKS * REPLICAS, "{waiting} tasks wait for a node");

    let tasks = cluster.state.tasks_of(first_service(&cluster)?.id);
    let tasks: Vec<_> = tasks.filter(|task| task.is_live()).cloned().collect();
    for task in tasks.iter().take(samples) {
        cluster.commit(vec![report(task, Observed::Failed)?])?;
        let plan = meter.sample("reconcile-unschedulable", || {
            control_loop.reconcile(&cluster.state, &cluster.heartbeats, cluster.now)
        });
        check_one_placement(&plan)?;
        cluster.commit(plan.changes)?;
        cluster.settle_with(&mut control_loop)?;
    }
    Ok(())
}

pub(super) fn check_one_placement(plan: &Plan) -> Result<()> {
    let placed = plan.changes.iter().filter(|change| matches!(change, Change::Assign { .. })).count();
    ensure!(placed == 1, "{placed} tasks were placed");
    Ok(())
}

pub(super) fn add_replica(service: &Service) -> Request {
    let mut spec = service.spec.clone();
    spec.mode = Mode::Replicated { replicas: REPLICAS as u32 + 1 };
    Request::UpdateService { service: service.id.to_string(), version: None, spec, networks: Vec::new() }
}

pub(super) fn first_service(cluster: &Cluster) -> Result<&Service> {
    let service =
        cluster.state.service_by_name("stack000_web0000").context("the first service is missing")?;
    Ok(service)
}

fn first_database(cluster: &Cluster) -> Result<&Service> {
    let service = cluster.state.service_by_name("stack000_db").context("the first database is missing")?;
    Ok(service)
}

fn running_task<'a>(cluster: &'a Cluster, service: &Service) -> Result<&'a Task> {
    let task = cluster.state.tasks_of(service.id).find(|task| task.is_live()).context("no task runs")?;
    Ok(task)
}

fn image_update(service: &Service) -> Request {
    let mut spec = service.spec.clone();
    Arc::make_mut(&mut spec.task).containers[0].image = "app:2".into();
    Request::UpdateService { service: service.id.to_string(), version: None, spec, networks: Vec::new() }
}
