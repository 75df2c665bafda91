//! A connection to a daemon, with the headers that all of its calls carry: the namespace and an API token.

use crate::{Client, Error, Result, SharedResponseAge, daemon_unreachable_error, pb};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use hyper_util::rt::TokioIo;
use rswarm_control::model::{ALL_NAMESPACES, DEFAULT_NAMESPACE, is_namespace_name};
use rswarm_proto::headers::NAMESPACE;
use rswarm_proto::v1::local_client::LocalClient;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use tokio::net::UnixStream;
use tokio::sync::OnceCell;
use tonic::body::Body;
use tonic::transport::{Channel, Uri};
use tonic::{Code, Status};
use tower::{Service, ServiceExt as _};

/// A connection to a daemon. Clones share it, and it is reopened if it breaks.
#[derive(Clone, Debug)]
pub struct Connection {
    channel: Arc<Mutex<Channel>>,
    headers: Arc<HeaderMap>,
    /// `Some` if calls require a daemon that supports namespaces. The cell is initialized once that support is
    /// confirmed.
    namespace_check: Option<Arc<OnceCell<()>>>,
}

impl Connection {
    pub(crate) fn new(channel: Channel) -> Self {
        Self { channel: Arc::new(Mutex::new(channel)), headers: Arc::default(), namespace_check: None }
    }

    /// Connects to the daemon at `socket`.
    ///
    /// # Errors
    /// If no daemon is listening there, with a hint for the user.
    pub async fn open(socket: &Path) -> Result<Self> {
        // Try to connect first, because the channel's own error has little detail.
        UnixStream::connect(socket).await.map_err(|error| daemon_unreachable_error(socket, &error))?;
        Ok(Self::lazy(socket))
    }

    /// Creates a connection to the daemon at `socket` that is not opened until the first call.
    pub fn lazy(socket: &Path) -> Self {
        let path = socket.to_owned();
        let connector = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        Self::new(crate::base_endpoint().connect_with_connector_lazy(connector))
    }

    /// Connects through `connect`, for code that runs in the daemon's process.
    pub fn with_connector(connect: Box<dyn Fn() -> io::Result<UnixStream> + Send>) -> Self {
        let connector = tower::service_fn(move |_: Uri| std::future::ready(connect().map(TokioIo::new)));
        Self::new(crate::base_endpoint().connect_with_connector_lazy(connector))
    }

    /// Sends a header with every call.
    #[must_use]
    pub fn with_header(mut self, name: &'static str, mut value: HeaderValue) -> Self {
        value.set_sensitive(name == AUTHORIZATION);
        Arc::make_mut(&mut self.headers).insert(name, value);
        self
    }

    /// Authenticates every call with an API token.
    pub fn with_token(self, token: &str) -> Result<Self> {
        let value = HeaderValue::try_from(format!("Bearer {token}"));
        let value = value.map_err(|_| Error::new(Code::InvalidArgument, "invalid API token"))?;
        Ok(self.with_header("authorization", value))
    }

    /// Selects a namespace for every call, or all of them with `*`.
    pub fn with_namespace(mut self, namespace: &str) -> Result<Self> {
        let value = HeaderValue::try_from(parse_namespace(namespace)?).expect("a namespace's name is ASCII");
        // `*` and the default namespace need no support check: on a daemon that predates namespaces, every object is in
        // the default one.
        self.namespace_check = (![ALL_NAMESPACES, DEFAULT_NAMESPACE].contains(&namespace)).then(Arc::default);
        Ok(self.with_header(NAMESPACE, value))
    }

    /// The namespace that every call selects, which may be `*`.
    pub fn selected_namespace(&self) -> Option<&str> {
        self.headers.get(NAMESPACE)?.to_str().ok()
    }

    /// Switches this connection and its clones to the transport of `other`. Open streams are unaffected.
    pub fn switch_to(&self, other: &Self) {
        let channel = other.channel().clone();
        *self.channel() = channel;
    }

    /// Creates clients for the daemon's gRPC services. Passing `ages` allows stale reads and records their staleness in
    /// it.
    pub fn client(&self, ages: Option<SharedResponseAge>) -> Client {
        crate::build_clients(self.clone(), ages, false)
    }

    /// Like [`Self::client`]. On a worker, a manager serves reads and masks values that look like secrets.
    pub fn masked_client(&self) -> Client {
        crate::build_clients(self.clone(), None, true)
    }

    fn channel(&self) -> MutexGuard<'_, Channel> {
        self.channel.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Validates that `text` is a namespace name or `*`.
pub fn parse_namespace(text: &str) -> Result<String> {
    if text == ALL_NAMESPACES || is_namespace_name(text) {
        return Ok(text.to_owned());
    }
    let message =
        "invalid namespace: expected `*`, or lowercase letters, digits and `-`, beginning with a letter";
    Err(Error::new(Code::InvalidArgument, message))
}

impl Service<http::Request<Body>> for Connection {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        for (name, value) in self.headers.iter() {
            request.headers_mut().entry(name).or_insert_with(|| value.clone());
        }
        let channel = self.channel().clone();
        let mut unchecked = self.clone();
        let check = unchecked.namespace_check.take();
        Box::pin(async move {
            if let Some(check) = check
                && let Err(status) = check.get_or_try_init(|| check_namespace_support(unchecked)).await
            {
                // Return the failure as a response, because a transport error would be retried.
                return Ok(status.into_http());
            }
            channel.oneshot(request).await.map_err(|error| Status::from_error(Box::new(error)))
        })
    }
}

/// Checks that the daemon echoes the namespace header. An older daemon ignores the header and would act on the default
/// namespace.
async fn check_namespace_support(connection: Connection) -> Result<(), Status> {
    match LocalClient::new(connection).status(pb::StatusRequest { brief: true, ..Default::default() }).await {
        Ok(response) if response.metadata().contains_key(NAMESPACE) => Ok(()),
        Ok(_) => Err(Status::failed_precondition(
            "the daemon is too old for namespaces\nhelp: upgrade rswarm on this node and on the managers, and \
             restart their daemons",
        )),
        // Only a daemon with namespace support denies this probe. Let the actual call proceed, since its error names
        // the required role.
        Err(status) if status.code() == Code::PermissionDenied => Ok(()),
        Err(status) => Err(status),
    }
}
