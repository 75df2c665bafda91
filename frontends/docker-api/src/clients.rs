//! Selects the [`Api`] for each request, by its client's identity and namespace.
//!
//! Cached responses and event feeds are never shared between remote connections, so they cannot outlive a credential
//! or reach another user. The connections of one login or token share only their limits, exec instances and builds.

use crate::limits::SocketLimits;
use crate::{Api, Failure, SharedState};
use http::{HeaderMap, HeaderValue, StatusCode};
use rswarm_client::Connection;
use rswarm_control::model::{Identity, IdentityKind};
use rswarm_proto::headers::NAMESPACE;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tonic::Status;

/// The maximum number of logins and tokens whose state is kept.
const IDENTITIES_MAX: usize = 256;
/// How long a remote client's unused state is kept. Expired state is dropped when the next client connects.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Implemented by the daemon for each `api-addr` connection, to authenticate its requests and call the gRPC API on the
/// client's behalf.
pub trait Authenticator: Send + Sync {
    /// Identifies the client by its certificate, or by the `Authorization` header of a request.
    fn authenticate(&self, headers: &HeaderMap) -> Result<Identity, Status>;

    /// Connects to the daemon with the permissions of `identity`.
    fn connect(&self, identity: Identity) -> io::Result<UnixStream>;
}

type StateTable = BTreeMap<(IdentityKind, String, u64), (Arc<SharedState>, Instant)>;

/// The state of each login and token that has recently used `api-addr`.
#[derive(Clone, Default)]
pub struct RemoteClients(Arc<Mutex<StateTable>>);

impl RemoteClients {
    fn state_of(&self, identity: &Identity) -> Result<Arc<SharedState>, Failure> {
        let key = (identity.kind, identity.name.clone(), identity.generation);
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        table.retain(|entry_key, (state, used)| {
            *entry_key == key || state.is_in_use() || now - *used < IDLE_TIMEOUT
        });
        if table.len() >= IDENTITIES_MAX && !table.contains_key(&key) {
            let idle = table.iter().filter(|(_, (state, _))| !state.is_in_use());
            let oldest = idle.min_by_key(|(_, (_, used))| *used).map(|(key, _)| key.clone());
            table.remove(&oldest.ok_or_else(|| {
                let message = "too many users are connected to this manager; try again later";
                Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
            })?);
        }
        let (state, used) =
            table.entry(key).or_insert_with(|| (SharedState::new(SocketLimits::for_container()), now));
        *used = now;
        Ok(state.clone())
    }
}

/// Where a connection comes from.
pub(crate) enum Origin {
    /// A socket or port whose clients all have the same permissions.
    Listener(Arc<Api>),
    /// The manager's remote API listener (`api-addr`), where each request is authenticated.
    Remote(RemoteClients, Arc<dyn Authenticator>),
}

/// The identity of a remote client, and the namespace that it selects.
type Selection = (Option<Identity>, Option<HeaderValue>);

/// Per-connection state: where the connection comes from, and the [`Api`] that served its previous request.
pub(crate) struct HttpClient {
    origin: Origin,
    previous: Mutex<Option<(Selection, Arc<Api>)>>,
}

impl HttpClient {
    pub(crate) fn new(origin: Origin) -> Self {
        Self { origin, previous: Mutex::default() }
    }

    /// The API that serves a request with these headers.
    pub(crate) fn select_api(&self, headers: &HeaderMap) -> Result<Arc<Api>, Failure> {
        let namespace = headers.get(NAMESPACE).cloned();
        let scoped = |connection: Connection| match &namespace {
            Some(name) => connection.with_namespace(name.to_str().unwrap_or_default()),
            None => Ok(connection),
        };
        match &self.origin {
            Origin::Listener(api) if namespace.is_none() => Ok(api.clone()),
            Origin::Listener(api) => self.reuse_or_create_api((None, namespace.clone()), || {
                Ok(api.with_connection(scoped(api.connection.clone())?))
            }),
            Origin::Remote(clients, daemon) => {
                let identity = daemon.authenticate(headers).map_err(|status| match status.code() {
                    tonic::Code::ResourceExhausted => {
                        Failure { status: StatusCode::TOO_MANY_REQUESTS, ..status.into() }
                    }
                    _ => status.into(),
                })?;
                self.reuse_or_create_api((Some(identity.clone()), namespace.clone()), || {
                    let shared = clients.state_of(&identity)?;
                    let daemon = daemon.clone();
                    let connect = Box::new(move || daemon.connect(identity.clone()));
                    Ok(Api::new(scoped(Connection::with_connector(connect))?, None, shared))
                })
            }
        }
    }

    fn reuse_or_create_api(
        &self,
        selection: Selection,
        create: impl FnOnce() -> Result<Api, Failure>,
    ) -> Result<Arc<Api>, Failure> {
        match &mut *self.previous.lock().unwrap_or_else(PoisonError::into_inner) {
            Some((previous, api)) if *previous == selection => Ok(api.clone()),
            previous => Ok(previous.insert((selection, Arc::new(create()?))).1.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_identity_has_its_own_state_and_only_unused_state_is_evicted() {
        let clients = RemoteClients::default();
        let state = |generation| {
            clients.state_of(&Identity { generation, ..Identity::new(IdentityKind::User, "ann") })
        };
        let mut held: Vec<_> = (0..).map_while(|generation| state(generation).ok()).collect();
        assert_eq!(held.len(), IDENTITIES_MAX);
        assert!(!Arc::ptr_eq(&held[0], &held[1]));
        held.pop();
        assert!(state(u64::MAX).is_ok());
        assert!(Arc::ptr_eq(&held[0], &state(0).expect("it is kept")));
    }
}
