//! Checks that TXT records have propagated to a zone's authoritative DNS servers, so that the CA does not validate too
//! early. Responses are searched for each value rather than parsed: a false match only costs an attempt.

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
/// Larger than any response without EDNS.
const RESPONSE_BYTES_MAX: usize = 1_024;

/// Waits until all responding servers have the TXT records. Returns false if none responds: a firewall may allow
/// queries only from resolvers.
pub(super) async fn await_propagation(servers: &[String], name: &str, texts: &[String]) -> bool {
    let mut addresses = Vec::new();
    for server in servers {
        let found = lookup_host((server.as_str(), PORT)).await;
        addresses.extend(found.ok().and_then(|mut found| found.find(SocketAddr::is_ipv4)));
    }
    loop {
        let mut results = Vec::new();
        for address in &addresses {
            results.extend(has_records(*address, name, texts).await.ok());
        }
        if results.is_empty() || results.iter().all(|knows| *knows) {
            return !results.is_empty();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a server has all of the TXT records.
async fn has_records(server: SocketAddr, name: &str, texts: &[String]) -> io::Result<bool> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(server).await?;
    socket.send(&encode_query(name)).await?;
    let mut response = [0; RESPONSE_BYTES_MAX];
    let length = timeout(QUERY_TIMEOUT, socket.recv(&mut response)).await??;
    let has = |text: &String| response[..length].windows(text.len()).any(|part| part == text.as_bytes());
    Ok(texts.iter().all(has))
}

/// Encodes a TXT query (RFC 1035).
fn encode_query(name: &str) -> Vec<u8> {
    // An ID, no flags, one question, and no records.
    let mut bytes = vec![b'r', b's', 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        bytes.push(u8::try_from(label.len()).unwrap_or_default());
        bytes.extend_from_slice(label.as_bytes());
    }
    // The root label, type TXT, and class IN.
    bytes.extend([0, 0, 16, 0, 1]);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_as_dig_sends_it() {
        let bytes = encode_query("_acme-challenge.a.test");
        assert_eq!(&bytes[12..], b"\x0f_acme-challenge\x01a\x04test\0\0\x10\0\x01");
    }

    #[tokio::test]
    async fn a_server_knows_a_text_once_it_answers_with_it() {
        let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = server.local_addr().expect("it has an address");
        tokio::spawn(async move {
            for text in ["an older one", "the text"] {
                let mut asked = [0; 512];
                let (length, client) = server.recv_from(&mut asked).await.expect("a question");
                let response = [&asked[..length], text.as_bytes()].concat();
                server.send_to(&response, client).await.expect("it is there");
            }
        });
        let texts = ["the text".to_owned()];
        assert!(!has_records(address, "a.test", &texts).await.expect("an answer"));
        assert!(has_records(address, "a.test", &texts).await.expect("an answer"));
        assert!(!await_propagation(&[], "a.test", &texts).await, "there is nobody to ask");
    }
}
