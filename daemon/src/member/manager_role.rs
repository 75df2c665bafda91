//! Runs the manager of this node: starts and stops it according to the node's role, restarts it after a
//! failure, and shuts it down when its Raft log is lost or belongs to an earlier cluster epoch.

use super::{Denial, Member};
use anyhow::{Context, Result, bail, ensure};
use rswarm_agent::{self as agent, MemberStatus};
use rswarm_base::identity::Identity;
use rswarm_base::identity::lock::DiskLock;
use rswarm_base::timer::sleep_coalesced;
use rswarm_control::ids::ClusterId;
use rswarm_manager::{LogLocation, Manager, log_identity};
use rswarm_proto::v1 as pb;
use rswarm_raft::{ClusterEpoch, OpenError};
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// How many heartbeats to wait for a new leader before the quorum counts as lost: enough for several
/// elections.
const LEADERLESS_HEARTBEATS: u32 = 40;
/// The same for a node whose manager does not run.
const LEADER_CONTACT_TIMEOUT: Duration = Duration::from_secs(4);

/// Builds the Raft membership status that this node reports to the leader.
pub(super) fn member_status(identity: &Identity, log_lost: bool) -> MemberStatus {
    let member_id = identity.raft_id.unwrap_or(0);
    MemberStatus { epoch: ClusterEpoch(identity.epoch), member_id, log_lost }
}

/// The location of the Raft log for this member ID.
pub(super) fn log_location(
    state_dir: &Path,
    cluster: ClusterId,
    identity: &Identity,
    member_id: u64,
    uses_wan_timeouts: bool,
) -> LogLocation {
    let epoch = ClusterEpoch(identity.epoch);
    LogLocation {
        state_dir: state_dir.to_owned(),
        member_id,
        cluster,
        epoch,
        uses_wan_timeouts,
        disk_key: identity.disk_key(),
    }
}

impl Denial {
    /// The error for a manager that belongs to an earlier cluster epoch.
    pub(super) fn outdated_epoch(by: ClusterEpoch) -> Self {
        Self {
            message: format!(
                "the cluster was re-created on another manager after it lost quorum, and is now in epoch {by}; this \
                manager's state is obsolete, and it has no vote"
            ),
            fix: "run `rswarm rejoin` to discard that state and rejoin the cluster".into(),
        }
    }
}

impl Member {
    /// Starts and stops the manager according to the node's role, and keeps the identity on disk up to date.
    pub(super) async fn follow_role(self: Arc<Self>) {
        let mut role_rx = self.agent.assigned_role();
        loop {
            let order = role_rx.borrow_and_update().clone();
            match order {
                agent::AssignedRole::None => {}
                agent::AssignedRole::Assigned(list) => {
                    if let Err(error) = self.apply_assigned_role(&list).await {
                        tracing::error!(error = format!("{error:#}"), "cannot switch to the assigned role");
                    }
                }
                agent::AssignedRole::Outdated(by) => self.handle_newer_epoch(by).await,
                agent::AssignedRole::Gone(message) => {
                    let fix = "run `rswarm leave --force`, then join again".into();
                    self.denial.send_replace(Some(Denial { message, fix }));
                    if let Some(manager) = self.manager.swap(None) {
                        manager.stop().await;
                    }
                }
            }
            tokio::select! {
                () = self.stop.cancelled() => return,
                changed = role_rx.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Reopens the manager's log when it has failed or stalled, so that a slow disk or a bug does not cost
    /// the cluster a manager until an operator intervenes.
    pub(super) async fn supervise_log(self: Arc<Self>) {
        const POLL_INTERVAL: Duration = Duration::from_secs(1);
        loop {
            let unhealthy = async {
                let manager = self.manager()?;
                let mut status = manager.cluster().log().watch();
                let unhealthy = |status: &rswarm_raft::Status| {
                    status.fatal_error.is_some()
                        || status.stalled
                        || status.reverted
                        || status.superseded.is_some()
                };
                // A log that was shut down may have a successor, which needs watching instead.
                let has_ended = |status: &rswarm_raft::Status| {
                    unhealthy(status) || status.role == rswarm_raft::Role::Stopped
                };
                let status = status.wait_for(has_ended).await.ok()?.clone();
                unhealthy(&status).then_some(status)
            };
            let unhealthy = tokio::select! {
                () = self.stop.cancelled() => return,
                unhealthy = unhealthy => unhealthy,
            };
            if let Some(status) = unhealthy {
                if let Some(newer_epoch) = status.superseded {
                    self.handle_newer_epoch(newer_epoch).await;
                    continue;
                }
                if let Err(error) = self.reopen_log(&status).await {
                    tracing::error!(error = format!("{error:#}"), "cannot restart the manager, retrying");
                }
            }
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = sleep_coalesced(POLL_INTERVAL) => {}
            }
        }
    }

    async fn reopen_log(&self, status: &rswarm_raft::Status) -> Result<()> {
        let _changing = self.role_change_lock.lock().await;
        let Some(manager) = self.manager() else { return Ok(()) };
        let identity = self.identity();
        let Some(member_id) = identity.raft_id.filter(|id| *id == status.id.0) else { return Ok(()) };
        if status.reverted {
            self.agent.report_reverted_disk().await?;
            // From now on, the log counts as lost.
            log_identity::mark_reverted(&self.state_dir, member_id)?;
        } else {
            let why = status.fatal_error.as_deref().unwrap_or("entries are committed but not applied");
            tracing::warn!(why, "the Raft log has stopped, reopening it");
        }
        manager.stop().await;
        self.start_manager(&identity, member_id).await
    }

    /// Starts the manager with this member ID. A lost log is not an error: no manager runs, and the leader is notified.
    pub(super) async fn start_manager(&self, identity: &Identity, member_id: u64) -> Result<()> {
        let log_location = log_location(
            &self.state_dir,
            self.cluster,
            identity,
            member_id,
            self.host_services.config.uses_wan_timeouts,
        );
        match Manager::start(log_location, self.dialer.clone(), None).await {
            Ok(manager) => self.manager.store(Some(manager)),
            Err(error) => {
                let Some(message) = log_identity::describe_log_loss(&error) else { return Err(error) };
                tracing::error!(
                    why = message,
                    "this manager has lost its Raft log and does not vote until it gets a new member ID"
                );
                self.manager.store(None);
                self.set_log_lost(Some(message));
            }
        }
        Ok(())
    }

    pub(super) fn set_log_lost(&self, lost: Option<String>) {
        let member_status = member_status(&self.identity(), lost.is_some());
        *self.log_loss_reason.lock().unwrap_or_else(PoisonError::into_inner) = lost;
        self.member_status
            .send_if_modified(|before| std::mem::replace(before, member_status) != member_status);
    }

    /// Why this manager's Raft log was lost. Set while the node waits for a new Raft member ID.
    pub fn log_loss_reason(&self) -> Option<String> {
        self.log_loss_reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that the advertised address belongs to this machine.
    pub fn mark_address_local(&self) -> Result<()> {
        self.change_identity(|identity| identity.advertises_own = true).map(drop)
    }

    /// Updates the identity, saving it to disk first.
    pub(super) fn change_identity(&self, change: impl FnOnce(&mut Identity)) -> Result<Identity> {
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = identity.clone();
        change(&mut next);
        let is_unchanged = next.raft_id == identity.raft_id
            && next.managers == identity.managers
            && next.advertises_own == identity.advertises_own
            && next.epoch == identity.epoch
            && next.lock == identity.lock
            && next.superseded == identity.superseded;
        if !is_unchanged {
            next.save(&self.state_dir)?;
        }
        *identity = next.clone();
        Ok(next)
    }

    async fn apply_assigned_role(&self, list: &pb::ManagerList) -> Result<()> {
        let _changing = self.role_change_lock.lock().await;
        if list.role() == pb::Role::Unspecified {
            // The list comes from a manager that is not the leader, and so cannot assign roles.
            return Ok(());
        }
        let before = self.identity();
        let is_managing = self.manager.load().is_some();
        let should_manage = list.role() == pb::Role::Manager && list.raft_id != 0;
        let lost = self.log_loss_reason().is_some();
        if before.superseded.is_some() || lost && should_manage && before.raft_id == Some(list.raft_id) {
            // Do not start a manager whose Raft log is lost or from an earlier cluster epoch. It needs a new member ID
            // or `rswarm rejoin` first.
            return Ok(());
        }
        let identity = self.change_identity(|identity| {
            identity.raft_id = should_manage.then_some(list.raft_id);
            if should_manage && !is_managing && identity.lock.is_none() {
                // Create the disk key before the manager starts, so that autolock protects a promoted node's Raft log
                // from its first entry.
                identity.lock = DiskLock::from_leader(&list.unlock_key);
            }
            identity.epoch = identity.epoch.max(list.epoch);
            identity.managers = list.managers.iter().map(Into::into).collect();
        })?;
        let changes_member_id =
            should_manage && is_managing && before.raft_id.is_some_and(|member_id| member_id != list.raft_id);
        if changes_member_id {
            tracing::info!(member_id = ?before.raft_id, "switching to a new Raft member ID");
            if let Some(manager) = self.manager.swap(None) {
                manager.stop().await;
            }
        }
        if changes_member_id || should_manage && !is_managing {
            tracing::info!(member_id = list.raft_id, "becoming a manager");
            // This removes any Raft log left over from an earlier member ID of this node.
            log_identity::claim_directory(&self.state_dir, list.raft_id)?;
            self.set_log_lost(None);
            self.start_manager(&identity, list.raft_id).await?;
        } else if !should_manage && (is_managing || lost) {
            tracing::info!("no longer a manager");
            if let Some(manager) = self.manager.swap(None) {
                manager.stop().await;
            }
            log_identity::discard_log(&self.state_dir)?;
        }
        self.set_log_lost(self.log_loss_reason().filter(|_| should_manage));
        Ok(())
    }

    /// Stops this manager because the cluster has moved to a later epoch. The Raft log is kept until an operator
    /// decides whether to rejoin.
    async fn handle_newer_epoch(&self, by: ClusterEpoch) {
        let _changing = self.role_change_lock.lock().await;
        if self.identity().raft_id.is_none() {
            return;
        }
        if let Some(manager) = self.manager.swap(None) {
            tracing::error!(epoch = %by, "the cluster was re-created without this manager");
            manager.stop().await;
        }
        if let Err(error) = self.change_identity(|identity| identity.superseded = Some(by.0)) {
            tracing::warn!(error = format!("{error:#}"), "cannot record that this manager is outdated");
        }
        self.denial.send_replace(Some(Denial::outdated_epoch(by)));
    }

    /// Discards the log of an earlier cluster epoch, so that this node can join the current one.
    ///
    /// # Errors
    /// If the node has no such log, or a disk operation fails.
    pub async fn rejoin(&self) -> Result<()> {
        let _changing = self.role_change_lock.lock().await;
        let Some(newer_epoch) = self.identity().superseded else {
            if let Some(denial) = self.denial() {
                bail!("{denial}");
            }
            bail!("this node is already an active member of its cluster, so there is nothing to rejoin");
        };
        let identity = self.change_identity(|identity| {
            identity.raft_id = None;
            identity.epoch = newer_epoch;
            identity.superseded = None;
        })?;
        log_identity::discard_log(&self.state_dir)?;
        *self.log_loss_reason.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.denial.send_replace(None);
        self.member_status.send_replace(member_status(&identity, false));
        Ok(())
    }

    /// Starts a new cluster epoch from the local state, with this node as the only manager. Containers on this node
    /// keep running.
    ///
    /// # Errors
    /// If this node does not have the cluster's state, if the cluster has a leader, or if the log cannot be
    /// written.
    pub async fn force_new_cluster(&self) -> Result<ClusterEpoch> {
        let _changing = self.role_change_lock.lock().await;
        if let Some(denial) = self.denial() {
            bail!("{denial}");
        }
        let identity = self.identity();
        let Some(member_id) = identity.raft_id else {
            bail!(
                "this node is a worker and does not have the cluster state; run this command on a surviving manager"
            );
        };
        if log_identity::is_reverted(&self.state_dir) {
            // Its state is old, but may be the best that is left.
            let has_leader = self.agent.time_since_contact().is_some_and(|age| age < LEADER_CONTACT_TIMEOUT);
            ensure!(
                !has_leader,
                "the cluster has a leader, which restores this manager; see `rswarm status`"
            );
        } else if let Some(lost) = self.log_loss_reason() {
            bail!(
                "this manager has lost the cluster state ({lost}); run this command on another surviving manager"
            );
        }
        if let Some(manager) = self.manager() {
            if let Some(leader) = confirmed_leader(manager.cluster().log()).await {
                bail!(
                    "the cluster has a leader, the manager at {leader}, so --force-new-cluster is not needed; add managers \
                     with `rswarm join`, remove lost ones with `rswarm node rm --force`, and correct an address with \
                     `rswarm rejoin --advertise-addr`"
                );
            }
            ensure!(
                manager.cluster().log().member_with_leader().is_none(),
                "the other managers have a leader and a quorum, which --force-new-cluster would end; see `rswarm status`"
            );
            manager.stop().await;
        }
        let log_location = log_location(
            &self.state_dir,
            self.cluster,
            &identity,
            member_id,
            self.host_services.config.uses_wan_timeouts,
        );
        let local_member = rswarm_raft::Member {
            id: rswarm_raft::RaftId(member_id),
            addr: identity.advertise_addr.clone(),
            node: identity.node.clone(),
        };
        let forced = force_new_cluster(log_location, local_member).await;
        let epoch = match &forced {
            Ok(epoch) => *epoch,
            Err(_) => ClusterEpoch(identity.epoch),
        };
        let identity = self.change_identity(|next| {
            next.epoch = epoch.0;
            if forced.is_ok() {
                next.managers.retain(|manager| manager.node == identity.node);
            }
        })?;
        self.set_log_lost(None);
        let started = self.start_manager(&identity, member_id).await;
        let epoch = forced?;
        started?;
        ensure!(
            self.log_loss_reason().is_none(),
            "the Raft log was written but cannot be read back; see `rswarm status`"
        );
        self.wait_for_epoch(epoch).await?;
        Ok(epoch)
    }

    /// Waits until the state belongs to the new cluster epoch.
    async fn wait_for_epoch(&self, epoch: ClusterEpoch) -> Result<()> {
        const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(20);
        let manager = self.manager().context("this manager has stopped")?;
        let view = manager.cluster().view().clone();
        let mut watch = view.watch();
        let reached =
            watch.wait_for(|_| view.state().cluster().is_some_and(|cluster| cluster.epoch == epoch.0));
        tokio::time::timeout(LEADERSHIP_TIMEOUT, reached)
            .await
            .with_context(|| {
                format!("this manager did not become the leader within {} s", LEADERSHIP_TIMEOUT.as_secs())
            })?
            .context("this manager has stopped")?;
        Ok(())
    }
}

/// The leader's address, if a majority confirms the leader before a timeout. This manager's own leader hint is not
/// enough: the other managers may have just failed, or be about to elect another leader.
async fn confirmed_leader(log: &rswarm_raft::Log) -> Option<String> {
    let confirmed = async {
        while log.read_index().await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(log.status().heartbeat_interval * LEADERLESS_HEARTBEATS, confirmed).await.ok()?;
    Some(log.status().leader.map_or_else(|| "an unknown address".into(), |leader| leader.addr))
}

async fn force_new_cluster(location: LogLocation, local_member: rswarm_raft::Member) -> Result<ClusterEpoch> {
    let tail = u32::from_le_bytes(rswarm_proto::secret::random_bytes());
    let forced = rswarm_base::background::spawn_blocking(move || {
        if !log_identity::is_reverted(&location.state_dir) {
            log_identity::check_before_open(&location.state_dir, location.member_id)?;
        }
        let epoch = rswarm_raft::force_new_cluster(&location.config(), &local_member, tail)?;
        log_identity::mark_opened(&location.state_dir, location.member_id)?;
        Ok(epoch)
    });
    let forced: Result<ClusterEpoch> = forced.await.context("the Raft log writer task failed")?;
    forced.map_err(|error| match error.downcast_ref::<OpenError>() {
        Some(OpenError::Empty { .. }) => error.context("this manager has not caught up with the others yet"),
        _ => error,
    })
}
