//! The operations. Each checks its result, so that one which fails early cannot pass as cheap.

mod changes;
mod contested;
mod control;
mod gateway;
mod lists;

pub use changes::OPERATIONS as CONSTANT_OPERATIONS;

use crate::cluster::Cluster;
use crate::meter::Meter;
use anyhow::{Context, Result};

/// How often each operation runs.
const SAMPLES: usize = 4;
const SERVICES_PER_WORKER: usize = 10;
/// The workers at both sizes, for the operations whose cost must not depend on the other objects.
const FIXED_WORKERS: usize = 100;

/// Samples all operations in a cluster with this many services.
pub fn run_all(services: usize, meter: &mut Meter) -> Result<()> {
    let cluster = Cluster::with_large_stacks(services, services / SERVICES_PER_WORKER)
        .context("cannot create the cluster of large stacks")?;
    let applications = Cluster::with_applications(services, FIXED_WORKERS)
        .context("cannot create the cluster of applications")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for _ in 0..SAMPLES {
        changes::sample(&applications, meter)?;
        control::sample(&cluster, meter)?;
        lists::sample_grpc(&cluster, meter)?;
    }
    changes::sample_among_unschedulable(&applications, SAMPLES, meter).context("reconcile-unschedulable")?;
    contested::sample(services / SERVICES_PER_WORKER, SAMPLES, meter).context("reconcile-contested")?;
    lists::sample_http(&cluster, &runtime, meter)?;
    gateway::sample(services, &runtime, meter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Table;
    use std::collections::BTreeSet;

    #[test]
    fn the_operations_succeed_and_are_those_of_the_baseline() {
        let mut meter = Meter::default();
        run_all(20, &mut meter).expect("all operations succeed");

        let sampled: BTreeSet<&str> = meter.samples().iter().map(|sample| sample.operation).collect();
        let baseline: Table = include_str!("../../baseline.txt").parse().expect("a table");
        assert_eq!(sampled, baseline.0.keys().map(String::as_str).collect());
    }
}
