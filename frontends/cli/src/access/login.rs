//! `rswarm auth login HOST`

use super::{describe_grants, oidc, parse_lifetime_ms};
use crate::prompt::prompt_user;
use crate::remote::contexts::{ContextFile, warn_if_overridden};
use crate::remote::credentials::{Credentials, Secret, create_csr};
use crate::remote::target::TOKEN_VARIABLE;
use crate::remote::{DaemonAddress, docker};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::tls::ApiAddress;
use rswarm_proto::access_token::{AccessToken, TokenKind};
use std::io::{self, Read as _, Write as _};

const TOKEN_BYTES_MAX: u64 = 4096;

/// Log in to a manager, and create contexts for rswarm and the Docker CLI
#[derive(clap::Args)]
pub struct Login {
    /// The manager's api-addr; the port defaults to 2378
    #[arg(value_name = "HOST[:PORT]")]
    address: ApiAddress,
    /// One-time token or API token [default: RSWARM_API_TOKEN, or a prompt]
    #[arg(long, conflicts_with_all = ["token_stdin", "oidc", "device", "ca_hash"])]
    token: Option<String>,
    /// Read the token from standard input
    #[arg(long, conflicts_with_all = ["oidc", "device", "ca_hash"])]
    token_stdin: bool,
    /// Log in through the cluster's OIDC provider, with a browser on this machine
    #[arg(long)]
    oidc: bool,
    /// Log in through the OIDC provider, with a browser on any machine
    #[arg(long)]
    device: bool,
    /// Hash of the cluster's root certificate, for the first OIDC login; `rswarm auth settings` displays it
    #[arg(long, value_name = "HASH")]
    ca_hash: Option<String>,
    /// Print the provider's URL without opening a browser
    #[arg(long)]
    no_open: bool,
    /// Lifetime of the certificate, up to the default of 12h
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_ms)]
    ttl: Option<u64>,
    /// Name of the contexts [default: the host]
    #[arg(long)]
    name: Option<String>,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Login {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let address = DaemonAddress::Api(self.address.clone());
        let name = self.context_name(&address)?;
        // Fail before the one-time token is used up, if the name is taken or the directory is not writable.
        ContextFile::update(|file| file.clone().add(&name, &address))?;
        let credentials = self.obtain_credentials(cx, &name).await;
        let mut credentials = credentials.with_context(|| format!("cannot log in to {address}"))?;
        if let Ok(connection) = credentials.connect(&self.address).await {
            credentials.managers.refresh(&connection).await;
        }
        ContextFile::update(|file| {
            file.add(&name, &address)?;
            file.select(&name)?;
            credentials.save(&name)
        })?;
        let docker = docker::write_login(&name, &self.address, &credentials);

        let caller = who_am_i(&credentials, &self.address).await?;
        let user = caller.identity.unwrap_or_default().name;
        let roles = describe_grants(&caller.grants)?;
        writeln!(cx.out, "Logged in as {user}. Roles: {roles}.\nThe current context is now {name}.")?;
        match (docker, credentials.secret) {
            (Err(error), _) => {
                cx.print_warnings(&[format!("cannot create the Docker context: {error:#}")])?
            }
            (Ok(()), Secret::Certificate { .. }) => {
                writeln!(cx.out, "For the Docker CLI, use `docker --context {name}`.")?
            }
            (Ok(()), Secret::Token { .. }) => writeln!(
                cx.out,
                "For the Docker CLI, use `docker --context {name}` with DOCKER_CUSTOM_HEADERS='Authorization=Bearer TOKEN'."
            )?,
        }
        warn_if_overridden(cx)
    }

    fn context_name(&self, address: &DaemonAddress) -> Result<String> {
        Ok(
            match (
                &self.name,
                ContextFile::load()?.names_with_address(address).as_slice(),
                self.address.host(),
            ) {
                (Some(name), _, _) | (None, [name], _) => name.clone(),
                (None, _, host) if docker::validate_name(host).is_ok() => host.to_owned(),
                (None, _, host) => format!("host-{}", host.replace(':', "-")),
            },
        )
    }

    async fn obtain_credentials(&self, cx: &mut Context, context: &str) -> Result<Credentials> {
        let key_pem = rcgen::KeyPair::generate()?.serialize_pem();
        let mut request = pb::LogInRequest {
            csr_pem: create_csr(&key_pem)?,
            ttl_ms: self.ttl,
            home_namespace: cx.namespace().unwrap_or_default().to_owned(),
            server_host: self.address.host().to_owned(),
            ..Default::default()
        };
        let (ca_hash, response) = if self.oidc || self.device || self.ca_hash.is_some() {
            let ca_hash = self.pinned_hash(context)?;
            let flow = oidc::OidcFlow { address: &self.address, ca_hash: &ca_hash, request };
            let response = if self.device {
                flow.log_in_with_device_code(cx).await?
            } else {
                flow.log_in_with_browser(cx, !self.no_open).await?
            };
            (ca_hash, response)
        } else {
            let token = self.read_token(cx)?;
            let mut login = self.address.connect(&token.ca_hash, None).await?.client(None).login;
            if token.kind == TokenKind::Api {
                anyhow::ensure!(self.ttl.is_none(), "--ttl does not apply to an API token");
                let ca_pem = login.get_login_info(pb::GetLoginInfoRequest {}).await.into_message()?.ca_pem;
                let secret =
                    Secret::Token { token: token.to_string(), namespace: cx.namespace().map(Into::into) };
                let credentials =
                    Credentials { ca_hash: token.ca_hash, ca_pem, secret, managers: Default::default() };
                return who_am_i(&credentials, &self.address).await.map(|_| credentials);
            }
            request.credential = Some(pb::log_in_request::Credential::OneTimeToken(token.to_string()));
            (token.ca_hash, login.log_in(request).await.into_message()?)
        };
        let certificate = response.certificate.context("the manager returned no certificate")?;
        Ok(Credentials::from_certificate(ca_hash, key_pem, certificate))
    }

    fn pinned_hash(&self, context: &str) -> Result<String> {
        if let Some(hash) = &self.ca_hash {
            return Ok(hash.clone());
        }
        let missing = Failure::usage_error("the first OIDC login needs --ca-hash, to verify the manager")
            .with_help("ask an admin for the hash, which `rswarm auth settings` displays");
        Ok(Credentials::load(context)?.ok_or(missing)?.ca_hash)
    }

    fn read_token(&self, cx: &mut Context) -> Result<AccessToken> {
        let text = match self.token.clone().or_else(|| std::env::var(TOKEN_VARIABLE).ok()) {
            _ if self.token_stdin => {
                io::read_to_string(io::stdin().take(TOKEN_BYTES_MAX)).context("cannot read the token")?
            }
            Some(token) => token,
            None => prompt_user(cx, "Token: ", true, "use --token-stdin, or --oidc")?,
        };
        Ok(text.parse()?)
    }
}

async fn who_am_i(credentials: &Credentials, address: &ApiAddress) -> Result<pb::WhoAmIResponse> {
    let mut client = credentials.connect(address).await?.client(None);
    Ok(client.accounts.who_am_i(pb::WhoAmIRequest {}).await.into_message()?)
}
