//! Parses access-control middlewares from Traefik labels. An unknown option is an error, because ignoring it might
//! weaken the middleware.

use super::options::Options;
use crate::{BasicAuth, ClientKey, ForwardAuth, IpAllowList, IpStrategy, Limit, Middleware, Pattern};
use crate::{htpasswd, units};
use std::time::Duration;

pub(super) fn parse_basic_auth(options: &mut Options<'_>) -> Result<Middleware, String> {
    if options.has_prefix("usersfile") {
        return Err("usersFile is not supported; list the users in `users`".into());
    }
    let realm = options.text("realm");
    Ok(Middleware::BasicAuth(BasicAuth {
        users: htpasswd::parse_users(options.list("users").iter().map(String::as_str))?,
        secret: None,
        realm: if realm.is_empty() { "restricted".into() } else { realm.replace(['"', '\\'], "") },
        removes_header: options.flag("removeheader")?.unwrap_or_default(),
        user_header: options.text("headerfield").to_owned(),
    }))
}

pub(super) fn parse_forward_auth(options: &mut Options<'_>) -> Result<Middleware, String> {
    // Ignore these options: the gateway sets forwarding headers itself, streams bodies and preserves `Location`.
    for satisfied in ["trustforwardheader", "maxresponsebodysize", "maxbodysize", "preservelocationheader"] {
        options.take_raw(satisfied);
    }
    options.take_raw("headerfield");
    options.take_raw("tls.insecureskipverify");
    if options.is_on("forwardbody") {
        return Err("forwardBody is not supported".into());
    }
    let pattern =
        options.take_raw("authresponseheadersregex").map(|it| Pattern::new(&format!("(?i){}", it.trim())));
    let auth = ForwardAuth {
        address: options.text("address").to_owned(),
        upstream: None,
        response_headers: options.list("authresponseheaders"),
        response_headers_regex: pattern.transpose()?,
        request_headers: options.list("authrequestheaders"),
        cookies: options.list("addauthcookiestoresponse"),
        keeps_method: options.flag("preserverequestmethod")?.unwrap_or_default(),
    };
    auth.split().ok_or("the forwardAuth address is not an HTTP URL")?;
    Ok(Middleware::ForwardAuth(auth))
}

pub(super) fn parse_ip_allow_list(options: &mut Options<'_>) -> Result<Middleware, String> {
    let ranges = options.parsed_list("sourcerange")?;
    if ranges.is_empty() {
        return Err("sourceRange is empty".into());
    }
    let reject_status =
        options.number("rejectstatuscode")?.filter(|it| (200..600).contains(it)).unwrap_or(403);
    Ok(Middleware::IpAllowList(IpAllowList {
        ranges,
        strategy: parse_ip_strategy(options, "")?,
        reject_status,
    }))
}

pub(super) fn parse_rate_limit(options: &mut Options<'_>) -> Result<Option<Middleware>, String> {
    let period = options
        .take_raw("period")
        .map_or(Ok(Duration::from_secs(1)), |it| units::parse_duration(it.trim()))?;
    let amount = options.number::<u32>("burst")?.unwrap_or(1).max(1);
    let key = client_key(options)?.unwrap_or(ClientKey::Ip(IpStrategy::Peer));
    let average = options.number::<u32>("average")?.filter(|average| *average > 0);
    let limit = Limit { amount, key, scope: String::new() };
    Ok(average.map(|average| Middleware::RateLimit { limit, interval: period / average }))
}

pub(super) fn parse_in_flight_limit(options: &mut Options<'_>) -> Result<Middleware, String> {
    let amount = options.number("amount")?.ok_or("the inFlightReq amount is missing")?;
    let key = client_key(options)?.unwrap_or(ClientKey::Host);
    Ok(Middleware::InFlightLimit(Limit { amount, key, scope: String::new() }))
}

fn client_key(options: &mut Options<'_>) -> Result<Option<ClientKey>, String> {
    if options.has_prefix("sourcecriterion.ipstrategy") {
        return Ok(Some(ClientKey::Ip(parse_ip_strategy(options, "sourcecriterion.")?)));
    }
    let header =
        options.take_raw("sourcecriterion.requestheadername").map(|it| ClientKey::Header(it.trim().into()));
    Ok(header.or(options.is_on("sourcecriterion.requesthost").then_some(ClientKey::Host)))
}

fn parse_ip_strategy(options: &mut Options<'_>, prefix: &str) -> Result<IpStrategy, String> {
    options.take_raw(&format!("{prefix}ipstrategy"));
    let depth = options.number::<usize>(&format!("{prefix}ipstrategy.depth"))?.filter(|depth| *depth > 0);
    let excluded = options.parsed_list(&format!("{prefix}ipstrategy.excludedips"))?;
    Ok(match depth {
        Some(depth) => IpStrategy::Depth(depth),
        None if excluded.is_empty() => IpStrategy::Peer,
        None => IpStrategy::Excluding(excluded),
    })
}
