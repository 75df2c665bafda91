//! Connects to the selected daemon, with the right credentials and namespace.

use super::contexts::ContextFile;
use super::credentials::Credentials;
use super::{DaemonAddress, variable};
use crate::Failure;
use anyhow::{Context as _, Result};
use rswarm_client::tls::ApiAddress;
use rswarm_client::{Connection, Error};
use rswarm_proto::access_token::{AccessToken, TokenKind};
use tokio::sync::OnceCell;
use tonic::Code;

pub(crate) const TOKEN_VARIABLE: &str = "RSWARM_API_TOKEN";

/// The daemon and the namespace that a command acts on.
#[derive(Debug)]
pub struct Target {
    pub(crate) address: DaemonAddress,
    pub(crate) namespace: Option<String>,
    /// The context that the address comes from.
    context: Option<String>,
    /// A failure is kept too, so that a command logs in only once.
    remote: OnceCell<Result<Connection, Error>>,
}

impl Target {
    pub(super) fn new(address: DaemonAddress, context: Option<String>, namespace: Option<String>) -> Self {
        Self { address, namespace, context, remote: OnceCell::new() }
    }

    pub(crate) async fn connect(&self) -> Result<Connection, Error> {
        // Boxed, because every command's future would otherwise contain this one.
        let open = || Box::pin(async { self.open().await.map_err(into_client_error) });
        match self.address {
            // A local daemon may have been started since the last attempt.
            DaemonAddress::Unix(_) => open().await,
            _ => self.remote.get_or_init(open).await.clone(),
        }
    }

    async fn open(&self) -> Result<Connection> {
        let connection = match (&self.address, variable(TOKEN_VARIABLE)?) {
            (DaemonAddress::Unix(socket), None) => Connection::open(socket).await?,
            (DaemonAddress::Ssh(address), None) => address.connect().await?,
            (DaemonAddress::Api(address), None) => {
                let (context, credentials) = self.stored_login()?;
                credentials.connect_and_renew(address, context).await?
            }
            (DaemonAddress::Api(address), Some(token)) => {
                connect_with_token(address, &token.to_string_lossy()).await?
            }
            // Ignoring the token would run the command with the socket's permissions.
            (other, Some(_)) => {
                let failure =
                    Failure::general(format!("{TOKEN_VARIABLE} is set, but {other} does not use tokens"));
                return Err(failure.with_help("select a manager with -H tcp://HOST, or unset it").into());
            }
        };
        Ok(self.namespace.iter().try_fold(connection, |it, namespace| it.with_namespace(namespace))?)
    }

    /// The name and the credentials of the selected context, or of the only one with the selected address.
    pub(crate) fn stored_login(&self) -> Result<(String, Credentials)> {
        let mut logins = Vec::new();
        for name in ContextFile::load()?.names_of(&self.address) {
            if self.context.as_ref().is_none_or(|selected| *selected == name) {
                logins.extend(Credentials::load(&name)?.map(|credentials| (name, credentials)));
            }
        }
        anyhow::ensure!(
            logins.len() < 2,
            "you have several logins to {}; select one with --context",
            self.address
        );
        logins.pop().ok_or_else(|| {
            Failure::general(format!("you are not logged in to {}", self.address))
                .with_help(format!("run `rswarm auth login HOST`, or set {TOKEN_VARIABLE}"))
                .into()
        })
    }
}

async fn connect_with_token(address: &ApiAddress, text: &str) -> Result<Connection> {
    let token: AccessToken = text.parse().with_context(|| format!("cannot use {TOKEN_VARIABLE}"))?;
    anyhow::ensure!(
        token.kind == TokenKind::Api,
        "{TOKEN_VARIABLE} is a one-time token; give it to `rswarm auth login`"
    );
    Ok(address.connect(&token.ca_hash, None).await?.with_token(&token.to_string())?)
}

/// Callers act on the code of a connection's error. All other errors here are about credentials.
fn into_client_error(error: anyhow::Error) -> Error {
    error.downcast().unwrap_or_else(|error| Error {
        help: error.downcast_ref().and_then(Failure::help).map(Into::into),
        ..Error::new(Code::Unauthenticated, format!("{error:#}"))
    })
}
