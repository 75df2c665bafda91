//! The address pool options of `init` and `update`.

use crate::pb;
use rswarm_control::model::Subnet;

/// The address pools, with Docker's option names.
#[derive(Debug, clap::Args)]
pub struct PoolOptions {
    /// Address pool from which network subnets are allocated (repeatable)
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    default_addr_pool: Vec<Subnet>,
    /// Prefix length of the subnets allocated from the pools (24 in a new cluster)
    #[arg(long, value_name = "BITS", value_parser = clap::value_parser!(u32).range(8..=29))]
    default_addr_pool_mask_length: Option<u32>,
}

impl PoolOptions {
    /// The requested address pools; `None` if no option was given.
    pub fn request(&self) -> Option<pb::AddressPools> {
        let pools: Vec<String> = self.default_addr_pool.iter().map(ToString::to_string).collect();
        let prefix = self.default_addr_pool_mask_length;
        (!pools.is_empty() || prefix.is_some())
            .then(|| pb::AddressPools { pools, prefix: prefix.unwrap_or(0) })
    }
}
