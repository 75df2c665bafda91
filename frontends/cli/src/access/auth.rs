//! `rswarm auth`

use super::{describe_grants, format_expiry, grant_structs, login, optional_time, settings};
use crate::output::{Struct, inspect, table, units};
use crate::remote::DaemonAddress;
use crate::remote::credentials::{Credentials, Secret};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::Result;
use rswarm_client::decode_one;
use rswarm_client::tls::ApiAddress;
use rswarm_control::model::{ALL_NAMESPACES, Identity};
use std::io::Write as _;
use tonic::Code;

group! {
    /// Log in to a cluster as a user
    AuthCommand {
        Login(login::Login),
        Logout(self::Logout),
        Whoami(self::Whoami),
        Settings(settings::Show),
    }
}

/// Revoke your login, and delete its credentials and Docker context
#[derive(Debug, clap::Args)]
pub struct Logout {}

impl Logout {
    async fn run(self, cx: &mut Context) -> Result<()> {
        let address = match &cx.target.address {
            DaemonAddress::Api(address) => address.clone(),
            other => anyhow::bail!("{other} has no logins; select one with `rswarm --context NAME`"),
        };
        let (context, credentials) = cx.target.stored_login(&address).await?;
        let revoked = revoke(cx, &credentials, &address).await;
        Credentials::log_out(&context)?;
        revoked.map_err(|error| {
            Failure::general(format!("deleted the credentials, but cannot revoke the login: {error:#}"))
                .with_help("if someone may have a copy, ask an admin to run `rswarm user reset`")
        })?;
        Ok(writeln!(cx.out, "Logged out of {address}.")?)
    }
}

async fn revoke(cx: &mut Context, credentials: &Credentials, address: &ApiAddress) -> Result<()> {
    match credentials.secret {
        Secret::Token { .. } => {
            Ok(writeln!(cx.err, "The token stays valid until `rswarm token rm` revokes it.")?)
        }
        Secret::Certificate { expires_at_ms, .. } if expires_at_ms <= units::now_ms() => Ok(()),
        Secret::Certificate { .. } => {
            let (_, connection) = crate::remote::managers::connect_to_any(credentials, address).await?;
            match connection.client(None).login.log_out(pb::LogOutRequest {}).await {
                // The login has already been revoked, so treat this as success.
                Err(status) if status.code() == Code::Unauthenticated => Ok(()),
                response => Ok(response.into_message().map(drop)?),
            }
        }
    }
}

/// Display your identity and roles
#[derive(Debug, clap::Args)]
pub struct Whoami {
    /// `json`, or a template such as '{{.Name}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Whoami {
    async fn run(self, cx: &mut Context) -> Result<()> {
        let caller = cx.client().await?.accounts.who_am_i(pb::WhoAmIRequest {}).await.into_message()?;
        let identity: Identity = decode_one(caller.identity.unwrap_or_default())?;
        let home = Some(identity.home_namespace.as_str()).filter(|home| !home.is_empty());
        let namespace = cx.namespace().or(home).unwrap_or(ALL_NAMESPACES).to_owned();
        let expires_at_ms = identity.expires_at.map(|at| at.0);
        if self.format.is_some() {
            let object = Struct::new("identity")
                .with("Name", identity.name)
                .with("DisplayName", caller.display_name)
                .with("Kind", identity.kind.word())
                .with("Groups", identity.groups)
                .with("Grants", grant_structs(&caller.grants)?)
                .with("Namespace", namespace)
                .with("ExpiresAt", optional_time(expires_at_ms));
            return cx.print(&inspect::print(&[object.into()], self.format.as_deref())?);
        }
        let lines = [
            ("Name", identity.name),
            ("Display name", caller.display_name),
            ("Kind", identity.kind.to_string()),
            ("Groups", identity.groups.join(", ")),
            ("Roles", describe_grants(&caller.grants)?),
            ("Namespace", namespace),
            ("Expires", format_expiry(expires_at_ms)),
        ];
        let lines = lines.iter().filter(|(_, value)| !value.is_empty());
        cx.print(&table::align_columns(&String::from_iter(
            lines.map(|(key, value)| format!("{key}:\t{value}\n")),
        )))
    }
}
