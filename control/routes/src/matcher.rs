//! Conditions on a request, with the semantics of Traefik's matchers.

use crate::{AddressBlock, HostRule, PathRule, Pattern, address};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};

/// The parts of a request that decide its route.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// Whether the request arrived on the TLS port.
    pub is_tls: bool,
    /// The [normalized](address::parse_host) host.
    pub host: &'a str,
    /// The [normalized](address::path) path.
    pub path: &'a str,
    /// The query, without `?`.
    pub query: &'a str,
    /// The HTTP method.
    pub method: &'a str,
    /// The address of the connection's peer.
    pub peer: IpAddr,
    /// Returns the values of a header, by its lowercase name.
    pub headers: &'a dyn Fn(&str) -> Vec<String>,
}

/// A condition on a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "they are Traefik's matchers")]
pub enum Matcher {
    All(Vec<Matcher>),
    Any(Vec<Matcher>),
    Not(Box<Matcher>),
    Host(HostRule),
    HostRegexp(Pattern),
    Path(PathRule),
    PathRegexp(Pattern),
    Method(String),
    Header(String, String),
    HeaderRegexp(String, Pattern),
    Query(String, String),
    QueryRegexp(String, Pattern),
    ClientIp(AddressBlock),
}

impl<'a> Request<'a> {
    /// A GET request without a query or headers.
    pub fn get(is_tls: bool, host: &'a str, path: &'a str) -> Self {
        let peer = Ipv4Addr::UNSPECIFIED.into();
        Self { is_tls, host, path, query: "", method: "GET", peer, headers: &|_| Vec::new() }
    }

    /// The values of a query parameter. Traefik also separates parameters by `;`.
    fn query_values(&self, name: &str) -> impl Iterator<Item = String> {
        let decode = |text: &str| address::decode(&text.replace('+', " "), b"").into_owned();
        let pairs = self.query.split(['&', ';']).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.filter(move |(key, _)| decode(key) == name).map(move |(_, value)| decode(value))
    }
}

impl Matcher {
    /// Whether a request matches. Its path must already be [decoded for matching](address::decode_for_matching).
    pub(crate) fn matches(&self, request: &Request<'_>) -> bool {
        match self {
            Self::All(all) => all.iter().all(|matcher| matcher.matches(request)),
            Self::Any(all) => all.iter().any(|matcher| matcher.matches(request)),
            Self::Not(matcher) => !matcher.matches(request),
            Self::Host(host) => host.matches(request.host),
            Self::HostRegexp(pattern) => pattern.is_match(request.host),
            Self::Path(path) => path.matches(request.path),
            Self::PathRegexp(pattern) => pattern.is_match(request.path),
            Self::Method(method) => request.method == method,
            Self::Header(name, value) => (request.headers)(name).contains(value),
            Self::HeaderRegexp(name, pattern) => {
                (request.headers)(name).iter().any(|it| pattern.is_match(it))
            }
            Self::Query(name, value) => request.query_values(name).any(|it| it == *value),
            Self::QueryRegexp(name, pattern) => request.query_values(name).any(|it| pattern.is_match(&it)),
            Self::ClientIp(block) => block.contains(request.peer),
        }
    }
}
