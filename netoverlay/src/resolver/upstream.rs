//! Asks name servers outside of the overlay: the first one that looks the name up has the last word.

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

/// Time for one server to answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// Asks `servers` in order. If all that reply have refused, this returns the first refusal.
pub(super) async fn ask(servers: &[SocketAddr], question: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let mut refusal = None;
    for server in servers {
        let asked = async {
            match transport {
                Transport::Udp => ask_udp(*server, question).await,
                Transport::Tcp => ask_tcp(*server, question).await,
            }
        };
        match timeout(PATIENCE, asked).await {
            Ok(Ok(reply)) if is_refusal(&reply) => {
                tracing::debug!(%server, "upstream name server did not look a name up");
                refusal.get_or_insert(reply);
            }
            Ok(Ok(reply)) => return Some(reply),
            Ok(Err(error)) => tracing::debug!(%server, %error, "upstream name server failed"),
            Err(_) => tracing::debug!(%server, "upstream name server does not answer"),
        }
    }
    refusal
}

/// Whether the server has said nothing about the name: SERVFAIL, NOTIMP or REFUSED. Programs on the host ask
/// their next server then; a container knows only this one, which has to do it for them.
fn is_refusal(reply: &[u8]) -> bool {
    reply.get(3).is_some_and(|flags| matches!(flags & 0x0f, 2 | 4 | 5))
}

pub(super) async fn ask_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr =
        if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut reply = vec![0; DATAGRAM_MAX];
    loop {
        let length = socket.recv(&mut reply).await?;
        // The port is random and the socket connected; the id tells this answer from a late one.
        if length >= 12 && reply[..2] == question[..2] {
            reply.truncate(length);
            return Ok(reply);
        }
    }
}

pub(super) async fn ask_tcp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut connection = TcpStream::connect(server).await?;
    write_message(&mut connection, question).await?;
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

    /// Starts a name server that gives every question the same answer.
    async fn server(code: ResponseCode) -> SocketAddr {
        // Another program may have the TCP port with the number of a free UDP port.
        let (udp, tcp, address) = loop {
            let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let address = udp.local_addr().unwrap();
            if let Ok(tcp) = TcpListener::bind(address).await {
                break (udp, tcp, address);
            }
        };
        let reply = move |question: &[u8]| {
            let mut reply = names::failure(question).unwrap();
            reply[3] = (reply[3] & 0xf0) | code.low();
            reply
        };
        tokio::spawn(async move {
            let mut question = [0; 512];
            loop {
                let (length, from) = udp.recv_from(&mut question).await.unwrap();
                udp.send_to(&reply(&question[..length]), from).await.unwrap();
            }
        });
        tokio::spawn(async move {
            loop {
                let (mut connection, _) = tcp.accept().await.unwrap();
                let question = read_message(&mut connection).await.unwrap();
                write_message(&mut connection, &reply(&question)).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn the_next_server_is_asked_unless_this_one_has_looked_the_name_up() {
        use ResponseCode::{NXDomain, NoError, NotImp, Refused, ServFail};
        let mut question = Message::query();
        question.add_query(Query::query(Name::from_utf8("example.org.").unwrap(), RecordType::A));
        let question = question.to_vec().unwrap();
        for (codes, answer) in [
            ([ServFail, NoError], NoError),
            ([Refused, NXDomain], NXDomain),
            ([NotImp, NoError], NoError),
            ([NXDomain, NoError], NXDomain),
            ([NoError, ServFail], NoError),
            ([Refused, ServFail], Refused),
        ] {
            let servers = [server(codes[0]).await, server(codes[1]).await];
            for transport in [Transport::Udp, Transport::Tcp] {
                let reply = ask(&servers, &question, transport).await.unwrap();
                let code = Message::from_vec(&reply).unwrap().metadata.response_code;
                assert_eq!(code, answer, "{codes:?} over {transport:?}");
            }
        }
    }
}
