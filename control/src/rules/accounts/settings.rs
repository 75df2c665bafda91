//! Validates and applies changes to the API's address and the OIDC provider.

use super::records::{Changes, require};
use crate::model::{AccessSettings, OidcClient, OidcSettings, SecretString, Settings};
use crate::rejection::{Rejection, no_cluster_error};
use crate::state::{Change, State};
use crate::util::spelling::sanitize_for_display;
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
    pub device_client: ClientUpdate,
    pub ui_client: ClientUpdate,
    pub device_endpoint: Option<String>,
    pub redirect_uri: Option<String>,
}

/// New values for an [`OidcClient`]. An empty ID removes the client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the client documents them")]
pub struct ClientUpdate {
    pub id: Option<String>,
    pub secret: Option<SecretString>,
}

impl ClientUpdate {
    /// `purpose` is the word in the names of the client's options.
    fn apply(self, before: Option<OidcClient>, purpose: &str) -> Result<Option<OidcClient>, Rejection> {
        let kept = before.filter(|before| self.id.as_ref().is_none_or(|id| *id == before.id));
        let (kept_id, kept_secret) = kept.map(|client| (client.id, client.secret)).unzip();
        let id = self.id.or(kept_id).unwrap_or_default();
        let secret = self.secret.or(kept_secret).unwrap_or(SecretString(String::new()));
        require(!id.is_empty() || secret.0.is_empty(), || {
            format!("--oidc-{purpose}-client-secret-file needs --oidc-{purpose}-client-id")
        })?;
        check_text("client ID", &id)?;
        check_text("client secret", &secret.0)?;
        Ok((!id.is_empty()).then_some(OidcClient { id, secret }))
    }
}

/// Where the CLI receives a provider's redirect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoopbackRedirect {
    /// The name of the loopback interface.
    pub host: &'static str,
    /// The port; 0 for any.
    pub port: u16,
}

impl LoopbackRedirect {
    /// Parses the setting [`OidcSettings::redirect_uri`].
    pub fn parse(uri: &str) -> Option<Self> {
        if uri.is_empty() {
            return Some(Self { host: "127.0.0.1", port: 0 });
        }
        let server = uri.strip_prefix("http://")?.strip_suffix("/callback")?;
        let (host, port) = server.split_once(':').unwrap_or((server, "0"));
        let host = ["127.0.0.1", "localhost"].into_iter().find(|name| *name == host)?;
        Some(Self { host, port: port.parse().ok()? })
    }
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
            ("oidc-device-client-id", self.device_client.id.clone()),
            ("oidc-device-client-secret", self.device_client.secret.as_ref().map(|_| "***".into())),
            ("oidc-ui-client-id", self.ui_client.id.clone()),
            ("oidc-ui-client-secret", self.ui_client.secret.as_ref().map(|_| "***".into())),
            ("oidc-device-endpoint", self.device_endpoint.clone()),
            ("oidc-redirect-uri", self.redirect_uri.clone()),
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
        crate::rules::http::ui::check_host(state, &access.ui_host)?;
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
        device_client: None,
        ui_client: None,
        device_endpoint: String::new(),
        redirect_uri: String::new(),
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
        device_client: update.device_client.apply(before.device_client, "device")?,
        ui_client: update.ui_client.apply(before.ui_client, "ui")?,
        device_endpoint: update.device_endpoint.unwrap_or(before.device_endpoint),
        redirect_uri: update.redirect_uri.unwrap_or(before.redirect_uri),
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
    require(oidc.device_endpoint.is_empty() || is_secure_url(&oidc.device_endpoint), || {
        "--oidc-device-endpoint must be an https:// URL without credentials".into()
    })?;
    require(LoopbackRedirect::parse(&oidc.redirect_uri).is_some(), || {
        "--oidc-redirect-uri must be http://127.0.0.1/callback or http://localhost/callback, with or without a port".into()
    })?;
    check_text("client ID", &oidc.client_id)?;
    check_text("client secret", &oidc.client_secret.0)?;
    check_text("groups claim", &oidc.groups_claim)?;
    check_text("scopes", &oidc.scopes.join(" "))?;
    require(oidc.ca_pem.len() <= CA_BYTES_MAX, || "--oidc-ca is too large (maximum 64 KiB)".into())?;
    Ok(Some(oidc))
}

fn check_text(name: &str, text: &str) -> Result<(), Rejection> {
    require(text.len() <= TEXT_BYTES_MAX && !text.chars().any(char::is_control), || {
        format!("the OIDC {name} must have at most {TEXT_BYTES_MAX} bytes, without control characters")
    })
}
