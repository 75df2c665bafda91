//! `rswarm restore cluster.backup`

use super::backup::read_secret_file;
use super::init::join_command;
use super::node::AvailabilityArg;
use super::prompt::prompt_user;
use super::start::{DaemonOptions, ensure_daemon};
use crate::output::units;
use crate::{Context, Failure, failure_from_status, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::backup::{Preamble, key::BackupKey};
use rswarm_proto::v1::store::BackupHeader;
use std::fs::File;
use std::io::{Cursor, Read};
use std::path::PathBuf;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const CHUNK_BYTES: usize = 256 << 10;

/// Restore a cluster on this machine from a backup
#[derive(Debug, clap::Args)]
pub struct Restore {
    /// Backup file from `rswarm backup`, or `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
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
    #[command(flatten)]
    daemon: DaemonOptions,
}

impl Restore {
    /// Runs the command. A failed restore leaves nothing behind.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let name = self.file.display().to_string();
        let mut input: Box<dyn Read + Send> = match self.file.as_os_str() == "-" {
            true => Box::new(std::io::stdin()),
            false => Box::new(File::open(&self.file).with_context(|| format!("cannot read {name}"))?),
        };
        let what = || format!("cannot restore from {name}");
        let head = Preamble::read(&mut input).with_context(what)?;
        let key = self.key(cx, &head.header)?;
        let started = ensure_daemon(cx, &self.daemon)?;
        let settings = pb::RestoreHead {
            advertise_addr: self.advertise_addr,
            listen_addr: self.listen_addr,
            availability: pb::Availability::from(self.availability).into(),
            key: key.as_bytes().to_vec().into(),
        };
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
                return Err(failure_from_status(&status)).with_context(what);
            }
        };
        cx.print(&render(&response, units::now_ms()))
    }

    fn key(&self, cx: &mut Context, header: &BackupHeader) -> Result<BackupKey> {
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

/// Sends the settings, and then the file.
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
    if !response.nodes.is_empty() {
        text += &format!(
            "\nOn each node from the backup ({}) that still exists, run:\n\n    rswarm rejoin {}\n\nRemove the \
             others with `rswarm node rm --force NODE`.\n",
            response.nodes.join(", "),
            response.addr
        );
    }
    text += &format!(
        "\nTo add a manager to this cluster, run the following command:\n\n    {}\n",
        join_command(&response.manager_token, &response.addr)
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn restore_says_what_happens_to_the_former_nodes() {
        expect![[r#"
            Restored cluster default to its state of 2 hours ago, with 3 services. This node (0abc000000001) is its only manager, in epoch 2.

            On each node from the backup (n1, n2) that still exists, run:

                rswarm rejoin 10.0.0.9:2377

            Remove the others with `rswarm node rm --force NODE`.

            To add a manager to this cluster, run the following command:

                rswarm join --token RSWTKN-1-d-m 10.0.0.9:2377
        "#]]
        .assert_eq(&render(
            &pb::RestoreResponse {
                node_id: "0abc000000001".into(),
                cluster_name: "default".into(),
                addr: "10.0.0.9:2377".into(),
                epoch: 1 << 32 | 5,
                manager_token: "RSWTKN-1-d-m".into(),
                nodes: vec!["n1".into(), "n2".into()],
                made_at_ms: 1000,
                services: 3,
                ..Default::default()
            },
            7_201_000,
        ));
    }
}
