//! Creates, joins and leaves a cluster.

use super::{CATCH_UP_TIMEOUT, Local, READY_TIMEOUT};
use crate::member::{self, BootstrapManager, Member};
use crate::membership::Membership;
use anyhow::{Context, Result, anyhow, bail, ensure};
use rswarm_agent as agent;
use rswarm_base::address;
use rswarm_base::clock;
use rswarm_base::failpoint;
use rswarm_base::gateway;
use rswarm_base::host::HostServices;
use rswarm_base::identity::lock::{DiskLock, fingerprint, generate_unlock_key};
use rswarm_base::identity::token::JoinToken;
use rswarm_base::identity::{Identity, ManagerAddr, ca, token};
use rswarm_base::rpc::dial::{self, Purpose};
use rswarm_base::rpc::listen;
use rswarm_base::{config, doctor};
use rswarm_containers::wall_clock;
use rswarm_control::ids::RaftId;
use rswarm_control::model::{Availability, JoinTokens, Role, SecretString, Settings};
use rswarm_control::state::{Change, State};
use rswarm_control::{address_pools, admission, autolock, liveness};
use rswarm_manager::{self as manager, Manager};
use rswarm_netoverlay::peer::Underlay;
use rswarm_proto::headers::{REQUEST_ID, request_id};
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use rswarm_raft::ClusterEpoch;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tonic::{Code, Request};

/// The complete join tokens for workers and managers of a cluster with this root certificate.
pub(in crate::api) fn format_join_tokens(ca_pem: &str, tokens: &JoinTokens) -> Result<(String, String)> {
    let root = ca::pem_to_der(ca_pem)?;
    let format_token = |secret: &SecretString| JoinToken::new(&root, &secret.0).to_string();
    Ok((format_token(&tokens.worker), format_token(&tokens.manager)))
}

/// Removes the files left by a failed `init` or `join`. Errors are only logged: the caller reports the original
/// error, and the next attempt removes any remaining files.
pub(in crate::api) fn clean_up_membership(state_dir: &Path) {
    if let Err(error) = remove_membership_files(state_dir) {
        tracing::warn!(error = format!("{error:#}"), "cannot clean up after a failed init, join or restore");
    }
}

/// Removes the node's identity, Raft log and agent state from `state_dir`.
pub(super) fn remove_membership_files(state_dir: &Path) -> Result<()> {
    Identity::remove(state_dir)?;
    rswarm_raft::wipe(&manager::raft_dir(state_dir)).context("cannot remove the Raft log")?;
    for name in ["raft.seat", "agent"] {
        let path = state_dir.join(name);
        let removed =
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        match removed {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("cannot remove {}", path.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The listen and advertise addresses of a cluster's first manager.
pub(in crate::api) fn addresses(
    host_services: &HostServices,
    listen: &str,
    advertise: &str,
) -> Result<(SocketAddr, SocketAddr)> {
    let listen = listen_addr(listen, host_services.config.listen_addr)?;
    if advertise.is_empty() && !listen.ip().is_unspecified() {
        return Ok((listen, listen));
    }
    let advertise = config::advertise_addr(advertise, listen.port())?;
    address::check_family(listen, advertise)?;
    Ok((listen, advertise))
}

pub(super) fn listen_addr(value: &str, default: SocketAddr) -> Result<SocketAddr> {
    if value.is_empty() {
        return Ok(default);
    }
    if let Ok(addr) = value.parse() {
        return Ok(addr);
    }
    if let Ok(ip) = value.parse() {
        return Ok(SocketAddr::new(ip, default.port()));
    }
    config::advertise_addr(value, default.port()).context("cannot choose the address to listen on")
}

pub(in crate::api) fn availability(value: pb::Availability) -> Result<Availability> {
    match value {
        pb::Availability::Unspecified => Ok(Availability::Active),
        other => Ok(Availability::try_from(other)?),
    }
}

/// Commits the first changes of a new cluster.
pub(super) async fn bootstrap_cluster(manager: &Manager, changes: Vec<Change>) -> Result<()> {
    let committed = tokio::time::timeout(READY_TIMEOUT, async {
        loop {
            let now = clock::now();
            match manager.cluster().commit(changes.clone(), now).await {
                Ok(Some(_)) => return Ok(()),
                Ok(None) => bail!("the new cluster's Raft log is not empty"),
                // This manager has not become leader yet.
                Err(manager::cluster::WriteError::Propose(_)) => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    });
    committed
        .await
        .map_err(|_| anyhow!("the new cluster did not start within {} s", READY_TIMEOUT.as_secs()))?
}

/// Requests a certificate from each manager in turn. A rejection is final; an unreachable manager is skipped.
pub async fn request_join(
    addrs: &[String],
    token: &JoinToken,
    node_request: pb::IssueCertificateRequest,
) -> Result<pb::IssueCertificateResponse> {
    let mut unreachable = Vec::new();
    // Use one request ID for all managers: a manager that did not respond might still have admitted this machine.
    let id = request_id(random_bytes());
    for addr in addrs {
        let addr = match agent::parse_manager_addr(addr) {
            Ok(addr) => addr.to_string(),
            Err(_) if addr.contains(':') => addr.clone(),
            Err(_) => format!("{addr}:{}", config::PORT),
        };
        let channel = match dial::join_channel(&addr, &token.digest).await {
            Ok(channel) => channel,
            Err(error) => {
                unreachable.push(format!("{error:#}"));
                continue;
            }
        };
        let mut node_request = Request::new(node_request.clone());
        node_request.metadata_mut().insert(REQUEST_ID, id.clone());
        let response = pb::join_client::JoinClient::new(channel).issue_certificate(node_request).await;
        match response {
            Ok(issued) => return Ok(issued.into_inner()),
            Err(status) if status.code() == Code::Unavailable => {
                unreachable.push(format!("{addr}: {}", status.message()));
            }
            Err(status) => bail!("{addr} rejected the join request: {}", status.message()),
        }
    }
    bail!(
        "{}\nhelp: check the address, and that firewalls allow TCP and UDP on its port; `rswarm doctor` on the manager \
         checks its firewall",
        unreachable.join("; ")
    )
}

/// Waits until this node has a session with the leader.
pub(in crate::api) async fn wait_for_leader_session(member: &Member) -> Result<()> {
    let mut contact = member.agent().last_leader_contact();
    let result = tokio::time::timeout(READY_TIMEOUT, contact.wait_for(Option::is_some)).await;
    match result {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => bail!("the agent has stopped"),
        Err(_) => match member.agent().rejection_reason() {
            Some(reason) => bail!("{reason}"),
            None => bail!("the leader sent no response within {} s", READY_TIMEOUT.as_secs()),
        },
    }
}

/// Waits until this manager is a Raft voter.
pub(super) async fn wait_until_voter(member: &Member) -> Result<()> {
    let manager = member.manager().context("this node is no longer a manager")?;
    let mut status = manager.cluster().log().watch();
    let votes = tokio::time::timeout(
        READY_TIMEOUT,
        status.wait_for(|status| status.voters.iter().any(|voter| voter.id == status.id)),
    );
    match votes.await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => bail!("this manager has stopped"),
        Err(_) => bail!(
            "joined, but this manager has not caught up with the others within {} s; it continues in the background",
            READY_TIMEOUT.as_secs()
        ),
    }
}

pub(super) fn manager_leave_error(manager: &Manager, member: &Member) -> String {
    let state = manager.cluster().state();
    let managers = state.nodes().filter(|node| node.role == Role::Manager).count();
    let remaining = managers.saturating_sub(1);
    if remaining == 0 {
        return "this node is the cluster's only manager: leaving destroys the cluster and all its services; \
                use --force to leave anyway"
            .into();
    }
    format!(
        "this node is one of {managers} managers: demote it first (`rswarm node demote {}`), or leave with \
         --force, after which {remaining} remain and {} of them must be online",
        member.node,
        remaining / 2 + 1
    )
}

/// Waits for the leader's address, which a worker may not know yet after an election.
pub(super) async fn wait_for_leader(member: &Member) -> Result<ManagerAddr> {
    const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
    let leader_wait = async {
        loop {
            if let Some(leader) = member.agent().leader() {
                return leader;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LEADER_TIMEOUT, leader_wait).await.context("no leader is known")
}

/// Notifies the leader that this node is leaving.
pub(super) async fn announce_leave(
    member: &Member,
    pb::LeaveRequest { force, keep_volumes }: pb::LeaveRequest,
) -> Result<Vec<String>> {
    use rswarm_base::rpc::forward::FindLeader;
    let request = pb::LeaveClusterRequest { node: member.node.to_string(), force, keep_volumes };
    if let Some(manager) = member.manager() {
        let managers = manager.cluster().state().nodes().filter(|node| node.role == Role::Manager).count();
        if managers <= 1 {
            return Ok(Vec::new());
        }
        if manager.leadership().is_some() {
            manager.cluster().log().transfer_leadership(None).await.context("cannot transfer leadership")?;
        }
        let rswarm_base::rpc::forward::Leader::Other { channel, .. } = member.leader().await? else {
            bail!("leadership was not transferred");
        };
        return Ok(pb::control_client::ControlClient::new(channel)
            .leave(request)
            .await?
            .into_inner()
            .warnings);
    }
    let leader = wait_for_leader(member).await?;
    let channel = member.dialer().channel(&leader.node, &leader.addr, Purpose::Calls)?;
    let request = pb::GoodbyeRequest { protects_volumes: !force, abandons_volumes: force && !keep_volumes };
    Ok(pb::dispatcher_client::DispatcherClient::new(channel).goodbye(request).await?.into_inner().warnings)
}

/// How long after its session ends the managers refuse to remove this node, because its fenced tasks may still run.
fn removal_delay_of(member: &Member) -> Duration {
    /// The time for the leader to record that the tasks have stopped.
    const COMMIT_TIME: Duration = Duration::from_secs(1);
    let is_last_manager =
        member.manager().is_some_and(|manager| manager.cluster().state().manager_count() <= 1);
    let assignment = member.agent().assignment();
    let has_fenced_task = assignment.tasks.values().any(|task| !task.is_terminal && task.spec.is_fenced());
    if has_fenced_task && !is_last_manager { liveness::FENCED_AFTER + COMMIT_TIME } else { Duration::ZERO }
}

impl Local {
    pub(super) async fn init_cluster(&self, request: pb::InitRequest) -> Result<pb::InitResponse> {
        let _changing = self.daemon.membership_lock.lock().await;
        self.require_no_cluster()?;
        let host_services = self.daemon.host_services.clone();
        let state_dir = host_services.config.state_dir.clone();
        let (listen_addr, advertise) =
            addresses(&host_services, &request.listen_addr, &request.advertise_addr)?;
        let availability = availability(request.availability())?;
        let defaults = Settings {
            address_pools: address_pools::default_pools(),
            stability_period: rswarm_base::machine::stability_period()?,
            ..Settings::default()
        };
        let settings = super::super::pools::apply(defaults, request.address_pools.as_ref())?;
        let listener = listen::bind(listen_addr).await?;
        let mut warnings =
            doctor::preflight(&host_services, listen_addr, &request.egress_target, &[]).await?;
        if request.address_pools.as_ref().is_some_and(|chosen| !chosen.pools.is_empty()) {
            warnings.retain(|check| check.name != doctor::routes::CHECK_NAME);
        }

        let now = wall_clock::now();
        let seed = u64::from_le_bytes(random_bytes());
        let (cluster, node) = admission::bootstrap_ids(seed);
        let node = node.to_string();
        let root = ca::RootCa::generate(&cluster.to_string(), now)?;
        let tokens = JoinTokens {
            worker: SecretString(token::generate_secret(random_bytes())),
            manager: SecretString(token::generate_secret(random_bytes())),
        };
        let plan = admission::ClusterInit {
            name: if request.name.is_empty() { "default".into() } else { request.name },
            id_seed: seed,
            ca_cert_pem: root.cert_pem.clone(),
            ca_key_pem: SecretString(root.key_pem.clone()),
            tokens: tokens.clone(),
            settings,
            hostname: rswarm_base::machine::hostname(),
            addr: advertise.to_string(),
            availability,
            description: rswarm_base::machine::describe(
                &host_services,
                Underlay::for_address(advertise.ip()).await,
            )
            .await,
        };
        let (mut changes, _) = admission::init(&State::default(), &plan, clock::now())?;
        let unlock_key = request.autolock.then(generate_unlock_key);
        if let (Some(key), Some(Change::Init(cluster))) = (&unlock_key, changes.first_mut()) {
            ensure!(cluster.level >= autolock::LEVEL, "autolock needs feature level {}", autolock::LEVEL);
            (cluster.unlock_key, cluster.unlock_key_id) = (Some(key.clone()), fingerprint(key));
        }

        let (key_pem, csr) = ca::generate_key_and_csr()?;
        let lifetime = Settings::default().cert_expiry;
        let cert_pem = root.sign(&csr, &node, &cluster.to_string(), now, lifetime)?;
        let member_id = RaftId::FIRST.0;
        let identity = Identity {
            format: Identity::FORMAT,
            node: node.clone(),
            cluster: cluster.to_string(),
            cert_pem,
            key_pem,
            ca_pem: root.cert_pem.clone(),
            also_trusted: Vec::new(),
            cross_pem: None,
            advertise_addr: advertise.to_string(),
            advertises_own: address::is_local(&advertise.to_string()),
            listen_addr: listen_addr.to_string(),
            raft_id: Some(member_id),
            managers: vec![ManagerAddr {
                node: node.clone(),
                addr: advertise.to_string(),
                raft_id: member_id,
            }],
            epoch: ClusterEpoch::FIRST.0,
            superseded: None,
            lock: unlock_key.clone().map(DiskLock::new),
        };

        // The node has no saved identity, so any existing Raft log is left over from an unfinished `init`. Discard it.
        manager::log_identity::discard_log(&state_dir)
            .context("cannot remove a partially created cluster")?;
        manager::log_identity::claim_directory(&state_dir, member_id)?;
        failpoint::abort_if_armed("init.claimed");
        let connections = member::create_connections(&identity)?;
        let local_member =
            rswarm_raft::Member { id: rswarm_raft::RaftId(member_id), addr: advertise.to_string(), node };
        let epoch = ClusterEpoch::FIRST;
        let uses_wan_timeouts = host_services.config.uses_wan_timeouts;
        let location = manager::LogLocation {
            state_dir: state_dir.clone(),
            member_id,
            cluster,
            epoch,
            uses_wan_timeouts,
            disk_key: identity.disk_key(),
        };
        let started = Manager::start(location, connections.1.clone(), Some(local_member)).await;
        let manager = started.inspect_err(|_| clean_up_membership(&state_dir))?;
        let bootstrap = bootstrap_cluster(&manager, changes).await;
        if let Err(error) = bootstrap {
            manager.stop().await;
            clean_up_membership(&state_dir);
            return Err(error);
        }
        failpoint::abort_if_armed("init.founded");
        let (worker_token, manager_token) = format_join_tokens(&root.cert_pem, &tokens)?;
        let start_result = match identity.save(&state_dir) {
            Ok(()) => {
                failpoint::abort_if_armed("init.saved");
                let bootstrap = BootstrapManager { manager, connections };
                self.daemon.start_member(identity, listener, Some(bootstrap)).await
            }
            Err(error) => {
                manager.stop().await;
                Err(error)
            }
        };
        let member = start_result.inspect_err(|_| clean_up_membership(&state_dir))?;
        let response = pb::InitResponse {
            node_id: member.node.to_string(),
            cluster_id: cluster.to_string(),
            worker_token,
            manager_token,
            addr: advertise.to_string(),
            epoch: ClusterEpoch::FIRST.0,
            warnings,
            unlock_key: unlock_key.map(|key| key.0).unwrap_or_default(),
        };
        self.daemon.set_membership(Membership::Active(member.clone()));
        wait_for_leader_session(&member)
            .await
            .context("the cluster was created, but this node has not connected to its own manager yet")?;
        Ok(response)
    }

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
        let mut issued = request_join(&request.addrs, &token, node_request).await?;
        failpoint::abort_if_armed("join.issued");
        ensure!(
            token::digest(&ca::pem_to_der(&issued.ca_pem)?) == token.digest,
            "{}",
            rswarm_base::identity::tls::ForeignCa
        );
        let role = issued.role();
        let also_trusted = issued.roots.take().map(|roots| roots.also).unwrap_or_default();
        let raft_id = Some(issued.raft_id).filter(|member_id| *member_id != 0);
        if let Some(member_id) = raft_id {
            manager::log_identity::discard_log(&state_dir)?;
            manager::log_identity::claim_directory(&state_dir, member_id)?;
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
        let start_result = match identity.save(&state_dir) {
            Ok(()) => {
                failpoint::abort_if_armed("join.saved");
                self.daemon.start_member(identity, listener, None).await
            }
            Err(error) => Err(error),
        };
        let member = start_result.inspect_err(|_| clean_up_membership(&state_dir)).with_context(|| {
            format!(
                "this machine joined the cluster as node {}, but the node failed to start; remove it with \
                 `rswarm node rm --force {0}` on a manager, and join again",
                issued.node_id
            )
        })?;
        self.daemon.set_membership(Membership::Active(member.clone()));
        let hints: String =
            warnings.iter().map(|check| format!("\nhelp: {}: {}", check.message, check.fix)).collect();
        wait_for_leader_session(&member).await.context(
            "joined, but the leader has not responded yet; this node keeps retrying in the background",
        )?;
        if raft_id.is_some() {
            wait_until_voter(&member).await.map_err(|error| anyhow!("{error:#}{hints}"))?;
        }
        let (node_id, cluster_id) = (issued.node_id, issued.cluster_id);
        warnings.extend(
            member
                .subnet_overlaps()
                .into_iter()
                .map(|finding| doctor::failed_check(doctor::routes::CHECK_NAME, finding)),
        );
        Ok(pb::JoinResponse { node_id, cluster_id, role: role.into(), warnings })
    }

    /// Leaves the cluster. Returns warnings about data on this node that the cluster loses access to.
    pub(super) async fn leave_cluster(&self, request: pb::LeaveRequest) -> Result<Vec<String>> {
        let force = request.force;
        let mut warnings = Vec::new();
        let mut removable_at = tokio::time::Instant::now();
        let changing = self.daemon.membership_lock.lock().await;
        let state_dir = self.daemon.host_services.config.state_dir.clone();
        match self.daemon.membership() {
            Membership::Inactive => bail!("this node is not part of a cluster"),
            Membership::Locked => {
                ensure!(force, "this manager is locked; run `rswarm unlock`, or use --force to leave anyway");
                let host = &self.daemon.host_services;
                agent::shutdown::stop_containers(&host.executor, &host.config.run_dir).await?;
            }
            Membership::Failed(why) => ensure!(
                force,
                "this node cannot participate in its cluster ({why}), so it cannot notify the managers; use --force to leave anyway"
            ),
            Membership::Active(member) => {
                let mut removal_delay = Duration::ZERO;
                let is_accepted = member.denial().is_none();
                if is_accepted {
                    if let Some(manager) = member.manager().filter(|_| !force) {
                        // Let a newly promoted manager catch up, so that the error has the right manager count. Without
                        // a quorum, use the local state.
                        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, manager.cluster().log().read_index())
                            .await;
                        bail!("{}", manager_leave_error(&manager, &member));
                    }
                    let delay = removal_delay_of(&member);
                    match announce_leave(&member, request).await {
                        Ok(value) => (warnings, removal_delay) = (value, delay),
                        Err(error) if force => {
                            tracing::warn!(
                                error = format!("{error:#}"),
                                "leaving without notifying the managers"
                            );
                        }
                        Err(error) => match error.downcast_ref::<tonic::Status>() {
                            Some(status) if status.code() == tonic::Code::FailedPrecondition => {
                                bail!("{}", status.message())
                            }
                            _ => bail!("cannot notify the managers: {error:#}; use --force to leave anyway"),
                        },
                    }
                }
                removable_at = tokio::time::Instant::now() + removal_delay;
                member.agent().clear().await.context("cannot stop this node's containers")?;
                member.stop().await;
            }
        }
        let config = &self.daemon.host_services.config;
        gateway::stop_gateways(&config.run_dir, &config.cgroup_parent).await;
        agent::remove_payloads(&config.run_dir);
        if let Err(error) = member::autolock::set_login_encryption(&self.daemon.host_services, None).await {
            warnings.push(format!("{error:#}"));
        }
        remove_membership_files(&state_dir)?;
        self.daemon.set_membership(Membership::Inactive);
        drop(changing);

        // Wait last, so that a daemon that restarts meanwhile does not return to the cluster.
        tokio::time::sleep_until(removable_at).await;
        Ok(warnings)
    }
}
