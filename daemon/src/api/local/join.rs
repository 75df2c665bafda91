//! Joins a cluster. A join that fails is undone, in the cluster and on this machine.

use super::membership::{availability, clean_up_membership, listen_addr, wait_for_leader_session};
use super::{Local, READY_TIMEOUT};
use crate::member::Member;
use crate::membership::Membership;
use anyhow::{Context, Result, anyhow, bail, ensure};
use rswarm_agent as agent;
use rswarm_base::identity::lock::DiskLock;
use rswarm_base::identity::token::JoinToken;
use rswarm_base::identity::{Identity, ca, token};
use rswarm_base::rpc::{dial, listen};
use rswarm_base::{address, config, doctor, failpoint};
use rswarm_control::RequestId;
use rswarm_manager as manager;
use rswarm_netoverlay::peer::Underlay;
use rswarm_proto::headers::{REQUEST_ID, request_id};
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::join_client::JoinClient;
use rswarm_raft::ClusterEpoch;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Response, Status};

/// How long a new manager may receive the cluster's state. The cluster must still know the join's request ID afterward.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(300);

impl Local {
    pub(super) async fn join_cluster(&self, request: pb::JoinRequest) -> Result<pb::JoinResponse> {
        let _changing = self.daemon.membership_lock.lock().await;
        self.require_no_cluster()?;
        let token: JoinToken = request.token.parse()?;
        let host_services = self.daemon.host_services.clone();
        let state_dir = host_services.config.state_dir.clone();
        let listen_addr = listen_addr(&request.listen_addr, host_services.config.listen_addr)?;
        let advertise = if request.advertise_addr.is_empty() {
            // Advertise the listen address unless it is a wildcard, in which case the manager uses the request's
            // source address.
            listen_addr
        } else {
            config::advertise_addr(&request.advertise_addr, listen_addr.port())?
        };
        let availability = availability(request.availability())?;
        ensure!(!request.addrs.is_empty(), "specify the address of a manager, for example 192.0.2.1:2377");
        address::check_family(listen_addr, advertise)?;
        let listener = listen::bind(listen_addr).await?;
        let managers: Vec<_> =
            request.addrs.iter().filter_map(|addr| agent::parse_manager_addr(addr).ok()).collect();
        let mut warnings =
            doctor::preflight(&host_services, listen_addr, &request.egress_target, &managers).await?;
        // Drop the preflight warning about route overlaps, because the cluster has already chosen its address pools.
        warnings.retain(|check| check.name != doctor::routes::CHECK_NAME);
        let (key_pem, csr_pem) = ca::generate_key_and_csr()?;
        let node_request = pb::IssueCertificateRequest {
            csr_pem,
            secret: token.secret.clone(),
            hostname: rswarm_base::machine::hostname(),
            addr: advertise.to_string(),
            availability: pb::Availability::from(availability).into(),
            description: Some(
                (&rswarm_base::machine::describe(
                    &host_services,
                    Underlay::for_address(advertise.ip()).await,
                )
                .await)
                    .into(),
            ),
        };
        let attempt = JoinAttempt::new(&request.addrs, &token);
        let issued = attempt.request_certificate(node_request).await?;
        failpoint::abort_if_armed("join.issued");

        let response = pb::JoinResponse {
            node_id: issued.node_id.clone(),
            cluster_id: issued.cluster_id.clone(),
            role: issued.role,
            warnings: Vec::new(),
        };
        let connect = async {
            let identity = save_identity(&state_dir, &token, issued, key_pem, listen_addr)?;
            let member = self.daemon.start_member(identity, listener, None).await?;
            self.daemon.set_membership(Membership::Active(member.clone()));
            wait_until_connected(&member).await?;
            wait_until_voter(&member).await?;
            anyhow::Ok(member)
        };
        let member = match connect.await {
            Ok(member) => member,
            Err(error) => {
                let mut message = format!("{error:#}");
                message
                    .extend(warnings.iter().map(|check| format!("\nhelp: {}: {}", check.message, check.fix)));
                if let Err(remainder) = self.undo_join(&attempt, &response.node_id).await {
                    message += &format!("\nhelp: {remainder:#}");
                }
                bail!(message);
            }
        };

        warnings.extend(address::foreign_address_warning(advertise));
        let overlaps = member.subnet_overlaps().into_iter();
        warnings.extend(overlaps.map(|finding| doctor::failed_check(doctor::routes::CHECK_NAME, finding)));
        Ok(pb::JoinResponse { warnings, ..response })
    }

    /// Undoes a failed join. An error says what remains.
    async fn undo_join(&self, attempt: &JoinAttempt<'_>, node: &str) -> Result<()> {
        let canceled = attempt.cancel().await.map(drop);
        if let Membership::Active(member) = self.daemon.membership() {
            let is_raft_member =
                member.manager().is_some_and(|manager| manager.cluster().is_raft_member(member.node));
            ensure!(
                canceled.is_ok() || !is_raft_member,
                "this node stays in the cluster, because the quorum may count its vote; see `rswarm status`"
            );
            member.agent().clear().await.context("cannot stop this node's containers")?;
            member.stop().await;
            self.forget_cluster().await?;
        } else {
            clean_up_membership(&self.daemon.host_services.config.state_dir);
        }
        canceled.map_err(|_| {
            anyhow!("the cluster still lists this node; run `rswarm node rm --force {node}` on a manager")
        })
    }
}

/// The calls of one join.
pub struct JoinAttempt<'a> {
    addrs: &'a [String],
    token: &'a JoinToken,
    /// The same for all managers: one that did not respond might still have admitted this machine.
    request_id: [u8; 16],
}

impl<'a> JoinAttempt<'a> {
    /// Prepares to join through the managers at `addrs`.
    pub fn new(addrs: &'a [String], token: &'a JoinToken) -> Self {
        Self { addrs, token, request_id: random_bytes() }
    }

    /// Has the cluster create a node for this machine.
    pub async fn request_certificate(
        &self,
        request: pb::IssueCertificateRequest,
    ) -> Result<pb::IssueCertificateResponse> {
        self.call(|mut client| {
            let mut request = Request::new(request.clone());
            request.metadata_mut().insert(REQUEST_ID, request_id(self.request_id));
            async move { client.issue_certificate(request).await }
        })
        .await
    }

    async fn cancel(&self) -> Result<pb::CancelJoinResponse> {
        self.call(|mut client| {
            let join_request_id = RequestId(u128::from_be_bytes(self.request_id)).to_string();
            let request = pb::CancelJoinRequest { secret: self.token.secret.clone(), join_request_id };
            async move { client.cancel_join(request).await }
        })
        .await
    }

    /// Calls each manager in turn. A rejection is final; an unreachable manager is skipped.
    async fn call<T, F>(&self, send: impl Fn(JoinClient) -> F) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut unreachable = Vec::new();
        for addr in self.addrs {
            let addr = match agent::parse_manager_addr(addr) {
                Ok(addr) => addr.to_string(),
                Err(_) if addr.contains(':') => addr.clone(),
                Err(_) => format!("{addr}:{}", config::PORT),
            };
            let channel = match dial::join_channel(&addr, &self.token.digest).await {
                Ok(channel) => channel,
                Err(error) => {
                    unreachable.push(format!("{error:#}"));
                    continue;
                }
            };
            match send(JoinClient::new(channel)).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if status.code() == Code::Unavailable => {
                    unreachable.push(format!("{addr}: {}", status.message()));
                }
                Err(status) => bail!("{addr} rejected the join request: {}", status.message()),
            }
        }
        bail!(
            "{}\nhelp: check the address, and that firewalls allow TCP and UDP on its port; `rswarm doctor` on the \
             manager checks its firewall",
            unreachable.join("; ")
        )
    }
}

fn save_identity(
    state_dir: &Path,
    token: &JoinToken,
    mut issued: pb::IssueCertificateResponse,
    key_pem: String,
    listen_addr: SocketAddr,
) -> Result<Identity> {
    ensure!(
        token::digest(&ca::pem_to_der(&issued.ca_pem)?) == token.digest,
        "{}",
        rswarm_base::identity::tls::ForeignCa
    );
    let also_trusted = issued.roots.take().map(|roots| roots.also).unwrap_or_default();
    let raft_id = Some(issued.raft_id).filter(|member_id| *member_id != 0);
    if let Some(member_id) = raft_id {
        manager::log_identity::discard_log(state_dir)?;
        manager::log_identity::claim_directory(state_dir, member_id)?;
    }
    failpoint::abort_if_armed("join.claimed");
    let identity = Identity {
        format: Identity::FORMAT,
        node: issued.node_id.clone(),
        cluster: issued.cluster_id.clone(),
        cert_pem: issued.cert_pem,
        key_pem,
        ca_pem: issued.ca_pem,
        also_trusted,
        cross_pem: Some(issued.cross_pem).filter(|pem| !pem.is_empty()),
        advertises_own: address::is_local(&issued.addr),
        advertise_addr: issued.addr,
        listen_addr: listen_addr.to_string(),
        raft_id,
        managers: issued.managers.iter().map(Into::into).collect(),
        epoch: issued.epoch.max(ClusterEpoch::FIRST.0),
        superseded: None,
        lock: DiskLock::from_leader(&issued.unlock_key),
    };
    identity.save(state_dir)?;
    failpoint::abort_if_armed("join.saved");
    Ok(identity)
}

async fn wait_until_connected(member: &Member) -> Result<()> {
    let Err(error) = wait_for_leader_session(member).await else { return Ok(()) };
    let agent = member.agent();
    let others = agent.managers().into_iter().filter(|manager| manager.node != member.node.to_string());
    let unreachable = others.filter(|manager| agent.unreachable_for(&manager.node).is_some());
    let addrs: Vec<String> = unreachable.map(|manager| manager.addr).collect();
    if addrs.is_empty() || agent.rejection_reason().is_some() {
        return Err(error);
    }
    bail!(
        "this machine cannot reach the manager that advertises {}\nhelp: if that address is wrong, run `rswarm rejoin \
         --advertise-addr ADDRESS` on the manager; otherwise check routes and firewalls",
        addrs.join(" or ")
    )
}

/// Waits until this node votes, if it is a manager.
async fn wait_until_voter(member: &Member) -> Result<()> {
    let Some(manager) = member.manager() else { return Ok(()) };
    let log = manager.cluster().log();
    let started_at = Instant::now();
    while log.wait(READY_TIMEOUT, rswarm_raft::Status::is_voter).await.is_none() {
        ensure!(
            log.leader_seen_at().is_some_and(|at| at.elapsed() < READY_TIMEOUT),
            "the leader cannot reach this machine at {}\nhelp: choose another address with --advertise-addr, or allow \
             TCP and UDP on its port",
            member.identity().advertise_addr
        );
        ensure!(
            started_at.elapsed() < CATCH_UP_TIME_MAX,
            "this manager has not caught up within {} s\nhelp: join as a worker, and run `rswarm node promote`",
            CATCH_UP_TIME_MAX.as_secs()
        );
    }
    Ok(())
}
