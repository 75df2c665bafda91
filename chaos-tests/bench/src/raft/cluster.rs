//! Three processes of one kind on loopback, and a client's connections to their leader.

use super::command::{MemberCommand, MemberStatus};
use super::load::{Outcome, Window};
use super::member::{self, CLUSTER, CertPaths};
use anyhow::{Context, Result, anyhow};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    SanType,
};
use rswarm_base::identity::ca::{self, RootCa};
use rswarm_base::identity::tls;
use rswarm_base::rpc::dial::{self, ALPN};
use rswarm_proto::etcd::StatusRequest;
use rswarm_proto::etcd::maintenance_client::MaintenanceClient;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tonic::transport::{Channel, Endpoint};

pub const MEMBERS: usize = 3;
/// The index of the new member among the members, if there is one.
pub const NEW_MEMBER: usize = MEMBERS;
/// The maximum number of connections that the clients share.
const CONNECTIONS_MAX: usize = 8;
/// How long the election of the first leader may take.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long certificates are valid.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The software of a cluster's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Implementation {
    /// rswarm's Raft log.
    Rswarm,
    /// etcd, with certificates on both sides, as in rswarm.
    EtcdTls,
    /// etcd, without encryption.
    EtcdPlain,
}

/// A running cluster; its processes are killed when this value is dropped.
pub struct Cluster {
    implementation: Implementation,
    /// Signs the certificates of rswarm's members and clients.
    root: Option<RootCa>,
    members: Vec<Process>,
    client: Option<Arc<ClientConfig>>,
}

struct Process {
    /// Killed when this value is dropped.
    child: Child,
    addr: SocketAddr,
    pipes: Option<(ChildStdin, Lines<BufReader<ChildStdout>>)>,
}

impl Cluster {
    /// Starts a cluster below `dir`, and waits until it has a leader. `program` is etcd or rswarm.
    pub async fn start(implementation: Implementation, program: &Path, dir: &Path) -> Result<Self> {
        let dir = dir.join(format!("{implementation:?}").to_lowercase());
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let mut cluster = match implementation {
            Implementation::Rswarm => start_rswarm(program, &dir)?,
            Implementation::EtcdTls | Implementation::EtcdPlain => start_etcd(implementation, program, &dir)?,
        };
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        while cluster.leader().await.is_err() {
            for (number, member) in (1..).zip(&mut cluster.members) {
                if let Some(status) = member.child.try_wait()? {
                    let log = dir.join(format!("{number}.log"));
                    let text = fs::read_to_string(&log).unwrap_or_default();
                    let last = text.lines().last().unwrap_or("nothing").to_owned();
                    return Err(anyhow!("a member exited ({status}); last output: {last}"));
                }
            }
            let message = format!(
                "the {implementation:?} cluster elected no leader within {} s",
                ELECTION_TIMEOUT.as_secs()
            );
            anyhow::ensure!(Instant::now() < deadline, message);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(cluster)
    }

    /// Connections to the leader, for `clients` concurrent clients.
    pub async fn channels(&self, clients: usize) -> Result<Vec<Channel>> {
        let leader = self.leader().await?;
        (0..clients.min(CONNECTIONS_MAX)).map(|_| self.channel(leader)).collect()
    }

    /// Makes the leader propose from within its own process.
    pub async fn propose(&mut self, writers: usize, window: Window) -> Result<Outcome> {
        let leader = self.leader().await?;
        let response = self.send_command(leader, &MemberCommand::Propose { writers, window }).await?;
        let mut values = response.into_iter();
        let mut next = || values.next().unwrap_or_default();
        let done = next() as usize;
        let failed = next() as usize;
        let per_second = done as f64 / window.measured.as_secs_f64();
        Ok(Outcome { done, failed, per_second, p50_ms: next(), p99_ms: next() })
    }

    /// Sends a command to a member, and waits for its response.
    pub async fn send_command(&mut self, index: usize, command: &MemberCommand) -> Result<Vec<f64>> {
        let member = self.members.get_mut(index).context("there is no such member")?;
        let (input, output) = member.pipes.as_mut().context("etcd does not accept benchmark commands")?;
        input.write_all(format!("{command}\n").as_bytes()).await?;
        let line =
            output.next_line().await?.with_context(|| format!("the member exited during `{command}`"))?;
        Ok(line.split(' ').map(|token| token.parse().unwrap_or_default()).collect())
    }

    /// The state of a member.
    pub async fn member_status(&mut self, index: usize) -> Result<MemberStatus> {
        Ok(MemberStatus::read(&self.send_command(index, &MemberCommand::MemberStatus).await?))
    }

    /// The process id of a member, while it runs.
    pub fn pid(&self, index: usize) -> Option<i32> {
        self.members.get(index)?.child.id()?.try_into().ok()
    }

    /// Starts one more rswarm member below `dir`, which is not yet in the group. Returns its address.
    pub fn start_new_member(&mut self, program: &Path, dir: &Path) -> Result<SocketAddr> {
        let dir = dir.join(format!("{:?}", self.implementation).to_lowercase());
        let addr = free_ports(1)?[0];
        let mut addrs: Vec<SocketAddr> = self.members.iter().map(|member| member.addr).collect();
        addrs.push(addr);
        let root = self.root.as_ref().context("adding a member is not supported for etcd")?;
        self.members.push(start_member(program, &dir, root, self.members.len() + 1, &addrs)?);
        Ok(addr)
    }

    pub async fn leader(&self) -> Result<usize> {
        for index in 0..self.members.len() {
            let mut status = MaintenanceClient::new(self.channel(index)?);
            let call = tokio::time::timeout(Duration::from_secs(5), status.status(StatusRequest {}));
            let Ok(Ok(response)) = call.await else { continue };
            let response = response.into_inner();
            let member_id = response.header.as_ref().map_or(0, |header| header.member_id);
            if response.leader != 0 && response.leader == member_id {
                return Ok(index);
            }
        }
        Err(anyhow!("the {:?} cluster has no leader", self.implementation))
    }

    fn channel(&self, index: usize) -> Result<Channel> {
        let addr = self.members[index].addr;
        let Some(config) = &self.client else {
            // The same settings as with encryption.
            let endpoint =
                Endpoint::from_shared(format!("http://{addr}")).context("invalid member address")?;
            return Ok(endpoint
                .tcp_nodelay(true)
                .initial_stream_window_size(4 << 20)
                .initial_connection_window_size(8 << 20)
                .connect_lazy());
        };
        let name = match self.implementation {
            Implementation::Rswarm => {
                ServerName::try_from(ca::server_name(&member::node(index + 1), CLUSTER))
                    .context("invalid TLS server name")?
            }
            _ => ServerName::from(addr.ip()),
        };
        Ok(dial::lazy_channel(addr.to_string(), name, config.clone()))
    }
}

fn spawn(command: &mut Command, dir: &Path, number: usize) -> Result<Child> {
    let path = dir.join(format!("{number}.log"));
    let log = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    let program = command.as_std().get_program().to_owned();
    command
        .stderr(log)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", Path::new(&program).display()))
}

fn issue_certificate(root: &RootCa, node: &str, dir: &Path) -> Result<()> {
    let (key, request) = ca::generate_key_and_csr()?;
    let cert = root.sign(&request, node, CLUSTER, SystemTime::now(), CERTIFICATE_LIFETIME)?;
    write_certificates(dir, &cert, &key, &root.cert_pem)
}

/// Starts the rswarm member with this number.
fn start_member(
    program: &Path,
    dir: &Path,
    root: &RootCa,
    number: usize,
    addrs: &[SocketAddr],
) -> Result<Process> {
    let addr = *addrs.get(number - 1).context("the member has no address")?;
    let home = dir.join(number.to_string());
    issue_certificate(root, &member::node(number), &home)?;
    let mut command = Command::new(program);
    command.arg("bench-member").arg(&home).arg(number.to_string());
    command.args(addrs.iter().map(SocketAddr::to_string));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = spawn(&mut command, dir, number)?;
    let pipes = child.stdin.take().zip(child.stdout.take());
    let pipes = pipes.map(|(input, output)| (input, BufReader::new(output).lines()));
    Ok(Process { child, addr, pipes })
}

fn start_rswarm(program: &Path, dir: &Path) -> Result<Cluster> {
    let root = RootCa::generate(CLUSTER, SystemTime::now())?;
    let addrs = free_ports(MEMBERS)?;
    let members = (1..=MEMBERS)
        .map(|number| start_member(program, dir, &root, number, &addrs))
        .collect::<Result<_>>()?;
    let home = dir.join("client");
    issue_certificate(&root, "client", &home)?;
    let client = Some(tls::client(CertPaths::in_dir(&home).read()?, ALPN)?);
    Ok(Cluster { implementation: Implementation::Rswarm, root: Some(root), members, client })
}

fn start_etcd(implementation: Implementation, program: &Path, dir: &Path) -> Result<Cluster> {
    let secure = implementation == Implementation::EtcdTls;
    let paths = CertPaths::in_dir(dir);
    if secure {
        let (cert, key, ca) = loopback_certificates()?;
        write_certificates(dir, &cert, &key, &ca)?;
    }
    let scheme = if secure { "https" } else { "http" };
    let url = |addr: &SocketAddr| format!("{scheme}://{addr}");
    let mut clients = free_ports(2 * MEMBERS)?;
    let peers = clients.split_off(MEMBERS);
    let initial_cluster: Vec<String> =
        (1..).zip(&peers).map(|(number, peer)| format!("{}={}", member::node(number), url(peer))).collect();
    let mut members = Vec::new();
    for (number, (client, peer)) in (1..).zip(clients.iter().zip(&peers)) {
        let mut command = Command::new(program);
        command.env_clear().current_dir(dir);
        let home: PathBuf = dir.join(number.to_string());
        command.arg("--data-dir").arg(home).args(["--name", &member::node(number)]);
        command.args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)]);
        command.args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)]);
        command.args(["--initial-cluster", &initial_cluster.join(","), "--initial-cluster-token", "bench"]);
        command.args(["--initial-cluster-state", "new", "--log-level", "error", "--logger", "zap"]);
        if secure {
            command.arg("--cert-file").arg(&paths.cert).arg("--key-file").arg(&paths.key);
            command.arg("--trusted-ca-file").arg(&paths.ca).arg("--client-cert-auth");
            command.arg("--peer-cert-file").arg(&paths.cert).arg("--peer-key-file").arg(&paths.key);
            command.arg("--peer-trusted-ca-file").arg(&paths.ca).arg("--peer-client-cert-auth");
        }
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = spawn(&mut command, dir, number)?;
        members.push(Process { child, addr: *client, pipes: None });
    }
    let client = if secure { Some(tls::client(paths.read()?, ALPN)?) } else { None };
    Ok(Cluster { implementation, root: None, members, client })
}

/// A certificate for 127.0.0.1 on both sides of a connection, its key, and the root certificate that signed
/// it.
fn loopback_certificates() -> Result<(String, String, String)> {
    let root_key = KeyPair::generate().context("cannot create a key")?;
    let mut root = CertificateParams::default();
    root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    root.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let ca = root.self_signed(&root_key).context("cannot sign a root certificate")?.pem();
    let issuer = Issuer::new(root, root_key);
    let key = KeyPair::generate().context("cannot create a key")?;
    let mut leaf = CertificateParams::default();
    leaf.subject_alt_names = vec![SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST))];
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let cert = leaf.signed_by(&key, &issuer).context("cannot sign a certificate")?.pem();
    Ok((cert, key.serialize_pem(), ca))
}

fn write_certificates(dir: &Path, cert: &str, key: &str, ca: &str) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let paths = CertPaths::in_dir(dir);
    for (path, text) in [(&paths.cert, cert), (&paths.key, key), (&paths.ca, ca)] {
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Ports on loopback that are free now.
fn free_ports(count: usize) -> Result<Vec<SocketAddr>> {
    let listeners: Vec<std::net::TcpListener> = (0..count)
        .map(|_| std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect::<Result<_, _>>()
        .context("there is no free port")?;
    listeners
        .iter()
        .map(|listener| listener.local_addr().context("cannot get a listener's address"))
        .collect()
}
