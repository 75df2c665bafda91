//! `rswarm compose port web 80`

use super::running;
use crate::parser::one_of;
use crate::service::update::find;
use crate::{Client, Context, Failure};
use anyhow::Result;
use rswarm_control::model::Protocol;
use std::net::{Ipv4Addr, SocketAddr};

/// Print the address at which a service's port is published
#[derive(Debug, clap::Args)]
pub struct ComposePort {
    /// Slot of the task [default: the first running task]
    #[arg(long, value_name = "SLOT")]
    index: Option<u32>,
    /// Protocol of the port
    #[arg(long, default_value = "tcp", value_parser = one_of(Protocol::ALL, Protocol::word))]
    protocol: Protocol,
    /// Service
    service: String,
    /// Port in the container
    port: u16,
}

impl ComposePort {
    pub async fn run(self, cx: &mut Context, client: &mut Client, project: &str) -> Result<()> {
        let tasks = running::replicas(client, project, &self.service, self.index).await?;
        let service = find(client, &tasks[0].service_name).await?;
        let ports = &service.endpoint.ports;

        let Some(port) = ports.iter().find(|port| port.target == self.port && port.protocol == self.protocol)
        else {
            let targets: Vec<String> =
                ports.iter().map(|port| format!("{}/{}", port.target, port.protocol)).collect();
            let help = if targets.is_empty() {
                "add it to the service's `ports`".to_owned()
            } else {
                format!("it publishes {}", targets.join(", "))
            };
            let message = format!("`{}` does not publish port {}/{}", self.service, self.port, self.protocol);
            return Err(Failure::general(message).with_help(help).into());
        };

        let address = port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        cx.print(&format!("{}\n", SocketAddr::new(address, port.published)))
    }
}
