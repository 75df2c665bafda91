//! The HTTP routes of the webhooks that trigger git syncs. Each is one exact path on one host, and takes precedence
//! over broader routes.

use super::exclusive_routes;
use crate::model::describe_for;
use crate::rejection::Rejection;
use crate::rules::support;
use crate::state::State;
use rswarm_routes::{HostRule, Route, Rule};

/// The path of a sync's webhook.
pub fn path(sync: &str) -> String {
    format!("/hooks/sync/{sync}")
}

/// The name and the host of each sync that has a webhook.
pub fn hosts(state: &State) -> impl Iterator<Item = (&str, &str)> {
    state.syncs().filter_map(|sync| Some((sync.name.as_str(), sync.webhook_host()?)))
}

/// Whether two states have different webhooks.
pub fn have_changed(before: &State, after: &State) -> bool {
    !before.sync_map().ptr_eq(after.sync_map()) && !hosts(before).eq(hosts(after))
}

/// Checks that a sync can have its webhook on `host`.
pub fn check_host(state: &State, sync: &str, host: &str) -> Result<(), Rejection> {
    if !host.parse::<Rule>().is_ok_and(|rule| rule.host == HostRule::Name(host.into())) {
        return Err(Rejection::Invalid(format!(
            "invalid webhook host {host:?}: use a hostname without a scheme, port or path, such as hooks.example.com"
        )));
    }
    support::check_http_options(state)?;
    let Some(cluster) = state.cluster() else { return Ok(()) };
    let holder =
        state.services().find(|it| collides(&exclusive_routes(&cluster.settings, &it.spec), sync, host));
    holder.map_or(Ok(()), |holder| {
        Err(Rejection::FailedPrecondition(format!(
            "webhook: {} already serves {host}{}; use another host, or remove that route first",
            describe_for(sync, "service", &holder.spec.name),
            path(sync)
        )))
    })
}

/// Checks that a service's new routes do not collide with the webhook of a git sync.
pub(crate) fn check_routes(state: &State, service: &str, routes: &[Route]) -> Result<(), Rejection> {
    hosts(state).find(|(sync, host)| collides(routes, sync, host)).map_or(Ok(()), |(sync, host)| {
        Err(Rejection::FailedPrecondition(format!(
            "http: {} has its webhook at {host}{}; use another host or path",
            describe_for(service, "sync", sync),
            path(sync)
        )))
    })
}

fn collides(routes: &[Route], sync: &str, host: &str) -> bool {
    routes.iter().any(|Route { rule, .. }| {
        matches!(&rule.host, HostRule::Name(name) if name == host) && rule.path.path == path(sync)
    })
}
