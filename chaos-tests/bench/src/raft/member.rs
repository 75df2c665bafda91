//! One member of the measured cluster, in a process of its own: the log, transport and port of a manager, with
//! keys and values in place of services.

use super::cluster::MEMBERS;
use super::command::{MemberCommand, MemberStatus};
use super::kv::{Store, View};
use super::load;
use anyhow::{Context, Result};
use futures_util::future::LocalBoxFuture;
use prost::Message;
use rswarm_base::identity::tls::{self, Credentials};
use rswarm_base::rpc::dial::{ALPN, Dialer};
use rswarm_base::rpc::listen;
use rswarm_manager::transport::{GrpcTransport, RaftService};
use rswarm_proto::etcd::kv_server::{self, Kv};
use rswarm_proto::etcd::maintenance_server::{self, Maintenance};
use rswarm_proto::etcd::{
    Header, Pair, PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use rswarm_proto::rpc::Router;
use rswarm_proto::v1::raft_server;
use rswarm_raft::{ClusterTag, Config, FRAME_BYTES_MAX, Log, Member, MemberRole, RaftId};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

/// The cluster's name in certificates.
pub const CLUSTER: &str = "bench";
/// How long the members may take to connect to each other.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Run a member of the cluster that `bench raft` measures
#[derive(Debug, clap::Args)]
pub struct MemberArgs {
    /// Directory of the certificates and of the log
    dir: PathBuf,
    /// Number of this member among the peers, from 1
    number: usize,
    /// Addresses of all peers
    #[arg(required = true)]
    peers: Vec<SocketAddr>,
}

/// The node id of the member with this number.
pub fn node(number: usize) -> String {
    format!("n{number}")
}

/// The paths of a member's certificate, its key and the root certificate.
pub struct CertPaths {
    /// The certificate.
    pub cert: PathBuf,
    /// The certificate's key.
    pub key: PathBuf,
    /// The root certificate.
    pub ca: PathBuf,
}

impl CertPaths {
    /// The paths in a directory.
    pub fn in_dir(dir: &Path) -> Self {
        Self { cert: dir.join("cert.pem"), key: dir.join("key.pem"), ca: dir.join("ca.pem") }
    }

    /// Reads the files.
    ///
    /// # Errors
    /// If one is missing or invalid.
    pub fn read(&self) -> Result<Arc<Credentials>> {
        let text = |path: &Path| {
            std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
        };
        Credentials::new(&text(&self.cert)?, &text(&self.ca)?, &text(&self.key)?)
    }
}

impl MemberArgs {
    /// Runs until standard input is closed. Each input line is a [`MemberCommand`], and each response is one line of
    /// output.
    pub fn run(self) -> ExitCode {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        // Box the future, because the runtime would otherwise instantiate its code once for each way of blocking.
        let served: LocalBoxFuture<'static, Result<()>> = Box::pin(self.serve());
        match runtime.context("cannot start the async runtime").and_then(|runtime| runtime.block_on(served)) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("Error: {error:#}");
                ExitCode::FAILURE
            }
        }
    }

    fn member(&self, number: usize) -> Result<Member> {
        let addr = self.peers.get(number - 1).context("there is no such peer")?.to_string();
        Ok(Member { id: RaftId(number as u64), addr, node: node(number) })
    }

    async fn serve(self) -> Result<()> {
        anyhow::ensure!((1..=self.peers.len()).contains(&self.number), "the member number is out of range");
        let credentials = CertPaths::in_dir(&self.dir).read()?;
        let dialer = Dialer::new(credentials.clone(), CLUSTER.into())?;
        let (store, view) = Store::new();
        let id = RaftId(self.number as u64);
        let config = Config::new(self.dir.join("raft"), id, ClusterTag(1));
        let log = Arc::new(Log::open(config, store, Arc::new(GrpcTransport::new(Arc::new(dialer)))).await?);

        let addr = self.peers[self.number - 1];
        let listener = TcpListener::bind(addr).await.with_context(|| format!("cannot listen on {addr}"))?;
        let stop = CancellationToken::new();
        let incoming = listen::accept_tls(
            listener,
            tls::mutual_tls_server(credentials, ALPN)?,
            CLUSTER.into(),
            stop.clone(),
        );
        let message_bytes_max = FRAME_BYTES_MAX + 1024;
        let raft = raft_server::service(RaftService::for_log(log.clone()))
            .max_decoding_message_size(message_bytes_max)
            .max_encoding_message_size(message_bytes_max);
        let api = EtcdApi { log: log.clone(), view: view.clone() };
        let router =
            Router::new(vec![raft, kv_server::service(api.clone()), maintenance_server::service(api)]);
        let served = tokio::spawn(Server::builder().serve_with_incoming(router, incoming));

        if self.number == 1 {
            log.bootstrap(self.member(1)?).await?;
            for number in 2..=MEMBERS {
                log.add(self.member(number)?, MemberRole::Voter, CONNECT_TIMEOUT).await?;
            }
        }
        let mut lines = BufReader::new(tokio::io::stdin()).lines();
        while let Some(line) = lines.next_line().await? {
            let response = execute(line.parse()?, &log, &view).await?;
            let tokens: Vec<String> = response.iter().map(f64::to_string).collect();
            let mut out = std::io::stdout().lock();
            writeln!(out, "{}", tokens.join(" "))?;
            out.flush()?;
        }
        stop.cancel();
        served.abort();
        Ok(())
    }
}

async fn execute(command: MemberCommand, log: &Arc<Log>, view: &View) -> Result<Vec<f64>> {
    Ok(match command {
        MemberCommand::Propose { writers, window } => {
            let outcome = load::run_in_process(log, writers, window).await?;
            vec![outcome.done as f64, outcome.failed as f64, outcome.p50_ms, outcome.p99_ms]
        }
        MemberCommand::Fill { keys, bytes } => vec![load::fill(log, keys, bytes).await? as f64],
        MemberCommand::Add { number, addr } => {
            let started_at = Instant::now();
            let member = Member { id: RaftId(number as u64), addr: addr.to_string(), node: node(number) };
            log.add(member, MemberRole::Voter, CONNECT_TIMEOUT).await?;
            vec![started_at.elapsed().as_secs_f64() * 1000.0]
        }
        MemberCommand::MemberStatus => {
            let status = log.status();
            let member_status = MemberStatus {
                leader: status.leader.map_or(0, |leader| leader.id.0),
                term: status.term,
                applied: status.applied,
                snapshot: status.snapshot,
                voters: status.voters.len() as u64,
                keys: view.count() as u64,
            };
            member_status.numbers().map(|number| number as f64).into()
        }
    })
}

#[derive(Clone)]
struct EtcdApi {
    log: Arc<Log>,
    view: View,
}

impl EtcdApi {
    fn header(&self, revision: u64) -> Option<Header> {
        let status = self.log.watch();
        let status = status.borrow();
        Some(Header { member_id: status.id.0, revision: revision as i64, raft_term: status.term })
    }
}

#[tonic::async_trait]
impl Kv for EtcdApi {
    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let command = request.into_inner().encode_to_vec().into();
        let proposed =
            self.log.propose(command).await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(PutResponse { header: self.header(proposed.index) }))
    }

    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let RangeRequest { key, serializable } = request.into_inner();
        let index = if serializable {
            self.log.status().applied
        } else {
            self.log.read_index().await.map_err(|error| Status::unavailable(error.to_string()))?
        };
        let pairs: Vec<Pair> = self.view.get(&key).map(|value| Pair { key, value }).into_iter().collect();
        let count = pairs.len() as i64;
        Ok(Response::new(RangeResponse { header: self.header(index), pairs, count }))
    }
}

#[tonic::async_trait]
impl Maintenance for EtcdApi {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let status = self.log.status();
        // Report a leader only once all members are voters; until then, the cluster is not ready to be measured.
        let leader = status.leader.filter(|_| status.voters.len() >= MEMBERS).map_or(0, |leader| leader.id.0);
        Ok(Response::new(StatusResponse {
            header: self.header(status.applied),
            version: env!("CARGO_PKG_VERSION").into(),
            leader,
            raft_term: status.term,
        }))
    }
}
