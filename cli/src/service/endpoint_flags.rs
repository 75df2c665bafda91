//! Options for connections to a service.

use super::removals::absent;
use crate::Failure;
use clap::ValueEnum;
use rswarm_client::{Client, checked};
use rswarm_control::host_network::NO_ALIASES;
use rswarm_control::model::{
    EndpointMode, EndpointSpec, HOST_NETWORK, Network, PortSpec, ServiceSpec, TaskSpec,
};
use rswarm_formats::short::{port, port_range};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Options of both `create` and `update`. An absent option changes nothing.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct EndpointOptions {
    /// Endpoint mode: a virtual IP, or DNS round robin over the tasks [default: vip]
    #[arg(long, value_enum)]
    endpoint_mode: Option<EndpointArg>,
    /// Send each client's connections, including those to published ports, to the same task while it is available
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    client_affinity: Option<bool>,
}

/// The addresses behind a service's name, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum EndpointArg {
    /// One virtual IP
    Vip,
    /// DNS round robin over the task addresses
    Dnsrr,
}

impl EndpointOptions {
    pub fn apply(self, spec: &mut EndpointSpec) {
        let Self { endpoint_mode, client_affinity } = self;
        if let Some(mode) = endpoint_mode {
            spec.mode = match mode {
                EndpointArg::Vip => EndpointMode::Vip,
                EndpointArg::Dnsrr => EndpointMode::Dnsrr,
            };
        }
        spec.client_affinity = client_affinity.unwrap_or(spec.client_affinity);
    }
}

/// A network to join, and the service's aliases on it: `backend`, or
/// `name=backend,alias=db,alias=store`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// Name or id of the network.
    network: String,
    aliases: BTreeSet<String>,
}

impl FromStr for Join {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains('=') {
            return Ok(Self { network: text.to_owned(), aliases: BTreeSet::new() });
        }
        let (mut network, mut aliases) = (None, BTreeSet::new());
        for part in text.split(',') {
            match part.split_once('=') {
                Some(("name", value)) => network = Some(value.to_owned()),
                Some(("alias", value)) => {
                    aliases.insert(value.to_owned());
                }
                _ => return Err(format!("invalid option `{part}`: expected name= or alias=")),
            }
        }
        Ok(Self { network: network.ok_or("name= is required to specify the network")?, aliases })
    }
}

impl Join {
    /// Makes a service leave and join networks. For a network that it has already joined, only the aliases are
    /// replaced. Returns warnings about networks to leave that the service had not joined.
    pub async fn change(
        client: &mut Client,
        mut joined: Vec<Self>,
        left: &[String],
        spec: &mut ServiceSpec,
    ) -> anyhow::Result<Vec<String>> {
        let (mut left, mut unjoined) = (left.to_vec(), Vec::new());
        let names_host =
            joined.iter().map(|join| &join.network).chain(&left).any(|name| name == HOST_NETWORK);
        // A cluster network with that name takes precedence.
        if names_host && client.networks(&[]).await?.iter().all(|network| network.name != HOST_NETWORK) {
            unjoined = Self::change_host(&mut joined, &mut left, Arc::make_mut(&mut spec.task))?;
        }
        // A request without names would return all networks.
        if !left.is_empty() {
            for network in checked::<_, Network>(client.networks(&left).await?)? {
                let networks = &mut Arc::make_mut(&mut spec.task).networks;
                unjoined.extend(absent("--network-rm", &[network.name], |_| networks.contains(&network.id)));
                networks.retain(|id| *id != network.id);
                spec.endpoint.aliases.remove(&network.id);
            }
        }
        for Self { network, aliases } in joined {
            for network in checked::<_, Network>(client.networks(&[network]).await?)? {
                let networks = &mut Arc::make_mut(&mut spec.task).networks;
                if !networks.contains(&network.id) {
                    networks.push(network.id);
                }
                match aliases.is_empty() {
                    true => spec.endpoint.aliases.remove(&network.id),
                    false => spec.endpoint.aliases.insert(network.id, aliases.clone()),
                };
            }
        }
        Ok(unjoined)
    }

    /// Makes a task leave or join the host network, and removes that network from the lists. Returns a warning if
    /// the task is to leave it but had not joined it.
    fn change_host(
        joined: &mut Vec<Self>,
        left: &mut Vec<String>,
        task: &mut TaskSpec,
    ) -> Result<Vec<String>, Failure> {
        let (mut unjoined, is_host) = (Vec::new(), |join: &Self| join.network == HOST_NETWORK);
        if left.iter().any(|name| name == HOST_NETWORK) {
            unjoined = absent("--network-rm", &[HOST_NETWORK], |_| task.is_on_host());
            task.set_on_host(false);
            left.retain(|name| name != HOST_NETWORK);
        }
        if joined.iter().any(|join| is_host(join) && !join.aliases.is_empty()) {
            return Err(Failure::usage(NO_ALIASES));
        }
        if joined.iter().any(is_host) {
            task.set_on_host(true);
            joined.retain(|join| !is_host(join));
        }
        Ok(unjoined)
    }
}

/// Whether an added port replaces this port of the spec. Ports without an explicit published port are compared by
/// their target ports.
pub fn replaces(added: &PortSpec, spec: &PortSpec) -> bool {
    (added.published, added.protocol) == (spec.published, spec.protocol)
        && (added.published.is_some() || added.target == spec.target)
}

/// The ports that one option publishes: `8080:80`, or a range such as `8000-8009:80-89`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published(pub Vec<PortSpec>);

impl FromStr for Published {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        port_range(text).map(Self)
    }
}

/// A port in the container: `80` or `80/udp`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetPort(PortSpec);

impl FromStr for TargetPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        port(text).map(Self)
    }
}

impl TargetPort {
    /// Whether the option refers to this port.
    pub fn names(&self, spec: &PortSpec) -> bool {
        let Self(named) = self;
        named.target == spec.target
            && named.protocol == spec.protocol
            && (named.published.is_none() || named.published == spec.published)
    }
}

impl fmt::Display for TargetPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(named) = self;
        if let Some(published) = named.published {
            write!(f, "{published}:")?;
        }
        write!(f, "{}/{}", named.target, named.protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use rswarm_control::model::ContainerSpec;

    #[derive(Parser)]
    struct Args {
        #[command(flatten)]
        endpoint_options: EndpointOptions,
    }

    #[test]
    fn absent_options_change_nothing() {
        let mut spec = EndpointSpec::default();
        let mut change = |words: &[&str]| {
            let words = ["x"].iter().chain(words);
            Args::try_parse_from(words).expect("it parses").endpoint_options.apply(&mut spec);
            (spec.mode, spec.client_affinity)
        };
        use EndpointMode::{Dnsrr, Vip};
        assert_eq!(change(&["--endpoint-mode", "dnsrr"]), (Dnsrr, false));
        assert_eq!(change(&["--client-affinity"]), (Dnsrr, true));
        assert_eq!(change(&["--endpoint-mode=vip"]), (Vip, true));
        assert_eq!(change(&[]), (Vip, true));
        assert_eq!(change(&["--client-affinity=false"]), (Vip, false));
        assert!(Args::try_parse_from(["x", "--endpoint-mode", "anycast"]).is_err());
    }

    #[test]
    fn the_nodes_own_network_is_joined_and_left_like_others() {
        let mut task = TaskSpec { containers: vec![ContainerSpec::new("i")], ..TaskSpec::default() };
        let mut change = |joined: &[&str], left: &[&str]| {
            let joined: Result<Vec<Join>, String> = joined.iter().map(|text| text.parse()).collect();
            let mut joined = joined?;
            let mut left: Vec<String> = left.iter().map(ToString::to_string).collect();
            let unjoined = Join::change_host(&mut joined, &mut left, &mut task);
            let unjoined = unjoined.map_err(|failure| failure.to_string())?;
            Ok::<_, String>((task.is_on_host(), joined.len() + left.len(), unjoined.len()))
        };
        assert_eq!(change(&["host", "back"], &["default"]), Ok((true, 2, 0)), "the others are left to do");
        assert_eq!(change(&["back"], &["host"]), Ok((false, 1, 0)));
        assert_eq!(change(&[], &["host"]), Ok((false, 0, 1)), "it had not joined");
        assert_eq!(change(&["name=host,alias=db"], &[]), Err(NO_ALIASES.to_owned()));
    }

    #[test]
    fn a_network_is_joined_under_other_names_too() {
        let join = |network: &str, aliases: &[&str]| Join {
            network: network.into(),
            aliases: aliases.iter().map(ToString::to_string).collect(),
        };
        assert_eq!("back".parse(), Ok(join("back", &[])));
        assert_eq!("name=back".parse(), Ok(join("back", &[])));
        assert_eq!("alias=db,name=back,alias=store".parse(), Ok(join("back", &["db", "store"])));
        for (text, why) in
            [("alias=db", "name= is required"), ("name=back,ip=10.0.0.9", "invalid option `ip=10.0.0.9`")]
        {
            let error = text.parse::<Join>().expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
