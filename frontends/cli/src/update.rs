//! `rswarm update --placement binpack`

use crate::access::settings::AccessOptions;
use crate::address_pools::PoolOptions;
use crate::autolock::AutolockOptions;
use crate::namespace::PolicyOptions;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use clap::ValueEnum;
use std::io::Write as _;

/// Update the cluster settings
#[derive(Debug, clap::Args)]
pub struct Update {
    /// Default placement strategy among equally suitable nodes
    #[arg(long, value_enum)]
    placement: Option<StrategyArg>,
    /// Number of stopped tasks to retain per slot
    #[arg(long, value_name = "N")]
    task_history_limit: Option<u32>,
    /// Rebalance tasks one at a time, like `rswarm service rebalance`, a minute after a node returns (off by default)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    rebalance_on_return: Option<bool>,
    #[command(flatten)]
    pools: PoolOptions,
    #[command(flatten)]
    autolock: AutolockOptions,
    #[command(flatten)]
    policy: PolicyOptions,
    #[command(flatten)]
    access: AccessOptions,
}

/// The placement strategy, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StrategyArg {
    /// Prefer the node with the fewest tasks
    Spread,
    /// Prefer the node with the most reservations
    Binpack,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let address_pools = self.pools.request();
        let changes_scheduling = address_pools.is_some()
            || self.placement.is_some()
            || self.task_history_limit.is_some()
            || self.rebalance_on_return.is_some();
        if !changes_scheduling && !self.policy.is_set() && !self.access.is_set() && !self.autolock.is_set() {
            let failure = Failure::general("nothing to change");
            return Err(failure.with_help("see `rswarm update --help` for the available options").into());
        }
        let placement = self.placement.map(|strategy| match strategy {
            StrategyArg::Spread => pb::PlacementStrategy::Spread.into(),
            StrategyArg::Binpack => pb::PlacementStrategy::BinPack.into(),
        });
        let task_history_limit = self.task_history_limit;
        let rebalance_on_return = self.rebalance_on_return;
        let request = pb::UpdateClusterRequest {
            placement,
            task_history_limit,
            rebalance_on_return,
            address_pools,
            ..Default::default()
        };
        if changes_scheduling {
            let mut client = cx.client().await?;
            let updated = client.control.update_cluster(request).await;
            cx.print_warnings(&updated.into_message().context("cannot update the cluster")?.warnings)?;
        }
        if self.policy.is_set() {
            self.policy.apply(cx).await?;
        }
        if self.access.is_set() {
            self.access.apply(cx).await?;
        }
        if self.autolock.is_set() {
            self.autolock.apply(cx).await?;
        }
        writeln!(cx.out, "Cluster updated.")?;
        Ok(())
    }
}
