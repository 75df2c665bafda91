//! Writes the whole cluster to a backup, and restores it from one.

use super::local::{self, Local, READY_TIMEOUT};
use crate::cluster_backup;
use crate::membership::{Daemon, Membership};
use anyhow::{Context, Result, anyhow, ensure};
use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use rswarm_base::address;
use rswarm_base::clock;
use rswarm_base::identity::{Identity, ManagerAddr, ca};
use rswarm_base::rpc::{Sink, Stream, listen, stream_from_channel};
use rswarm_control::admission::{BootstrapNode, RestoreMode, RestoredCluster, restore};
use rswarm_control::state::State;
use rswarm_control::{WallTime, leader::cron};
use rswarm_manager::{self as manager, cluster};
use rswarm_netoverlay::peer::Underlay;
use rswarm_proto::backup::{self, key::BackupKey};
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::store::BackupHeader;
use rswarm_raft::{ClusterEpoch, RaftId};
use std::io::{self, Read, Write};
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

/// A backup streamed to the client.
pub type BackupStream = Stream<pb::BackupChunk>;

const CHUNK_BYTES: usize = 256 << 10;

/// Streams an encrypted backup that includes every write acknowledged before this call.
pub(super) async fn stream_backup(
    daemon: &Daemon,
    request: pb::BackupRequest,
) -> Result<BackupStream, Status> {
    let member = daemon.member()?;
    if let Some(denial) = member.denial() {
        return Err(Status::failed_precondition(denial.to_string()));
    }
    if let Some(lost) = member.log_loss_reason() {
        return Err(Status::failed_precondition(format!(
            "this manager has lost the cluster state ({lost}): create the backup on another manager"
        )));
    }
    let manager = member.manager().ok_or_else(|| {
        Status::failed_precondition(
            "this node is a worker and does not have the cluster state: create the backup on a manager",
        )
    })?;
    let key =
        BackupKey::from_bytes(&request.key).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let state = manager.cluster().read_linearizable().await?;
    let header =
        BackupHeader { made_at_ms: clock::now().0, passphrase: request.passphrase, ..Default::default() };
    let (sender, receiver) = mpsc::channel(4);
    // Runs until the backup is complete or the client disconnects.
    rswarm_base::background::spawn_blocking(move || {
        let mut out = io::BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(sender.clone()));
        let written = backup::write(&state, header, &key, &mut out).and_then(|()| out.flush());
        let last = match written {
            Ok(()) => Ok(pb::BackupChunk { data: Bytes::new(), done: Some(backup_summary(&state)) }),
            Err(error) => Err(Status::internal(format!("cannot write the cluster state: {error}"))),
        };
        let _ = sender.blocking_send(last);
    });
    Ok(stream_from_channel(receiver))
}

/// Like `service ls`, leaves out the runs of cron jobs.
fn count_services(state: &State) -> u32 {
    let count = state.services().filter(|service| service.run_of.is_none()).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn backup_summary(state: &State) -> pb::BackupDone {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    pb::BackupDone {
        cluster_name: state.cluster().map(|cluster| cluster.name.clone()).unwrap_or_default(),
        index: state.applied_index(),
        services: count_services(state),
        nodes: count(state.nodes().count()),
    }
}

/// A writer that sends its bytes to the client.
struct ChunkWriter(Sink<pb::BackupChunk>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let slice = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let chunk = pb::BackupChunk { data: Bytes::copy_from_slice(slice), done: None };
        match self.0.blocking_send(Ok(chunk)) {
            Ok(()) => Ok(slice.len()),
            Err(_) => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader of the bytes received from the client.
struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    current_chunk: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.current_chunk.is_empty() {
            match self.chunks.blocking_recv() {
                Some(slice) => self.current_chunk = slice,
                None => return Ok(0),
            }
        }
        let length = out.len().min(self.current_chunk.len());
        self.current_chunk.copy_to_slice(&mut out[..length]);
        Ok(length)
    }
}

/// Reads the state from a backup that a client sends.
async fn receive_backup(
    mut stream: Streaming<pb::RestoreChunk>,
    key: BackupKey,
) -> Result<(BackupHeader, State)> {
    let (sender, chunks) = mpsc::channel(4);
    let reader_task = rswarm_base::background::spawn_blocking(move || {
        backup::read(&mut ChunkReader { chunks, current_chunk: Bytes::new() }, &key)
    });
    let feeding = async move {
        while let Some(chunk) = stream.message().await? {
            // The reader stopped early; its result reports the error.
            if sender.send(chunk.data).await.is_err() {
                break;
            }
        }
        Ok::<_, Status>(())
    };
    let (feed_result, read) = tokio::join!(feeding, reader_task);
    // Report a client disconnect in preference to the incomplete backup that it causes.
    feed_result.map_err(|status| anyhow!("cannot receive the backup: {}", status.message()))?;
    read.context("the backup reader task failed")?
}

impl Local {
    /// Restores the cluster from a file that the client sends.
    pub(super) async fn restore_from_file(
        &self,
        mut stream: Streaming<pb::RestoreChunk>,
    ) -> Result<pb::RestoreResponse> {
        let first = stream.message().await.ok().flatten().and_then(|first| first.head);
        let head = first.context("the first message of a restore must contain its options")?;
        let key = BackupKey::from_bytes(&head.key)?;
        self.restore_cluster(head, Box::pin(receive_backup(stream, key))).await
    }

    /// Restores the cluster from a snapshot. The download ends if the client disconnects.
    pub(super) fn restore_from_repository(
        self,
        request: pb::RestoreSnapshotRequest,
    ) -> Stream<pb::RestoreSnapshotEvent> {
        use pb::restore_snapshot_event::What;
        let event = |payload| pb::RestoreSnapshotEvent { what: Some(payload) };
        let (sender, receiver) = mpsc::channel(16);
        let progress = sender.clone();
        let report = Arc::new(move |step| drop(progress.try_send(Ok(event(What::Progress(step))))));
        rswarm_base::background::spawn(async move {
            let host = &self.daemon.host_services;
            let source = request.source.unwrap_or_default();
            let download = async {
                tokio::select! {
                    backup = cluster_backup::download(host, source, &request.snapshot, report) => backup,
                    () = sender.closed() => Err(anyhow!("the client has disconnected")),
                }
            };
            let restored = self.restore_cluster(request.head.unwrap_or_default(), Box::pin(download)).await;
            let _ = sender
                .send(restored.map(|summary| event(What::Done(summary))).map_err(local::error_status))
                .await;
        });
        stream_from_channel(receiver)
    }

    /// Restores the cluster from a backup, in a new cluster epoch and with this machine as its only manager.
    async fn restore_cluster(
        &self,
        head: pb::RestoreHead,
        backup: BoxFuture<'_, Result<(BackupHeader, State)>>,
    ) -> Result<pb::RestoreResponse> {
        let _changing = self.daemon.membership_lock.lock().await;
        self.require_no_cluster()?;
        let host_services = self.daemon.host_services.clone();
        let state_dir = host_services.config.state_dir.clone();
        let mode = restore_mode(&head)?;
        let availability = local::availability(head.availability())?;
        let (listen_addr, advertise) =
            local::addresses(&host_services, &head.listen_addr, &head.advertise_addr)?;
        let listener = listen::bind(listen_addr).await?;

        let (header, backup) = backup.await?;
        let missing = cluster_backup::describe_missing(&host_services, &backup).await?;
        let bootstrap_node = BootstrapNode {
            hostname: rswarm_base::machine::hostname(),
            addr: advertise.to_string(),
            availability,
            description: rswarm_base::machine::describe(
                &host_services,
                Underlay::for_address(advertise.ip()).await,
            )
            .await,
        };
        let tail = u32::from_le_bytes(random_bytes());
        let backup_epoch = ClusterEpoch(backup.cluster().map_or(1, |cluster| cluster.epoch));
        let epoch = backup_epoch.restored(clock::now().0 / 1000, tail);
        let RestoredCluster { state, node, member_id } =
            restore(&backup, &bootstrap_node, epoch.0, mode, clock::now())?;
        let nodes = backup.nodes().map(|node| node.hostname.clone()).collect();
        let services = count_services(&state);
        let cluster = state.cluster().context("the backup contains no cluster")?.clone();
        let (key_pem, csr) = ca::generate_key_and_csr()?;
        let node = node.to_string();
        let cluster_id = cluster.id.to_string();
        let (cert_pem, cross_pem) = super::join::sign(&cluster, &node, &csr)?;
        let (_, manager_token) = local::format_join_tokens(&cluster.ca_cert_pem, &cluster.tokens)?;
        let identity = Identity {
            format: Identity::FORMAT,
            node: node.clone(),
            cluster: cluster_id.clone(),
            cert_pem,
            key_pem,
            ca_pem: cluster.ca_cert_pem.clone(),
            also_trusted: cluster.extra_trusted_roots().map(str::to_owned).collect(),
            cross_pem,
            advertise_addr: advertise.to_string(),
            advertises_own: address::is_local(&advertise.to_string()),
            listen_addr: listen_addr.to_string(),
            raft_id: Some(member_id.0),
            managers: vec![ManagerAddr {
                node: node.clone(),
                addr: advertise.to_string(),
                raft_id: member_id.0,
            }],
            epoch: epoch.0,
            superseded: None,
            lock: cluster.unlock_key.clone().map(rswarm_base::identity::lock::DiskLock::new),
        };

        // The node has no saved identity, so any existing Raft log is left over from an unfinished attempt. Discard it.
        manager::log_identity::discard_log(&state_dir)
            .context("cannot remove a partially created cluster")?;
        manager::log_identity::claim_directory(&state_dir, member_id.0)?;
        let location = manager::LogLocation {
            state_dir: state_dir.clone(),
            member_id: member_id.0,
            cluster: cluster.id,
            epoch,
            uses_wan_timeouts: host_services.config.uses_wan_timeouts,
            disk_key: identity.disk_key(),
        };
        let local_member =
            rswarm_raft::Member { id: RaftId(member_id.0), addr: advertise.to_string(), node: node.clone() };
        let index = state.applied_index();
        let written = rswarm_base::background::spawn_blocking(move || {
            rswarm_raft::create_from_backup(
                &location.config(),
                &local_member,
                index,
                cluster::freeze_state(state),
            )
        });
        let startup = async {
            written.await.context("the Raft log writer task failed")?.context("cannot write the Raft log")?;
            // Saving the identity is the commit point: from here on, the cluster exists even after a crash.
            identity.save(&state_dir)?;
            let member = self.daemon.start_member(identity, listener, None).await?;
            ensure!(member.log_loss_reason().is_none(), "the Raft log was written but cannot be read back");
            Ok(member)
        };
        let member = startup.await.inspect_err(|_: &anyhow::Error| local::clean_up_membership(&state_dir))?;
        self.daemon.set_membership(Membership::Active(member.clone()));
        local::wait_for_leader_session(&member).await.with_context(|| {
            format!("the cluster was restored, but did not respond within {} s", READY_TIMEOUT.as_secs())
        })?;
        let holds = cluster.holds.clone().unwrap_or_default();
        Ok(pb::RestoreResponse {
            holds: holds.activities.into_iter().collect(),
            held_syncs: holds.syncs.into_iter().collect(),
            node_id: node,
            cluster_id,
            cluster_name: cluster.name.clone(),
            addr: advertise.to_string(),
            epoch: epoch.0,
            manager_token,
            unlock_key: cluster.unlock_key.clone().map(|key| key.0).unwrap_or_default(),
            nodes,
            made_at_ms: header.made_at_ms,
            services,
            node_ids: backup.nodes().map(|node| node.id.to_string()).collect(),
            missing,
            missed: if head.isolated {
                Vec::new()
            } else {
                cron::missed_since_backup(&backup, WallTime(clock::now().0))
            },
            has_volume_backups: backup
                .backup_policies()
                .any(|policy| !policy.volume.is_empty() || backup.cluster_volumes().next().is_some()),
            has_backup_policies: backup.backup_policies().next().is_some(),
        })
    }
}

fn restore_mode(head: &pb::RestoreHead) -> Result<RestoreMode> {
    Ok(match (head.resume, head.isolated) {
        (false, false) if head.supports_holds => RestoreMode::Recover,
        // The `backup resume --all` of 0.2.0 only resumes each backup policy, so it would never lift a hold.
        (_, false) => RestoreMode::Resume,
        (false, true) => RestoreMode::Isolate,
        (true, true) => anyhow::bail!("a restore cannot be both resumed and isolated"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_cannot_lift_holds_gets_none() {
        for (supports_holds, expected) in [(false, RestoreMode::Resume), (true, RestoreMode::Recover)] {
            let head = pb::RestoreHead { supports_holds, ..Default::default() };
            assert_eq!(restore_mode(&head).expect("valid options"), expected);
        }
    }
}
