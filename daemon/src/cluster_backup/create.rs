//! Makes a cluster backup, on the leader.

use super::staging::Staging;
use super::{Report, STATE_FILE, UPLOADS_DIR, begin_step, images};
use crate::member::Member;
use anyhow::{Context as _, Result};
use futures_util::future::BoxFuture;
use rswarm_base::backups::{Access, NewSnapshot, Repository};
use rswarm_base::uploads::remote_error;
use rswarm_control::model::{BackupResult, BackupSpec};
use rswarm_control::reconcile::backups::Credentials;
use rswarm_control::{State, WallTime, rules::uploads};
use rswarm_proto::backup::{self, key::BackupKey};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::store::BackupHeader;
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

/// Stores a snapshot in each destination. A snapshot that lacks an image or an upload is stored, but the run fails.
pub fn run(
    member: Arc<Member>,
    spec: BackupSpec,
    destinations: Vec<pb::BackupDestination>,
    time: WallTime,
    report: Report,
) -> BoxFuture<'static, BackupResult> {
    Box::pin(async move {
        let credentials = destinations.first().map(|first| first.credentials.clone()).unwrap_or_default();
        let (staging, mut errors) = match stage(&member, &spec, &credentials, time, &report).await {
            Ok(staged) => staged,
            Err(error) => return BackupResult { error: format!("{error:#}"), ..BackupResult::default() },
        };
        let state_dir = &member.host_services().config.state_dir;
        let access = Access::new(state_dir, Some((member.node, member.dialer().clone())));
        let cluster = member.cluster.to_string();
        let is_complete = errors.is_empty();
        let mut stored = Vec::new();
        for destination in &destinations {
            let upload = async {
                let repository = Repository::new(&access, destination, "");
                let progress = begin_step(&report, format!("uploading to {}", destination.name));
                let snapshot = NewSnapshot { time, cluster: cluster.clone(), generation: 0 };
                stored.push(repository.upload(&staging.0, snapshot, progress).await?);
                // Keep all old snapshots after an incomplete backup, because they may contain the missing images or
                // uploads.
                if is_complete {
                    begin_step(&report, format!("removing old snapshots from {}", destination.name));
                    repository
                        .apply_retention(&spec, &cluster, 0)
                        .await
                        .context("cannot remove old snapshots")?;
                }
                anyhow::Ok(())
            };
            errors.extend(upload.await.err().map(|error| format!("{}: {error:#}", destination.name)));
        }
        BackupResult { error: errors.join("; "), stored, ..BackupResult::default() }
    })
}

/// Collects the snapshot's files in a staging directory. Also returns a message for each image or upload that could not
/// be included.
async fn stage(
    member: &Member,
    spec: &BackupSpec,
    credentials: &[u8],
    time: WallTime,
    report: &Report,
) -> Result<(Staging, Vec<String>)> {
    begin_step(report, "saving the cluster state");
    let password = Credentials::parse(credentials).map_err(anyhow::Error::msg)?.password;
    let manager = member.manager().context("this node is no longer a manager")?;
    let state = manager.cluster().read_linearizable().await.map_err(remote_error)?;
    let staging = Staging::create(&member.host_services().config.state_dir).await?;
    let saved = state.clone();
    staging.blocking(move |directory| write_state(&saved, &password, time, directory)).await?;
    let mut errors = export_uploads(member, &state, &staging).await;
    if spec.images {
        begin_step(report, "collecting images");
        errors.extend(images::export(member.host_services(), &state, &staging).await?);
    }
    Ok((staging, errors))
}

fn write_state(state: &State, password: &str, time: WallTime, directory: &Path) -> Result<()> {
    let (key, kdf) =
        BackupKey::from_new_passphrase(password.as_bytes()).context("invalid RESTIC_PASSWORD")?;
    let header = BackupHeader { made_at_ms: time.0, passphrase: Some(kdf), ..BackupHeader::default() };
    File::create(directory.join(STATE_FILE))
        .and_then(|mut file| backup::write(state, header, &key, &mut file))
        .and_then(|()| fs::create_dir(directory.join(UPLOADS_DIR)))
        .with_context(|| format!("cannot write to {}", directory.display()))
}

/// Adds the retained uploads to the backup. Returns an error message for each upload that a service mounts and that
/// could not be added.
async fn export_uploads(member: &Member, state: &State, staging: &Staging) -> Vec<String> {
    let mut errors = Vec::new();
    for digest in uploads::retained_digests(state) {
        let store = member.host_services().uploads.clone();
        let name = digest.clone();
        let export = async {
            member.agent().upload_fetcher().ensure_present(&digest).await?;
            staging
                .blocking(move |directory| Ok(store.export_blobs(&name, &directory.join(UPLOADS_DIR))?))
                .await
        };
        if let Err(error) = export.await
            && let Some((_, upload)) = uploads::mounted_uploads(state).find(|(_, it)| it.digest == digest)
        {
            errors.push(format!("the backup lacks the files of {}: {error:#}", upload.path.escape_debug()));
        }
    }
    errors
}
