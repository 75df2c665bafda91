//! Recovery from quorum loss: one manager continues alone, and the other managers rejoin it when they return.

use super::local::{Local, READY_TIMEOUT, format_join_tokens};
use crate::address_change;
use crate::member::Member;
use anyhow::{Context, Result};
use rswarm_agent::{AssignedRole, parse_manager_addr};
use rswarm_base::address::foreign_address_warning;
use rswarm_base::config;
use rswarm_proto::v1 as pb;
use std::convert::Infallible;
use std::time::Duration;

impl Local {
    /// Makes this manager the only one, keeping its current state.
    pub(super) async fn force_new_cluster(&self, request: pb::InitRequest) -> Result<pb::InitResponse> {
        let changing = self.daemon.membership_lock.lock().await;
        let member = self.daemon.member().map_err(|status| {
            anyhow::anyhow!(
                "--force-new-cluster uses the state of a surviving manager and must be run on that manager: {}",
                status.message()
            )
        })?;
        let changes_address = !request.advertise_addr.is_empty()
            && !config::same_address(&request.advertise_addr, &member.identity().advertise_addr);
        if changes_address {
            config::advertise_addr(&request.advertise_addr, config::PORT)?;
        }
        let epoch = member.force_new_cluster().await?;
        let manager = member.manager().context("this manager has stopped")?;
        let state = manager.cluster().state();
        let cluster = state.cluster().context("the cluster is not initialized")?;
        let (worker_token, manager_token) = format_join_tokens(&cluster.ca_cert_pem, &cluster.tokens)?;
        drop(changing);

        let mut warnings = Vec::new();
        if changes_address {
            let changed = address_change::advertise(&self.daemon, &request.advertise_addr).await;
            warnings.extend(foreign_address_warning(
                changed.context("the cluster was re-created, but not at the new address")?,
            ));
        }
        Ok(pb::InitResponse {
            node_id: member.node.to_string(),
            cluster_id: member.cluster.to_string(),
            worker_token,
            manager_token,
            addr: self.daemon.member()?.identity().advertise_addr,
            epoch: epoch.0,
            warnings,
            unlock_key: cluster.unlock_key.clone().map(|key| key.0).unwrap_or_default(),
        })
    }

    /// Rejoins the cluster in its current epoch, with the role that the cluster has recorded for this node.
    pub(super) async fn rejoin_cluster(&self, request: pb::RejoinRequest) -> Result<pb::RejoinResponse> {
        let mut warnings = Vec::new();
        if request.advertise_addr.is_empty() {
            // This machine's own address may have changed without the daemon noticing yet.
            address_change::restart_if_changed(&self.daemon).await?;
        } else {
            let addr = address_change::advertise(&self.daemon, &request.advertise_addr).await?;
            warnings.extend(foreign_address_warning(addr));
        }
        let _changing = self.daemon.membership_lock.lock().await;
        let member = self.daemon.member()?;
        if !request.addrs.is_empty() {
            rejoin_at(&member, &request.addrs).await?;
        } else if request.advertise_addr.is_empty() || member.denial().is_some() {
            member.rejoin().await?;
        }
        // Keep probing: if managers change addresses one after another, contact is lost again at each restart.
        let role = tokio::select! {
            role = wait_for_role(&member) => role?,
            met = probe_managers(&member, &request.addrs) => match met? {},
        };
        Ok(pb::RejoinResponse { role: role.into(), addr: member.identity().advertise_addr, warnings })
    }
}

/// The delay before managers that did not respond are probed again.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Looks for the cluster at new addresses. This manager's Raft log is discarded only if the responding manager is in
/// a later cluster epoch.
async fn rejoin_at(member: &Member, addrs: &[String]) -> Result<()> {
    if member.denial().is_some() {
        member.agent().set_manager_addresses(addrs)?;
        return member.rejoin().await;
    }
    let mut role_rx = member.agent().assigned_role();
    role_rx.borrow_and_update();
    member.agent().set_manager_addresses(addrs)?;
    let responded = tokio::time::timeout(READY_TIMEOUT, role_rx.changed());
    tokio::select! {
        responded = responded => responded.map_err(|_| no_response_error(member, addrs))?.context("the agent has stopped")?,
        met = probe_managers(member, addrs) => match met? {},
    }
    let outdated = matches!(&*role_rx.borrow(), AssignedRole::Outdated(_));
    if outdated {
        let denied = member.wait_until_denied();
        tokio::time::timeout(READY_TIMEOUT, denied)
            .await
            .context("timed out waiting for the manager to stop")?;
        member.rejoin().await?;
    }
    Ok(())
}

/// Probes these addresses until the future is dropped, and gives Raft the addresses of the managers found. This is
/// needed when most managers have changed address, because then no leader can announce the new addresses.
async fn probe_managers(member: &Member, addrs: &[String]) -> Result<Infallible> {
    let addrs = addrs.iter().map(|addr| parse_manager_addr(addr)).collect::<Result<Vec<_>>>()?;
    loop {
        for addr in &addrs {
            let Some(manager) = member.manager() else { break };
            match member.dialer().node_at(*addr).await {
                Ok(node) => {
                    if let Some(raft_member) = manager.cluster().log().status().member_by_node(&node) {
                        member.dialer().addresses().record_move(&node, &raft_member.addr, &addr.to_string());
                    }
                }
                Err(error) => {
                    tracing::warn!(%addr, error = format!("{error:#}"), "no manager responds at this address");
                }
            }
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

fn no_response_error(member: &Member, addrs: &[String]) -> anyhow::Error {
    if let Some(reason) = member.agent().rejection_reason() {
        return anyhow::anyhow!("the manager rejects this node: {reason}");
    }
    anyhow::anyhow!(
        "no manager of the current cluster epoch responded at {} within {} s; this node keeps retrying (see \
        `rswarm status`)",
        addrs.join(", "),
        READY_TIMEOUT.as_secs()
    )
}

/// Waits until the leader has assigned this node a role and, for a manager, until it is a Raft voter.
async fn wait_for_role(member: &Member) -> Result<pb::Role> {
    let role_wait = async {
        let mut role_rx = member.agent().assigned_role();
        loop {
            match role_rx.borrow_and_update().clone() {
                AssignedRole::Assigned(list) if list.role() == pb::Role::Worker => {
                    return Ok(pb::Role::Worker);
                }
                AssignedRole::Assigned(list) if list.role() == pb::Role::Manager && is_voter(member) => {
                    return Ok(pb::Role::Manager);
                }
                AssignedRole::Gone(message) => anyhow::bail!("{message}"),
                _ => {}
            }
            // The session does not report when a manager becomes a voter, so poll.
            tokio::select! {
                changed = role_rx.changed() => changed.context("the agent has stopped")?,
                () = tokio::time::sleep(std::time::Duration::from_millis(20)) => {}
            }
        }
    };
    tokio::time::timeout(READY_TIMEOUT, role_wait).await.with_context(|| {
        if let Some(reason) = member.agent().rejection_reason() {
            return format!("the manager rejects this node: {reason}");
        }
        format!(
            "the leader has not accepted this node within {} s; the node keeps retrying in the background \
             (see `rswarm status`)",
            READY_TIMEOUT.as_secs()
        )
    })?
}

fn is_voter(member: &Member) -> bool {
    member.manager().is_some_and(|manager| manager.cluster().log().status().is_voter())
}
