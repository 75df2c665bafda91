//! After the loss of a quorum: one manager goes on alone, and those that come back rejoin it.

use super::local::{Local, READY, root_tokens};
use crate::address_change;
use crate::agent::{AssignedRole, manager_addr};
use crate::member::Member;
use anyhow::{Context, Result, ensure};
use rswarm_proto::v1 as pb;
use std::convert::Infallible;
use std::time::Duration;

impl Local {
    /// Makes this manager the only one, with the state it has.
    pub(super) async fn force_new_cluster(&self, request: pb::InitRequest) -> Result<pb::InitResponse> {
        let _changing = self.daemon.changing.lock().await;
        let member = self.daemon.member().map_err(|status| {
            anyhow::anyhow!(
                "--force-new-cluster goes on with the state of a manager that survived, and must be typed there: {}",
                status.message()
            )
        })?;
        let addr = member.identity().advertise_addr;
        ensure!(
            request.advertise_addr.is_empty() || crate::config::same_address(&request.advertise_addr, &addr),
            "this manager goes on at its address, {addr}; leave --advertise-addr out"
        );
        let incarnation = member.force_new_cluster().await?;
        let manager = member.manager().context("this manager has stopped")?;
        let state = manager.cluster().state();
        let cluster = state.cluster().context("the cluster is not initialised")?;
        let (worker_token, manager_token) = root_tokens(&cluster.ca_cert_pem, &cluster.tokens)?;
        Ok(pb::InitResponse {
            node_id: member.node.to_string(),
            cluster_id: member.cluster.to_string(),
            worker_token,
            manager_token,
            addr,
            incarnation: incarnation.0,
            warnings: Vec::new(),
        })
    }

    /// Takes part in the cluster's present life, as what the cluster knows this node as.
    pub(super) async fn rejoin_cluster(&self, request: pb::RejoinRequest) -> Result<pb::RejoinResponse> {
        // A machine that has moved itself may not have noticed yet.
        address_change::catch_up(&self.daemon).await?;
        let _changing = self.daemon.changing.lock().await;
        let member = self.daemon.member()?;
        if request.addrs.is_empty() {
            member.rejoin().await?;
        } else {
            look_there(&member, &request.addrs).await?;
        }
        // Managers that move one after the other are lost again when the next one restarts at its new address.
        let role = tokio::select! {
            role = welcomed(&member) => role?,
            met = meet(&member, &request.addrs) => match met? {},
        };
        Ok(pb::RejoinResponse { role: role.into() })
    }
}

/// The pause after which managers that did not answer are looked for again.
const AGAIN: Duration = Duration::from_secs(1);

/// Looks for the cluster at other addresses. What a manager remembers is given up only when the manager that answers
/// there goes on in a later incarnation.
async fn look_there(member: &Member, addrs: &[String]) -> Result<()> {
    if member.refused().is_some() {
        member.agent().look_at(addrs)?;
        return member.rejoin().await;
    }
    let mut orders = member.agent().orders();
    orders.borrow_and_update();
    member.agent().look_at(addrs)?;
    let answered = tokio::time::timeout(READY, orders.changed());
    tokio::select! {
        answered = answered => answered.map_err(|_| unanswered(member, addrs))?.context("the agent has stopped")?,
        met = meet(member, addrs) => match met? {},
    }
    let outdated = matches!(&*orders.borrow(), AssignedRole::Outdated(_));
    if outdated {
        let denied = member.denied();
        tokio::time::timeout(READY, denied).await.context("the manager does not stop")?;
        member.rejoin().await?;
    }
    Ok(())
}

/// Has this manager's log look for the managers at these addresses where they are now, for as long as it is polled: when
/// most of them have other addresses than they had, there is no leader who could say so.
async fn meet(member: &Member, addrs: &[String]) -> Result<Infallible> {
    let addrs = addrs.iter().map(|addr| manager_addr(addr)).collect::<Result<Vec<_>>>()?;
    loop {
        for addr in &addrs {
            let Some(manager) = member.manager() else { break };
            match member.dialer().node_at(*addr).await {
                Ok(node) => {
                    if let Some(known) = manager.cluster().log().status().member_by_node(&node) {
                        member.dialer().addresses().learn(&node, &known.addr, &addr.to_string());
                    }
                }
                Err(error) => {
                    tracing::warn!(%addr, error = format!("{error:#}"), "no manager answers at this address");
                }
            }
        }
        tokio::time::sleep(AGAIN).await;
    }
}

fn unanswered(member: &Member, addrs: &[String]) -> anyhow::Error {
    if let Some(reason) = member.agent().rejection() {
        return anyhow::anyhow!("the manager rejects this node: {reason}");
    }
    anyhow::anyhow!(
        "no manager of this cluster's present incarnation has answered at {} within {} s; this node goes on looking \
         there (see `rswarm status`)",
        addrs.join(", "),
        READY.as_secs()
    )
}

/// Waits for the leader's word about what this node is now, and for the vote of a manager.
async fn welcomed(member: &Member) -> Result<pb::Role> {
    let welcome = async {
        let mut orders = member.agent().orders();
        loop {
            match orders.borrow_and_update().clone() {
                AssignedRole::Be(list) if list.role() == pb::Role::Worker => return Ok(pb::Role::Worker),
                AssignedRole::Be(list) if list.role() == pb::Role::Manager && votes(member) => {
                    return Ok(pb::Role::Manager);
                }
                AssignedRole::Gone(words) => anyhow::bail!("{words}"),
                _ => {}
            }
            // That a manager votes is no news of the session's.
            tokio::select! {
                changed = orders.changed() => changed.context("the agent has stopped")?,
                () = tokio::time::sleep(std::time::Duration::from_millis(20)) => {}
            }
        }
    };
    tokio::time::timeout(READY, welcome).await.with_context(|| {
        if let Some(reason) = member.agent().rejection() {
            return format!("the manager rejects this node: {reason}");
        }
        format!(
            "the cluster's leader has not taken this node in within {} s; it goes on trying in the background \
             (see `rswarm status`)",
            READY.as_secs()
        )
    })?
}

fn votes(member: &Member) -> bool {
    member.manager().is_some_and(|manager| {
        let status = manager.cluster().log().status();
        status.voters.iter().any(|voter| voter.id == status.id)
    })
}
