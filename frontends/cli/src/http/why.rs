//! `rswarm http why https://example.com/api`

use super::ls;
use crate::{Context, Failure, pb};
use anyhow::Result;
use rswarm_proto::v1::list_routes_request::Probe;
use rswarm_routes::address;
use std::net::IpAddr;
use std::str::FromStr;

/// Explain how a request is routed and which service receives it
///
/// The exit code is 1 if there is no route, or if its configuration, certificate or tasks have a problem. No request is
/// sent; `rswarm http stats` counts the errors of real ones.
#[derive(Debug, clap::Args)]
pub struct Why {
    /// URL, such as https://example.com/api
    url: Url,
    /// Request method
    #[arg(long, short = 'X', default_value = "GET")]
    method: String,
    /// Request header
    #[arg(long, value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Client IP address, for ClientIP rules
    #[arg(long, value_name = "ADDRESS")]
    client_ip: Option<IpAddr>,
}

/// A normalized URL.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Url {
    /// Whether the URL uses HTTPS; `None` if it has no scheme.
    is_tls: Option<bool>,
    host: String,
    path: String,
    query: String,
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (is_tls, rest) = match text.split_once("://").filter(|(scheme, _)| !scheme.contains(['/', '?'])) {
            None => (None, text),
            Some(("http", rest)) => (Some(false), rest),
            Some(("https", rest)) => (Some(true), rest),
            Some((scheme, _)) => {
                return Err(format!("unsupported scheme `{scheme}`: expected http or https"));
            }
        };
        let rest = rest.split('#').next().unwrap_or_default();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let host = address::parse_host(host).map_err(|error| error.to_string())?;
        let path =
            address::path(if path.is_empty() { "/" } else { path }).map_err(|error| error.to_string())?;
        Ok(Self { is_tls, host, path, query: query.to_owned() })
    }
}

impl Why {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Url { is_tls, host, path, query } = self.url;
        let client_ip = self.client_ip.map(|ip| ip.to_string()).unwrap_or_default();
        let method = self.method.to_ascii_uppercase();
        let headers = self.header;
        let probe = Probe {
            is_tls: is_tls.unwrap_or(true),
            host: host.clone(),
            path,
            query,
            method,
            headers,
            client_ip,
        };
        let request = |probe| pb::ListRoutesRequest { preview: None, probe: Some(probe) };
        let mut client = cx.client().await?;
        let mut response = ls::fetch_routes(&mut client, request(probe.clone())).await?;
        // If the URL has no scheme and HTTPS has no working route, fall back to HTTP, as browsers do.
        if is_tls.is_none() && !has_working_route(&response) {
            let http_routes =
                ls::fetch_routes(&mut client, request(Probe { is_tls: false, ..probe })).await?;
            let is_served = !http_routes.routes.is_empty() && !http_routes.is_redirected;
            response = if is_served || has_working_route(&http_routes) || response.routes.is_empty() {
                http_routes
            } else {
                response
            };
        }
        let Some(route) = response.routes.first() else {
            let failure = Failure::general(format!("no route matches the request for {host}"));
            return Err(failure.with_help("`rswarm http ls` shows all routes").into());
        };
        cx.print(&render(route, response.is_redirected))?;
        if route.problem.is_empty() { Ok(()) } else { Err(Failure::general(route.problem.clone()).into()) }
    }
}

fn has_working_route(response: &pb::ListRoutesResponse) -> bool {
    response.routes.first().is_some_and(|route| route.problem.is_empty())
}

fn render(route: &pb::RouteStatus, is_redirected: bool) -> String {
    let rule = if route.condition.is_empty() { &route.address } else { &route.condition };
    let port = if route.port == 0 { String::new() } else { format!(", port {}", route.port) };
    let redirect = is_redirected.then(|| "redirects to https".to_owned());
    let served = route.certificate.as_ref().filter(|certificate| certificate.expires_at_ms != 0);
    let certificate = served.map(|served| format!("has a certificate {}", ls::format_certificate(served)));
    let steps = redirect.iter().chain(&certificate).chain(&route.steps).map(|step| format!("  {step}\n"));
    format!("{rule} routes to service {}{port}.\n{}", route.service, steps.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_read_as_a_browser_does() {
        let url = |text: &str| text.parse::<Url>().map(|url| (url.is_tls, url.host + &url.path, url.query));
        assert_eq!(url("A.test?to=http://b"), Ok((None, "a.test/".into(), "to=http://b".into())));
        assert_eq!(
            url("http://a.test:80/x/../y?z=/#top"),
            Ok((Some(false), "a.test/y".into(), "z=/".into()))
        );
        assert!(url("ftp://a.test").is_err() && url("https://").is_err());
    }
}
