//! Checks that TXT records have propagated to a zone's authoritative DNS servers, so that the CA does not validate too
//! early.

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::{sleep, timeout};

const PORT: u16 = 53;
/// How long a server may take to respond.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between two queries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The receive buffer size, which exceeds any DNS response without EDNS.
const RESPONSE_BYTES_MAX: usize = 1_024;

/// Waits until all responding servers have the TXT records. Returns false if none responds: a firewall may allow
/// queries only from resolvers.
pub(super) async fn await_propagation(servers: &[String], name: &str, texts: &[String]) -> bool {
    let mut addresses = Vec::new();
    for server in servers {
        let resolved = lookup_host((server.as_str(), PORT)).await;
        addresses.extend(resolved.ok().and_then(|mut resolved| resolved.find(SocketAddr::is_ipv4)));
    }
    loop {
        let mut results = Vec::new();
        for address in &addresses {
            results.extend(has_records(*address, name, texts).await.ok());
        }
        if results.is_empty() || results.iter().all(|is_propagated| *is_propagated) {
            return !results.is_empty();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a server has all of the TXT records.
async fn has_records(server: SocketAddr, name: &str, texts: &[String]) -> io::Result<bool> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(server).await?;
    let id = u16::from_le_bytes(rswarm_proto::secret::random_bytes());
    let mut query = Message::new(id, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(Name::from_ascii(name).map_err(io::Error::other)?, RecordType::TXT));
    socket.send(&query.to_vec().map_err(io::Error::other)?).await?;
    let mut buffer = [0; RESPONSE_BYTES_MAX];
    let length = timeout(QUERY_TIMEOUT, socket.recv(&mut buffer)).await??;
    let response = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
    let has_record = |text: &String| {
        let mut records = response.answers.iter().map(|record| &record.data);
        records.any(|data| matches!(data, RData::TXT(txt) if txt.txt_data.concat() == text.as_bytes()))
    };
    Ok(response.metadata.id == id && texts.iter().all(has_record))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::rr::Record;
    use hickory_proto::rr::rdata::TXT;

    #[tokio::test]
    async fn only_a_whole_txt_record_counts() {
        let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = server.local_addr().expect("it has an address");
        tokio::spawn(async move {
            for text in ["not the text", "the text"] {
                let mut buffer = [0; 512];
                let (length, client) = server.recv_from(&mut buffer).await.expect("a query");
                let mut response = Message::from_vec(&buffer[..length]).expect("it is valid");
                let name = response.queries[0].name().clone();
                response.add_answer(Record::from_rdata(name, 60, RData::TXT(TXT::new(vec![text.into()]))));
                server.send_to(&response.to_vec().expect("it is valid"), client).await.expect("it is there");
            }
        });
        let texts = ["the text".to_owned()];
        assert!(!has_records(address, "_acme-challenge.a.test", &texts).await.expect("a response"));
        assert!(has_records(address, "_acme-challenge.a.test", &texts).await.expect("a response"));
        assert!(!await_propagation(&[], "a.test", &texts).await, "there is no server to query");
    }
}
