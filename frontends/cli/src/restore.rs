//! `rswarm restore cluster.backup`

use super::backup::read_secret_file;
use super::init::join_command;
use super::node::AvailabilityArg;
use super::prompt::prompt_user;
use super::start::{DaemonOptions, ensure_daemon};
use crate::backup_source::read_credentials;
use crate::output::units;
use crate::{Context, Failure, failure_from_status, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::backup::{Preamble, key::BackupKey};
use rswarm_proto::v1::store::BackupHeader;
use std::fs::File;
use std::io::{Cursor, Read};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const CHUNK_BYTES: usize = 256 << 10;

/// Restore a cluster on this machine from a backup
#[derive(Debug, clap::Args)]
pub struct Restore {
    /// Backup file from `rswarm backup`, `-` for standard input, or the S3 destination or directory of scheduled backups
    #[arg(value_name = "SOURCE")]
    file: PathBuf,
    /// File with the password and the S3 keys of scheduled backups
    #[arg(long, value_name = "FILE", conflicts_with_all = ["recovery_key_file", "passphrase_file"])]
    credentials_file: Option<PathBuf>,
    /// Scheduled backup to restore (default: the latest)
    #[arg(long, value_name = "ID", requires = "credentials_file")]
    snapshot: Option<String>,
    /// File with the recovery key that was printed with the backup (default: prompt for it)
    #[arg(long, value_name = "FILE", conflicts_with = "passphrase_file")]
    recovery_key_file: Option<PathBuf>,
    /// File with the backup's passphrase (default: prompt for it)
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Address or interface advertised to other nodes; required if the machine has several
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Address or interface to listen on
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "", hide_default_value = true)]
    listen_addr: String,
    /// Availability of the node
    #[arg(long, value_enum, default_value_t)]
    availability: AvailabilityArg,
    /// For a practice run, also hold cron jobs, unfinished one-shot services, certificate orders and alerts
    #[arg(long, conflicts_with = "resume")]
    isolated: bool,
    /// Let syncs and deferred deletions continue at once; backups stay suspended
    #[arg(long)]
    resume: bool,
    #[command(flatten)]
    daemon: DaemonOptions,
}

impl Restore {
    /// Runs the command. A failed restore leaves nothing behind.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let name = self.file.display().to_string();
        if name.starts_with("node:") && !self.file.exists() {
            let failure = Failure::usage_error("a node destination cannot be reached without a cluster");
            return Err(failure
                .with_help("copy that node's /var/lib/rswarm/backups here, and pass that directory")
                .into());
        }
        let is_repository = self.file.is_dir() || name.starts_with("s3:") && !self.file.exists();
        match (&self.credentials_file, is_repository) {
            (Some(credentials), true) => return self.restore_snapshot(cx, credentials).await,
            (Some(_), false) => {
                let failure =
                    Failure::usage_error(format!("{name} is neither an S3 destination nor a directory"));
                return Err(failure
                    .with_help("a backup file needs --passphrase-file or --recovery-key-file")
                    .into());
            }
            (None, true) => {
                let failure = Failure::usage_error(format!("restoring from {name} needs credentials"));
                return Err(failure
                    .with_help("pass your copy of the backup's secret with --credentials-file")
                    .into());
            }
            (None, false) => {}
        }
        let mut input: Box<dyn Read + Send> = if self.file.as_os_str() == "-" {
            Box::new(std::io::stdin())
        } else {
            Box::new(File::open(&self.file).with_context(|| format!("cannot read {name}"))?)
        };
        let error_context = || format!("cannot restore from {name}");
        let head = Preamble::read(&mut input).with_context(error_context)?;
        let key = self.read_backup_key(cx, &head.header)?;
        let started = ensure_daemon(cx, &self.daemon)?;
        let settings = pb::RestoreHead { key: key.as_bytes().to_vec().into(), ..self.settings() };
        let mut client = cx.client().await?;
        let (sender, chunks) = mpsc::channel(4);
        // The reader thread is not joined, because a read from a pipe may never return.
        let feeder =
            std::thread::spawn(move || send_backup(settings, Cursor::new(head.bytes).chain(input), &sender));
        let restored = client.local.restore(ReceiverStream::new(chunks)).await;
        if restored.is_err() {
            started.stop_unused_daemon(&mut client).await;
        }
        let response = match restored {
            Ok(response) => response.into_inner(),
            Err(status) => {
                // A read error takes precedence, because the daemon only saw a truncated file.
                if feeder.is_finished()
                    && let Ok(Err(error)) = feeder.join()
                {
                    return Err(error).with_context(|| format!("cannot read {name}"));
                }
                return Err(failure_from_status(&status)).with_context(error_context);
            }
        };
        self.report(cx, &response)
    }

    async fn restore_snapshot(&self, cx: &mut Context, credentials: &Path) -> Result<()> {
        use pb::restore_snapshot_event::What;
        let source = pb::BackupSource {
            destination: self.file.canonicalize().unwrap_or_else(|_| self.file.clone()).display().to_string(),
            credentials_file: read_credentials(credentials)?,
            ..Default::default()
        };
        let snapshot = self.snapshot.clone().unwrap_or_default();
        let request =
            pb::RestoreSnapshotRequest { head: Some(self.settings()), source: Some(source), snapshot };
        let started = ensure_daemon(cx, &self.daemon)?;
        let mut client = cx.client().await?;
        let mut progress = cx.new_progress();
        let restored = async {
            let failure = |status| failure_from_status(&status);
            let mut events = client.local.restore_snapshot(request).await.map_err(failure)?.into_inner();
            loop {
                match events.message().await.map_err(failure)?.context("the daemon has stopped")?.what {
                    Some(What::Progress(step)) => progress.show_backup(&mut cx.err, "cluster", &step)?,
                    Some(What::Done(response)) => return anyhow::Ok(response),
                    None => {}
                }
            }
        }
        .await;
        progress.clear(&mut cx.err)?;
        if restored.is_err() {
            started.stop_unused_daemon(&mut client).await;
        }
        let response = restored.with_context(|| format!("cannot restore from {}", self.file.display()))?;
        self.report(cx, &response)
    }

    fn report(&self, cx: &mut Context, response: &pb::RestoreResponse) -> Result<()> {
        cx.print(&render(response, units::now_ms()))?;
        if self.isolated && response.holds.is_empty() {
            let failure =
                Failure::general("the cluster is not isolated, because the daemon is too old for --isolated");
            return Err(failure
                .with_help("run `rswarm leave --force`, restart the daemon, and restore again")
                .into());
        }
        Ok(())
    }

    fn settings(&self) -> pb::RestoreHead {
        pb::RestoreHead {
            advertise_addr: self.advertise_addr.clone(),
            listen_addr: self.listen_addr.clone(),
            availability: pb::Availability::from(self.availability).into(),
            key: bytes::Bytes::new(),
            resume: self.resume,
            isolated: self.isolated,
            supports_holds: true,
        }
    }

    fn read_backup_key(&self, cx: &mut Context, header: &BackupHeader) -> Result<BackupKey> {
        match &header.passphrase {
            Some(kdf) => {
                if self.recovery_key_file.is_some() {
                    let failure = Failure::usage_error(
                        "the backup was made with a passphrase, not with a recovery key",
                    );
                    return Err(failure.with_help("provide the passphrase with --passphrase-file").into());
                }
                let passphrase = match &self.passphrase_file {
                    Some(path) => read_secret_file(path)?,
                    None => prompt_user(
                        cx,
                        "Passphrase: ",
                        true,
                        "provide the passphrase with --passphrase-file",
                    )?,
                };
                BackupKey::from_passphrase(passphrase.as_bytes(), kdf)
            }
            None => {
                if self.passphrase_file.is_some() {
                    let failure = Failure::usage_error(
                        "the backup was made with a recovery key, not with a passphrase",
                    );
                    return Err(failure.with_help("provide the key with --recovery-key-file").into());
                }
                let key = match &self.recovery_key_file {
                    Some(path) => read_secret_file(path)?,
                    None => {
                        prompt_user(cx, "Recovery key: ", true, "provide the key with --recovery-key-file")?
                    }
                };
                Ok(key.parse()?)
            }
        }
    }
}

/// Streams the restore settings and then the backup file to the daemon.
fn send_backup(
    settings: pb::RestoreHead,
    mut from: impl Read,
    to: &mpsc::Sender<pb::RestoreChunk>,
) -> std::io::Result<()> {
    let mut chunk = pb::RestoreChunk { head: Some(settings), data: bytes::Bytes::new() };
    // A failure means that the daemon accepts no more data; its response says why.
    while to.blocking_send(chunk).is_ok() {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        from.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
        if data.is_empty() {
            break;
        }
        chunk = pb::RestoreChunk { head: None, data: data.into() };
    }
    Ok(())
}

fn render(response: &pb::RestoreResponse, now_ms: u64) -> String {
    let ago = units::format_time_ago(response.made_at_ms, now_ms);
    let mut text = format!(
        "Restored cluster {} to its state of {ago}, with {} services. This node ({}) is its only manager, in \
         epoch {}.\n",
        response.cluster_name,
        response.services,
        response.node_id,
        rswarm_proto::epoch_number(response.epoch),
    );
    for (title, lines) in [("Still missing", &response.missing), ("Since the backup", &response.missed)] {
        if !lines.is_empty() {
            text += &format!("\n{title}:\n");
            text.extend(lines.iter().map(|line| format!("  - {}\n", line.replace(char::is_control, " "))));
        }
    }
    let mut step = |purpose: &str, command: &str| text += &format!("\n{purpose}:\n\n    {command}\n");
    step(
        "To add a manager to this cluster, run the following command",
        &join_command(&response.manager_token, &response.addr),
    );
    if !response.nodes.is_empty() {
        step(
            &format!("On each node from the backup ({}) that still exists, run", response.nodes.join(", ")),
            &format!("rswarm rejoin {}", response.addr),
        );
        // Prefer node IDs, because a new machine may reuse the hostname of a former node.
        let nodes = if response.node_ids.is_empty() { &response.nodes } else { &response.node_ids };
        step(
            "Remove the others. If all of them are gone, run",
            &format!("rswarm node rm --force --keep-volumes {}", nodes.join(" ")),
        );
    }
    if response.has_volume_backups {
        step("Then restore their volumes", "rswarm volume restore --all");
    }
    if !response.holds.is_empty() {
        step(
            &format!(
                "The cluster holds {}. Unless this is a test restore, resume it",
                response.holds.join(", ")
            ),
            "rswarm backup resume --all",
        );
    } else if response.has_backup_policies {
        step(
            "Backups are suspended. Unless this is a test restore, resume them",
            "rswarm backup resume --all",
        );
    }
    if !response.held_syncs.is_empty() {
        step(
            "Syncs then deploy newer commits. If services wait for volumes that those add, repeat",
            "rswarm volume restore --all\n    rswarm backup resume --all",
        );
    }
    text + &crate::autolock::unlock_instructions(&response.unlock_key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn restore_says_what_happens_to_the_former_nodes() {
        expect![[r#"
            Restored cluster default to its state of 2 hours ago, with 3 services. This node (0abc000000001) is its only manager, in epoch 2.

            Still missing:
              - volume db

            To add a manager to this cluster, run the following command:

                rswarm join --token RSWTKN-1-d-m 10.0.0.9:2377

            On each node from the backup (n1, n2) that still exists, run:

                rswarm rejoin 10.0.0.9:2377

            Remove the others. If all of them are gone, run:

                rswarm node rm --force --keep-volumes 0a 0b

            Then restore their volumes:

                rswarm volume restore --all
        "#]]
        .assert_eq(&render(
            &pb::RestoreResponse {
                node_id: "0abc000000001".into(),
                cluster_name: "default".into(),
                addr: "10.0.0.9:2377".into(),
                epoch: 1 << 32 | 5,
                manager_token: "RSWTKN-1-d-m".into(),
                nodes: vec!["n1".into(), "n2".into()],
                node_ids: vec!["0a".into(), "0b".into()],
missing: vec!["volume db".into()],
has_volume_backups: true,
made_at_ms: 1000,
                services: 3,
                ..Default::default()
            },
            7_201_000,
        ));
    }
}
