//! Encrypts or decrypts this node's files to match the cluster's autolock setting and unlock key.
//!
//! **Invariant:** `identity.json` has the disk key for as long as any file needs it. It is written first when autolock
//! is turned on and last when it is turned off, so every step can be repeated after a crash.

use super::Member;
use super::manager_role::log_location;
use anyhow::{Context, Result};
use rswarm_agent::AssignedRole;
use rswarm_base::background;
use rswarm_base::failpoint;
use rswarm_base::host::HostServices;
use rswarm_base::identity::lock::{DiskLock, fingerprint};
use rswarm_containers::image::login_file::LoginCipher;
use rswarm_control::model::{NodeCondition, NodeStatus, SecretString};
use rswarm_control::report::problems::Kind;
use rswarm_control::rules::autolock::pending_managers;
use rswarm_manager::{Manager, log_identity, raft_dir};
use rswarm_proto::v1 as pb;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The retry delay after applying the unlock key has failed. It is long because each attempt may restart the manager.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Managers re-encrypt their Raft logs one at a time. This is how long a manager waits for each one ahead of it.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Encrypts this machine's registry logins with the disk key in `lock`, or decrypts them if `lock` is `None`.
pub async fn set_login_encryption(host: &HostServices, lock: Option<DiskLock>) -> Result<()> {
    let Some(file) = host.registries.login_file.clone() else { return Ok(()) };
    let encryption = host.registries.login_encryption.clone();
    let cipher = lock.map(|lock| Box::new(lock) as Box<dyn LoginCipher>);
    background::spawn_blocking(move || encryption.switch_cipher(&file, cipher))
        .await?
        .context("cannot rewrite the registry logins")
}

/// Returns the unlock key's fingerprint, or an empty string if there is no key or it does not protect the Raft log yet.
pub(super) async fn effective_key_id(state_dir: &Path, lock: Option<&DiskLock>) -> String {
    match lock {
        Some(lock) if is_log_locked(state_dir).await => fingerprint(&lock.unlock_key),
        _ => String::new(),
    }
}

async fn is_log_locked(state_dir: &Path) -> bool {
    let dir = raft_dir(state_dir);
    background::spawn_blocking(move || rswarm_raft::is_key_wrapped(&dir)).await.unwrap_or(false)
}

impl Member {
    /// Encrypts or decrypts this node's files whenever the unlock key or the node's role changes.
    pub(super) async fn follow_unlock_key(self: Arc<Self>) {
        let mut roles = self.agent.assigned_role();
        loop {
            let role = roles.borrow_and_update().clone();
            let applied = match role {
                AssignedRole::Assigned(list) => self.apply_unlock_key(&list).await,
                _ => Ok(true),
            };
            let problem = applied.as_ref().err().map(|error| {
                let message = format!("cannot apply the unlock key: {error:#}");
                NodeCondition::new(
                    Kind::Autolock,
                    message,
                    "check the disk's free space; the node keeps retrying",
                )
            });
            self.set_conditions("autolock", Vec::from_iter(problem));
            tokio::select! {
                () = self.stop.cancelled() => return,
                changed = roles.changed(), if applied.is_ok() => if changed.is_err() { return },
                () = sleep(POLL_INTERVAL), if matches!(applied, Ok(false)) => {}
                () = sleep(RETRY_DELAY), if applied.is_err() => {}
            }
        }
    }

    /// Encrypts or decrypts this node's files to match the cluster's unlock key. Returns `false` if the node must first
    /// wait for its role change or for a leader.
    async fn apply_unlock_key(&self, list: &pb::ManagerList) -> Result<bool> {
        let announced = Some(SecretString(list.unlock_key.clone())).filter(|key| !key.0.is_empty());
        let is_current = self.identity().lock.map(|lock| lock.unlock_key) == announced
            && self.conditions.unlock_key_id() == announced.as_ref().map(fingerprint).unwrap_or_default();
        if is_current || list.role() == pb::Role::Unspecified {
            return Ok(true);
        }
        let mut key = None;
        if list.role() == pb::Role::Manager {
            let Some(manager) = self.manager() else { return Ok(false) };
            let confirmed = self.stop.run_until_cancelled(async {
                if announced.is_some() && !is_log_locked(&self.state_dir).await {
                    self.wait_for_predecessors(&manager).await;
                }
                // Confirm the key with a linearizable read, because a deposed leader or a log that is still being
                // replayed may have an outdated key.
                manager.cluster().read_linearizable().await
            });
            let Some(Ok(state)) = confirmed.await else { return Ok(false) };
            let Some(cluster) = state.cluster() else { return Ok(false) };
            key.clone_from(&cluster.unlock_key);
        }
        let _changing = self.role_change_lock.lock().await;
        if self.identity().raft_id.is_some() != (list.role() == pb::Role::Manager) {
            return Ok(false);
        }
        match key {
            Some(key) => self.lock_files(key).await?,
            None => self.unlock_files().await?,
        }
        self.report_unlock_key_id(effective_key_id(&self.state_dir, self.identity().lock.as_ref()).await);
        Ok(true)
    }

    /// Waits for the managers with lower node IDs to apply the key. Each must close its Raft log to re-encrypt it, so
    /// they take turns to preserve the quorum.
    async fn wait_for_predecessors(&self, manager: &Manager) {
        let count = || {
            let state = manager.cluster().state();
            pending_managers(&state)
                .filter(|(node, _)| node.id < self.node && node.status == NodeStatus::Ready)
                .count()
        };
        // Pause first, so that the response with the new unlock key reaches the client before this manager restarts.
        sleep(POLL_INTERVAL).await;
        let _ = timeout(PREDECESSOR_TIMEOUT * count() as u32, async {
            while count() > 0 {
                sleep(POLL_INTERVAL).await;
            }
        })
        .await;
    }

    async fn lock_files(&self, key: SecretString) -> Result<()> {
        let identity = self.change_identity(|identity| match &mut identity.lock {
            Some(lock) => lock.unlock_key = key,
            None => identity.lock = Some(DiskLock::new(key)),
        })?;
        failpoint::abort_if_armed("autolock.saved");
        set_login_encryption(&self.host_services, identity.lock.clone()).await?;
        if is_log_locked(&self.state_dir).await {
            return Ok(());
        }
        let (manager, member_id) =
            self.manager().zip(identity.raft_id).context("this manager has stopped")?;
        tracing::info!("encrypting the Raft log with a new key");
        manager.stop().await;
        let config = log_location(&self.state_dir, self.cluster, &identity, member_id, false).config();
        let rekeyed = background::spawn_blocking(move || rswarm_raft::wrap_new_key(&config)).await;
        failpoint::abort_if_armed("autolock.rekeyed");
        while !self.stop.is_cancelled()
            && let Err(error) = self.start_manager(&identity, member_id).await
        {
            tracing::error!(error = format!("{error:#}"), "cannot restart the manager, retrying");
            sleep(POLL_INTERVAL * 4).await;
        }
        Ok(rekeyed??)
    }

    async fn unlock_files(&self) -> Result<()> {
        let identity = self.identity();
        let state_dir = self.state_dir.clone();
        let Some(disk_key) = identity.disk_key() else { return Ok(()) };
        let unwrapped = background::spawn_blocking(move || match identity.raft_id {
            Some(_) => Ok(rswarm_raft::unwrap_key(&raft_dir(&state_dir), &disk_key)?),
            None => log_identity::discard_log(&state_dir),
        });
        unwrapped.await??;
        failpoint::abort_if_armed("autolock.unwrapped");
        set_login_encryption(&self.host_services, None).await?;
        self.change_identity(|identity| identity.lock = None).map(drop)
    }
}
