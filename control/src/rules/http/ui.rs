//! The hostname of the web UI. Gateways never pass its requests to a service, which would receive the users' cookies.

use super::{GATEWAY_PORTS, exclusive_routes};
use crate::model::{Protocol, ServiceSpec};
use crate::rejection::Rejection;
use crate::rules::support;
use crate::state::State;
use rswarm_routes::{HostRule, Route, Rule};
use std::net::IpAddr;

/// The path to which an OIDC provider redirects browsers.
pub const CALLBACK_PATH: &str = "/login/callback";

/// The hostname, if the cluster serves the web UI.
pub fn host(state: &State) -> Option<&str> {
    Some(state.cluster()?.settings.access.ui_host.as_str()).filter(|host| !host.is_empty())
}

/// Whether a URL is the web UI's OIDC callback. Any port is allowed, because NAT may change it.
pub fn is_callback(state: &State, url: &str) -> bool {
    let port = || url.strip_prefix("https://")?.strip_prefix(host(state)?)?.strip_suffix(CALLBACK_PATH);
    port().is_some_and(|port| {
        port.is_empty() || port.strip_prefix(':').is_some_and(|it| it.parse::<u16>().is_ok())
    })
}

/// Checks that a new `--ui-host` value is a full hostname, and that no service uses that host or the gateway's ports.
pub(crate) fn check_host(state: &State, host: &str) -> Result<(), Rejection> {
    if host.is_empty() {
        return Ok(());
    }
    let is_name = host.parse::<Rule>().is_ok_and(|rule| rule.host == HostRule::Name(host.into()));
    if !is_name || !host.contains('.') || host.parse::<IpAddr>().is_ok() {
        return Err(Rejection::Invalid(format!(
            "invalid --ui-host {host:?}: use a full hostname without a scheme, port or path, such as ui.example.com"
        )));
    }
    support::check_http_options(state)?;
    let holder =
        state.services().find_map(|it| Some((&it.spec.name, conflicts(state, &it.spec, host).pop()?)));
    holder.map_or(Ok(()), |(name, what)| {
        Err(Rejection::FailedPrecondition(format!("the web UI needs {what}, which service {name} uses")))
    })
}

/// Checks that `spec`, which replaces `before`, does not newly claim the web UI's hostname or ports.
pub(crate) fn check_service(
    state: &State,
    spec: &ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let Some(host) = host(state) else { return Ok(()) };
    let is_new = |what: &String| before.is_none_or(|before| !conflicts(state, before, host).contains(what));
    conflicts(state, spec, host).into_iter().find(is_new).map_or(Ok(()), |what| {
        Err(Rejection::FailedPrecondition(format!(
            "{what} is reserved for the web UI\nhelp: use another one, or have a cluster admin change `rswarm update --ui-host`"
        )))
    })
}

/// Whether a route is for exactly this host.
pub(crate) fn is_for_host(route: &Route, host: &str) -> bool {
    matches!(&route.rule.host, HostRule::Name(name) if name == host)
}

/// Describes the ports and the hostname that both a service and the web UI need. A service that publishes port 80 or
/// 443 displaces the gateway from it.
fn conflicts(state: &State, spec: &ServiceSpec, host: &str) -> Vec<String> {
    let ports =
        spec.endpoint.ports.iter().filter(|it| it.protocol == Protocol::Tcp).filter_map(|it| it.published);
    let ports = ports.filter(|port| GATEWAY_PORTS.contains(port)).map(|port| format!("port {port}"));
    let routes = state.cluster().map(|it| exclusive_routes(&it.settings, spec)).unwrap_or_default();
    ports.chain(routes.iter().any(|it| is_for_host(it, host)).then(|| format!("the host {host}"))).collect()
}
