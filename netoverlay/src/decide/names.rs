//! The answers to containers' DNS questions: question and table in, answer out. The container's own names come
//! first, then those of its stack, then those of services before those of tasks, then its networks in order. A name that none of them
//! has is left to the host's name servers.

use std::{
    collections::HashMap,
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

use crate::table::{Network, NetworkId, Table};

/// How long an answer may be cached, in seconds: short enough that clients follow a rollout.
pub const TTL: u32 = 3;

/// Largest answer over UDP to a client that names no size, in bytes.
const PLAIN_UDP: usize = 512;
/// Largest answer over UDP in any case, in bytes: fits every path without fragments.
const LARGEST_UDP: usize = 1232;
/// The size of an address record in an answer, in bytes: its name is a pointer to the question's.
const RECORD: usize = 16;

/// The transport of a question; an answer over UDP has to be short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// One datagram.
    Udp,
    /// A length-prefixed message in a stream.
    Tcp,
}

/// The reaction to a question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Send this message back.
    Reply(Vec<u8>),
    /// The name is not the overlay's: ask the host's name servers.
    Forward,
    /// The message is not a question.
    Ignore,
}

#[derive(Debug, Clone)]
struct Net {
    network: Network,
    addresses: HashMap<String, Vec<Meaning>>,
    names: HashMap<Ipv4Addr, String>,
    /// The stacks of tasks that belong to one.
    stacks: HashMap<Ipv4Addr, Arc<str>>,
}

/// The addresses that one stack has for a name.
#[derive(Debug, Clone)]
struct Meaning {
    stack: Option<Arc<str>>,
    is_of_task: bool,
    addresses: Vec<Ipv4Addr>,
}

/// A table, compiled for looking up names.
#[derive(Debug, Clone, Default)]
pub struct Names {
    nets: HashMap<NetworkId, Net>,
}

impl Names {
    /// Compiles `table`.
    pub fn new(table: &Table) -> Self {
        let mut nets: HashMap<_, _> = table
            .networks
            .iter()
            .map(|network| {
                (
                    network.id,
                    Net {
                        network: network.clone(),
                        addresses: HashMap::new(),
                        names: HashMap::new(),
                        stacks: HashMap::new(),
                    },
                )
            })
            .collect();
        let mut stacks: HashMap<&str, Arc<str>> = HashMap::new();
        for service in &table.services {
            let Some(net) = nets.get_mut(&service.network) else { continue };
            let stack = Some(&*service.stack).filter(|stack| !stack.is_empty()).map(Arc::from);
            stacks.extend(stack.clone().map(|stack| (service.name.as_str(), stack)));
            let meaning = service.vip.map_or_else(|| service.backends.clone(), |vip| vec![vip]);
            for name in std::iter::once(&service.name).chain(&service.aliases) {
                net.add(name, stack.as_ref(), false, &meaning);
                net.add(&format!("tasks.{name}"), stack.as_ref(), false, &service.backends);
            }
            if let Some(vip) = service.vip {
                net.names.insert(vip, service.name.clone());
            }
        }
        for endpoint in &table.endpoints {
            let Some(net) = nets.get_mut(&endpoint.network) else { continue };
            let stack = endpoint.service.as_deref().and_then(|service| stacks.get(service));
            net.stacks.extend(stack.map(|stack| (endpoint.address, stack.clone())));
            for name in &endpoint.names {
                net.add(name, stack, true, &[endpoint.address]);
            }
            if let Some(name) = endpoint.names.first() {
                net.names.insert(endpoint.address, name.clone());
            }
        }
        Self { nets }
    }

    /// Answers `question` for a container with these addresses in `networks`. Several addresses are rotated by `turn`.
    pub fn answer(
        &self,
        networks: &[(NetworkId, Ipv4Addr)],
        question: &[u8],
        transport: Transport,
        turn: usize,
    ) -> Answer {
        let Ok(request) = Message::from_vec(question) else {
            return malformed(question);
        };
        if request.metadata.message_type != MessageType::Query {
            return Answer::Ignore;
        }
        let [query] = request.queries.as_slice() else {
            return finish(&request, ResponseCode::FormErr, vec![], transport);
        };
        if request.metadata.op_code != OpCode::Query {
            return finish(&request, ResponseCode::NotImp, vec![], transport);
        }
        if query.query_class() != DNSClass::IN {
            return Answer::Forward;
        }
        let nets = || networks.iter().filter_map(|(id, _)| self.nets.get(id));
        if query.query_type() == RecordType::PTR {
            let Some(address) = reverse(query.name()) else { return Answer::Forward };
            let name = nets().find_map(|net| net.names.get(&address));
            return match name.and_then(|name| Name::from_utf8(name).ok()) {
                Some(mut name) => {
                    name.set_fqdn(true);
                    let record = Record::from_rdata(query.name().clone(), TTL, RData::PTR(PTR(name)));
                    finish(&request, ResponseCode::NoError, vec![record], transport)
                }
                None if nets().any(|net| net.network.contains(address)) => {
                    finish(&request, ResponseCode::NXDomain, vec![], transport)
                }
                None => Answer::Forward,
            };
        }
        let name = key(&query.name().to_utf8());
        let Some(addresses) = self.find(networks, &name) else {
            return Answer::Forward;
        };
        let mut addresses = match query.query_type() {
            RecordType::A | RecordType::ANY => addresses,
            // A known name without such a record: an empty answer, for NXDOMAIN would deny the name itself.
            _ => vec![],
        };
        if !addresses.is_empty() {
            let by = turn % addresses.len();
            addresses.rotate_left(by);
        }
        let records = addresses
            .into_iter()
            .map(|address| Record::from_rdata(query.name().clone(), TTL, RData::A(A(address))))
            .collect();
        finish(&request, ResponseCode::NoError, records, transport)
    }

    /// The addresses of a name, for a container with these addresses.
    fn find(&self, networks: &[(NetworkId, Ipv4Addr)], name: &str) -> Option<Vec<Ipv4Addr>> {
        let nets = || networks.iter().filter_map(|(id, address)| Some((self.nets.get(id)?, address)));
        let is_self = |(net, address): &(&Net, &Ipv4Addr)| {
            net.meanings(name).iter().any(|it| it.is_of_task && it.addresses.contains(address))
        };
        if let Some((_, address)) = nets().find(is_self) {
            return Some(vec![*address]);
        }
        let own = nets().find_map(|(net, address)| net.stacks.get(address));
        let ranked = nets().enumerate().flat_map(|(place, (net, _))| {
            let rank = move |it: &Meaning| (own.is_none() || it.stack.as_ref() != own, it.is_of_task, place);
            net.meanings(name).iter().map(move |meaning| (rank(meaning), &meaning.addresses))
        });
        let ranked: Vec<_> = ranked.collect();
        let best = ranked.iter().map(|(rank, _)| rank).min()?;
        Some(
            ranked
                .iter()
                .filter(|(rank, _)| rank == best)
                .flat_map(|(_, addresses)| *addresses)
                .copied()
                .collect(),
        )
    }
}

impl Net {
    fn add(&mut self, name: &str, stack: Option<&Arc<str>>, is_of_task: bool, addresses: &[Ipv4Addr]) {
        let meanings = self.addresses.entry(key(name)).or_default();
        match meanings.iter_mut().find(|it| it.stack.as_ref() == stack && it.is_of_task == is_of_task) {
            Some(known) => {
                let new: Vec<_> =
                    addresses.iter().filter(|it| !known.addresses.contains(it)).copied().collect();
                known.addresses.extend(new);
            }
            None => {
                meanings.push(Meaning { stack: stack.cloned(), is_of_task, addresses: addresses.to_vec() })
            }
        }
    }

    /// The meanings of a name, which may end with that of the network.
    fn meanings(&self, name: &str) -> &[Meaning] {
        let short =
            || name.rsplit_once('.').filter(|(_, last)| last.eq_ignore_ascii_case(&self.network.name));
        self.addresses.get(name).or_else(|| self.addresses.get(short()?.0)).map_or(&[], Vec::as_slice)
    }
}

/// The answer "server failure".
pub fn failure(question: &[u8]) -> Option<Vec<u8>> {
    let request = Message::from_vec(question).ok()?;
    match finish(&request, ResponseCode::ServFail, vec![], Transport::Udp) {
        Answer::Reply(bytes) => Some(bytes),
        Answer::Forward | Answer::Ignore => None,
    }
}

fn key(name: &str) -> String {
    name.trim_end_matches('.').to_lowercase()
}

fn reverse(name: &Name) -> Option<Ipv4Addr> {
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

fn finish(request: &Message, code: ResponseCode, records: Vec<Record>, transport: Transport) -> Answer {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.authoritative = !records.is_empty();
    response.metadata.response_code = code;
    // Only a single question is copied: several can share a compressed name that the answer would write out
    // each time, at any length.
    if let [query] = request.queries.as_slice() {
        response.add_query(query.clone());
    }
    response.add_answers(records);
    let limit = match (transport, &request.edns) {
        (Transport::Tcp, _) => usize::from(u16::MAX),
        (Transport::Udp, None) => PLAIN_UDP,
        (Transport::Udp, Some(edns)) => usize::from(edns.max_payload()).clamp(PLAIN_UDP, LARGEST_UDP),
    };
    if request.edns.is_some() {
        let mut edns = Edns::new();
        edns.set_max_payload(u16::try_from(LARGEST_UDP).expect("1232 fits"));
        response.set_edns(edns);
    }
    // A client that does not ask again over TCP has to do with the records that fit. More than `most` never
    // fit, and cutting there leaves few to be dropped one by one.
    let most = limit / RECORD;
    response.metadata.truncation = response.answers.len() > most;
    response.answers.truncate(most);
    loop {
        let Ok(bytes) = response.to_vec() else { return Answer::Ignore };
        if bytes.len() <= limit || response.answers.pop().is_none() {
            return Answer::Reply(bytes);
        }
        response.metadata.truncation = true;
    }
}

/// Answers a malformed question that has an id with an error, and ignores anything shorter.
fn malformed(question: &[u8]) -> Answer {
    let Some(&[high, low, flags, ..]) = question.first_chunk::<12>() else {
        return Answer::Ignore;
    };
    if flags & 0x80 != 0 {
        return Answer::Ignore;
    }
    let id = u16::from_be_bytes([high, low]);
    Message::error_msg(id, OpCode::Query, ResponseCode::FormErr)
        .to_vec()
        .map_or(Answer::Ignore, Answer::Reply)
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

    fn names() -> Names {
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
        };
        Names::new(&Table {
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

    fn ask(name: &str, kind: RecordType, networks: &[u32]) -> (ResponseCode, Vec<String>) {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(Query::query(Name::from_utf8(name).unwrap(), kind));
        let networks: Vec<_> = networks.iter().map(|number| (net(*number), Ipv4Addr::UNSPECIFIED)).collect();
        match names().answer(&networks, &request.to_vec().unwrap(), Transport::Udp, 0) {
            Answer::Reply(bytes) => {
                let reply = Message::from_vec(&bytes).unwrap();
                assert_eq!(reply.metadata.id, request.metadata.id);
                assert!(reply.answers.iter().all(|record| record.ttl <= 5));
                (reply.metadata.response_code, reply.answers.iter().map(|r| r.data.to_string()).collect())
            }
            other => (ResponseCode::Refused, vec![format!("{other:?}")]),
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
                ask(name, *kind, networks),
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
        let names = Names::new(&Table {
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
            assert_eq!(names.find(&[(net(BLUE), at(from))], name), Some(found), "{name} from {from}");
        }
    }

    #[test]
    fn an_answer_too_long_for_udp_is_shortened_and_marked() {
        let mut request = Message::query();
        request.add_query(Query::query(Name::from_utf8("many.").unwrap(), RecordType::A));
        let answered = |request: &Message, transport| {
            let bytes = request.to_vec().unwrap();
            let Answer::Reply(reply) =
                names().answer(&[(net(BLUE), Ipv4Addr::UNSPECIFIED)], &bytes, transport, 0)
            else {
                panic!()
            };
            let message = Message::from_vec(&reply).unwrap();
            (reply.len(), message.answers.len(), message.metadata.truncation, message.edns.is_some())
        };
        // A header of 12 bytes, a question of 10, and records of 16.
        assert_eq!(answered(&request, Transport::Udp), (502, 30, true, false));
        assert_eq!(answered(&request, Transport::Tcp).1, 191);
        assert!(!answered(&request, Transport::Tcp).2);
        let mut edns = Edns::new();
        edns.set_max_payload(4096);
        request.set_edns(edns);
        // The same, and 11 bytes for the EDNS record.
        assert_eq!(answered(&request, Transport::Udp), (1217, 74, true, true));
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            let _ = names().answer(&[(net(BLUE), Ipv4Addr::UNSPECIFIED)], &bytes, Transport::Udp, 1);
            let _ = failure(&bytes);
        }
    }
}
