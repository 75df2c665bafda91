//! The options of `rswarm update` for remote access, and `rswarm auth settings`, which displays them.

use crate::output::{Struct, inspect, table};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::update_access_settings_request::List;
use std::path::PathBuf;

/// The value that restores a setting's default.
const NONE: &str = "none";

#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Access")]
pub struct AccessOptions {
    /// Address on which all managers serve users and tokens, such as :2378, or `none`
    #[arg(long, value_name = "ADDR")]
    api_addr: Option<String>,
    /// Further IP addresses at which Docker clients reach the managers, as through NAT, or `none`
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    api_public_ip: Option<Vec<String>>,
    /// Hostname at which the gateways serve the web UI over HTTPS, or `none`
    #[arg(long, value_name = "HOST")]
    ui_host: Option<String>,
    /// Hide all environment values from workers, and from services with the viewer role
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    strict_env: Option<bool>,
    /// URL of the OIDC provider, or `none`; a new one resets the other OIDC settings
    #[arg(long, value_name = "URL")]
    oidc_issuer: Option<String>,
    /// Client ID at the OIDC provider
    #[arg(long, value_name = "ID")]
    oidc_client_id: Option<String>,
    /// File with the client secret, `-` for standard input, or `none`
    #[arg(long, value_name = "FILE")]
    oidc_client_secret_file: Option<PathBuf>,
    /// PEM file with the CA of the OIDC provider, or `none`
    #[arg(long, value_name = "FILE")]
    oidc_ca: Option<PathBuf>,
    /// Claim that lists a user's groups [default: groups]
    #[arg(long, value_name = "CLAIM")]
    oidc_groups_claim: Option<String>,
    /// Scopes to request (repeatable), or `none` for the default ones
    #[arg(long, value_name = "SCOPE", value_delimiter = ',')]
    oidc_scope: Option<Vec<String>>,
    /// Redirect URI of `auth login --oidc`, if the provider needs `localhost` or a fixed port, or `none`
    #[arg(long, value_name = "URI")]
    oidc_redirect_uri: Option<String>,
    /// Device authorization endpoint, if the provider does not announce it, or `none`
    #[arg(long, value_name = "URL")]
    oidc_device_endpoint: Option<String>,
    /// ID of a separate client for `auth login --device`, or `none`
    #[arg(long, value_name = "ID")]
    oidc_device_client_id: Option<String>,
    /// File with the secret of the client for `--device`, or `none`
    #[arg(long, value_name = "FILE")]
    oidc_device_client_secret_file: Option<PathBuf>,
    /// ID of a separate client for the web UI, or `none`
    #[arg(long, value_name = "ID")]
    oidc_ui_client_id: Option<String>,
    /// File with the secret of the web UI's client, or `none`
    #[arg(long, value_name = "FILE")]
    oidc_ui_client_secret_file: Option<PathBuf>,
}

impl AccessOptions {
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }

    pub async fn apply(self, cx: &mut Context) -> Result<()> {
        let text = |value: String| if value == NONE { String::new() } else { value };
        let list = |values: Vec<String>| List { values: if values == [NONE] { Vec::new() } else { values } };
        let changes_address = self.api_addr.is_some();
        let request = pb::UpdateAccessSettingsRequest {
            api_addr: self.api_addr.map(text),
            strict_env: self.strict_env,
            api_public_ips: self.api_public_ip.map(list),
            ui_host: self.ui_host.map(text),
            oidc_issuer: self.oidc_issuer.map(text),
            oidc_client_id: self.oidc_client_id,
            oidc_client_secret: self.oidc_client_secret_file.map(read_file).transpose()?,
            oidc_ca_pem: self.oidc_ca.map(read_file).transpose()?,
            oidc_groups_claim: self.oidc_groups_claim,
            oidc_scopes: self.oidc_scope.map(list),
            oidc_redirect_uri: self.oidc_redirect_uri.map(text),
            oidc_device_endpoint: self.oidc_device_endpoint.map(text),
            oidc_device_client_id: self.oidc_device_client_id.map(text),
            oidc_device_client_secret: self.oidc_device_client_secret_file.map(read_file).transpose()?,
            oidc_ui_client_id: self.oidc_ui_client_id.map(text),
            oidc_ui_client_secret: self.oidc_ui_client_secret_file.map(read_file).transpose()?,
        };
        let updated = cx.client().await?.accounts.update_access_settings(request).await;
        let updated = updated.into_message().context("cannot update the cluster")?;
        cx.print_warnings(&updated.warnings)?;
        if changes_address && let Some(failed) = updated.listeners.iter().find(|it| !it.error.is_empty()) {
            let message = format!(
                "the setting is stored, but {} has not applied it: {}",
                failed.hostname, failed.error
            );
            return Err(Failure::general(message)
                .with_help("`rswarm auth settings` shows all managers")
                .into());
        }
        cx.print(&render(updated))
    }
}

fn read_file(path: PathBuf) -> Result<String> {
    let text = match path.to_str() {
        Some(NONE) => return Ok(String::new()),
        Some("-") => std::io::read_to_string(std::io::stdin()),
        _ => std::fs::read_to_string(&path),
    };
    let text = text.with_context(|| format!("cannot read {}", path.display()))?;
    anyhow::ensure!(!text.trim().is_empty(), "{} is empty", path.display());
    Ok(text.trim().to_owned())
}

/// Display where and how users log in, which `rswarm update` changes
#[derive(Debug, clap::Args)]
pub struct Show {
    /// `json`, or a template such as '{{.CAHash}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Show {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let response = cx.client().await?.accounts.get_access_settings(pb::GetAccessSettingsRequest {}).await;
        let response = response.into_message()?;
        cx.print_warnings(&response.warnings)?;
        match self.format {
            Some(format) => cx.print(&inspect::print(&[settings_struct(response).into()], Some(&format))?),
            None => cx.print(&render(response)),
        }
    }
}

fn render(response: pb::AccessSettingsResponse) -> String {
    let settings = response.settings.unwrap_or_default();
    let mut text = String::new();
    for pb::ListenerStatus { hostname, address, error, is_overridden } in &response.listeners {
        let state = [error, address].into_iter().find(|it| !it.is_empty()).map_or("off", String::as_str);
        let source = if *is_overridden { " (from its rswarm.toml)" } else { "" };
        text += &format!("API on {hostname}:\t{state}{source}\n");
    }
    text += &format!("CA hash:\t{}\n", response.ca_hash);
    if !settings.ui_host.is_empty() {
        text += &format!("Web UI:\thttps://{}\n", settings.ui_host);
    }
    if let Some(oidc) = settings.oidc {
        text += &format!("OIDC:\t{}, client {}\n", oidc.issuer, oidc.client_id);
        let options = [
            ("redirect URI", oidc.redirect_uri),
            ("device endpoint", oidc.device_endpoint),
            ("device client", oidc.device_client.unwrap_or_default().id),
            ("web UI client", oidc.ui_client.unwrap_or_default().id),
        ];
        for (name, value) in options.into_iter().filter(|(_, value)| !value.is_empty()) {
            text += &format!("OIDC {name}:\t{value}\n");
        }
    }
    if settings.strict_env {
        text += "Environment:\tstrict\n";
    }
    table::align_columns(&text)
}

fn settings_struct(response: pb::AccessSettingsResponse) -> Struct {
    let settings = response.settings.unwrap_or_default();
    let oidc = settings.oidc.unwrap_or_default();
    let oidc = Struct::new("oidc")
        .with("Issuer", oidc.issuer)
        .with("ClientID", oidc.client_id)
        .with("GroupsClaim", oidc.groups_claim)
        .with("Scopes", oidc.scopes)
        .with("RedirectURI", oidc.redirect_uri)
        .with("DeviceEndpoint", oidc.device_endpoint)
        .with("DeviceClientID", oidc.device_client.unwrap_or_default().id)
        .with("UIClientID", oidc.ui_client.unwrap_or_default().id);
    let listener = |it: pb::ListenerStatus| {
        Struct::new("listener")
            .with("Hostname", it.hostname)
            .with("Address", it.address)
            .with("Error", it.error)
    };
    Struct::new("settings")
        .with("APIAddr", settings.api_addr)
        .with("APIPublicIPs", settings.api_public_ips)
        .with("CAHash", response.ca_hash)
        .with("Listeners", Vec::from_iter(response.listeners.into_iter().map(listener)))
        .with("OIDC", oidc)
        .with("StrictEnv", settings.strict_env)
        .with("UIHost", settings.ui_host)
}
