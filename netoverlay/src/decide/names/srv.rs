//! The SRV records of named endpoints, as in the Kubernetes DNS specification. `_http._tcp.web` returns the records of
//! one port, and `web` those of all ports. The target is the virtual IP's name, or each task of a headless endpoint.

use std::{
    collections::{BTreeSet, HashMap},
    net::Ipv4Addr,
};

use hickory_proto::{
    op::ResponseCode,
    rr::{Name, RData, Record, rdata::SRV},
};

use super::{NameTable, NetworkNames, Owner, TTL, normalize_name, split_namespace};
use crate::table::{NetworkId, PortMap, Service, SrvPorts, Table};

/// The maximum number of SRV records in a response. More would not fit in a DNS message.
const RECORDS_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SrvRecord {
    /// The prefix of the record's name, such as `_http._tcp` or `_tcp`; may be empty.
    label: String,
    port: u16,
    target: String,
}

/// The DNS names of each task.
pub(super) type Hostnames<'a> = HashMap<(NetworkId, Ipv4Addr), &'a [String]>;

pub(super) fn hostnames(table: &Table) -> Hostnames<'_> {
    let is_needed = table.services.iter().any(|service| !service.named.is_empty());
    let endpoints = table.endpoints.iter().filter(|_| is_needed);
    endpoints.map(|it| ((it.network, it.address), &it.names[..])).collect()
}

pub(super) fn virtual_ip_records(service: &Service, name: &str, ports: &PortMap) -> Vec<SrvRecord> {
    let target = format!("{name}.{}.svc.cluster.local.", split_namespace(&service.name).0);
    let named_ports = service.srv.get(name).into_iter().flatten().map(|(label, port)| (label.clone(), *port));
    let all_ports = named_ports.chain(ports.keys().map(|(_, port)| (String::new(), *port)));
    all_ports.map(|(label, port)| SrvRecord { label, port, target: target.clone() }).collect()
}

impl NetworkNames {
    /// Registers a DNS name for each task of a headless endpoint, and returns the SRV records. A task without a
    /// hostname under the endpoint is named after its address, as in `10-0-0-5`.
    pub(super) fn add_srv_targets(
        &mut self,
        service: &Service,
        owner: &Owner,
        name: &str,
        tasks: &[Ipv4Addr],
        hostnames: &Hostnames<'_>,
    ) -> Vec<SrvRecord> {
        let short = format!(".{name}.{}", owner.namespace);
        let full = format!("{short}.svc.cluster.local");
        let mut records = Vec::new();
        // Use port 0 if the endpoint declares no ports, because applications often use such endpoints for peer
        // discovery.
        let no_ports = SrvPorts::from([(String::new(), 0)]);
        for &task in tasks {
            let names = hostnames.get(&(service.network, task)).copied().unwrap_or_default();
            let own = names.iter().find_map(|it| it.strip_suffix(&short).or_else(|| it.strip_suffix(&full)));
            let host = own.map_or_else(|| task.to_string().replace('.', "-"), str::to_owned);
            for domain in [format!(".{name}"), short.clone()] {
                self.add(&format!("{host}{domain}"), owner, true, &[task]);
            }
            let ports = service.subset_of(task).map_or(&service.srv, |it| &it.srv).get(name);
            for (label, port) in ports.filter(|it| !it.is_empty()).unwrap_or(&no_ports) {
                records.push(SrvRecord {
                    label: label.clone(),
                    port: *port,
                    target: format!("{host}{full}."),
                });
            }
        }
        records
    }
}

impl NameTable {
    /// The response to an SRV query; `None` if it is not about a named endpoint.
    pub(super) fn resolve_srv(
        &self,
        networks: &[(NetworkId, Ipv4Addr)],
        query: &Name,
        rotation: usize,
    ) -> Option<(ResponseCode, Vec<Record>)> {
        let text = normalize_name(&query.to_utf8());
        let (label, name) = match text.splitn(3, '.').collect::<Vec<_>>()[..] {
            [port, protocol @ ("_tcp" | "_udp"), name] if port.starts_with('_') => {
                (Some(format!("{port}.{protocol}")), name)
            }
            _ => (None, text.as_str()),
        };
        let lists = self.search(networks, name, |networks, namespace, name| {
            // Use only the first network that has this name, so that a task on several networks is listed once.
            networks.iter().filter_map(|(id, _)| self.nets.get(id)).find_map(|net| {
                let lists = Vec::from_iter(net.entries(namespace, name).filter_map(|it| it.srv.clone()));
                Some(lists).filter(|it| !it.is_empty())
            })
        })?;
        let candidates = lists.iter().flat_map(|it| it.iter());
        let matching = candidates.filter(|it| label.as_ref().is_none_or(|label| *label == it.label));
        let mut targets =
            Vec::from_iter(BTreeSet::from_iter(matching.map(|it| (it.target.as_str(), it.port))));
        let code = if targets.is_empty() && label.is_some() {
            ResponseCode::NXDomain
        } else {
            ResponseCode::NoError
        };
        let offset = rotation.checked_rem(targets.len()).unwrap_or(0);
        targets.rotate_left(offset);
        let record = |(target, port): (&str, u16)| {
            let data = RData::SRV(SRV::new(0, 100, port, Name::from_ascii(target).ok()?));
            Some(Record::from_rdata(query.clone(), TTL, data))
        };
        Some((code, targets.into_iter().take(RECORDS_MAX).filter_map(record).collect()))
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::{Message, Query},
        rr::RecordType,
    };

    use super::super::{Resolution, Transport};
    use super::*;
    use crate::table::{Endpoint, NamedEndpoint, Network, NodeId, Protocol, Subset};

    #[test]
    fn srv_records_name_the_virtual_ip_or_each_task() {
        let net = NetworkId::LOCAL;
        let at = |last| Ipv4Addr::new(10, 0, 0, last);
        let srv =
            |name: &str, label: &str, port| (name.to_owned(), SrvPorts::from([(label.to_owned(), port)]));
        let headless = |name: &str| (name.to_owned(), NamedEndpoint::Headless { unready: Vec::new() });
        let mapped = NamedEndpoint::Mapped(at(20), [((Protocol::Tcp, 80), 8080)].into());
        let subset = Subset {
            tasks: [at(3)].into(),
            named: [("peers".to_owned(), PortMap::new())].into(),
            srv: [srv("peers", "_raft._tcp", 7001)].into(),
            ..Subset::default()
        };
        let names = NameTable::new(&Table {
            networks: vec![Network { name: "shop/default".into(), ..Network::new(net, at(0), 24) }],
            endpoints: vec![Endpoint {
                names: vec!["db-0.peers".into(), "db-0.peers.shop".into()],
                service: Some("shop/db".into()),
                ..Endpoint::new(net, at(2), NodeId::new("a"))
            }],
            services: vec![Service {
                backends: vec![at(2), at(3)],
                named: [("db".to_owned(), mapped), headless("peers"), headless("first")].into(),
                srv: [srv("db", "_http._tcp", 80), srv("peers", "_raft._tcp", 7000)].into(),
                subsets: vec![subset],
                ..Service::new(net, "shop/db", at(10))
            }],
            ..Table::default()
        });
        let resolve = |name: &str, kind| {
            let mut query = Message::query();
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
            match names.resolve(&[(net, at(9))], &query.to_vec().unwrap(), Transport::Udp, 0) {
                Resolution::Reply(reply) => match Message::from_vec(&reply).unwrap() {
                    reply if reply.answers.is_empty() => format!("{:?}", reply.metadata.response_code),
                    reply => Vec::from_iter(reply.answers.iter().map(|it| it.data.to_string())).join(", "),
                },
                other => format!("{other:?}"),
            }
        };
        let peers = "0 100 7001 10-0-0-3.peers.shop.svc.cluster.local., 0 100 7000 db-0.peers.shop.svc.cluster.local.";
        for (name, expected) in [
            ("_http._tcp.db.shop.svc.cluster.local", "0 100 80 db.shop.svc.cluster.local."),
            ("db", "0 100 80 db.shop.svc.cluster.local."),
            ("_raft._tcp.peers.shop.svc.cluster.local", peers),
            ("_RAFT._tcp.peers", peers),
            ("peers.shop.svc", peers),
            ("first", "0 100 0 10-0-0-2.first.shop.svc.cluster.local."),
            ("_http._udp.db", "NXDomain"),
            ("_sip._tcp.example.com", "Forward"),
            ("_http._tcp.db.other.svc.cluster.local", "Forward"),
        ] {
            assert_eq!(resolve(name, RecordType::SRV), expected, "{name}");
        }
        for (name, expected) in
            [("10-0-0-3.peers", "10.0.0.3"), ("db-0.peers", "10.0.0.2"), ("first", "10.0.0.2")]
        {
            assert_eq!(resolve(&format!("{name}.shop.svc.cluster.local"), RecordType::A), expected, "{name}");
        }
    }
}
