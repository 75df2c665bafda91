//! A start-first update in a full cluster, where another service would take whatever its old tasks free.

use crate::cluster::{Cluster, WORKER_MEMORY_BYTES};
use crate::meter::Meter;
use anyhow::{Context, Result, ensure};
use rswarm_control::ControlLoop;
use rswarm_control::admission::Request;
use rswarm_control::model::{ContainerSpec, ServiceSpec, UpdateOrder};
use std::sync::Arc;

const TASKS_PER_WORKER: usize = 4;

/// Samples the pass which finds that stopping no old task would help.
pub fn sample(workers: usize, samples: usize, meter: &mut Meter) -> Result<()> {
    let mut cluster = Cluster::empty(0, workers)?;
    for name in ["web", "competitor"] {
        let spec = filling(name, "app:1", workers);
        cluster.submit(&Request::CreateService { spec, networks: Vec::new() })?;
        cluster.run_until_rest()?;
    }
    let web = cluster.state.service_by_name("web").context("the service is missing")?.id;
    let spec = filling("web", "app:2", workers);
    cluster.submit(&Request::UpdateService {
        service: web.to_string(),
        version: None,
        spec,
        networks: Vec::new(),
    })?;
    let mut control_loop = ControlLoop::default();
    cluster.settle_with(&mut control_loop)?;

    let waiting = cluster.state.tasks_of(web).filter(|task| task.is_live() && task.node.is_none()).count();
    ensure!(waiting == workers * TASKS_PER_WORKER, "{waiting} new tasks wait for a node");
    ensure!(cluster.state.tasks_of(web).all(|task| task.is_wanted()), "an old task was stopped in vain");
    for _ in 0..samples {
        let plan = meter.sample("reconcile-contested", || {
            control_loop.reconcile(&cluster.state, &cluster.heartbeats, cluster.now)
        });
        ensure!(plan.changes.is_empty(), "the blocked update has changes");
    }
    Ok(())
}

/// A service that reserves the memory of all workers, and replaces all its tasks at once.
fn filling(name: &str, image: &str, workers: usize) -> ServiceSpec {
    let replicas = (workers * TASKS_PER_WORKER) as u32;
    let mut spec = ServiceSpec::new(name, replicas, ContainerSpec::new(image));
    spec.update.order = UpdateOrder::StartFirst;
    spec.update.parallelism = 0;
    let task = Arc::make_mut(&mut spec.task);
    task.resources.reservations.memory_bytes = WORKER_MEMORY_BYTES / TASKS_PER_WORKER as u64;
    spec
}
