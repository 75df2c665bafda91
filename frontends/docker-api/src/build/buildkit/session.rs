//! BuildKit sessions: connections on which the client acts as the gRPC server, providing files, secrets, credentials
//! and SSH agents.

use super::grpc::{self, Reader, Writer, decode};
use super::messages::{Credentials, Data, Text};
use crate::Failure;
use crate::hijack::Connection;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, try_unfold};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Status};

/// How long a build waits for a session, which the client opens concurrently.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the client may take to send a message that we are waiting for.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const TUNNEL_BUFFER_BYTES: usize = 64 << 10;

/// A session's ID and shared key, from the headers with which the client opened it.
pub(super) struct SessionIdentity {
    id: String,
    shared_key: String,
}

impl SessionIdentity {
    pub(super) fn read(headers: &http::HeaderMap) -> Result<Self, Failure> {
        let header = |name| Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()).into_owned());
        let id = header("x-docker-expose-session-uuid")
            .ok_or_else(|| Failure::invalid("the header X-Docker-Expose-Session-Uuid is required"))?;
        Ok(Self { id, shared_key: header("x-docker-expose-session-sharedkey").unwrap_or_default() })
    }
}

/// The open BuildKit sessions on one Docker API socket, by session ID.
#[derive(Clone, Default)]
pub(crate) struct Sessions(watch::Sender<BTreeMap<String, Session>>);

impl Sessions {
    /// Registers a session so that builds can use it, and drives its connection until it closes.
    pub(super) async fn serve(
        self,
        connection: Box<dyn Connection>,
        SessionIdentity { id, shared_key }: SessionIdentity,
    ) -> hyper::Result<()> {
        // With a large connection window, one stalled transfer does not block the others.
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_connection_window_size(rswarm_proto::windows::CONNECTION_BYTES)
            .handshake(TokioIo::new(connection))
            .await?;
        let session = Session { sender, shared_key };
        if !self
            .0
            .send_if_modified(|open| !open.contains_key(&id) && open.insert(id.clone(), session).is_none())
        {
            return Ok(());
        }
        let served = connection.await;
        self.0.send_modify(|open| _ = open.remove(&id));
        served
    }

    /// Serves a session that is tunneled through a `Control.Session` call. `buildx bake` does this for directories that
    /// several targets share.
    pub(super) async fn tunnel(
        &self,
        identity: SessionIdentity,
        mut reader: Reader,
        writer: &Writer,
    ) -> Result<(), Status> {
        let (connection, relay) = tokio::io::duplex(TUNNEL_BUFFER_BYTES);
        // Serve from a separate task, so that the session is unregistered even if this call is canceled.
        tokio::spawn(self.clone().serve(Box::new(connection), identity));
        let (mut output, mut input) = tokio::io::split(relay);
        let receive = async {
            while let Some(message) = reader.next().await? {
                input.write_all(&decode::<Data>(message)?.data).await?;
            }
            Ok(())
        };
        let send = async {
            let mut buffer = vec![0; TUNNEL_BUFFER_BYTES];
            while let count @ 1.. = output.read(&mut buffer).await? {
                writer.send(Data { data: Bytes::copy_from_slice(&buffer[..count]) }.encode_to_vec()).await;
            }
            Ok(())
        };
        tokio::select! {
            ended = receive => ended,
            ended = send => ended,
        }
    }

    pub(super) async fn wait_for(&self, id: &str) -> Result<Session, Failure> {
        let mut sessions = self.0.subscribe();
        let open = timeout(CONNECT_TIMEOUT, sessions.wait_for(|open| open.contains_key(id))).await;
        let session = open.ok().and_then(|open| open.ok()?.get(id).cloned());
        session.ok_or_else(|| {
            Failure::invalid("the client did not open its session; a proxy must allow POST /session")
        })
    }
}

#[derive(Clone)]
pub(crate) struct Session {
    sender: http2::SendRequest<grpc::Body>,
    /// Identifies the client and its context directory across builds; may be empty.
    pub(super) shared_key: String,
}

impl Session {
    pub(crate) async fn secret(&self, id: String) -> Result<Option<Bytes>, Status> {
        let response = self.look_up("moby.buildkit.secrets.v1.Secrets/GetSecret", id).await?;
        response.map(|response| Ok(decode::<Data>(response)?.data)).transpose()
    }

    /// Asks the client for its credentials for a registry, and returns them in the JSON format that the daemon expects.
    pub(crate) async fn credentials(&self, registry: &str) -> Result<Option<Bytes>, Status> {
        let host = if registry == "docker.io" { "registry-1.docker.io" } else { registry };
        let response = self.look_up("moby.filesync.v1.Auth/Credentials", host.to_owned()).await?;
        let Credentials { username, secret } = decode(response.unwrap_or_default())?;
        let json = match (username.as_str(), secret.as_str()) {
            (_, "") => return Ok(None),
            ("", token) => json!({ "identitytoken": token }),
            (username, password) => json!({ "username": username, "password": password }),
        };
        Ok(Some(json.to_string().into()))
    }

    /// Whether the client really has a source policy. For a context on standard input, buildx announces one even if it
    /// has none. This sends a check that names no source, which buildx allows only if there is no policy.
    pub(super) async fn has_policy(&self) -> bool {
        /// An encoded `CheckPolicy` response whose decision has the default action, which is to allow.
        const ALLOW: &[u8] = b"\x0a\0";
        let method = "moby.buildkit.v1.sourcepolicy.policysession.PolicyVerifier/CheckPolicy";
        !matches!(self.look_up(method, String::new()).await, Ok(Some(response)) if response == ALLOW)
    }

    /// Streams an archive from the client's standard input.
    pub(super) fn pull_upload(&self, id: &str) -> Result<BoxStream<'static, Result<Bytes, Failure>>, Status> {
        let call = self.call("moby.upload.v1.Upload/Pull", &[("urlpath", format!("/{id}"))])?;
        Ok(Box::pin(try_unfold(call, |(requests, mut responses)| async {
            let Some(message) = responses.next().await? else { return Ok(None) };
            Ok(Some((decode::<Data>(message)?.data, (requests, responses))))
        })))
    }

    /// Makes a unary call to the client with `key` as its only argument. Returns `None` for `NotFound` or
    /// `Unimplemented`.
    pub(super) async fn look_up(&self, method: &str, key: String) -> Result<Option<Bytes>, Status> {
        let (requests, mut responses) = self.call(method, &[])?;
        requests.send(Text { value: key }.encode_to_vec()).await;
        drop(requests);
        match responses.next().await {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => Ok(None),
            // Read the trailers too, so that the stream is not reset.
            Ok(message) => responses.next().await.map(|_| message),
            failed => failed,
        }
    }

    pub(super) fn call(
        &self,
        method: &str,
        metadata: &[(&str, String)],
    ) -> Result<(Writer, Responses), Status> {
        let mut request = http::Request::post(format!("http://localhost/{method}"))
            .header("content-type", grpc::CONTENT_TYPE)
            .header("te", "trailers");
        for (name, value) in metadata {
            request = request.header(*name, value);
        }
        let (writer, body) = Writer::new();
        let request = request
            .body(body)
            .map_err(|error| Status::invalid_argument(format!("cannot call {method}: {error}")))?;
        Ok((
            writer,
            Responses { headers: Some(Box::pin(self.sender.clone().send_request(request))), reader: None },
        ))
    }
}

/// The response stream of a call to the client. The headers are awaited lazily, because the client sends them only with
/// its first message, which may depend on our request.
pub(super) struct Responses {
    headers: Option<BoxFuture<'static, hyper::Result<http::Response<Incoming>>>>,
    reader: Option<Reader>,
}

impl Responses {
    /// Receives the next message, treating the end of the stream as an error.
    pub(super) async fn receive(&mut self) -> Result<Bytes, Status> {
        self.next().await?.ok_or_else(|| Status::aborted("the client ended a transfer early"))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let next = async {
            if let Some(headers) = self.headers.take() {
                let response = headers.await.map_err(grpc::connection_error)?;
                grpc::check_status(response.headers())?;
                self.reader = Some(Reader::new(response.into_body()));
            }
            match &mut self.reader {
                Some(reader) => reader.next().await,
                None => Ok(None),
            }
        };
        timeout(IDLE_TIMEOUT, next)
            .await
            .map_err(|_| Status::aborted("the client sent nothing for 5 minutes"))?
    }
}
