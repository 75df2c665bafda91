//! `rswarm network can web db:5432`

use crate::{Context, SilentExit};
use anyhow::{Context as _, Result};
use rswarm_client::{decode_all, decode_one};
use rswarm_control::NetworkId;
use rswarm_control::model::{Network, PortMode, Protocol, Service};
use rswarm_control::rules::policy::{self, PolicyDecision, Reachability};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::str::FromStr;

/// Check whether one service may connect to another, and show the rule that applies
///
/// Exits with 0 if the connection is allowed, and 1 if it is not.
#[derive(Debug, clap::Args)]
pub struct Can {
    /// Source service
    #[arg(value_name = "SERVICE")]
    from: String,
    /// Destination service and port
    #[arg(value_name = "SERVICE:PORT[/PROTOCOL]")]
    to: ServicePort,
}

/// A service and a port of its containers: `db:5432`, `dns:53/udp`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ServicePort {
    service: String,
    port: u16,
    protocol: Protocol,
}

impl FromStr for ServicePort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("invalid destination `{text}`: expected SERVICE:PORT or SERVICE:PORT/udp");
        // The same syntax as an allow list entry, but the port is required.
        let rswarm_control::model::Allow { from: service, port, tasks } =
            text.parse().map_err(|_| invalid())?;
        let (port, protocol) = port.filter(|_| tasks.is_none()).ok_or_else(invalid)?;
        Ok(Self { service, port, protocol })
    }
}

impl Can {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let mut find = async |name: &str| -> Result<Service> {
            let mut services = client.services(&[name.to_owned()]).await?.services;
            Ok(decode_one(services.pop().context("no service was found")?)?)
        };
        let from = find(&self.from).await?;
        let to = find(&self.to.service).await?;
        let networks: Vec<Network> = decode_all(client.networks(&[]).await?)?;
        let networks: BTreeMap<NetworkId, Network> =
            networks.into_iter().map(|network| (network.id, network)).collect();
        let port = self.to.port;
        let protocol = self.to.protocol;
        let paths = policy::compute_reachability(&from, &to, port, protocol, |id| networks.get(&id));
        let text = render(&from, &to, port, protocol, &paths, &networks)?;
        cx.print(&text)?;
        cx.out.flush()?;
        if paths.is_allowed() { Ok(()) } else { Err(SilentExit(1).into()) }
    }
}

/// Renders the verdict for the network on which the service's name resolves, the verdicts for other networks, and
/// ways to allow the connection.
fn render(
    from: &Service,
    to: &Service,
    port: u16,
    protocol: Protocol,
    paths: &Reachability,
    networks: &BTreeMap<NetworkId, Network>,
) -> Result<String> {
    let source = &from.spec.name;
    let target = &to.spec.name;
    let name =
        |id: &NetworkId| networks.get(id).map_or_else(|| id.to_string(), |network| network.name.clone());
    let mut text = String::new();
    if to.spec.task.uses_host_network() {
        writeln!(
            text,
            "no: {target} uses the host network and has no DNS name; connect to one of its nodes"
        )?;
        return Ok(text);
    }
    if from.spec.task.uses_host_network() {
        writeln!(text, "no: {source} uses the host network, where cluster DNS names do not resolve")?;
    } else if paths.networks.is_empty() {
        writeln!(text, "no: {source} and {target} have no network in common")?;
        let joined = to.spec.task.networks.first().map(name).unwrap_or_default();
        writeln!(text, "    rswarm service update --network-add {joined} {source}")?;
    }
    for (at, (id, verdict)) in paths.networks.iter().enumerate() {
        let network = name(id);
        let yes_or_no = if verdict.is_allowed() { "yes" } else { "no" };
        let reason = match verdict {
            PolicyDecision::Open => {
                format!("network {network} is not isolated, and {target} accepts all connections on it")
            }
            PolicyDecision::Allowed(entry) => format!("on network {network}, {target} allows {entry}"),
            PolicyDecision::Denied { isolated } => {
                let allowed: Vec<String> = to.spec.endpoint.allow.iter().map(ToString::to_string).collect();
                let allowed = if allowed.is_empty() { "nobody".to_owned() } else { allowed.join(", ") };
                let network = if *isolated {
                    format!("network {network} is isolated, and")
                } else {
                    format!("on network {network},")
                };
                format!("{network} {target} allows {allowed}, not {source} to port {port}/{protocol}")
            }
        };
        match at {
            0 => writeln!(text, "{yes_or_no}: {reason}")?,
            _ => writeln!(text, "    by IP address, {yes_or_no}: {reason}")?,
        }
        if at == 0 && !verdict.is_allowed() {
            writeln!(text, "    rswarm service update --allow-from-add {source}:{port}/{protocol} {target}")?;
        }
    }
    for (published, mode) in &paths.published_ports {
        let nodes = match mode {
            PortMode::Ingress => "every node",
            PortMode::Host => "the nodes that run its tasks",
        };
        writeln!(text, "    published to all clients on port {published}/{protocol} of {nodes}")?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;

    #[test]
    fn the_output_names_the_matching_or_missing_rule() {
        let mut networks = BTreeMap::new();
        for (id, name, isolated) in [(1, "open", false), (2, "shut", true)] {
            let network =
                Network { id: NetworkId(id), name: name.into(), isolated, ..samples::sample_network() };
            networks.insert(network.id, network);
        }
        let service = |name: &str, joined: &[u64], allow: &[&str]| {
            let mut service = samples::sample_service(name);
            std::sync::Arc::make_mut(&mut service.spec.task).networks =
                joined.iter().map(|id| NetworkId(*id)).collect();
            service.spec.endpoint.allow = allow.iter().map(|text| text.parse().expect("an entry")).collect();
            service
        };
        let web = service("web", &[2, 1], &[]);
        let far = service("far", &[7], &[]);
        let db = service("db", &[1, 2], &["web:5432", "cache"]);
        let explain = |from: &Service, to: &Service, port, protocol| {
            let paths = policy::compute_reachability(from, to, port, protocol, |id| networks.get(&id));
            render(from, to, port, protocol, &paths, &networks).expect("it renders")
        };
        let mut text = explain(&web, &db, 5432, Protocol::Tcp);
        text += &explain(&web, &db, 80, Protocol::Tcp);
        text += &explain(&db, &web, 53, Protocol::Udp);
        text += &explain(&web, &service("mute", &[2], &[]), 53, Protocol::Udp);
        text += &explain(&far, &db, 1, Protocol::Tcp);
        let mut agent = service("agent", &[], &[]);
        std::sync::Arc::make_mut(&mut agent.spec.task).set_host_network(true);
        text += &explain(&web, &agent, 80, Protocol::Tcp);
        text += &explain(&agent, &db, 80, Protocol::Tcp);
        expect![[r#"
            yes: on network shut, db allows web:5432/tcp
                by IP address, yes: on network open, db allows web:5432/tcp
            no: network shut is isolated, and db allows web:5432/tcp, cache, not web to port 80/tcp
                rswarm service update --allow-from-add web:80/tcp db
                by IP address, no: on network open, db allows web:5432/tcp, cache, not web to port 80/tcp
                published to all clients on port 8080/tcp of every node
            yes: network open is not isolated, and web accepts all connections on it
                by IP address, no: network shut is isolated, and web allows nobody, not db to port 53/udp
            no: network shut is isolated, and mute allows nobody, not web to port 53/udp
                rswarm service update --allow-from-add web:53/udp mute
            no: far and db have no network in common
                rswarm service update --network-add open far
            no: agent uses the host network and has no DNS name; connect to one of its nodes
            no: agent uses the host network, where cluster DNS names do not resolve
                published to all clients on port 8080/tcp of every node
        "#]]
        .assert_eq(&text);
    }

    #[test]
    fn a_target_has_a_port() {
        let target = |port, protocol| Ok(ServicePort { service: "db".into(), port, protocol });
        assert_eq!("db:80".parse(), target(80, Protocol::Tcp));
        assert_eq!("db:53/udp".parse(), target(53, Protocol::Udp));
        assert!("db".parse::<ServicePort>().is_err() && "db:x".parse::<ServicePort>().is_err());
    }
}
