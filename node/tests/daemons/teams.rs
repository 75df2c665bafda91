//! Users and tokens on `api-addr`, with the CLI and the Docker API.

mod clients;
mod docker_routes;

use crate::sandbox::{CommandOutput, Node, TIMEOUT};
use rswarm_client::Client;
use rswarm_client::tls::ApiAddress;
use rswarm_proto::access_token::{API_PORT, API_SERVER_NAME, AccessToken};
use rswarm_proto::v1 as pb;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Opens `api-addr` on all managers, and returns this one's HOST:PORT.
pub fn enable_api(node: &Node<'_>) -> String {
    node.rswarm(&["update", "--api-addr", &format!(":{API_PORT}")]).success();
    api_address(node).to_string()
}

fn api_address(node: &Node<'_>) -> SocketAddr {
    let status = node.call(async |mut client| client.brief_status().await.expect("a status"));
    SocketAddr::new(status.addr.parse::<SocketAddr>().expect("an address").ip(), API_PORT)
}

/// Creates an API token.
pub fn token(node: &Node<'_>, role: &str, namespace: &str) -> String {
    static NEXT_ID: AtomicU32 = AtomicU32::new(0);
    let name = format!("{role}-{}", NEXT_ID.fetch_add(1, Ordering::Relaxed));
    node.rswarm(&["token", "create", "-q", &name, "--role", role, "--namespace", namespace])
        .success()
        .trim()
        .to_owned()
}

/// Runs a command with an API token.
pub fn rswarm_as(node: &Node<'_>, token: &str, args: &[&str]) -> CommandOutput {
    let host = format!("tcp://{}", api_address(node));
    node.rswarm_with(&[&["-H", host.as_str()], args].concat(), &[("RSWARM_API_TOKEN", token)])
}

/// Runs `action` with a gRPC client that has an API token.
pub fn call_as<T: Send>(node: &Node<'_>, token: &str, action: impl AsyncFnOnce(Client) -> T + Send) -> T {
    let address: ApiAddress = api_address(node).to_string().parse().expect("an address");
    let ca_hash = token.parse::<AccessToken>().expect("a token").ca_hash;
    node.sandbox.inside(async |_| {
        let connection = address.connect(&ca_hash, None).await.and_then(|it| it.with_token(token));
        action(connection.expect("the manager responds").client(None)).await
    })
}

/// Sends a request with an API token to the Docker API, and returns the status and the body.
pub fn docker_as(node: &Node<'_>, token: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let (status, response) = DockerPort::of(node).send(token, "", &format!("{method} {path}"), body);
    (status, read_body(response))
}

type Response = BufReader<StreamOwned<ClientConnection, TcpStream>>;

/// The Docker API on a manager's `api-addr`.
struct DockerPort<'a> {
    node: &'a Node<'a>,
    address: SocketAddr,
    tls: Arc<ClientConfig>,
}

impl<'a> DockerPort<'a> {
    fn of(node: &'a Node<'a>) -> Self {
        let cluster =
            node.call(async |mut client| client.control.get_cluster(pb::GetClusterRequest {}).await);
        let pem = cluster.expect("a cluster").into_inner().ca_cert_pem;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
        let tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        Self { node, address: api_address(node), tls: Arc::new(tls) }
    }

    /// Sends a request such as `GET /`, and reads the response up to its body. Empty headers are left out.
    fn send(&self, token: &str, namespace: &str, request: &str, body: &str) -> (u16, Response) {
        let stream = self.node.sandbox.netns.run(|| TcpStream::connect(self.address));
        let stream = stream.expect("the namespace").expect("the manager listens");
        stream.set_read_timeout(Some(TIMEOUT)).and_then(|()| stream.set_nodelay(true)).expect("a socket");
        let tls = ClientConnection::new(self.tls.clone(), API_SERVER_NAME.try_into().expect("a name"));
        let mut stream = BufReader::new(StreamOwned::new(tls.expect("TLS"), stream));
        let headers = [("Authorization: Bearer", token), ("Rswarm-Namespace:", namespace)];
        let headers = headers.iter().filter(|(_, value)| !value.is_empty());
        let headers = String::from_iter(headers.map(|(name, value)| format!("{name} {value}\r\n")));
        // In HTTP/1.0, the server closes the connection after the response.
        let text = format!("{request} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
        stream.get_mut().write_all(text.as_bytes()).expect(request);
        let mut head = String::new();
        while stream.read_line(&mut head).expect(request) > "\r\n".len() {}
        (head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect(request), stream)
    }
}

fn read_body(mut response: Response) -> String {
    let mut body = Vec::new();
    // The manager may close the connection without a TLS alert.
    let _ = response.read_to_end(&mut body);
    String::from_utf8_lossy(&body).into_owned()
}

/// Runs a command, whose arguments contain no spaces, as a cluster admin.
#[track_caller]
fn run(node: &Node<'_>, command: &str) -> String {
    node.rswarm(&Vec::from_iter(command.split_whitespace())).success().trim().to_owned()
}
