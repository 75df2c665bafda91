//! The DNS entries of named endpoints.

use std::collections::HashSet;

use hickory_proto::rr::Name;

use super::{NameEntry, NetworkNames, Owner, normalize_name, split_namespace, srv};
use crate::table::{NamedEndpoint, NetworkId, Service, Table};

/// An endpoint's (network, namespace, stack, name). A DNS lookup combines the endpoints that share this key.
type SharedName<'a> = (NetworkId, &'a str, &'a str, &'a str);

/// The endpoint names that can serve traffic. Excludes names that resolve only to virtual IPs without backends or
/// ports.
pub(super) fn served_names(table: &Table) -> HashSet<SharedName<'_>> {
    let mut names = HashSet::new();
    for service in &table.services {
        let served = service.named.iter().filter(|(name, endpoint)| is_served(service, name, endpoint));
        names.extend(served.map(|(name, _)| shared_name(service, name)));
    }
    names
}

impl NetworkNames {
    pub(super) fn add_named_endpoints(
        &mut self,
        service: &Service,
        owner: &Owner,
        served: &HashSet<SharedName<'_>>,
        hostnames: &srv::Hostnames<'_>,
    ) {
        for (name, endpoint) in &service.named {
            let (addresses, cname) = match endpoint {
                NamedEndpoint::Mapped(vip, _) => {
                    self.names.insert(*vip, name.clone());
                    self.namespaces.insert(*vip, owner.namespace.clone());
                    if !is_served(service, name, endpoint) && served.contains(&shared_name(service, name)) {
                        continue;
                    }
                    (vec![*vip], None)
                }
                NamedEndpoint::Headless { unready } => {
                    let tasks = service.backends.iter().chain(unready).copied();
                    (tasks.filter(|task| service.is_member(name, *task)).collect(), None)
                }
                NamedEndpoint::Cname(host) => (Vec::new(), Name::from_ascii(format!("{host}.")).ok()),
                NamedEndpoint::Addresses(addresses) => (addresses.clone(), None),
            };
            let srv = match endpoint {
                NamedEndpoint::Mapped(_, ports) => Some(srv::virtual_ip_records(service, name, ports).into()),
                NamedEndpoint::Headless { .. } => {
                    Some(self.add_srv_targets(service, owner, name, &addresses, hostnames).into())
                }
                NamedEndpoint::Cname(_) | NamedEndpoint::Addresses(_) => None,
            };
            let entry = NameEntry { owner: owner.clone(), is_task_name: false, addresses, cname, srv };
            for name in [name, &format!("{name}.{}", owner.namespace)] {
                self.addresses.entry(normalize_name(name)).or_default().push(entry.clone());
            }
        }
    }
}

fn is_served(service: &Service, name: &str, endpoint: &NamedEndpoint) -> bool {
    let NamedEndpoint::Mapped(_, ports) = endpoint else { return true };
    service.backends.iter().any(|task| {
        service.subset_of(*task).map_or(Some(ports), |it| it.named.get(name)).is_some_and(|it| !it.is_empty())
    })
}

fn shared_name<'a>(service: &'a Service, name: &'a str) -> SharedName<'a> {
    (service.network, split_namespace(&service.name).0, &service.stack, name)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hickory_proto::{
        op::{Message, Query, ResponseCode},
        rr::{RData, Record, RecordType, rdata::A},
    };

    use super::super::{NameTable, Resolution, Transport};
    use super::*;
    use crate::table::{Network, Protocol};

    #[test]
    fn named_endpoints_resolve_like_kubernetes_services() {
        let net = NetworkId::LOCAL;
        let at = |last| Ipv4Addr::new(10, 0, 0, last);
        let mapped = |last| NamedEndpoint::Mapped(at(last), [((Protocol::Tcp, 80), 8080)].into());
        let service = |name: &str, vip, tasks: &[u8], named: Vec<(&str, NamedEndpoint)>| Service {
            backends: tasks.iter().copied().map(at).collect(),
            named: named.into_iter().map(|(name, it)| (name.to_owned(), it)).collect(),
            ..Service::new(net, name, at(vip))
        };
        let cnames = [("in", "next"), ("out", "db.test"), ("loop", "loop")];
        let cnames = cnames.map(|(name, host)| (name, NamedEndpoint::Cname(host.into())));
        let peers = NamedEndpoint::Headless { unready: vec![at(4)] };
        let names = NameTable::new(&Table {
            networks: vec![Network { name: "shop/default".into(), ..Network::new(net, at(0), 24) }],
            services: vec![
                service("shop/web", 10, &[2], vec![("web", mapped(20)), ("peers", peers)]),
                service("shop/next", 11, &[3], vec![("web", mapped(21))]),
                service("shop/idle", 12, &[], vec![("web", mapped(22)), ("empty", mapped(23))]),
                service("shop/names", 13, &[], cnames.into()),
            ],
            ..Table::default()
        });
        for (name, expected) in [
            ("web", "10.0.0.20 10.0.0.21"),
            ("web.shop", "10.0.0.20 10.0.0.21"),
            ("web.shop.svc.cluster.local", "10.0.0.20 10.0.0.21"),
            ("web.default.svc", "Forward"),
            ("empty", "10.0.0.23"),
            ("peers.shop.svc", "10.0.0.2 10.0.0.4"),
            ("next.shop", "Forward"),
            ("next.shop.svc", "10.0.0.11"),
            ("in", "next. 10.0.0.11"),
            ("out", "db.test. 10.0.0.99"),
            ("loop", ""),
        ] {
            let mut query = Message::query();
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
            let query = query.to_vec().unwrap();
            let reply = match names.resolve(&[(net, at(9))], &query, Transport::Udp, 0) {
                Resolution::Reply(reply) => reply,
                Resolution::FollowCname(chain) => {
                    let mut upstream = Message::from_vec(&chain.upstream_query(&query).unwrap()).unwrap();
                    let target = upstream.queries[0].name().clone();
                    assert_eq!(target.to_ascii(), "db.test.");
                    upstream.add_answer(Record::from_rdata(target, 60, RData::A(A(at(99)))));
                    chain.response(&query, &upstream.to_vec().unwrap(), Transport::Udp).unwrap()
                }
                other => {
                    assert_eq!(format!("{other:?}"), expected, "{name}");
                    continue;
                }
            };
            let reply = Message::from_vec(&reply).unwrap();
            assert_eq!(
                Vec::from_iter(reply.answers.iter().map(|it| it.data.to_string())).join(" "),
                expected,
                "{name}"
            );
            assert_eq!(reply.metadata.response_code == ResponseCode::ServFail, name == "loop");
        }
    }
}
