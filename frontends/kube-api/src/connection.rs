//! Serves one client connection, and authenticates each of its requests.

use crate::call::Call;
use crate::error::{ApiError, Result};
use crate::response::{self, Response};
use crate::routes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rswarm_client::{Client, Connection};
use rswarm_control::model::{ALL_NAMESPACES, Identity};
use rswarm_control::rules::access::Caller;
use rswarm_proto::headers::NAMESPACE;
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

/// The time limit for the next request's headers. client-go closes an idle connection first, after 90 s.
const HEADER_TIMEOUT: Duration = Duration::from_secs(120);
const HEADER_BYTES_MAX: usize = 128 << 10;

/// Authenticates the requests of one client connection to the `api-addr` port. Implemented by the daemon.
pub trait Authenticator: Send + Sync {
    /// Identifies the client by its certificate, or by the `Authorization` header of a request.
    fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, tonic::Status>;

    /// Adds a record to the audit log.
    fn audit(&self, record: rswarm_control::model::AuditRecord);

    /// Connects to the daemon with the permissions of `identity`.
    fn connect(&self, identity: Identity) -> io::Result<UnixStream>;
}

/// Serves requests until the connection closes. The daemon terminates TLS, limits the number of connections, and closes
/// a connection when its caller loses a permission.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    daemon: Arc<dyn Authenticator>,
) {
    let session = Arc::new(Session { daemon, previous: Mutex::default() });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service_fn(move |request| session.clone().respond(request)))
        .with_upgrades();
    if let Err(error) = served.await {
        tracing::debug!(%error, "Kubernetes API connection failed");
    }
}

struct Session {
    daemon: Arc<dyn Authenticator>,
    /// The daemon client of the latest request, which is reused while the caller's identity stays the same.
    previous: Mutex<Option<(Identity, Client)>>,
}

impl Session {
    fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Result<Response, Infallible>> {
        Box::pin(async move {
            let (result, warnings) = match self.accept(request).await {
                Ok(mut call) => {
                    let result = routes::dispatch(&mut call).await;
                    if let Some(record) =
                        result.as_ref().err().and_then(|error| crate::denials::record(&call, error))
                    {
                        self.daemon.audit(record);
                    }
                    (result, call.warnings)
                }
                Err(error) => (Err(error), Vec::new()),
            };
            let mut response = result.unwrap_or_else(|error| {
                response::bytes(error.status, response::JSON, error.to_text() + "\n")
            });
            response::add_warnings(&mut response, &warnings);
            Ok(response)
        })
    }

    async fn accept(&self, mut request: Request<Incoming>) -> Result<Call> {
        request.headers_mut().insert(NAMESPACE, HeaderValue::from_static(ALL_NAMESPACES));
        let mut caller = self.daemon.authenticate(request.headers())?;
        // Reject impersonation: ignoring `kubectl --as` would run the request with more permissions than the user
        // intends.
        if request.headers().keys().any(|name| name.as_str().starts_with("impersonate-")) {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                "impersonation is not supported; use that user's own credentials",
            ));
        }
        caller.identity.front_end = "kubernetes".into();
        let client = self.client_for(&caller.identity)?;
        Call::receive(request, caller, client).await
    }

    fn client_for(&self, identity: &Identity) -> Result<Client> {
        match &mut *self.previous.lock().unwrap_or_else(PoisonError::into_inner) {
            Some((previous, client)) if previous == identity => Ok(client.clone()),
            previous => {
                let daemon = self.daemon.clone();
                let owned_identity = identity.clone();
                let connection =
                    Connection::with_connector(Box::new(move || daemon.connect(owned_identity.clone())));
                let client = connection.with_namespace(ALL_NAMESPACES)?.client(None);
                Ok(previous.insert((identity.clone(), client)).1.clone())
            }
        }
    }
}
