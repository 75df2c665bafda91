//! Resolves containers' DNS queries against the overlay table. The container's own names take precedence, then those of
//! its stack, then service names before task names, then its networks in order. Any other name is forwarded to the
//! host's DNS servers.
//!
//! Unqualified names resolve only in the container's own namespace. On a shared network, `web.shop` means service `web`
//! in namespace `shop`. Inside `shop`, `web.shop.svc` and `web.shop.svc.cluster.local` also work, but `web.shop` works
//! only for named endpoints, because it could shadow a public domain.

mod cname;
mod named;
mod srv;

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{A, PTR},
    },
};

pub use self::cname::CnameChain;
use crate::table::{Network, NetworkId, Table};

/// How long a response may be cached, in seconds: short enough that clients follow a rollout.
pub const TTL: u32 = 3;
/// The address of the containers' DNS server.
pub const DNS_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The name of the DNS server in Kubernetes, which proxies such as nginx have in their configurations.
const KUBERNETES_DNS_NAME: &str = "kube-dns.kube-system.svc.cluster.local";

/// The maximum UDP response size for a client without EDNS, in bytes.
const UDP_BYTES_DEFAULT: usize = 512;
/// The maximum UDP response size with EDNS, in bytes. It avoids fragmentation on any path.
const UDP_BYTES_MAX: usize = 1232;
/// The size of an A record in a response, in bytes, with its name compressed to a pointer to the question.
const RECORD_BYTES: usize = 16;

/// The transport of a query. UDP limits the size of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// One datagram.
    Udp,
    /// A length-prefixed message in a stream.
    Tcp,
}

/// How to handle a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolution {
    /// Send this message back.
    Reply(Vec<u8>),
    /// The name is not in the overlay: forward the query to the host's DNS servers.
    Forward,
    /// The name is a CNAME for a name outside of the overlay.
    FollowCname(CnameChain),
    /// The message is not a query.
    Ignore,
}

#[derive(Debug, Clone)]
struct NetworkNames {
    network: Network,
    addresses: HashMap<String, Vec<NameEntry>>,
    names: HashMap<Ipv4Addr, String>,
    /// The namespace of each virtual IP, and of each task whose service is known.
    namespaces: HashMap<Ipv4Addr, Arc<str>>,
    /// The stack of each task that belongs to a stack, by task address.
    stacks: HashMap<Ipv4Addr, Arc<str>>,
}

/// The addresses that one stack has for a name.
#[derive(Debug, Clone)]
struct NameEntry {
    owner: Owner,
    is_task_name: bool,
    addresses: Vec<Ipv4Addr>,
    cname: Option<Name>,
    /// The SRV records, if the name is a named endpoint.
    srv: Option<Arc<[srv::SrvRecord]>>,
}

/// What a name resolves to.
#[derive(Debug, PartialEq)]
enum LookupResult {
    Addresses(Vec<Ipv4Addr>),
    Cname(Name),
}

/// The namespace and stack of a service.
#[derive(Debug, Clone, PartialEq)]
struct Owner {
    namespace: Arc<str>,
    stack: Option<Arc<str>>,
}

/// The overlay table, indexed for DNS lookups.
#[derive(Debug, Clone, Default)]
pub struct NameTable {
    nets: HashMap<NetworkId, NetworkNames>,
}

impl NameTable {
    /// Builds the DNS index of the service and task names in `table`.
    pub fn new(table: &Table) -> Self {
        let mut nets: HashMap<_, _> = table
            .networks
            .iter()
            .map(|network| {
                (
                    network.id,
                    NetworkNames {
                        network: network.clone(),
                        addresses: HashMap::new(),
                        names: HashMap::new(),
                        namespaces: HashMap::new(),
                        stacks: HashMap::new(),
                    },
                )
            })
            .collect();
        let mut owners: HashMap<&str, Owner> = HashMap::new();
        let served = named::served_names(table);
        let hostnames = srv::hostnames(table);
        for service in &table.services {
            let Some(net) = nets.get_mut(&service.network) else { continue };
            let stack = Some(&*service.stack).filter(|stack| !stack.is_empty()).map(Arc::from);
            let (namespace, local) = split_namespace(&service.name);
            let owner = Owner { namespace: namespace.into(), stack };
            let entry = service.vip.map_or_else(|| service.backends.clone(), |vip| vec![vip]);
            for name in std::iter::once(local).chain(service.aliases.iter().map(String::as_str)) {
                if !service.named.keys().any(|endpoint_name| endpoint_name.eq_ignore_ascii_case(name)) {
                    net.add(name, &owner, false, &entry);
                }
                net.add(&format!("tasks.{name}"), &owner, false, &service.backends);
            }
            if let Some(vip) = service.vip {
                net.names.insert(vip, local.to_owned());
                net.namespaces.insert(vip, owner.namespace.clone());
            }
            net.add_named_endpoints(service, &owner, &served, &hostnames);
            owners.insert(&service.name, owner);
        }
        for endpoint in &table.endpoints {
            let Some(net) = nets.get_mut(&endpoint.network) else { continue };
            let service_owner = endpoint.service.as_deref().and_then(|service| owners.get(service));
            net.namespaces.extend(service_owner.map(|owner| (endpoint.address, owner.namespace.clone())));
            let owner = service_owner.cloned().unwrap_or_else(|| Owner {
                namespace: split_namespace(&net.network.name).0.into(),
                stack: None,
            });
            net.stacks.extend(owner.stack.clone().map(|stack| (endpoint.address, stack)));
            for name in &endpoint.names {
                net.add(name, &owner, true, &[endpoint.address]);
            }
            if let Some(name) = endpoint.names.first() {
                net.names.insert(endpoint.address, name.clone());
            }
        }
        Self { nets }
    }

    /// Resolves a query for a container with these addresses in `networks`. Multiple results are rotated by `rotation`.
    pub fn resolve(
        &self,
        networks: &[(NetworkId, Ipv4Addr)],
        query_bytes: &[u8],
        transport: Transport,
        rotation: usize,
    ) -> Resolution {
        let Ok(request) = Message::from_vec(query_bytes) else {
            return malformed_response(query_bytes);
        };
        if request.metadata.message_type != MessageType::Query {
            return Resolution::Ignore;
        }
        let [query] = request.queries.as_slice() else {
            return build_response(&request, ResponseCode::FormErr, vec![], transport);
        };
        if request.metadata.op_code != OpCode::Query {
            return build_response(&request, ResponseCode::NotImp, vec![], transport);
        }
        if query.query_class() != DNSClass::IN {
            return Resolution::Forward;
        }
        let nets = || networks.iter().filter_map(|(id, _)| self.nets.get(id));
        if query.query_type() == RecordType::PTR {
            let Some(address) = parse_reverse_name(query.name()) else { return Resolution::Forward };
            let client_namespace = self.namespace_of(networks);
            let name = nets().find_map(|net| {
                let name = net.names.get(&address)?;
                let other =
                    net.namespaces.get(&address).filter(|namespace| Some(&***namespace) != client_namespace);
                Some(other.map_or_else(|| name.clone(), |namespace| format!("{name}.{namespace}")))
            });
            return match name.and_then(|name| Name::from_utf8(name).ok()) {
                Some(mut name) => {
                    name.set_fqdn(true);
                    let record = Record::from_rdata(query.name().clone(), TTL, RData::PTR(PTR(name)));
                    build_response(&request, ResponseCode::NoError, vec![record], transport)
                }
                None if nets().any(|net| net.network.contains(address)) => {
                    build_response(&request, ResponseCode::NXDomain, vec![], transport)
                }
                None => Resolution::Forward,
            };
        }
        if query.query_type() == RecordType::SRV
            && let Some((code, records)) = self.resolve_srv(networks, query.name(), rotation)
        {
            return build_response(&request, code, records, transport);
        }
        let mut chain = CnameChain::default();
        let addresses = loop {
            match self.find(networks, &normalize_name(&chain.last_name(query).to_utf8())) {
                Some(LookupResult::Addresses(addresses)) => break addresses,
                Some(LookupResult::Cname(_)) if chain.is_full() => {
                    return build_response(&request, ResponseCode::ServFail, vec![], transport);
                }
                Some(LookupResult::Cname(target)) => chain.targets.push(target),
                None if chain.targets.is_empty() => return Resolution::Forward,
                None => return Resolution::FollowCname(chain),
            }
            if query.query_type() == RecordType::CNAME {
                break Vec::new();
            }
        };
        let mut addresses = match query.query_type() {
            RecordType::A | RecordType::ANY => addresses,
            // An existing name without such a record gets NODATA, because NXDOMAIN would deny the name itself.
            _ => vec![],
        };
        if !addresses.is_empty() {
            let offset = rotation % addresses.len();
            addresses.rotate_left(offset);
        }
        let records = addresses
            .into_iter()
            .map(|address| Record::from_rdata(chain.last_name(query).clone(), TTL, RData::A(A(address))));
        build_response(
            &request,
            ResponseCode::NoError,
            chain.records(query).chain(records).collect(),
            transport,
        )
    }

    /// The namespace of a container with these addresses. If its service has been removed, falls back to the namespace
    /// of an unshared network that it is on.
    fn namespace_of(&self, networks: &[(NetworkId, Ipv4Addr)]) -> Option<&str> {
        let nets = || networks.iter().filter_map(|(id, address)| Some((self.nets.get(id)?, address)));
        let known =
            nets().find_map(|(net, address)| net.namespaces.get(address)).map(|namespace| &**namespace);
        known.or_else(|| {
            nets().find(|(net, _)| !net.network.shared).map(|(net, _)| split_namespace(&net.network.name).0)
        })
    }

    /// Looks up a name for a container with these addresses.
    fn find(&self, networks: &[(NetworkId, Ipv4Addr)], name: &str) -> Option<LookupResult> {
        let own_server = || (name == KUBERNETES_DNS_NAME).then(|| LookupResult::Addresses(vec![DNS_SERVER]));
        self.search(networks, name, |networks, namespace, name| self.find_in(networks, namespace, name))
            .or_else(own_server)
    }

    /// Calls `find_in` with each namespace and local name that a name can stand for, until it finds something.
    fn search<T>(
        &self,
        networks: &[(NetworkId, Ipv4Addr)],
        name: &str,
        find_in: impl Fn(&[(NetworkId, Ipv4Addr)], &str, &str) -> Option<T>,
    ) -> Option<T> {
        let client_namespace = self.namespace_of(networks);
        let in_own = |name: &str| find_in(networks, client_namespace?, name);
        let on_shared = |name: &str| {
            let (name, namespace) = name.rsplit_once('.')?;
            let shared =
                networks.iter().filter(|(id, _)| self.nets.get(id).is_some_and(|net| net.network.shared));
            // Pass an unspecified client address, so that the container's own names and stack get no precedence in this
            // lookup.
            find_in(&Vec::from_iter(shared.map(|(id, _)| (*id, Ipv4Addr::UNSPECIFIED))), namespace, name)
        };
        in_own(name).or_else(|| on_shared(name)).or_else(|| {
            let qualified = name.strip_suffix(".cluster.local").unwrap_or(name).strip_suffix(".svc")?;
            let (short, namespace) = qualified.rsplit_once('.')?;
            if client_namespace == Some(namespace) {
                in_own(qualified).or_else(|| in_own(short))
            } else {
                on_shared(qualified)
            }
        })
    }

    fn find_in(
        &self,
        networks: &[(NetworkId, Ipv4Addr)],
        namespace: &str,
        name: &str,
    ) -> Option<LookupResult> {
        let nets = || networks.iter().filter_map(|(id, address)| Some((self.nets.get(id)?, address)));
        let is_self = |(net, address): &(&NetworkNames, &Ipv4Addr)| {
            net.entries(namespace, name).any(|it| it.is_task_name && it.addresses.contains(address))
        };
        if let Some((_, address)) = nets().find(is_self) {
            return Some(LookupResult::Addresses(vec![*address]));
        }
        let client_stack = nets().find_map(|(net, address)| net.stacks.get(address));
        let ranked = nets().enumerate().flat_map(|(position, (net, _))| {
            let rank = move |it: &NameEntry| {
                (client_stack.is_none() || it.owner.stack.as_ref() != client_stack, it.is_task_name, position)
            };
            net.entries(namespace, name).map(move |entry| (rank(entry), entry))
        });
        let ranked: Vec<_> = ranked.collect();
        let best = ranked.iter().map(|(rank, _)| rank).min()?;
        let entries = || ranked.iter().filter(|(rank, _)| rank == best).map(|(_, entry)| *entry);
        Some(match entries().find_map(|entry| entry.cname.clone()) {
            Some(target) => LookupResult::Cname(target),
            None => {
                // Deduplicate the addresses, because services can share a virtual IP.
                let mut seen = HashSet::new();
                LookupResult::Addresses(
                    entries()
                        .flat_map(|entry| &entry.addresses)
                        .copied()
                        .filter(|it| seen.insert(*it))
                        .collect(),
                )
            }
        })
    }
}

impl NetworkNames {
    fn add(&mut self, name: &str, owner: &Owner, is_task_name: bool, addresses: &[Ipv4Addr]) {
        let entries = self.addresses.entry(normalize_name(name)).or_default();
        match entries.iter_mut().find(|it| it.owner == *owner && it.is_task_name == is_task_name) {
            Some(existing) => {
                let new: Vec<_> =
                    addresses.iter().filter(|it| !existing.addresses.contains(it)).copied().collect();
                existing.addresses.extend(new);
            }
            None => entries.push(NameEntry {
                owner: owner.clone(),
                is_task_name,
                addresses: addresses.to_vec(),
                cname: None,
                srv: None,
            }),
        }
    }

    /// The entries for a name, which may have the network's name as a suffix.
    fn entries<'a>(
        &'a self,
        namespace: &'a str,
        name: &str,
    ) -> impl Iterator<Item = &'a NameEntry> + use<'a> {
        let is_in_namespace = move |entry: &&NameEntry| *entry.owner.namespace == *namespace;
        let (_, network) = split_namespace(&self.network.name);
        let short = || name.rsplit_once('.').filter(|(_, last)| last.eq_ignore_ascii_case(network));
        let exact = self.addresses.get(name).filter(|entries| entries.iter().any(|it| is_in_namespace(&it)));
        exact.or_else(|| self.addresses.get(short()?.0)).into_iter().flatten().filter(is_in_namespace)
    }
}

fn split_namespace(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or(("default", name))
}

/// A SERVFAIL response.
pub fn servfail_response(query_bytes: &[u8]) -> Option<Vec<u8>> {
    let request = Message::from_vec(query_bytes).ok()?;
    match build_response(&request, ResponseCode::ServFail, vec![], Transport::Udp) {
        Resolution::Reply(bytes) => Some(bytes),
        Resolution::Forward | Resolution::FollowCname(_) | Resolution::Ignore => None,
    }
}

fn normalize_name(name: &str) -> String {
    name.trim_end_matches('.').to_lowercase()
}

fn parse_reverse_name(name: &Name) -> Option<Ipv4Addr> {
    if name.num_labels() != 6 {
        return None;
    }
    let mut name = name.clone();
    name.set_fqdn(true);
    match name.parse_arpa_name().ok()?.addr() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

fn build_response(
    request: &Message,
    code: ResponseCode,
    records: Vec<Record>,
    transport: Transport,
) -> Resolution {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.authoritative = !records.is_empty();
    response.metadata.response_code = code;
    // Echo the question only if there is exactly one. Several questions can share a compressed name, and expanding each
    // would make the response arbitrarily long.
    if let [query] = request.queries.as_slice() {
        response.add_query(query.clone());
    }
    response.add_answers(records);
    let limit = match (transport, &request.edns) {
        (Transport::Tcp, _) => usize::from(u16::MAX),
        (Transport::Udp, None) => UDP_BYTES_DEFAULT,
        (Transport::Udp, Some(edns)) => {
            usize::from(edns.max_payload()).clamp(UDP_BYTES_DEFAULT, UDP_BYTES_MAX)
        }
    };
    if request.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(u16::try_from(UDP_BYTES_MAX).expect("1232 fits"));
        response.set_edns(edns);
    }
    // Keep as many records as fit, for clients that do not retry over TCP. Truncating to an upper bound first leaves
    // only a few records to drop one by one.
    let records_max = limit / RECORD_BYTES;
    response.metadata.truncation = response.answers.len() > records_max;
    response.answers.truncate(records_max);
    loop {
        let Ok(bytes) = response.to_vec() else { return Resolution::Ignore };
        if bytes.len() <= limit || response.answers.pop().is_none() {
            return Resolution::Reply(bytes);
        }
        response.metadata.truncation = true;
    }
}

/// Responds to a malformed query that has an ID with FORMERR, and ignores anything shorter.
fn malformed_response(query_bytes: &[u8]) -> Resolution {
    let Some(&[high, low, flags, ..]) = query_bytes.first_chunk::<12>() else {
        return Resolution::Ignore;
    };
    if flags & 0x80 != 0 {
        return Resolution::Ignore;
    }
    let id = u16::from_be_bytes([high, low]);
    Message::error_msg(id, OpCode::Query, ResponseCode::FormErr)
        .to_vec()
        .map_or(Resolution::Ignore, Resolution::Reply)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;
    use proptest::prelude::*;

    use super::*;
    use crate::table::{Access, Endpoint, Node, NodeId, Service};

    const BLUE: u32 = 1;
    const GREEN: u32 = 2;

    fn net(number: u32) -> NetworkId {
        NetworkId::new(number).unwrap()
    }

    fn names() -> NameTable {
        let network = |number: u32| Network::new(net(number), [10, 50, number as u8, 0], 24);
        let endpoint = |number: u32, last: u8, name: &str| Endpoint {
            names: vec![name.into(), format!("host{last}")],
            ..Endpoint::new(net(number), [10, 50, number as u8, last], NodeId::new("a"))
        };
        let service = |number: u32, name: &str, vip: Option<u8>, backends: &[u8]| Service {
            network: net(number),
            name: name.into(),
            aliases: vec![format!("{name}-alias")],
            stack: String::new(),
            vip: vip.map(|last| [10, 50, number as u8, last].into()),
            client_affinity: false,
            backends: backends.iter().map(|last| [10, 50, number as u8, *last].into()).collect(),
            draining: vec![],
            access: Access::Open,
            split: None,
            named: Default::default(),
            groups: Vec::new(),
            srv: Default::default(),
            subsets: Vec::new(),
            task_groups: Default::default(),
        };
        NameTable::new(&Table {
            nodes: vec![Node { id: NodeId::new("a"), underlay: "10.0.0.1:1".parse().unwrap() }],
            networks: vec![network(BLUE), network(GREEN)],
            endpoints: vec![
                endpoint(BLUE, 3, "Web.1"),
                endpoint(BLUE, 4, "Web.2"),
                endpoint(GREEN, 9, "db.1"),
            ],
            services: vec![
                service(BLUE, "Web", Some(100), &[3, 4]),
                service(GREEN, "db", None, &[9]),
                service(GREEN, "web", Some(101), &[]),
                service(BLUE, "many", None, &(10..=200).collect::<Vec<_>>()),
            ],
            ..Table::default()
        })
    }

    fn look_up(name: &str, kind: RecordType, networks: &[u32]) -> (ResponseCode, Vec<String>) {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(Query::query(Name::from_utf8(name).unwrap(), kind));
        let networks: Vec<_> = networks.iter().map(|number| (net(*number), Ipv4Addr::UNSPECIFIED)).collect();
        match names().resolve(&networks, &request.to_vec().unwrap(), Transport::Udp, 0) {
            Resolution::Reply(bytes) => {
                let reply = Message::from_vec(&bytes).unwrap();
                assert_eq!(reply.metadata.id, request.metadata.id);
                assert!(reply.answers.iter().all(|record| record.ttl <= 5));
                (reply.metadata.response_code, reply.answers.iter().map(|r| r.data.to_string()).collect())
            }
            other => (ResponseCode::Refused, vec![format!("{other:?}")]),
        }
    }

    #[test]
    fn namespaces_on_a_shared_network_cannot_take_over_each_others_names() {
        let at = |last| Ipv4Addr::new(10, 50, 1, last);
        let members = [(2, "web", "api"), (3, "shop/web", "api"), (4, "blog/db", "web.shop")];
        let endpoints = members.map(|(last, name, _)| Endpoint {
            service: Some(name.into()),
            ..Endpoint::new(net(BLUE), [10, 50, 1, last], NodeId::new("a"))
        });
        let services = members.map(|(last, name, alias)| Service {
            network: net(BLUE),
            name: name.into(),
            aliases: vec![alias.into()],
            stack: "app".into(),
            vip: None,
            client_affinity: false,
            backends: vec![at(last)],
            draining: vec![],
            access: Access::Open,
            split: None,
            named: Default::default(),
            groups: Vec::new(),
            srv: Default::default(),
            subsets: Vec::new(),
            task_groups: Default::default(),
        });
        let networks = vec![Network { shared: true, ..Network::new(net(BLUE), [10, 50, 1, 0], 24) }];
        let table = NameTable::new(&Table {
            networks,
            endpoints: endpoints.into(),
            services: services.into(),
            ..Table::default()
        });
        for (client, name, expected) in [
            (2, "web", Some(2)),
            (2, "api", Some(2)),
            (2, "web.shop", Some(3)),
            (2, "tasks.api.shop", Some(3)),
            (2, "db", None),
            (2, "web.shop.svc.cluster.local", Some(3)),
            (4, "web.shop.svc", Some(3)),
            (3, "api", Some(3)),
            (3, "web.default", Some(2)),
            (4, "web", None),
            (4, "web.shop", Some(4)),
            (9, "web", None),
        ] {
            assert_eq!(
                table.find(&[(net(BLUE), at(client))], name),
                expected.map(|last| LookupResult::Addresses(vec![at(last)])),
                "{name} from {client}"
            );
        }
    }

    #[test]
    fn names_resolve_as_the_table_says() {
        use RecordType::{A, AAAA, MX, PTR};
        type Case<'a> = (&'a str, RecordType, &'a [u32], ResponseCode, &'a [&'a str]);

        let table: &[Case<'_>] = &[
            ("web.", A, &[BLUE], ResponseCode::NoError, &["10.50.1.100"]),
            ("WEB.", A, &[BLUE], ResponseCode::NoError, &["10.50.1.100"]),
            ("web-alias.", A, &[BLUE], ResponseCode::NoError, &["10.50.1.100"]),
            ("tasks.web.", A, &[BLUE], ResponseCode::NoError, &["10.50.1.3", "10.50.1.4"]),
            ("tasks.web-alias.", A, &[BLUE], ResponseCode::NoError, &["10.50.1.3", "10.50.1.4"]),
            ("web.2.", A, &[BLUE], ResponseCode::NoError, &["10.50.1.4"]),
            ("host3.", A, &[BLUE], ResponseCode::NoError, &["10.50.1.3"]),
            ("web.", AAAA, &[BLUE], ResponseCode::NoError, &[]),
            ("web.", MX, &[BLUE], ResponseCode::NoError, &[]),
            ("db.", A, &[BLUE, GREEN], ResponseCode::NoError, &["10.50.2.9"]),
            ("web.", A, &[GREEN, BLUE], ResponseCode::NoError, &["10.50.2.101"]),
            ("tasks.web.", A, &[GREEN], ResponseCode::NoError, &[]),
            ("db.", A, &[BLUE], ResponseCode::Refused, &["Forward"]),
            ("example.org.", A, &[BLUE], ResponseCode::Refused, &["Forward"]),
            ("example.org.", AAAA, &[BLUE], ResponseCode::Refused, &["Forward"]),
            ("100.1.50.10.in-addr.arpa.", PTR, &[BLUE], ResponseCode::NoError, &["web."]),
            ("3.1.50.10.in-addr.arpa.", PTR, &[BLUE], ResponseCode::NoError, &["web.1."]),
            ("77.1.50.10.in-addr.arpa.", PTR, &[BLUE], ResponseCode::NXDomain, &[]),
            ("1.1.168.192.in-addr.arpa.", PTR, &[BLUE], ResponseCode::Refused, &["Forward"]),
        ];
        for (name, kind, networks, code, answers) in table {
            assert_eq!(
                look_up(name, *kind, networks),
                (*code, answers.iter().map(ToString::to_string).collect()),
                "{name} {kind} in {networks:?}"
            );
        }
    }

    #[test]
    fn a_container_finds_its_own_stack_first_on_a_shared_network() {
        let at = |last: u8| Ipv4Addr::new(10, 50, 1, last);
        let service = |stack: &str, last| Service {
            aliases: vec!["api".into()],
            stack: stack.into(),
            ..Service::new(net(BLUE), &format!("{stack}_api"), at(last))
        };
        let endpoint = |stack: &str, last| Endpoint {
            names: vec!["api.1".into(), "api".into()],
            service: Some(format!("{stack}_api").into()),
            ..Endpoint::new(net(BLUE), at(last), NodeId::new("a"))
        };
        let nameless = |stack, last| Endpoint { names: Vec::new(), ..endpoint(stack, last) };
        let names = NameTable::new(&Table {
            networks: vec![Network { name: "Proxy".into(), ..Network::new(net(BLUE), at(0), 24) }],
            services: vec![service("foo", 100), service("bar", 101)],
            endpoints: vec![endpoint("foo", 3), endpoint("bar", 4), nameless("foo", 5), nameless("bar", 6)],
            ..Table::default()
        });
        for (from, name, found) in [
            (5, "api", &[100][..]),
            (6, "api", &[101]),
            (3, "api", &[3]),
            (9, "api", &[100, 101]),
            (4, "api.1", &[4]),
            (3, "bar_api", &[101]),
            (5, "api.proxy", &[100]),
        ] {
            let found = found.iter().copied().map(at).collect();
            assert_eq!(
                names.find(&[(net(BLUE), at(from))], name),
                Some(LookupResult::Addresses(found)),
                "{name} from {from}"
            );
        }
    }

    #[test]
    fn a_response_too_long_for_udp_is_shortened_and_marked() {
        let mut request = Message::query();
        request.add_query(Query::query(Name::from_utf8("many.").unwrap(), RecordType::A));
        let response_summary = |request: &Message, transport| {
            let bytes = request.to_vec().unwrap();
            let Resolution::Reply(reply) =
                names().resolve(&[(net(BLUE), Ipv4Addr::UNSPECIFIED)], &bytes, transport, 0)
            else {
                panic!()
            };
            let message = Message::from_vec(&reply).unwrap();
            (reply.len(), message.answers.len(), message.metadata.truncation, message.edns.is_some())
        };
        // A header of 12 bytes, a question of 10, and records of 16.
        assert_eq!(response_summary(&request, Transport::Udp), (502, 30, true, false));
        assert_eq!(response_summary(&request, Transport::Tcp).1, 191);
        assert!(!response_summary(&request, Transport::Tcp).2);
        let mut edns = Edns::new();
        edns.set_max_payload(4096);
        request.set_edns(edns);
        // The same, and 11 bytes for the EDNS record.
        assert_eq!(response_summary(&request, Transport::Udp), (1217, 74, true, true));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            let _ = names().resolve(&[(net(BLUE), Ipv4Addr::UNSPECIFIED)], &bytes, Transport::Udp, 1);
            let _ = servfail_response(&bytes);
        }
    }
}
