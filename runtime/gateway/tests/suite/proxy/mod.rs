//! The proxy is transparent: what arrives is what was sent, and errors are blamed on the right side.

mod canary;
mod edge_cases;
mod middlewares;
mod round_trip;
mod wake;
mod webhook;

use rswarm_gateway::table::{Service, Table, Task};
use rswarm_gateway::{ClientTimeouts, Connector, Gateway};
use rswarm_routes::Route;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A plain HTTP gateway on one port, with one route for all hosts. It stops with the test's runtime.
struct Proxy {
    gateway: Arc<Gateway>,
    address: SocketAddr,
}

async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), what).await.expect("in time")
}

async fn until(condition: impl Fn() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Sends `response` for each request's headers. Without a response, it closes the connection instead.
fn respond_with(listener: TcpListener, response: Option<&'static str>) {
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                while head(&mut stream).await.ends_with("\r\n\r\n")
                    && let Some(response) = response
                {
                    let _ = stream.write_all(response.as_bytes()).await;
                }
            });
        }
    });
}

impl Proxy {
    /// Starts a gateway for a route with these options, and a task that handles each connection with `task`.
    async fn start<F>(
        options: &[&str],
        timeouts: ClientTimeouts,
        task: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(task(stream));
            }
        });
        Self::for_port(port, options, timeouts).await
    }

    /// Starts a gateway for a task that listens on this port.
    async fn for_port(port: u16, options: &[&str], timeouts: ClientTimeouts) -> Self {
        let mut route = Route::new("*".parse().expect("a rule"), port);
        let options: Vec<String> = options.iter().map(ToString::to_string).collect();
        rswarm_routes::options::apply(&options, &mut route).expect("valid options");
        Self::for_route(route, timeouts).await
    }

    async fn for_route(route: Route, timeouts: ClientTimeouts) -> Self {
        let tasks = vec![Task { network: 1, address: Ipv4Addr::LOCALHOST }];
        let service = Service { name: "web".into(), routes: vec![route], tasks, ..Service::default() };
        let proxy = Self::serve(Gateway::new(Connector::Direct, timeouts)).await;
        proxy.apply(&service);
        proxy
    }

    async fn for_service(service: &Service) -> Self {
        let proxy = Self::serve(Gateway::new(Connector::Direct, ClientTimeouts::default())).await;
        proxy.apply(service);
        proxy
    }

    fn apply(&self, service: &Service) {
        self.gateway.apply(&Table { services: vec![service.clone()], ..Table::default() });
    }

    async fn serve(gateway: Arc<Gateway>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(gateway.clone().serve(listener, false, Default::default()));
        Self { gateway, address }
    }

    /// A gateway whose task echoes the headers of each request.
    async fn echoing(options: &[&str]) -> Self {
        Self::start(options, ClientTimeouts::default(), async |mut stream| {
            let head = head(&mut stream).await;
            stream
                .write_all(
                    format!(
                        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{head}",
                        head.len()
                    )
                    .as_bytes(),
                )
                .await
        })
        .await
    }

    async fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.expect("the gateway listens");
        soon(stream.write_all(bytes)).await.expect("the gateway reads");
        stream
    }

    /// The whole response to a GET request.
    async fn get(&self, target: &str) -> String {
        rest(
            self.send(
                format!("GET {target} HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n").as_bytes(),
            )
            .await,
        )
        .await
    }
}

/// Reads the next header block from a connection, or as much of it as arrives.
async fn head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n")
        && let Ok(byte) = soon(stream.read_u8()).await
    {
        head.push(byte);
    }
    String::from_utf8_lossy(&head).into_owned()
}

/// Reads until the connection closes.
async fn rest(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = soon(stream.read_to_end(&mut bytes)).await;
    String::from_utf8_lossy(&bytes).into_owned()
}
