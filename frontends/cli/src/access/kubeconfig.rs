//! `rswarm kubeconfig`

use super::{describe_grant, format_expiry, parse_lifetime_ms};
use crate::output::units::now_ms;
use crate::remote::credentials::Secret;
use crate::remote::target::TOKEN_VARIABLE;
use crate::remote::{DaemonAddress, managers};
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use rswarm_client::tls::ApiAddress;
use rswarm_control::model::{ALL_NAMESPACES, AccessRole, DEFAULT_NAMESPACE, Grant};
use rswarm_formats::short::format_rfc3339;
use rswarm_proto::access_token::API_SERVER_NAME;
use serde_json::{Value, json};
use std::io::Write as _;

const PLUGIN_VERSION: &str = "client.authentication.k8s.io/v1";
const TOKEN_LIFETIME_MS: u64 = 30 * 24 * 3_600_000;
/// How long a client may use a certificate before it runs this command again, which renews the certificate.
const CREDENTIAL_CACHE_MS: u64 = 3_600_000;

/// Print a configuration for kubectl, Helm and k9s
///
/// It uses your login or API token. On a manager's own socket, or with --role or --expires, it creates an API token.
#[derive(Debug, clap::Args)]
pub struct Kubeconfig {
    /// Role of a new token, in the namespace of --namespace or else in all [default: admin]
    #[arg(long, value_parser = super::one_of(AccessRole::ALL, AccessRole::word))]
    role: Option<AccessRole>,
    /// Lifetime of a new token [default: 30d]
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_ms)]
    expires: Option<u64>,
    /// Address at which the client reaches a manager's api-addr
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Option<ApiAddress>,
    /// Print the login's current credentials, as a client-go credential plugin
    #[arg(long, hide = true, conflicts_with_all = ["role", "expires", "server"])]
    credential: bool,
}

impl Kubeconfig {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        if self.credential {
            return print_credential(cx).await;
        }
        let info = client.login.get_login_info(pb::GetLoginInfoRequest {}).await.into_message()?;
        let caller =
            client.accounts.who_am_i(pb::WhoAmIRequest {}).await.into_message()?.identity.unwrap_or_default();
        let (server, user) = match &cx.target.address {
            DaemonAddress::Api(address) if self.role.is_none() && self.expires.is_none() => {
                (address.to_string(), current_user(cx, address).await?)
            }
            DaemonAddress::Api(address) => (address.to_string(), self.create_token(cx, &mut client).await?.1),
            _ => self.create_token(cx, &mut client).await?,
        };
        let namespace = Some(cx.namespace().unwrap_or(&caller.home_namespace))
            .filter(|name| !["", ALL_NAMESPACES].contains(name))
            .unwrap_or(DEFAULT_NAMESPACE);
        let name = format!("rswarm-{}", info.cluster_id);

        // kubectl takes one server, so each other manager gets a context of its own.
        let preferred = self.server.as_ref().or(cx.target.substitute.get());
        let mut servers = vec![(name.clone(), preferred.map_or(server, ApiAddress::to_string))];
        if self.server.is_none() {
            let addresses = managers::list(&cx.connection().await?).await.into_iter();
            let others = addresses.filter(|address| address != servers[0].1.trim_start_matches("tcp://"));
            let others: Vec<_> = others.map(|address| (format!("{name}-{address}"), address)).collect();
            servers.extend(others);
        }
        let authority = base64::engine::general_purpose::STANDARD.encode(info.ca_pem);
        let clusters = servers.iter().map(|(entry, server)| {
            json!({"name": entry, "cluster": {
                "server": format!("https://{}", server.trim_start_matches("tcp://")),
                "tls-server-name": API_SERVER_NAME,
                "certificate-authority-data": authority,
            }})
        });
        let contexts = servers.iter().map(|(entry, _)| {
            json!({"name": entry, "context": {"cluster": entry, "user": name, "namespace": namespace}})
        });
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": name,
            "clusters": Vec::from_iter(clusters),
            "contexts": Vec::from_iter(contexts),
            "users": [{"name": name, "user": user}],
        });
        Ok(writeln!(cx.out, "{config:#}")?)
    }

    /// Creates an API token. Returns a manager's address, and a kubeconfig user entry with the token.
    async fn create_token(&self, cx: &mut Context, client: &mut Client) -> Result<(String, Value)> {
        let grant =
            Grant::new(self.role.unwrap_or(AccessRole::Admin), cx.namespace().unwrap_or(ALL_NAMESPACES));
        let name = format!("kubeconfig-{:x}", now_ms());
        let lifetime_ms = Some(self.expires.unwrap_or(TOKEN_LIFETIME_MS));
        let request =
            pb::CreateTokenRequest { name: name.clone(), grant: Some((&grant).into()), lifetime_ms };
        let issued =
            client.accounts.create_token(request).await.into_message().context("cannot create a token")?;
        let Some(address) = issued.addresses.first() else {
            client.accounts.remove_token(pb::RemoveTokenRequest { name }).await.into_message()?;
            bail!(
                Failure::general("no manager serves the Kubernetes API")
                    .with_help("run `rswarm update --api-addr :2378`")
            );
        };
        cx.print_warnings(&issued.warnings)?;
        writeln!(
            cx.err,
            "Created the token {name} as {}. Expires: {}",
            describe_grant(&grant),
            format_expiry(issued.expires_at_ms)
        )?;
        writeln!(cx.err, "Keep the output private. To revoke it, run `rswarm token rm {name}`.")?;
        Ok((address.clone(), json!({"token": issued.token})))
    }
}

/// Returns the kubeconfig user entry for the current credentials. Login certificates are short-lived, so the entry for
/// a login runs rswarm as a credential plugin.
async fn current_user(cx: &Context, address: &ApiAddress) -> Result<Value> {
    if let Ok(token) = std::env::var(TOKEN_VARIABLE) {
        return Ok(json!({"token": token}));
    }
    let (context, _) = cx.target.stored_login(address).await?;
    let command = std::env::current_exe().context("cannot determine the path of rswarm")?;
    Ok(json!({"exec": {
        "apiVersion": PLUGIN_VERSION,
        "interactiveMode": "Never",
        "command": command.to_string_lossy(),
        "args": ["--context", context, "kubeconfig", "--credential"],
    }}))
}

async fn print_credential(cx: &mut Context) -> Result<()> {
    let DaemonAddress::Api(address) = &cx.target.address else {
        bail!("this context has no login; run `rswarm auth login`")
    };
    let status = match cx.target.stored_login(address).await?.1.secret {
        Secret::Token { token, .. } => json!({"token": token}),
        Secret::Certificate { cert_pem, key_pem, expires_at_ms, .. } => json!({
            "clientCertificateData": cert_pem,
            "clientKeyData": key_pem,
            "expirationTimestamp": format_rfc3339(expires_at_ms.min(now_ms() + CREDENTIAL_CACHE_MS) * 1_000_000),
        }),
    };
    Ok(writeln!(
        cx.out,
        "{}",
        json!({"apiVersion": PLUGIN_VERSION, "kind": "ExecCredential", "status": status})
    )?)
}
