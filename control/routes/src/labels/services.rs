//! Parses Traefik services from labels of the form `traefik.http.services.NAME.OPTION`. Each defines the task port that
//! a router forwards to.

use super::options::Options;
use super::{Context, Warning};
use crate::{Protocol, Target};
use std::collections::BTreeMap;

/// The default name of the sticky session cookie.
const DEFAULT_COOKIE: &str = "_task";

/// A Traefik service: the task port that routers forward to, with its settings.
#[derive(Clone)]
pub(super) struct Backend {
    pub(super) target: Target,
    pub(super) cookie: Option<String>,
    /// The names of the middlewares that run after the router's.
    pub(super) middlewares: Vec<String>,
    /// Whether this backend was unsupported in rswarm 0.1.0.
    pub(super) uses_new_features: bool,
}

/// The Traefik services defined in the labels, by name. An error says why that service cannot be used.
pub(super) type Backends = BTreeMap<String, Result<Backend, String>>;

pub(super) fn read(
    options: &mut Options<'_>,
    default_port: u16,
    warnings: &mut Vec<Warning>,
) -> Result<Backend, String> {
    let port = options.number::<std::num::NonZeroU16>("loadbalancer.server.port")?;
    let protocol = match options.text("loadbalancer.server.scheme").to_ascii_lowercase().as_str() {
        "" | "http" => Protocol::Http1,
        "h2c" => Protocol::Http2,
        "https" => Protocol::Https,
        other => return Err(format!("the scheme {other} is not http, https or h2c")),
    };
    if options.has_prefix("loadbalancer.server.url") {
        return Err("loadbalancer.server.url is not supported: routes can only target tasks".into());
    }
    let keeps_host = options.flag("loadbalancer.passhostheader") != Ok(Some(false));
    let backend = Backend {
        target: Target { port: port.map_or(default_port, Into::into), protocol, keeps_host },
        cookie: parse_sticky_cookie(options),
        middlewares: options.list("middlewares"),
        uses_new_features: port.is_none() || protocol == Protocol::Https,
    };
    options.warn("loadbalancer.", "this option has no effect", warnings);
    options.reject_unread().map(|()| backend)
}

/// Returns the name of the sticky session cookie, if it is enabled. The cookie is always `HttpOnly`, and `Secure` if
/// the client uses TLS.
fn parse_sticky_cookie(options: &mut Options<'_>) -> Option<String> {
    let is_on =
        options.is_on("loadbalancer.sticky.cookie") || options.has_prefix("loadbalancer.sticky.cookie.");
    let name = options.text("loadbalancer.sticky.cookie.name");
    options.take_raw("loadbalancer.sticky.cookie.httponly");
    options.take_raw("loadbalancer.sticky.cookie.secure");
    let is_token = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
    let name = if !name.is_empty() && name.bytes().all(is_token) { name } else { DEFAULT_COOKIE };
    is_on.then(|| name.to_owned())
}

/// Selects the backend that a router names, or the only backend. With no backends, uses the image's exposed port.
pub(super) fn select(name: &str, backends: &Backends, context: &Context<'_>) -> Result<Backend, String> {
    let lowercase = name.to_ascii_lowercase();
    let (short, provider) = lowercase.split_once('@').unwrap_or((&lowercase, "swarm"));
    if provider == "internal" {
        return Err(format!("{name} is part of Traefik and is not supported"));
    }
    if let Some(backend) = backends.get(short) {
        return backend.clone();
    }
    let mut candidates = backends.values();
    match (candidates.next(), candidates.next()) {
        (None, _) if short.is_empty() || is_default_name(short, context.service) => {
            read(&mut Options::default(), context.default_port, &mut Vec::new())
        }
        (Some(only), None) if short.is_empty() => only.clone(),
        _ if short.is_empty() => Err("the labels define several services, but the router names none".into()),
        _ => Err(format!("the labels of this service do not define the Traefik service {name}")),
    }
}

/// Whether `name` is Traefik's default name for this service: `shop-web` in a swarm, `web-shop` under Compose.
fn is_default_name(name: &str, service: &str) -> bool {
    let normalize = |text: &str| text.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let swapped =
        service.match_indices('_').map(|(at, _)| format!("{}-{}", &service[at + 1..], &service[..at]));
    swapped.chain([service.to_owned()]).any(|candidate| normalize(&candidate) == normalize(name))
}
