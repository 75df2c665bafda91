//! `rswarm http`: routing of HTTP requests to services.

pub mod ca;
pub mod enable;
pub mod import;
pub mod ls;
mod nodes;
pub mod renew;
mod settings;
pub mod stats;
pub mod update;
pub mod why;

use crate::{IntoMessage, pb};
use anyhow::Result;
use rswarm_client::{Client, decode_all};
use rswarm_control::model::{Protocol, Service};
use rswarm_control::rules::http::GATEWAY_PORTS;

group! {
    /// Manage HTTP routes and their certificates
    HttpCommand {
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Why(why::Why),
        Enable(enable::Enable),
        Disable(enable::Disable),
        Renew(renew::Renew),
        Ca(ca::Ca),
        Import(import::Import),
        Update(update::Update),
        Stats(stats::Stats),
    }
}

/// Fetches the cluster object, which holds the cluster's settings.
async fn fetch_cluster(client: &mut Client) -> Result<pb::GetClusterResponse> {
    let cluster = client.control.get_cluster(pb::GetClusterRequest {}).await;
    Ok(cluster.into_message()?)
}

async fn services(client: &mut Client) -> Result<Vec<Service>> {
    Ok(decode_all(client.services(&[]).await?.services)?)
}

/// Warnings about services that publish an HTTP port themselves.
fn port_conflict_warnings(services: &[Service]) -> Vec<String> {
    let mut warnings = Vec::new();
    for service in services {
        let ports = service.endpoint.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        for port in ports.filter(|port| GATEWAY_PORTS.contains(&port.published)) {
            let name = &service.spec.name;
            let port = port.published;
            warnings
                .push(format!("service {name} publishes port {port}, so no routes are served on that port"));
        }
    }
    warnings
}
