//! TCP connections to servers outside of the cluster: directly, or through the proxy that `HTTPS_PROXY` names.

use crate::lab::add_offline_hint;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The delay before the next address is tried in parallel (the Connection Attempt Delay of RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);
/// The maximum size of a proxy's response, in bytes.
const PROXY_RESPONSE_BYTES_MAX: usize = 8 << 10;

/// Connects to the host of an HTTPS URL, through a proxy if one of `proxies` applies. As in Go, loopback is never
/// proxied.
pub async fn connect_for_tls(proxies: &Matcher, url: &Uri, host: &str, port: u16) -> io::Result<TcpStream> {
    match find_proxy(proxies, url, host) {
        Some(proxy) => connect_via_proxy(&proxy, host, port).await,
        None => connect(host, port).await,
    }
}

pub(crate) fn find_proxy(proxies: &Matcher, url: &Uri, host: &str) -> Option<Intercept> {
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    proxies.intercept(url).filter(|_| !is_loopback)
}

/// Connects to a host with Happy Eyeballs (RFC 8305): attempts are staggered and alternate between address families,
/// so that a broken route costs little.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_to_any(resolve_host(host, port).await?).await
}

pub(crate) async fn resolve_host(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host((host, port)).await.map_err(add_offline_hint)?.collect())
}

pub(crate) async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    connect_first(interleave_families(addresses), TcpStream::connect).await.map_err(|error| {
        match error.kind() {
            io::ErrorKind::NetworkUnreachable => add_offline_hint(error),
            _ => error,
        }
    })
}

/// Interleaves the addresses by family, starting with the family of the first one.
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_ipv6_first = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, fallback): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|at| at.is_ipv6() == is_ipv6_first);
    let longest = preferred.len().max(fallback.len());
    (0..longest).flat_map(|at| [preferred.get(at).copied(), fallback.get(at).copied()]).flatten().collect()
}

async fn connect_first<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut waiting = addresses.into_iter();
    let mut in_flight = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the hostname resolves to no address");
    loop {
        in_flight.extend(waiting.next().map(&connect));
        let has_more = !waiting.as_slice().is_empty();
        tokio::select! {
            result = in_flight.next() => match result {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if has_more => {}
        }
    }
}

pub(crate) async fn connect_to_proxy(proxy: &Intercept) -> io::Result<TcpStream> {
    let uri = proxy.uri();
    if uri.scheme().is_some_and(|scheme| *scheme != Scheme::HTTP) {
        return Err(proxy_error(proxy, "only plain HTTP proxies are supported"));
    }
    connect(uri.host().unwrap_or_default().trim_matches(['[', ']']), uri.port_u16().unwrap_or(80)).await
}

fn proxy_error(proxy: &Intercept, reason: &str) -> io::Error {
    io::Error::other(format!("the proxy {}: {reason}", proxy.uri().host().unwrap_or_default()))
}

/// Connects through a proxy, which learns only the host and the port.
pub(crate) async fn connect_via_proxy(proxy: &Intercept, host: &str, port: u16) -> io::Result<TcpStream> {
    let broken = |reason: &str| proxy_error(proxy, reason);
    let mut stream = connect_to_proxy(proxy).await?;
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let mut request = format!("CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n").into_bytes();
    if let Some(auth) = proxy.basic_auth() {
        request.extend([b"Proxy-Authorization: ", auth.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).await?;
    let mut response = Vec::new();
    // Read byte by byte, because the bytes after the response belong to the TLS connection.
    while !response.ends_with(b"\r\n\r\n") {
        if response.len() >= PROXY_RESPONSE_BYTES_MAX {
            return Err(broken("its response is too long"));
        }
        response.push(stream.read_u8().await?);
    }
    let status = response.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    match status {
        [b'2', ..] => Ok(stream),
        status => Err(broken(&format!("it responded with status {}", String::from_utf8_lossy(status)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[tokio::test]
    async fn an_unreachable_address_does_not_delay_the_next_one() {
        let begun = std::time::Instant::now();
        let dead = "[::1]:5";
        let alive = "127.0.0.1:5";
        let connected = connect_first(addresses(&[dead, alive]), |at| async move {
            match at {
                SocketAddr::V6(_) => std::future::pending().await,
                SocketAddr::V4(_) => Ok::<_, io::Error>(at),
            }
        });
        assert_eq!(connected.await.unwrap(), alive.parse().unwrap());
        assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    }

    #[tokio::test]
    async fn the_last_error_is_returned_when_no_address_connects() {
        let refuse = |at: SocketAddr| async move { Err::<(), _>(io::Error::other(at.to_string())) };
        let error = connect_first(addresses(&["127.0.0.1:5", "127.0.0.2:5"]), refuse).await.unwrap_err();
        assert_eq!(error.to_string(), "127.0.0.2:5");
        assert_eq!(connect_first(Vec::new(), refuse).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn address_families_are_interleaved() {
        let given = addresses(&["[::1]:5", "[::2]:5", "[::3]:5", "127.0.0.1:5"]);
        assert_eq!(interleave_families(given), addresses(&["[::1]:5", "127.0.0.1:5", "[::2]:5", "[::3]:5"]));
    }
}
