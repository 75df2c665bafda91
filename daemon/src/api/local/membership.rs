//! Creates a cluster, and has the steps that this shares with joining, restoring and leaving one.

use super::{Local, READY_TIMEOUT};
use crate::member::{self, BootstrapManager, Member};
use crate::membership::Membership;
use anyhow::{Context, Result, anyhow, bail, ensure};
use rswarm_base::address;
use rswarm_base::clock;
use rswarm_base::failpoint;
use rswarm_base::host::HostServices;
use rswarm_base::identity::lock::{DiskLock, fingerprint, generate_unlock_key};
use rswarm_base::identity::token::JoinToken;
use rswarm_base::identity::{Identity, ManagerAddr, ca, token};
use rswarm_base::rpc::listen;
use rswarm_base::{config, doctor};
use rswarm_containers::wall_clock;
use rswarm_control::ids::RaftId;
use rswarm_control::model::{Availability, JoinTokens, SecretString, Settings};
use rswarm_control::state::{Change, State};
use rswarm_control::{admission, reconcile::address_pools, rules::autolock};
use rswarm_manager::{self as manager, Manager};
use rswarm_netoverlay::peer::Underlay;
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use rswarm_raft::ClusterEpoch;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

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
        warnings.extend(address::foreign_address_warning(advertise));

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
            cluster.unlock_key = Some(key.clone());
            cluster.unlock_key_id = fingerprint(key);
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
}
