//! Queries upstream DNS servers. The first response that resolves the name or denies its existence is used.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

use super::DATAGRAM_MAX;
use crate::decide::names::Transport;

/// How long to wait for one upstream DNS server to respond.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Queries `servers` in order, and returns the first usable response. If there are only error responses, returns the
/// first of those.
pub(super) async fn query_upstreams(
    servers: &[SocketAddr],
    query: &[u8],
    transport: Transport,
) -> Option<Vec<u8>> {
    let mut rejection = None;
    for server in servers {
        let requested = async {
            match transport {
                Transport::Udp => query_udp(*server, query).await,
                Transport::Tcp => query_tcp(*server, query).await,
            }
        };
        match timeout(QUERY_TIMEOUT, requested).await {
            Ok(Ok(reply)) if is_rejection(&reply) => {
                tracing::debug!(%server, "upstream DNS server rejected the query");
                rejection.get_or_insert(reply);
            }
            Ok(Ok(reply)) => return Some(reply),
            Ok(Err(error)) => tracing::debug!(%server, %error, "upstream DNS server failed"),
            Err(_) => tracing::debug!(%server, "upstream DNS server timed out"),
        }
    }
    rejection
}

/// Whether the reply is SERVFAIL, NOTIMP or REFUSED. A normal resolver would then try its next server, but a container
/// knows only the embedded DNS server, which must therefore do the retry.
fn is_rejection(reply: &[u8]) -> bool {
    reply.get(3).is_some_and(|flags| matches!(flags & 0x0f, 2 | 4 | 5))
}

pub(super) async fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr =
        if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut reply = vec![0; DATAGRAM_MAX];
    loop {
        let length = socket.recv(&mut reply).await?;
        // The port is random and the socket connected; the ID distinguishes this response from a late one.
        if length >= 12 && reply[..2] == query[..2] {
            reply.truncate(length);
            return Ok(reply);
        }
    }
}

pub(super) async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut connection = TcpStream::connect(server).await?;
    write_message(&mut connection, query).await?;
    read_message(&mut connection).await
}

pub(super) async fn read_message(connection: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(connection.read_u16().await?)];
    connection.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn write_message(connection: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.extend_from_slice(message);
    connection.write_all(&bytes).await
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::{Message, Query, ResponseCode},
        rr::{Name, RecordType},
    };
    use tokio::net::TcpListener;

    use super::*;
    use crate::decide::names;

    /// Starts a DNS server that sends the same response to every query.
    async fn server(code: ResponseCode) -> SocketAddr {
        // The port that is free for UDP may be in use for TCP.
        let (udp, tcp, address) = loop {
            let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let address = udp.local_addr().unwrap();
            if let Ok(tcp) = TcpListener::bind(address).await {
                break (udp, tcp, address);
            }
        };
        let reply = move |query: &[u8]| {
            let mut reply = names::servfail_response(query).unwrap();
            reply[3] = (reply[3] & 0xf0) | code.low();
            reply
        };
        tokio::spawn(async move {
            let mut query = [0; 512];
            loop {
                let (length, from) = udp.recv_from(&mut query).await.unwrap();
                udp.send_to(&reply(&query[..length]), from).await.unwrap();
            }
        });
        tokio::spawn(async move {
            loop {
                let (mut connection, _) = tcp.accept().await.unwrap();
                let query = read_message(&mut connection).await.unwrap();
                write_message(&mut connection, &reply(&query)).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn the_next_server_is_tried_unless_the_response_is_definitive() {
        use ResponseCode::{NXDomain, NoError, NotImp, Refused, ServFail};
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_utf8("example.org.").unwrap(), RecordType::A));
        let query = query.to_vec().unwrap();
        for (codes, response) in [
            ([ServFail, NoError], NoError),
            ([Refused, NXDomain], NXDomain),
            ([NotImp, NoError], NoError),
            ([NXDomain, NoError], NXDomain),
            ([NoError, ServFail], NoError),
            ([Refused, ServFail], Refused),
        ] {
            let servers = [server(codes[0]).await, server(codes[1]).await];
            for transport in [Transport::Udp, Transport::Tcp] {
                let reply = query_upstreams(&servers, &query, transport).await.unwrap();
                let code = Message::from_vec(&reply).unwrap().metadata.response_code;
                assert_eq!(code, response, "{codes:?} over {transport:?}");
            }
        }
    }
}
