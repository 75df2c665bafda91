//! Handles a change of the machine's address, by DHCP or a move to another network, while it is a member of a
//! cluster: the member restarts with the new address, and the leader tells the other nodes.

use crate::member::Member;
use crate::membership::{Daemon, Membership};
use anyhow::Result;
use rswarm_base::address::{changed_address, is_local, with_address};
use rswarm_base::handover;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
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
    restart_member(daemon, &member, next).await
}

/// Stops this node's cluster components and restarts them with the new address. Containers keep running.
async fn restart_member(daemon: &Arc<Daemon>, member: &Arc<Member>, next: SocketAddr) -> Result<()> {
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
    let identity = with_address(member.identity(), next);
    let saved = identity.save(&daemon.host_services.config.state_dir);
    daemon.set_membership(Membership::Failed(format!("this machine's address has changed to {next}")));
    drop(changing);
    daemon.restart_from_identity().await;
    saved
}
