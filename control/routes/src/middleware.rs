//! Middlewares: the steps that a request and its response pass through, in the order in which a route lists them. The
//! gateway runs them.

use crate::{AddressBlock, PathRewrite, Pattern, Redirect, Target};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

/// A step that changes or rejects a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Middleware {
    /// Requires a password.
    BasicAuth(BasicAuth),
    /// Lets another service authorize the request.
    ForwardAuth(ForwardAuth),
    /// Rejects clients whose address is not on the list.
    IpAllowList(IpAllowList),
    /// Rejects requests for hosts that are not on the list.
    AllowedHosts(Vec<String>),
    /// Limits the rate of requests.
    RateLimit {
        /// The burst size, and how clients are grouped.
        limit: Limit,
        /// The average time between two requests.
        interval: Duration,
    },
    /// Limits the number of concurrent requests.
    InFlightLimit(Limit),
    /// Limits the size of request bodies, in bytes.
    BodyLimit(u64),
    /// Redirects the client, unless it is already at the target.
    Redirect {
        /// Where the client is redirected.
        to: Redirect,
        /// Whether the redirect is permanent, so that clients can cache it.
        is_permanent: bool,
    },
    /// Sets or removes headers.
    Headers(HeaderChanges),
    /// Responds to preflight requests, and adds CORS headers to other responses.
    Cors(Cors),
    /// Changes the path that the task sees.
    Rewrite(PathRewrite),
    /// Compresses responses.
    Compress,
    /// Responds with a maintenance page.
    Maintenance(Maintenance),
    /// Responds with this status instead of forwarding the request to a task.
    Respond(u16),
    /// Rejects every request, because a setting that may protect the route cannot be applied. Holds the reason.
    Blocked(String),
}

/// The settings of HTTP basic authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicAuth {
    /// The password hashes by user.
    pub users: BTreeMap<String, String>,
    /// The name of the secret that holds the htpasswd file, from which the node loads `users`.
    pub secret: Option<String>,
    /// The realm, which browsers show in the login prompt.
    pub realm: String,
    /// Whether the `Authorization` header is removed.
    pub removes_header: bool,
    /// The header in which the task gets the user's name; empty for none.
    pub user_header: String,
}

/// The settings of forward authentication, in which another service authorizes each request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// The URL of the auth service.
    pub address: String,
    /// The service and the port that the URL resolves to.
    pub upstream: Option<(String, Target)>,
    /// The headers that are copied from the auth service's response to the request that goes to the task.
    pub response_headers: Vec<String>,
    /// A pattern for the names of further headers to copy from the auth service's response.
    pub response_headers_regex: Option<Pattern>,
    /// The request headers that are sent to the auth service; empty means all headers.
    pub request_headers: Vec<String>,
    /// The names of the cookies in the auth service's response that are passed on to the client.
    pub cookies: Vec<String>,
    /// Whether the auth service is called with the request's method instead of GET.
    pub keeps_method: bool,
}

/// The clients that may use a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpAllowList {
    /// The allowed address ranges.
    pub ranges: Vec<AddressBlock>,
    /// How the client address to check is determined.
    pub strategy: IpStrategy,
    /// The HTTP status for rejected clients.
    pub reject_status: u16,
}

/// How the client address of a request is determined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IpStrategy {
    /// The original client: the last address in the forwarding chain that is not a trusted proxy.
    Client,
    /// The connection's peer, which is Traefik's default.
    Peer,
    /// The entry of `X-Forwarded-For` at this position from the right, counted from 1.
    Depth(usize),
    /// The last entry of `X-Forwarded-For` outside these ranges.
    Excluding(Vec<AddressBlock>),
}

/// A request limit per client and per node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// The maximum number of requests: the burst size of a rate limit, or the number of concurrent requests.
    pub amount: u32,
    /// The property that distinguishes clients.
    pub key: ClientKey,
    /// Routes with the same scope share their counters.
    pub scope: String,
}

/// The request property by which a rate or concurrency limit tells clients apart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientKey {
    /// The client's IP address.
    Ip(IpStrategy),
    /// The value of this header.
    Header(String),
    /// The request's host.
    Host,
}

/// Headers to set. An empty value removes the header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderChanges {
    /// The request headers.
    pub request: BTreeMap<String, String>,
    /// The response headers.
    pub response: BTreeMap<String, String>,
}

/// A CORS policy. List-valued headers are stored already joined into one string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are named after the headers of the Fetch standard")]
pub struct Cors {
    pub origins: Vec<String>,
    pub origin_patterns: Vec<Pattern>,
    pub allow_credentials: bool,
    pub allow_headers: String,
    pub allow_methods: String,
    pub expose_headers: String,
    pub max_age: i64,
    pub adds_vary: bool,
}

/// The page of a route that is down for maintenance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// The name of the config object from which the node loads the maintenance page.
    pub config: Option<String>,
    /// The HTML of the maintenance page; empty for the built-in page.
    pub html: String,
}

impl Middleware {
    /// The permanent redirect from HTTP to HTTPS.
    pub fn https_redirect() -> Self {
        Self::Redirect { to: Redirect::https(), is_permanent: true }
    }

    /// Whether this middleware denies some clients all access to the task.
    pub fn restricts_access(&self) -> bool {
        matches!(
            self,
            Self::BasicAuth(_)
                | Self::ForwardAuth(_)
                | Self::IpAllowList(_)
                | Self::Maintenance(_)
                | Self::Respond(_)
                | Self::Blocked(_)
        )
    }

    /// Whether skipping this middleware could let through a request that it would reject or redirect.
    pub fn may_reject_or_redirect(&self) -> bool {
        !matches!(self, Self::Headers(_) | Self::Cors(_) | Self::Compress | Self::Rewrite(_))
    }
}

impl ForwardAuth {
    /// The authority of the URL, and its path with the query. `None` if it is not an HTTP URL.
    pub fn split(&self) -> Option<(&str, &str)> {
        let rest = self.address.strip_prefix("http://").or_else(|| self.address.strip_prefix("https://"))?;
        let (authority, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        crate::address::parse_host(authority).ok()?;
        Some((authority, if target.is_empty() { "/" } else { target }))
    }
}

impl IpStrategy {
    /// Selects the client address according to this strategy. `forwarded` has the entries of `X-Forwarded-For` that a
    /// trusted proxy sent.
    pub fn select(&self, client: IpAddr, peer: IpAddr, forwarded: &[Option<IpAddr>]) -> Option<IpAddr> {
        let mut from_right = forwarded.iter().rev().copied();
        match self {
            Self::Client => Some(client),
            Self::Peer => Some(peer),
            Self::Depth(depth) => from_right.nth(depth.checked_sub(1)?)?,
            Self::Excluding(ranges) => {
                from_right.find(|it| it.is_none_or(|it| !ranges.iter().any(|range| range.contains(it))))?
            }
        }
    }
}

impl Cors {
    /// The value of `Access-Control-Allow-Origin` for an origin, if it is allowed.
    pub fn allowed_origin<'a>(&'a self, origin: &'a str) -> Option<&'a str> {
        let listed = self
            .origins
            .iter()
            .find(|candidate| *candidate == "*" || *candidate == origin)
            .map(String::as_str);
        listed.or_else(|| self.origin_patterns.iter().any(|it| it.is_match(origin)).then_some(origin))
    }
}

/// Describes the middleware's effect on a request, for `rswarm http why`.
impl fmt::Display for Middleware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BasicAuth(BasicAuth { secret: Some(secret), .. }) => {
                write!(f, "requires a password from the secret {secret}")
            }
            Self::BasicAuth(auth) => write!(f, "requires the password of one of {} users", auth.users.len()),
            Self::ForwardAuth(auth) => write!(f, "asks {} to authorize the request", auth.address),
            Self::IpAllowList(list) => {
                let ranges: Vec<String> = list.ranges.iter().map(ToString::to_string).collect();
                write!(f, "allows only clients in {}", ranges.join(", "))
            }
            Self::AllowedHosts(hosts) => write!(f, "allows only the hosts {}", hosts.join(", ")),
            Self::RateLimit { limit, interval } => {
                write!(f, "allows a request every {interval:?}, in bursts of {}", limit.amount)
            }
            Self::InFlightLimit(limit) => write!(f, "allows {} concurrent requests", limit.amount),
            Self::BodyLimit(bytes) => write!(f, "rejects bodies over {bytes} bytes"),
            Self::Redirect { to: Redirect::Scheme { scheme, .. }, .. } => write!(f, "redirects to {scheme}"),
            Self::Redirect { to: Redirect::Regex { pattern, replacement }, .. } => {
                write!(f, "redirects {} to {replacement}", pattern.as_str())
            }
            Self::Redirect { to: Redirect::Url { url, .. }, .. } => write!(f, "redirects to {url}"),
            Self::Headers(changes) => {
                let names = changes.request.keys().chain(changes.response.keys());
                write!(f, "sets {}", names.map(String::as_str).collect::<Vec<_>>().join(", "))
            }
            Self::Cors(_) => f.write_str("handles cross-origin requests"),
            Self::Rewrite(_) => f.write_str("rewrites the path"),
            Self::Compress => f.write_str("compresses the response"),
            Self::Maintenance(_) => f.write_str("responds with the maintenance page"),
            Self::Respond(status) => write!(f, "responds with {status}"),
            Self::Blocked(reason) => write!(f, "blocked: {reason}"),
        }
    }
}
