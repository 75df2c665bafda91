//! The decisions of a manager that concern a whole stack, or the whole cluster.

use super::changes::{add_replica, check_one_placement, first_service};
use crate::cluster::{Cluster, STACKS};
use crate::meter::Meter;
use crate::stacks::{self, REPLICAS};
use anyhow::{Context, Result, ensure};
use rswarm_control::ControlLoop;
use rswarm_control::admission::Request;
use rswarm_control::report::{dry_run, problems};

/// Takes one sample of each operation.
pub fn sample(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    plan_stack(cluster, meter).context("plan-stack")?;
    place_first_task(cluster, meter).context("place-first-task")?;
    status(cluster, meter).context("status")
}

/// The pass in which a leader places its first task, and so has to add up what all nodes run.
fn place_first_task(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    let mut cluster = cluster.clone();
    let mut control_loop = ControlLoop::default();
    cluster.settle_with(&mut control_loop)?;
    cluster.submit(&add_replica(first_service(&cluster)?))?;
    let plan = meter.sample("place-first-task", || {
        control_loop.reconcile(&cluster.state, &cluster.heartbeats, cluster.now)
    });
    check_one_placement(&plan)
}

/// The dry run of a stack, which has a tenth of the services, with a new image for one of them.
fn plan_stack(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    let yaml = stacks::plain(0, cluster.services / STACKS, "app:2");
    let request = Request::ApplySet(cluster.clone().read_stack(0, yaml)?);
    let (outcome, _) =
        meter.sample("plan-stack", || dry_run::simulate(&cluster.state, &request, cluster.now))?;
    ensure!(outcome.converges && outcome.placements.len() == REPLICAS, "the plan is not that of one service");
    Ok(())
}

/// The search for problems in the replicated state.
fn status(cluster: &Cluster, meter: &mut Meter) -> Result<()> {
    let found = meter.sample("status", || {
        let mut found = problems::route_problems(&cluster.state, &[], cluster.now);
        found.extend(problems::collect_problems(&cluster.state, cluster.now));
        found
    });
    ensure!(found.is_empty(), "the cluster has problems: {found:?}");
    Ok(())
}
