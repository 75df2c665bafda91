//! `rswarm update --placement binpack`

use crate::address_pools::PoolOptions;
use crate::{Answered, Context, Failure, pb};
use anyhow::{Context as _, Result};
use clap::ValueEnum;
use std::io::Write as _;

/// Change the settings of the cluster
#[derive(Debug, clap::Args)]
pub struct Update {
    /// Choice between equally good nodes, for services that have no setting of their own
    #[arg(long, value_enum)]
    placement: Option<FillingArg>,
    /// Ended tasks that are kept for each slot
    #[arg(long, value_name = "N")]
    task_history_limit: Option<u32>,
    /// A minute after a node has come back, move tasks to the nodes where they would be placed then: one at a
    /// time, as `rswarm service rebalance` does. Off by default
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    rebalance_on_return: Option<bool>,
    #[command(flatten)]
    pools: PoolOptions,
}

/// The choice between equally good nodes, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FillingArg {
    /// The node with the fewest tasks first
    Spread,
    /// The node with the most reservations first
    Binpack,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let address_pools = self.pools.request();
        if address_pools.is_none()
            && self.placement.is_none()
            && self.task_history_limit.is_none()
            && self.rebalance_on_return.is_none()
        {
            let failure = Failure::failed("nothing to change");
            return Err(failure.help("`rswarm update --help` shows what can be changed").into());
        }
        let placement = self.placement.map(|filling| match filling {
            FillingArg::Spread => pb::Filling::Spread.into(),
            FillingArg::Binpack => pb::Filling::BinPack.into(),
        });
        let (task_history_limit, rebalance_on_return) = (self.task_history_limit, self.rebalance_on_return);
        let request = pb::UpdateClusterRequest {
            placement,
            task_history_limit,
            rebalance_on_return,
            address_pools,
            ..Default::default()
        };
        let mut client = cx.client().await?;
        let updated = client.control.update_cluster(request).await;
        cx.warn(&updated.answered().context("cannot update the cluster")?.warnings)?;
        writeln!(cx.out, "Cluster updated.")?;
        Ok(())
    }
}
