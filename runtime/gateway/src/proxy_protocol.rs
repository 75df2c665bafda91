//! Inspects the first bytes of a connection. A trusted proxy may start with a PROXY protocol header, version 1 or 2,
//! which has the client's address.

use crate::coalesce;
use crate::stream::Stream;
use bytes::{Buf as _, BytesMut};
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The signature of a version 1 header, which is a line of text.
const V1_SIGNATURE: &[u8] = b"PROXY ";
/// The maximum length of a version 1 header.
const V1_BYTES_MAX: usize = 107;
/// The signature of a version 2 header.
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The length of the fixed part of a version 2 header.
const V2_BYTES_MIN: usize = 16;
/// The maximum length of a version 2 header. Proxies may add their own TLVs.
const V2_BYTES_MAX: usize = 4 << 10;

/// The size of the first read, which is enough for most requests.
const FIRST_READ_BYTES: usize = 1 << 10;

/// The result of parsing a PROXY protocol header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProxyHeader {
    /// More bytes are needed.
    Incomplete,
    /// The connection has no PROXY protocol header.
    Absent,
    /// The header's length and the client's address. The address is `None` if the proxy itself opened the connection.
    Complete(usize, Option<SocketAddr>),
    /// The header is malformed.
    Malformed,
}

impl ProxyHeader {
    fn read(bytes: &[u8]) -> Self {
        let matches_prefix = |mark: &[u8]| bytes.iter().zip(mark).all(|(byte, marked)| byte == marked);
        if matches_prefix(V2_SIGNATURE) {
            if bytes.len() < V2_BYTES_MIN { Self::Incomplete } else { Self::parse_v2(bytes) }
        } else if matches_prefix(V1_SIGNATURE) {
            if bytes.len() < V1_SIGNATURE.len() { Self::Incomplete } else { Self::parse_v1(bytes) }
        } else {
            Self::Absent
        }
    }

    fn parse_v1(bytes: &[u8]) -> Self {
        let Some(end) = bytes.windows(2).take(V1_BYTES_MAX - 1).position(|pair| pair == b"\r\n") else {
            return if bytes.len() < V1_BYTES_MAX { Self::Incomplete } else { Self::Malformed };
        };
        let line = String::from_utf8_lossy(&bytes[..end]);
        let tokens: Vec<&str> = line.split(' ').collect();
        match tokens[..] {
            [_, "UNKNOWN", ..] => Self::Complete(end + 2, None),
            [_, "TCP4" | "TCP6", address, _, port, _] => {
                match (address.parse::<IpAddr>(), port.parse::<u16>()) {
                    (Ok(address), Ok(port)) => Self::Complete(end + 2, Some(SocketAddr::new(address, port))),
                    _ => Self::Malformed,
                }
            }
            _ => Self::Malformed,
        }
    }

    /// Parses a version 2 header. `bytes` must contain at least the fixed part.
    fn parse_v2(bytes: &[u8]) -> Self {
        let command = bytes[12];
        let family = bytes[13];
        let length = V2_BYTES_MIN + usize::from(u16::from_be_bytes([bytes[14], bytes[15]]));
        if length > V2_BYTES_MAX || command >> 4 != 2 {
            return Self::Malformed;
        }
        let Some(rest) = bytes.get(V2_BYTES_MIN..length) else { return Self::Incomplete };
        let client = match (command & 0xf, family, rest) {
            // LOCAL: the proxy's own health check.
            (0, ..) => None,
            (1, 0x11, [a, b, c, d, _, _, _, _, high, low, _, _, ..]) => {
                let port = u16::from_be_bytes([*high, *low]);
                Some(SocketAddr::from((Ipv4Addr::new(*a, *b, *c, *d), port)))
            }
            (1, 0x21, _) => {
                let (Some(address), Some([high, low])) = (rest.first_chunk::<16>(), rest.get(32..34)) else {
                    return Self::Malformed;
                };
                Some(SocketAddr::from((Ipv6Addr::from(*address), u16::from_be_bytes([*high, *low]))))
            }
            (1, 0x11, _) => return Self::Malformed,
            // Anything but TCP over IPv4 or IPv6 has no usable client address.
            (1, ..) => None,
            _ => return Self::Malformed,
        };
        Self::Complete(length, client)
    }
}

/// A client's connection, of which some bytes may have been read already.
pub(crate) struct PeekedStream {
    stream: TcpStream,
    read: BytesMut,
}

impl PeekedStream {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream, read: BytesMut::new() }
    }

    /// Whether the connection begins with the preface of HTTP/2 (RFC 9113, section 3.4).
    pub(crate) async fn is_http2(&mut self) -> io::Result<bool> {
        const PREFACE: &[u8] = b"PRI * ";
        while self.read.len() < PREFACE.len() && PREFACE.starts_with(&self.read) {
            self.read.reserve(FIRST_READ_BYTES);
            if self.stream.read_buf(&mut self.read).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(self.read.starts_with(PREFACE))
    }

    /// Consumes the PROXY protocol header, if there is one, and returns the client's address from it.
    pub(crate) async fn read_proxy_header(&mut self) -> io::Result<Option<SocketAddr>> {
        loop {
            match ProxyHeader::read(&self.read) {
                ProxyHeader::Absent => return Ok(None),
                ProxyHeader::Complete(length, client) => {
                    self.read.advance(length);
                    return Ok(client);
                }
                ProxyHeader::Malformed => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "malformed PROXY protocol header",
                    ));
                }
                ProxyHeader::Incomplete => {
                    if self.stream.read_buf(&mut self.read).await? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
            }
        }
    }
}

impl Stream for PeekedStream {
    fn tcp_socket(&self) -> Option<&TcpStream> {
        Some(&self.stream)
    }
}

impl AsyncRead for PeekedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let length = self.read.len().min(buffer.remaining());
        buffer.put_slice(&self.read.split_to(length));
        if self.read.is_empty() {
            self.read = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PeekedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        coalesce::poll_send(&mut self.stream, cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A version 2 header with this command, address family and payload.
    fn binary(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).expect("it is short").to_be_bytes();
        [V2_SIGNATURE, &[command, family], &length, rest].concat()
    }

    #[test]
    fn v1_and_v2_headers_yield_the_client_address() {
        let client = |text: &str| Some(text.parse::<SocketAddr>().expect("an address"));
        let four = [192, 0, 2, 1, 10, 0, 0, 1, 0x1f, 0x90, 0, 80, 9, 9, 9];
        let mut six = [0; 36];
        six[15] = 1;
        six[33] = 7;
        for (head, named) in [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 8080 80\r\n".to_vec(), client("192.0.2.1:8080")),
            (b"PROXY TCP6 ::1 ::2 7 80\r\n".to_vec(), client("[::1]:7")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (binary(0x21, 0x11, &four), client("192.0.2.1:8080")),
            (binary(0x21, 0x21, &six), client("[::1]:7")),
            (binary(0x20, 0, &[]), None),
            (binary(0x21, 0x31, &[0; 216]), None),
        ] {
            for length in 0..head.len() {
                assert_eq!(
                    ProxyHeader::read(&head[..length]),
                    ProxyHeader::Incomplete,
                    "{length} of {head:?}"
                );
            }
            let all = [&head[..], b"GET / HTTP/1.1\r\n"].concat();
            assert_eq!(ProxyHeader::read(&all), ProxyHeader::Complete(head.len(), named));
        }
    }

    #[test]
    fn other_data_passes_through_and_malformed_headers_are_rejected() {
        for plain in [&b"GET /"[..], b"PRI * HTTP/2.0", b"POST", b"\r\n\r\nGET", b"\x16\x03\x01"] {
            assert_eq!(ProxyHeader::read(plain), ProxyHeader::Absent, "{plain:?}");
        }
        let long = [&b"PROXY TCP4 "[..], &[b'1'; 200]].concat();
        for damaged in [
            &b"PROXY TCP4 a.test 10.0.0.1 1 2\r\n"[..],
            b"PROXY TCP4 192.0.2.1\r\n",
            b"PROXY /x HTTP/1.1\r\n",
            &long,
            &binary(0x11, 0x11, &[0; 12]),
            &binary(0x22, 0x11, &[0; 12]),
            &binary(0x21, 0x11, &[0; 11]),
            &binary(0x21, 0x21, &[0; 33]),
            &binary(0x21, 0x11, &[0; 5_000]),
        ] {
            assert_eq!(ProxyHeader::read(damaged), ProxyHeader::Malformed, "{damaged:?}");
        }
    }
}
