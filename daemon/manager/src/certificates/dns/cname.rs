//! Follows the CNAME records by which a domain delegates its DNS-01 challenges to another zone.

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// The maximum length of a CNAME chain.
const CHAIN_MAX: usize = 8;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Follows a CNAME chain to its final name, using this machine's resolvers. `None` if `name` is not an alias.
pub(super) async fn resolve_cname(name: &str) -> Option<String> {
    let config = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
    let servers =
        config.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok());
    follow_cnames(&servers.take(3).map(|server| (server, 53).into()).collect::<Vec<_>>(), name).await
}

async fn follow_cnames(servers: &[SocketAddr], name: &str) -> Option<String> {
    let mut target: Option<String> = None;
    'chain: for _ in 0..CHAIN_MAX {
        for server in servers {
            match timeout(QUERY_TIMEOUT, query(*server, target.as_deref().unwrap_or(name))).await {
                Ok(Some(Some(next))) => {
                    target = Some(next);
                    continue 'chain;
                }
                Ok(Some(None)) => break,
                Ok(None) | Err(_) => {}
            }
        }
        break;
    }
    target
}

/// Queries a server for a CNAME. Returns `None` if the server does not respond, and `Some(None)` if there is no CNAME.
async fn query(server: SocketAddr, name: &str) -> Option<Option<String>> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(format!("{name}.")).ok()?, RecordType::CNAME));
    let local: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((local, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    socket.send(&message.to_vec().ok()?).await.ok()?;
    let mut buffer = [0; 1_232];
    let length = socket.recv(&mut buffer).await.ok()?;
    let response =
        Message::from_vec(&buffer[..length]).ok().filter(|it| it.metadata.id == message.metadata.id)?;
    let alias = response.answers.iter().find_map(|record| match &record.data {
        RData::CNAME(alias) => Some(alias.0.to_ascii().trim_end_matches('.').to_ascii_lowercase()),
        _ => None,
    });
    // Validate the characters, because the name is later used in a URL.
    Some(alias.filter(|alias| alias.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_.".contains(&c))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::CNAME;

    #[tokio::test]
    async fn a_chain_of_aliases_is_followed_to_its_end() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let server = socket.local_addr().expect("it has an address");
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let mut message = Message::from_vec(&buffer[..length]).expect("a query").into_response();
                let name = message.queries[0].name().clone();
                let aliases = [("_acme-challenge.a.test.", "b.test."), ("b.test.", "c.test.")];
                if let Some((_, target)) = aliases.iter().find(|(alias, _)| *alias == name.to_ascii()) {
                    let target = RData::CNAME(CNAME(Name::from_ascii(target).expect("a name")));
                    message.add_answer(Record::from_rdata(name, 60, target));
                }
                socket.send_to(&message.to_vec().expect("a response"), client).await.expect("it listens");
            }
        });
        assert_eq!(follow_cnames(&[server], "_acme-challenge.a.test").await.as_deref(), Some("c.test"));
        assert_eq!(follow_cnames(&[server], "c.test").await, None);
    }
}
