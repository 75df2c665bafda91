//! Connects to the selected daemon, with the right credentials and namespace.

use super::contexts::ContextFile;
use super::credentials::Credentials;
use super::{DaemonAddress, env_var, managers};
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
    /// Whether another manager may answer if the context's own does not.
    pub(crate) may_fail_over: bool,
    /// The manager that has answered instead.
    pub(crate) substitute: OnceCell<ApiAddress>,
    /// The cached connection. An error is cached too, so that a command attempts to log in only once.
    remote: OnceCell<Result<Connection, Error>>,
}

impl Target {
    pub(super) fn new(address: DaemonAddress, context: Option<String>, namespace: Option<String>) -> Self {
        Self {
            address,
            namespace,
            may_fail_over: context.is_some(),
            context,
            substitute: OnceCell::new(),
            remote: OnceCell::new(),
        }
    }

    /// Creates a target that uses `connection` and never opens another.
    pub(crate) fn with_connection(connection: Connection) -> Self {
        Self {
            remote: Ok(connection).into(),
            ..Self::new(DaemonAddress::Unix(Default::default()), None, None)
        }
    }

    pub(crate) async fn connect(&self) -> Result<Connection, Error> {
        // Boxed, because every command's future would otherwise contain this one.
        let open = || Box::pin(async { self.open().await.map_err(into_client_error) });
        match self.address {
            // Do not cache the result for a local socket, because the daemon may have been started since the last
            // attempt.
            DaemonAddress::Unix(_) if !self.remote.initialized() => open().await,
            _ => self.remote.get_or_init(open).await.clone(),
        }
    }

    async fn open(&self) -> Result<Connection> {
        let connection = match (&self.address, env_var(TOKEN_VARIABLE)?) {
            (DaemonAddress::Unix(socket), None) => Connection::open(socket).await?,
            (DaemonAddress::Ssh(address), None) => address.connect().await?,
            (DaemonAddress::Api(address), None) => self.connect_with_login(address).await?,
            (DaemonAddress::Api(address), Some(token)) => {
                connect_with_token(address, &token.to_string_lossy()).await?
            }
            // Reject a token for a Unix or SSH address: ignoring it would run the command with the socket's
            // permissions.
            (other, Some(_)) => {
                let failure =
                    Failure::general(format!("{TOKEN_VARIABLE} is set, but {other} does not use tokens"));
                return Err(failure.with_help("select a manager with -H tcp://HOST, or unset it").into());
            }
        };
        Ok(self.namespace.iter().try_fold(connection, |it, namespace| it.with_namespace(namespace))?)
    }

    async fn connect_with_login(&self, own: &ApiAddress) -> Result<Connection> {
        let (context, credentials) = self.stored_login(own).await?;
        let connected = if self.may_fail_over {
            managers::connect_to_any(&credentials, own).await
        } else {
            credentials.connect(own).await.map(|connection| (own.clone(), connection))
        };
        let (address, connection) = connected.map_err(suggest_other_manager)?;
        if address != *own {
            eprintln!("Warning: {own} does not respond; using {address}");
            self.substitute.get_or_init(async || address.clone()).await;
        }
        credentials.maintain(&address, context, &connection).await;
        Ok(connection)
    }

    /// The name and the credentials of the selected context, or else of a login to the same address or cluster.
    pub(crate) async fn stored_login(&self, address: &ApiAddress) -> Result<(String, Credentials)> {
        let file = ContextFile::load()?;
        let mut logins = Vec::new();
        for name in file.names_with_address(&self.address) {
            if self.context.as_ref().is_none_or(|selected| *selected == name) {
                logins.extend(Credentials::load(&name)?.map(|credentials| (name, credentials)));
            }
        }
        // Fall back to other logins to the same cluster, unless this context was logged out: it must not then act as
        // another user.
        if logins.is_empty() && !self.context.as_deref().is_some_and(Credentials::has_file) {
            logins = cluster_logins(&file, address).await?;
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

/// Finds the stored logins whose root CA matches the manager at `address`, without sending credentials. If the current
/// context matches, returns only its login.
async fn cluster_logins(file: &ContextFile, address: &ApiAddress) -> Result<Vec<(String, Credentials)>> {
    let mut logins = Vec::new();
    for name in file.names() {
        let Some(credentials) = Credentials::load(&name)? else { continue };
        match address.connect(&credentials.ca_hash, None).await {
            Ok(_) if name == file.current() => return Ok(vec![(name, credentials)]),
            Ok(_) => logins.push((name, credentials)),
            Err(error) if error.code == Code::Unauthenticated => {}
            Err(error) => return Err(error.into()),
        }
    }
    anyhow::ensure!(
        logins.len() < 2,
        "you have several logins to this cluster; select one with `rswarm context use`, and add -H {address}"
    );
    Ok(logins)
}

/// Adds a hint to try another manager if this one is unavailable.
fn suggest_other_manager(mut error: anyhow::Error) -> anyhow::Error {
    if let Some(Error { code: Code::Unavailable, help, .. }) = error.downcast_mut::<Error>() {
        *help = Some("your login works with every manager; select another with -H tcp://HOST".into());
    }
    error
}

async fn connect_with_token(address: &ApiAddress, text: &str) -> Result<Connection> {
    let token: AccessToken = text.parse().with_context(|| format!("cannot use {TOKEN_VARIABLE}"))?;
    anyhow::ensure!(
        token.kind == TokenKind::Api,
        "{TOKEN_VARIABLE} is a one-time token; give it to `rswarm auth login`"
    );
    Ok(address.connect(&token.ca_hash, None).await?.with_token(&token.to_string())?)
}

/// Converts to a client error. Connection errors keep their code, which callers depend on; all others concern
/// credentials and become `Unauthenticated`.
fn into_client_error(error: anyhow::Error) -> Error {
    error.downcast().unwrap_or_else(|error| Error {
        help: error.downcast_ref().and_then(Failure::help).map(Into::into),
        ..Error::new(Code::Unauthenticated, format!("{error:#}"))
    })
}
