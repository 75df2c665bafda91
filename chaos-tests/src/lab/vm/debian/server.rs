//! The server on the private network of Debian nodes. It responds to HTTP clients with their address, and acts as
//! the nodes' DNS server, returning NXDOMAIN for every name.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket},
    process::ExitCode,
    thread,
    time::Duration,
};

use anyhow::{Context, Result};

use super::PRIVATE_SERVER;

pub(super) const HTTP_PORT: u16 = 80;
const DNS_PORT: u16 = 53;
/// The number of HTTP clients that are served at a time.
const WORKERS: usize = 8;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_BYTES_MAX: u64 = 16 << 10;
const DNS_HEADER_LEN: usize = 12;

pub(super) struct Server {
    http: TcpListener,
    dns: UdpSocket,
}

impl Server {
    pub fn bind(has_ipv6: bool) -> Result<Self> {
        let any: IpAddr = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        Ok(Self {
            http: TcpListener::bind((any, HTTP_PORT)).context("cannot listen for HTTP")?,
            dns: UdpSocket::bind((PRIVATE_SERVER, DNS_PORT)).context("cannot listen for DNS")?,
        })
    }

    /// Serves until the process is killed. A client's failure affects only that client.
    pub fn run(self) -> Result<ExitCode> {
        for _ in 0..WORKERS {
            let listener = self.http.try_clone().context("cannot share the HTTP socket")?;
            thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(respond(&client))));
        }
        let mut buffer = [0; 1500];
        loop {
            let (length, client) = self.dns.recv_from(&mut buffer).context("cannot receive DNS queries")?;
            if let Some(response) = name_error(&mut buffer[..length]) {
                let _ = self.dns.send_to(response, client);
            }
        }
    }
}

fn respond(mut client: &TcpStream) -> std::io::Result<()> {
    client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    client.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    // Closing a socket with an unread request would reset the connection.
    for line in BufReader::new(client.take(REQUEST_BYTES_MAX)).lines() {
        if line?.is_empty() {
            break;
        }
    }
    let body = format!("private server, reached from {}\n", client.peer_addr()?.ip().to_canonical());
    let headers = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close", body.len());
    client.write_all(format!("{headers}\r\n\r\n{body}").as_bytes())
}

/// Turns a query into its NXDOMAIN response (RFC 1035, section 4.1.1); `None` if the message is not a query.
fn name_error(message: &mut [u8]) -> Option<&[u8]> {
    const RESPONSE: u8 = 0x80;
    const RECURSION_AVAILABLE: u8 = 0x80;
    const NXDOMAIN: u8 = 3;
    if message.len() < DNS_HEADER_LEN || message[2] & RESPONSE != 0 {
        return None;
    }
    message[2] |= RESPONSE;
    message[3] = RECURSION_AVAILABLE | NXDOMAIN;
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_queries_get_a_dns_response() {
        let mut message = *b"\x12\x34\x01\x00\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
        let response = name_error(&mut message).expect("it is a query");
        assert_eq!(response, b"\x12\x34\x81\x83\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01");
        assert_eq!(name_error(&mut message), None, "it is a response now");
        assert_eq!(name_error(&mut [0; 11]), None);
    }
}
