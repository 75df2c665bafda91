//! Validates and applies changes to the API's address and the OIDC provider.

use super::records::{Changes, require};
use crate::model::{AccessSettings, OidcSettings, SecretString, Settings};
use crate::rejection::{Rejection, no_cluster_error};
use crate::spelling::sanitize_for_display;
use crate::state::{Change, State};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The default port of `api-addr`.
pub const API_PORT: u16 = 2378;

const LIST_ITEMS_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 2048;
const CA_BYTES_MAX: usize = 64 << 10;

/// New values for [`AccessSettings`] and [`OidcSettings`]. An empty value restores the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the settings document them")]
pub struct AccessUpdate {
    pub api_addr: Option<String>,
    pub strict_env: Option<bool>,
    pub api_public_ips: Option<Vec<String>>,
    pub ui_host: Option<String>,
    pub issuer: Option<String>,
    pub client_id: Option<String>,
    pub client_secret: Option<SecretString>,
    pub ca_pem: Option<String>,
    pub groups_claim: Option<String>,
    pub scopes: Option<Vec<String>>,
}

impl AccessUpdate {
    /// Whether the update concerns the OIDC provider.
    pub fn changes_oidc(&self) -> bool {
        Self { api_addr: None, strict_env: None, api_public_ips: None, ui_host: None, ..self.clone() }
            != Self::default()
    }

    /// Formats the new values as `key=value` pairs, with secrets redacted.
    pub(super) fn summary(&self) -> String {
        let values = [
            ("api-addr", self.api_addr.clone()),
            ("strict-env", self.strict_env.map(|it| it.to_string())),
            ("api-public-ip", self.api_public_ips.as_ref().map(|it| it.join(","))),
            ("ui-host", self.ui_host.clone()),
            ("oidc-issuer", self.issuer.clone()),
            ("oidc-client-id", self.client_id.clone()),
            ("oidc-client-secret", self.client_secret.as_ref().map(|_| "***".into())),
            ("oidc-ca", self.ca_pem.as_ref().map(|_| "…".into())),
            ("oidc-groups-claim", self.groups_claim.clone()),
            ("oidc-scope", self.scopes.as_ref().map(|it| it.join(","))),
        ];
        let assignments = values.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?)));
        assignments.collect::<Vec<_>>().join(" ")
    }
}

/// Parses `IP:PORT`, `IP`, `:PORT` or `PORT`. The empty string and `none` mean no listener.
pub fn parse_api_addr(text: &str, default_ip: IpAddr) -> Result<Option<SocketAddr>, Rejection> {
    let port = || Some((default_ip, text.strip_prefix(':').unwrap_or(text).parse::<u16>().ok()?).into());
    let ip = || Some(SocketAddr::new(text.trim_matches(['[', ']']).parse().ok()?, API_PORT));
    let addr = text.parse::<SocketAddr>().ok().or_else(ip).or_else(port).filter(|addr| addr.port() != 0);
    require(addr.is_some() || matches!(text, "" | "none"), || {
        let text = sanitize_for_display(text);
        format!("invalid api-addr `{text}`: expected IP:PORT, such as 0.0.0.0:{API_PORT}, or `none`")
    })?;
    Ok(addr)
}

/// Whether a URL uses HTTPS, or HTTP on the loopback interface.
pub fn is_secure_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    let server = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host =
        server.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(server, |it| it.0);
    let is_valid = url.len() <= TEXT_BYTES_MAX && url.bytes().all(|b| b.is_ascii_graphic());
    is_valid
        && !host.is_empty()
        && !host.contains('@')
        && (scheme == "https" || scheme == "http" && matches!(host, "localhost" | "127.0.0.1" | "[::1]"))
}

pub(super) fn update(state: &State, update: &AccessUpdate) -> Changes {
    let cluster = state.cluster().ok_or_else(no_cluster_error)?;
    let before = &cluster.settings.access;
    let addr = update.api_addr.as_ref().unwrap_or(&before.api_addr);
    let is_on = parse_api_addr(addr, Ipv4Addr::UNSPECIFIED.into())?.is_some();
    let ips = update.api_public_ips.as_ref().unwrap_or(&before.api_public_ips);
    require(ips.len() <= LIST_ITEMS_MAX && ips.iter().all(|ip| ip.parse::<IpAddr>().is_ok()), || {
        format!("--api-public-ip takes up to {LIST_ITEMS_MAX} IP addresses; hostnames work without it")
    })?;
    let access = AccessSettings {
        api_addr: if is_on { addr.clone() } else { String::new() },
        strict_env: update.strict_env.unwrap_or(before.strict_env),
        api_public_ips: ips.clone(),
        ui_host: update.ui_host.as_ref().unwrap_or(&before.ui_host).to_ascii_lowercase(),
        oidc: updated_oidc(before.oidc.as_deref(), update.clone())?.map(Box::new),
    };
    if access == *before {
        return Ok(Vec::new());
    }
    let mut changes = Vec::new();
    if access.ui_host != before.ui_host {
        crate::http::ui::check_host(state, &access.ui_host)?;
        // End all web UI sessions, because browsers would send their cookies to whatever serves the old hostname next.
        changes = super::browser::end_all_sessions(state);
    }
    let settings = Settings { access, ..cluster.settings.clone() };
    changes.push(Change::SetSettings { version: cluster.meta.version, settings });
    Ok(changes)
}

fn updated_oidc(
    before: Option<&OidcSettings>,
    update: AccessUpdate,
) -> Result<Option<OidcSettings>, Rejection> {
    let empty = OidcSettings {
        issuer: String::new(),
        client_id: String::new(),
        client_secret: SecretString(String::new()),
        ca_pem: String::new(),
        groups_claim: String::new(),
        scopes: Vec::new(),
    };
    // Discard the old settings if the issuer changes, so that one provider's client secret is not sent to another.
    let before = before.filter(|before| update.issuer.as_ref().is_none_or(|issuer| *issuer == before.issuer));
    let before = before.unwrap_or(&empty).clone();
    let oidc = OidcSettings {
        issuer: update.issuer.unwrap_or(before.issuer),
        client_id: update.client_id.unwrap_or(before.client_id),
        client_secret: update.client_secret.unwrap_or(before.client_secret),
        ca_pem: update.ca_pem.unwrap_or(before.ca_pem),
        groups_claim: update.groups_claim.unwrap_or(before.groups_claim),
        scopes: update.scopes.unwrap_or(before.scopes),
    };
    if oidc == empty {
        return Ok(None);
    }
    require(!oidc.issuer.is_empty() && !oidc.client_id.is_empty(), || {
        "OIDC needs both --oidc-issuer and --oidc-client-id".into()
    })?;
    require(is_secure_url(&oidc.issuer) && !oidc.issuer.contains(['?', '#']), || {
        "--oidc-issuer must be an https:// URL without credentials, a query or a fragment".into()
    })?;
    let texts = [
        ("client ID", &oidc.client_id),
        ("client secret", &oidc.client_secret.0),
        ("groups claim", &oidc.groups_claim),
    ];
    for (name, text) in texts.into_iter().chain([("scopes", &oidc.scopes.join(" "))]) {
        require(text.len() <= TEXT_BYTES_MAX && !text.chars().any(char::is_control), || {
            format!("the OIDC {name} must have at most {TEXT_BYTES_MAX} bytes, without control characters")
        })?;
    }
    require(oidc.ca_pem.len() <= CA_BYTES_MAX, || "--oidc-ca is too large (maximum 64 KiB)".into())?;
    Ok(Some(oidc))
}
