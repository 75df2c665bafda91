//! Handles a change of the machine's address, by DHCP, a move or a command, while it is a member of a
//! cluster: the member restarts with the new address, and the leader tells the other nodes.

use crate::member::Member;
use crate::membership::{Daemon, Membership};
use anyhow::{Context, Result, ensure};
use rswarm_base::address::{changed_address, check_family, is_local, with_address};
use rswarm_base::identity::Identity;
use rswarm_base::rpc::addresses::ADDRESS_IN_USE_PERIOD;
use rswarm_base::{config, handover};
use rswarm_control::ids::NodeId;
use rswarm_control::rules::membership::is_only_manager_of_others;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

/// How often the machine's addresses are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// An address is considered gone after this many consecutive misses, because a DHCP renewal removes it briefly.
const MISSES_MAX: u32 = 2;

/// Watches this machine's address until `stop` is canceled.
pub async fn watch_address(daemon: Arc<Daemon>, stop: CancellationToken) {
    let mut missing = 0;
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let Membership::Active(member) = daemon.membership() else { continue };
        let identity = member.identity();
        if is_local(&identity.advertise_addr) {
            missing = 0;
            if !identity.advertises_own
                && let Err(error) = member.mark_address_local()
            {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot record that the advertise address is local"
                );
            }
            continue;
        }
        missing += 1;
        if missing < MISSES_MAX {
            continue;
        }
        missing = 0;
        if let Err(error) = restart_if_changed(&daemon).await {
            tracing::error!(
                error = format!("{error:#}"),
                "cannot reconnect to the cluster from the new address yet"
            );
        }
    }
}

/// Restarts this node's cluster components at the machine's current address, if the address has changed.
pub async fn restart_if_changed(daemon: &Arc<Daemon>) -> Result<()> {
    let Membership::Active(member) = daemon.membership() else { return Ok(()) };
    let identity = member.identity();
    let Some(next) = changed_address(&identity) else { return Ok(()) };
    tracing::warn!(before = identity.advertise_addr, now = %next, "this machine's address has changed");
    restart_member(daemon, &member, |identity| with_address(identity, next)).await
}

/// Advertises another address. If the node was connected and is not afterward, it returns to the previous address, because
/// a mistake on a manager could end the quorum.
pub async fn advertise(daemon: &Arc<Daemon>, value: &str) -> Result<SocketAddr> {
    let member = daemon.member()?;
    let before = member.identity();
    let previous: SocketAddr =
        before.advertise_addr.parse().context("the stored advertise address is invalid")?;
    let listen: SocketAddr = before.listen_addr.parse().context("the stored listen address is invalid")?;
    let next = config::advertise_addr(value, listen.port())?;
    if next == previous {
        return Ok(next);
    }
    check_family(listen, next)?;

    let contacts = Contacts::required_of(&member);
    let advertises_own = is_local(&next.to_string());
    let node_id = before.node.parse().context("the stored node ID is invalid")?;
    if !advertises_own && is_only_manager_of_workers(&member, node_id) {
        // No other manager can try the address, and workers that have learned a wrong one never hear the correction.
        let found = member.dialer().node_at(next).await;
        ensure!(
            found.is_ok_and(|node| node == before.node),
            "{next} does not lead to this node, so it keeps {previous}: its workers would lose their only manager\n\
             help: if only other machines can reach that address, promote one of them first"
        );
    }
    let change = async {
        restart_member(daemon, &member, |identity| {
            with_address(Identity { advertises_own, ..identity }, next)
        })
        .await?;
        contacts.wait_until_restored(&*daemon.member()?).await
    };
    let Err(error) = change.await else { return Ok(next) };

    let restore = |identity| Identity {
        advertises_own: before.advertises_own,
        listen_addr: before.listen_addr,
        ..with_address(identity, previous)
    };
    match daemon.membership() {
        Membership::Active(member) => restart_member(daemon, &member, restore).await?,
        // The daemon keeps trying to start the member from this file.
        Membership::Failed(_) => restore(member.identity()).save(&daemon.host_services.config.state_dir)?,
        Membership::Inactive | Membership::Locked => return Err(error),
    }
    Err(error.context(format!("{next} does not work, so this node keeps {previous}")))
}

fn voter_count(member: &Member) -> usize {
    member.manager().map_or(0, |manager| manager.cluster().voters().len())
}

fn is_only_manager_of_workers(member: &Member, node: NodeId) -> bool {
    let Some(manager) = member.manager() else { return false };
    let cluster = manager.cluster();
    is_only_manager_of_others(&cluster.state(), &cluster.voters(), node)
}

/// Whom a node is in contact with.
struct Contacts {
    has_leader: bool,
    /// The number of other managers that reach this one.
    callers: usize,
}

impl Contacts {
    fn of(member: &Member) -> Self {
        Self {
            has_leader: member.agent().time_since_contact().is_some_and(|age| age < ADDRESS_IN_USE_PERIOD),
            callers: member.dialer().addresses().recent_callers(ADDRESS_IN_USE_PERIOD),
        }
    }

    /// The current contacts, and at least the rest of a quorum: a manager that has just joined may not have called yet.
    fn required_of(member: &Member) -> Self {
        let now = Self::of(member);
        let rest_of_quorum = if now.has_leader { voter_count(member) / 2 } else { 0 };
        Self { callers: now.callers.max(rest_of_quorum), ..now }
    }

    async fn wait_until_restored(&self, member: &Member) -> Result<()> {
        const TIMEOUT: Duration = Duration::from_secs(15);
        let started_at = Instant::now();
        if self.callers > 0 {
            // The others go on calling the previous address for one period and a ping, and their calls count for another.
            tokio::time::sleep(ADDRESS_IN_USE_PERIOD * 3).await;
        }
        loop {
            let now = Self::of(member);
            let problem = if now.callers < self.callers {
                "the other managers cannot reach it".into()
            } else if self.has_leader && !now.has_leader {
                member.agent().rejection_reason().unwrap_or_else(|| "the leader does not respond".into())
            } else {
                return Ok(());
            };
            ensure!(started_at.elapsed() < TIMEOUT, problem);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Stops this node's cluster components and restarts them with the new address. Containers keep running.
async fn restart_member(
    daemon: &Arc<Daemon>,
    member: &Arc<Member>,
    change: impl FnOnce(Identity) -> Identity,
) -> Result<()> {
    let changing = daemon.membership_lock.lock().await;
    let is_same = matches!(daemon.membership(), Membership::Active(now) if Arc::ptr_eq(&now, member));
    if !is_same {
        return Ok(());
    }
    let handed_over = handover::hand_over(&daemon.host_services.config.run_dir, member.stop().await);
    if let Err(error) = handed_over {
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot hand over sockets; connections will be refused briefly"
        );
    }
    let identity = change(member.identity());
    let saved = identity.save(&daemon.host_services.config.state_dir);
    daemon.set_membership(Membership::Failed(format!(
        "this machine's address has changed to {}",
        identity.advertise_addr
    )));
    drop(changing);
    daemon.restart_from_identity().await;
    saved
}
