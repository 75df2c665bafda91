//! Downloads a cluster backup to a machine that is in no cluster.

use super::staging::Staging;
use super::{Report, STATE_FILE, UPLOADS_DIR, begin_step, images};
use anyhow::{Context as _, Result, ensure};
use rswarm_base::background::spawn_blocking;
use rswarm_base::backups::{Access, Repository};
use rswarm_base::host::HostServices;
use rswarm_control::reconcile::backups::Credentials;
use rswarm_control::reconcile::backups::missing::{choose_cluster_snapshot, missing_volumes};
use rswarm_control::{State, rules::uploads};
use rswarm_proto::backup::{self, Preamble, key::BackupKey};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::store::BackupHeader;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Downloads a snapshot, imports its images and uploads into this machine, and returns the saved cluster state.
pub async fn download(
    host: &HostServices,
    source: pb::BackupSource,
    snapshot: &str,
    report: Report,
) -> Result<(BackupHeader, State)> {
    let password = Credentials::parse(&source.credentials_file).map_err(anyhow::Error::msg)?.password;
    ensure!(!password.is_empty(), "the credentials file does not set RESTIC_PASSWORD");
    let destination = pb::BackupDestination {
        name: source.destination,
        credentials: source.credentials_file,
        ..Default::default()
    };
    let repository = Repository::new(&Access::new(&host.config.state_dir, None), &destination, "");
    begin_step(&report, "listing snapshots");
    let snapshots = repository.snapshots().await?;
    let snapshot = choose_cluster_snapshot(&snapshots, snapshot).map_err(anyhow::Error::msg)?;
    let staging = Staging::create(&host.config.state_dir).await?;
    let progress = begin_step(&report, format!("downloading snapshot {:.8}", snapshot.id));
    repository.download(&snapshot.id, &staging.0, progress).await?;
    begin_step(&report, "unpacking");
    let host = host.clone();
    staging.blocking(move |directory| unpack(&host, &password, directory)).await
}

fn unpack(host: &HostServices, password: &str, directory: &Path) -> Result<(BackupHeader, State)> {
    let mut file = File::open(directory.join(STATE_FILE)).context("the snapshot has no cluster state")?;
    let preamble = Preamble::read(&mut file)?;
    let kdf = preamble.header.passphrase.context("the cluster state was not saved with a passphrase")?;
    let key = BackupKey::from_passphrase(password.as_bytes(), &kdf)?;
    let (header, state) = backup::read(&mut preamble.bytes.as_slice().chain(file), &key)?;
    for digest in uploads::retained_digests(&state) {
        match host.uploads.import_blobs(&digest, &directory.join(UPLOADS_DIR)) {
            // Skip an upload that the backup lacks. Missing files are reported to the user separately.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            imported => imported.context("cannot store the files of a relative mount")?,
        }
    }
    images::import(&host.images, directory)?;
    Ok((header, state))
}

/// Describes the volumes, images and files that the backup's services need and this machine lacks.
pub async fn describe_missing(host: &HostServices, backup: &State) -> Result<Vec<String>> {
    let store = host.uploads.clone();
    let mounted: BTreeSet<_> = uploads::mounted_uploads(backup)
        .map(|(_, upload)| (upload.path.clone(), upload.digest.clone()))
        .collect();
    let files = spawn_blocking(move || {
        let absent =
            mounted.iter().filter(|(_, digest)| !store.missing_blobs(digest).is_ok_and(|it| it.is_empty()));
        absent
            .map(|(path, _)| format!("the files of {path}: deploy the project again from its directory"))
            .collect()
    });
    Ok([missing_volumes(backup), images::describe_missing(host, backup).await?, files.await?].concat())
}
