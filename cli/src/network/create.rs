//! `rswarm network create backend`

use crate::{Answered, Context, Failure, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::Subnet;
use rswarm_formats::short;
use std::io::Write as _;
use std::net::Ipv4Addr;

/// Create a network that spans the nodes
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name of the network
    name: String,
    /// Network driver; `overlay` is the only one
    #[arg(short, long, default_value = "overlay")]
    driver: String,
    /// Subnet of its addresses; by default the next free block of the cluster's pool
    #[arg(long, value_name = "CIDR")]
    subnet: Option<Subnet>,
    /// Address of the containers' router; by default the first of the subnet
    #[arg(long, value_name = "IP", requires = "subnet")]
    gateway: Option<Ipv4Addr>,
    /// Let containers outside of services join, with `rswarm run --network`
    #[arg(long)]
    attachable: bool,
    /// Cut containers off from other networks and the internet
    #[arg(long)]
    internal: bool,
    /// Let containers connect only to services that allow it, with `service create --allow-from`
    #[arg(long)]
    isolated: bool,
    /// Largest packet a container may send, in bytes
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(576..=65535))]
    mtu: Option<u32>,
    /// Set a label
    #[arg(long = "label", value_name = "KEY[=VALUE]", value_parser = short::label)]
    labels: Vec<(String, String)>,
}

impl Create {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.driver != "overlay" {
            let failure = Failure::usage(format!("there is no network driver `{}`", self.driver));
            return Err(failure.help("the one there is, overlay, is the default").into());
        }
        let request = pb::CreateNetworkRequest {
            name: self.name.clone(),
            labels: self.labels.into_iter().collect(),
            subnet: self.subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
            gateway: self.gateway.map(|gateway| gateway.to_string()).unwrap_or_default(),
            attachable: self.attachable,
            internal: self.internal,
            isolated: self.isolated,
            mtu: self.mtu.unwrap_or(0),
            prefix: 0,
            ip_range: String::new(),
        };
        let created = cx.client().await?.control.create_network(request).await.answered();
        let created = created.with_context(|| format!("cannot create the network `{}`", self.name))?;
        writeln!(cx.out, "{}", created.id)?;
        Ok(())
    }
}
