//! A real gateway in front of one stable task and one canary task, which reply as a test tells them.

use crate::load::traffic::TrafficHistory;
use futures_util::future::join_all;
use rswarm_control::rules::load::{CanaryTraffic, LoadReport};
use rswarm_gateway::table::{Service, Split, Table, Task};
use rswarm_gateway::{ClientTimeouts, Connector, Gateway};
use rswarm_routes::Route;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

pub(super) const UPGRADED: &str =
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
pub(super) const CANARY_VERSION: u64 = 2;
/// The number of requests in one visit.
pub(super) const REQUESTS: u64 = 60;

/// What a task does with each request.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// It sends the text, and closes the connection.
    Close(String),
    /// It sends the text, and nothing more.
    Hang(&'static str),
    /// It sends the text, and then keeps sending chunks.
    Stream(&'static str),
}

pub(super) struct Site {
    pub(super) gateway: Arc<Gateway>,
    pub(super) table: Table,
    address: SocketAddr,
    request: String,
}

impl Site {
    pub(super) async fn start(stable: Reply, canary: Reply) -> Self {
        let connection = match stable {
            Reply::Hang(UPGRADED) | Reply::Stream(UPGRADED) => "upgrade, close\r\nupgrade: websocket",
            _ => "close",
        };
        let request = format!("GET / HTTP/1.1\r\nhost: a\r\nconnection: {connection}\r\n\r\n");

        let addresses = [1, 2].map(|last| Ipv4Addr::new(127, 0, 0, last));
        let mut port = 0;
        for (address, reply) in addresses.into_iter().zip([stable, canary]) {
            let listener = TcpListener::bind((address, port)).await.unwrap();
            port = listener.local_addr().unwrap().port();
            tokio::spawn(serve(listener, reply));
        }

        let service = Service {
            name: "web".into(),
            routes: vec![Route::new("*".parse().unwrap(), port)],
            tasks: addresses.map(|address| Task { network: 1, address }).into(),
            versions: vec![1, CANARY_VERSION],
            split: Some(Split { version: CANARY_VERSION, percent: 50 }),
            ..Service::default()
        };
        let table = Table { services: vec![service], ..Table::default() };
        let gateway = Gateway::new(Connector::Direct, ClientTimeouts::default());
        gateway.apply(&table);

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(gateway.clone().serve(listener, false, Default::default()));
        Self { gateway, table, address, request }
    }

    /// Sends requests, whose clients wait for the whole response for `limit`. Returns once the gateway has counted them.
    pub(super) async fn visit(&self, limit: Duration) {
        let expected = self.counted_requests() + REQUESTS;
        join_all((0..REQUESTS).map(async |_| {
            let mut stream = TcpStream::connect(self.address).await.unwrap();
            stream.write_all(self.request.as_bytes()).await.unwrap();
            let _ = timeout(limit, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
        }))
        .await;

        let counting = async {
            while self.counted_requests() < expected {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(30), counting).await.expect("the gateway counts each request");
    }

    /// What the node would report to the leader.
    pub(super) fn traffic(&self) -> CanaryTraffic {
        let mut report = LoadReport::default();
        TrafficHistory::default().add_to_report(self.gateway.load_counts(), Instant::now(), &mut report);
        report.canaries.remove(0)
    }

    fn counted_requests(&self) -> u64 {
        let counts = self.gateway.counts();
        counts.iter().map(|count| count.classes.iter().sum::<u64>() + count.aborted - count.unfinished).sum()
    }
}

async fn serve(listener: TcpListener, reply: Reply) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(respond(stream, reply.clone()));
    }
}

async fn respond(mut stream: TcpStream, reply: Reply) -> io::Result<()> {
    let mut lines = BufReader::new(&mut stream).lines();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    match reply {
        Reply::Close(text) => stream.write_all(text.as_bytes()).await,
        Reply::Hang(text) => {
            stream.write_all(text.as_bytes()).await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
        }
        Reply::Stream(text) => {
            stream.write_all(text.as_bytes()).await?;
            loop {
                stream.write_all(b"1\r\na\r\n").await?;
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}
