//! Options for a service's endpoints, networks and published ports.

use super::flags::push_unique;
use super::removals::removal_warnings;
use crate::Failure;
use clap::ValueEnum;
use rswarm_client::{Client, lists};
use rswarm_control::admission::{Joined, NetworkRef, Rejection};
use rswarm_control::model::{
    DEFAULT_NAMESPACE, EndpointMode, EndpointSpec, NamedEndpoint, PortSpec, ServiceSpec, namespace_of,
    qualify,
};
use rswarm_formats::short::{port, port_range};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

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

/// The endpoint mode, as an option's value. It determines which addresses the service's name resolves to.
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

/// The options of `update` for named endpoints.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct NamedEndpointChanges {
    /// Add or replace a DNS name: web=80:8080 maps ports; also NAME=headless, NAME=cname:HOST and NAME=none
    #[arg(long, visible_alias = "endpoint", value_name = "NAME=PORTS")]
    endpoint_add: Vec<NamedEndpoint>,
    /// Remove a named endpoint
    #[arg(long, value_name = "NAME")]
    endpoint_rm: Vec<String>,
}

impl NamedEndpointChanges {
    pub fn apply(self, spec: &mut EndpointSpec) -> Result<(), Failure> {
        let Self { endpoint_add: mut added, endpoint_rm: removed } = self;
        if let Some(name) = removed.iter().find(|name| spec.find_named(name).is_none()) {
            return Err(Failure::general(format!("--endpoint-rm: the service has no endpoint named {name}")));
        }
        spec.named.retain(|it| !removed.iter().any(|name| it.name().eq_ignore_ascii_case(name)));
        for endpoint in &mut spec.named {
            if let Some(index) = added.iter().position(|it| it.name() == endpoint.name()) {
                *endpoint = added.remove(index);
            }
        }
        spec.named.extend(added);
        Ok(())
    }
}

/// A network to join, and the service's aliases on it: `backend`, or
/// `name=backend,alias=db,alias=store`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkArg(Joined);

impl FromStr for NetworkArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains('=') {
            return Ok(Self(Joined { network: text.to_owned(), ..Joined::default() }));
        }
        let mut network = None;
        let mut aliases = BTreeSet::new();
        for part in text.split(',') {
            match part.split_once('=') {
                Some(("name", value)) => network = Some(value.to_owned()),
                Some(("alias", value)) => {
                    aliases.insert(value.to_owned());
                }
                _ => return Err(format!("invalid option `{part}`: expected name= or alias=")),
            }
        }
        let network = network.ok_or("name= is required to specify the network")?;
        Ok(Self(Joined { network, aliases, address: None }))
    }
}

impl NetworkArg {
    /// The deduplicated network names, for the leader to resolve. `None` if any network has aliases, because a request
    /// with aliases must use network IDs.
    pub fn network_names(joined: &[Self]) -> Option<Vec<String>> {
        let mut names = Vec::new();
        joined.iter().for_each(|Self(joined)| push_unique(&mut names, joined.network.clone()));
        joined.iter().all(|Self(joined)| joined.aliases.is_empty()).then_some(names)
    }

    /// Disconnects a service from networks and connects it to others. If it is already connected to a network, only its
    /// aliases are replaced. Returns a warning for each network to remove that the service was not connected to.
    pub async fn update_networks(
        client: &mut Client,
        joined: &[Self],
        removed: &[String],
        spec: &mut ServiceSpec,
    ) -> Result<Vec<String>, Failure> {
        if joined.is_empty() && removed.is_empty() {
            return Ok(Vec::new());
        }
        let networks = lists::networks(client).await?;
        let namespace = namespace_of(&spec.name).to_owned();
        Self::apply(joined, removed, spec, |name| match namespace.as_str() {
            DEFAULT_NAMESPACE => NetworkRef::find(networks.values(), name),
            namespace => NetworkRef::find(networks.values(), &qualify(namespace, name)),
        })
    }

    fn apply(
        joined: &[Self],
        removed: &[String],
        spec: &mut ServiceSpec,
        find: impl Fn(&str) -> Result<NetworkRef, Rejection>,
    ) -> Result<Vec<String>, Failure> {
        let find = |name: &str| find(name).map_err(|rejection| Failure::general(rejection.to_string()));
        let mut warnings = Vec::new();
        for name in removed {
            let network = find(name)?;
            warnings.extend(removal_warnings("--network-rm", &[name], |_| network.is_attached(spec)));
            network.detach(spec);
        }
        let mut seen = BTreeSet::new();
        for Self(joined) in joined {
            let network = find(&joined.network)?;
            network.check_aliases(joined).map_err(|rejection| Failure::usage_error(rejection.to_string()))?;
            if let Some(id) = network.id().filter(|id| seen.insert(*id)) {
                spec.endpoint.aliases.remove(&id);
            }
            network.attach(spec, joined);
        }
        Ok(warnings)
    }
}

/// Whether an added port replaces this port of the spec. Ports without an explicit published port are compared by
/// their target ports.
pub fn replaces_port(added: &PortSpec, spec: &PortSpec) -> bool {
    (added.published, added.protocol) == (spec.published, spec.protocol)
        && (added.published.is_some() || added.target == spec.target)
}

/// The ports that one option publishes: `8080:80`, or a range such as `8000-8009:80-89`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedPorts(pub Vec<PortSpec>);

impl FromStr for PublishedPorts {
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
    pub fn matches_port(&self, spec: &PortSpec) -> bool {
        let Self(selector) = self;
        selector.target == spec.target
            && selector.protocol == spec.protocol
            && (selector.published.is_none() || selector.published == spec.published)
    }
}

impl fmt::Display for TargetPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(selector) = self;
        if let Some(published) = selector.published {
            write!(f, "{published}:")?;
        }
        write!(f, "{}/{}", selector.target, selector.protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use rswarm_control::NetworkId;
    use rswarm_control::model::ContainerSpec;

    #[derive(Parser)]
    struct Args {
        #[command(flatten)]
        endpoint_options: EndpointOptions,
    }

    #[test]
    fn absent_options_change_nothing() {
        let mut spec = EndpointSpec::default();
        let mut change = |argv: &[&str]| {
            let argv = ["x"].iter().chain(argv);
            Args::try_parse_from(argv).expect("it parses").endpoint_options.apply(&mut spec);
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
    fn networks_are_joined_and_left() {
        const BACK: NetworkId = NetworkId(1);
        let mut spec = ServiceSpec::new("web", 1, ContainerSpec::new("i"));
        let mut change = |joined: &[&str], left: &[&str]| {
            let left: Vec<String> = left.iter().map(ToString::to_string).collect();
            let find =
                |name: &str| Ok(if name == "host" { NetworkRef::Host } else { NetworkRef::Overlay(BACK) });
            let warnings = NetworkArg::apply(&joins(joined), &left, &mut spec, find)
                .map_err(|failure| failure.exit_status)?;
            let aliases: Vec<&str> = spec.endpoint.aliases.values().flatten().map(String::as_str).collect();
            Ok((spec.task.uses_host_network(), spec.task.networks.len(), aliases.join(","), warnings.len()))
        };
        assert_eq!(change(&["name=back,alias=db"], &[]), Ok((false, 1, "db".into(), 0)));
        assert_eq!(change(&["name=back,alias=store"], &[]), Ok((false, 1, "store".into(), 0)));
        assert_eq!(change(&["name=back,alias=x", "name=back,alias=y"], &[]), Ok((false, 1, "x,y".into(), 0)));
        assert_eq!(change(&["host"], &["back"]), Ok((true, 0, String::new(), 0)));
        assert_eq!(change(&["back"], &["host"]), Ok((false, 1, String::new(), 0)));
        assert_eq!(change(&[], &["host"]), Ok((false, 1, String::new(), 1)), "it had not joined");
        assert_eq!(change(&["name=host,alias=db"], &[]), Err(crate::failure::ExitStatus::Usage));
    }

    #[test]
    fn the_leader_resolves_networks_without_aliases() {
        assert_eq!(
            NetworkArg::network_names(&joins(&["back", "host", "name=back"])),
            Some(vec!["back".into(), "host".into()])
        );
        assert_eq!(NetworkArg::network_names(&joins(&["front", "name=back,alias=db"])), None);
    }

    fn joins(options: &[&str]) -> Vec<NetworkArg> {
        options.iter().map(|option| option.parse().expect("a valid option")).collect()
    }

    #[test]
    fn a_network_can_be_attached_with_aliases() {
        let join = |network: &str, aliases: &[&str]| {
            let aliases = aliases.iter().map(ToString::to_string).collect();
            NetworkArg(Joined { network: network.into(), aliases, address: None })
        };
        assert_eq!("back".parse(), Ok(join("back", &[])));
        assert_eq!("name=back".parse(), Ok(join("back", &[])));
        assert_eq!("alias=db,name=back,alias=store".parse(), Ok(join("back", &["db", "store"])));
        for (text, why) in
            [("alias=db", "name= is required"), ("name=back,ip=10.0.0.9", "invalid option `ip=10.0.0.9`")]
        {
            let error = text.parse::<NetworkArg>().expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
