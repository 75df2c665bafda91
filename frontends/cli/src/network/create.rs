//! `rswarm network create backend`

use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::Subnet;
use rswarm_formats::short;
use std::io::Write as _;
use std::net::Ipv4Addr;

/// Create an overlay network
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name of the network
    name: String,
    /// Network driver (only `overlay` is supported)
    #[arg(short, long, default_value = "overlay")]
    driver: String,
    /// Subnet (default: the next free block in the cluster's address pool)
    #[arg(long, value_name = "CIDR")]
    subnet: Option<Subnet>,
    /// Gateway address (default: the first address of the subnet)
    #[arg(long, value_name = "IP", requires = "subnet")]
    gateway: Option<Ipv4Addr>,
    /// Allow standalone containers to attach with `rswarm run --network`
    #[arg(long)]
    attachable: bool,
    /// Block access to other networks and the internet
    #[arg(long)]
    internal: bool,
    /// Let containers connect only to services that allow it, with `service create --allow-from`
    #[arg(long)]
    isolated: bool,
    /// Maximum packet size (MTU) in bytes
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(576..=65535))]
    mtu: Option<u32>,
    /// Set a label
    #[arg(long = "label", value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    labels: Vec<(String, String)>,
}

impl Create {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.driver != "overlay" {
            let failure = Failure::usage_error(format!("unsupported network driver `{}`", self.driver));
            return Err(failure.with_help("only the default driver, overlay, is supported").into());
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
        let created = cx.client().await?.control.create_network(request).await.into_message();
        let created = created.with_context(|| format!("cannot create the network `{}`", self.name))?;
        writeln!(cx.out, "{}", created.id)?;
        Ok(())
    }
}
