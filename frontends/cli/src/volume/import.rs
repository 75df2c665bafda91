//! `rswarm volume import data ./pgdata`

use super::{cluster, relocate};
use crate::failure::failure_from_status;
use crate::output::units;
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::change_volume_request::{Action, Adopt};
use std::io::IsTerminal as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const CHUNK_BYTES: usize = 256 << 10;
/// How long the managers may take to learn of the imported copy.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Create a volume from a directory, a tar archive or a local Docker volume
#[derive(Debug, clap::Args)]
pub struct Import {
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// Directory, tar archive (optionally gzip or zstd), or `-` for an archive on standard input
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// Treat SOURCE as the name of a Docker volume
    #[arg(long)]
    from_docker: bool,
    /// Move the volume to this node afterwards
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// If the volume exists, restart its tasks with the imported files and keep the current copy as stale
    #[arg(long)]
    replace: bool,
}

impl Import {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        // Require a local daemon: it reads the directory itself, so a remote one would import files from the wrong
        // machine.
        if self.from_docker || self.source.is_dir() {
            cx.local_socket(
                "importing a directory",
                "send an archive: tar -C DIRECTORY -c . | rswarm -H URL volume import VOLUME -",
            )?;
        }
        let mut client = cx.client().await?;
        let name = &self.volume;
        let source =
            if self.from_docker { docker_volume_dir(&self.source).await? } else { self.source.clone() };
        let to = match &self.to {
            Some(node) => Some(client.resolve_node_name(node).await?),
            None => None,
        };
        let listed = cluster::list_if_tracked(cx).await?;
        let existing = listed.iter().flat_map(|listed| &listed.volumes).find(|listed| listed.name == *name);
        let exists = existing.is_some_and(|existing| !existing.copies.is_empty());
        if exists && !self.replace {
            return Err(Failure::general(format!("volume `{name}` already exists"))
                .with_help("use --replace to switch to the imported files")
                .into());
        }
        let error_context = || format!("cannot import `{name}`");
        if existing.is_some() {
            // Fail before uploading if this node is a worker, because only a manager can activate the imported copy.
            client.nodes().await.with_context(error_context)?;
        }
        let head = pb::ImportVolumeChunk { name: name.clone(), as_stale: exists, ..Default::default() };
        let generation = upload_files(cx, &mut client, head, &source).await.with_context(error_context)?;
        if listed.is_some() {
            let local_status = client.brief_status().await?;
            wait_until_registered(cx, name, &local_status.node_id, generation).await?;
            if existing.is_some() {
                let generation = Some(generation).filter(|_| exists);
                let adopted = cluster::switch_copy(
                    cx,
                    &mut client,
                    name,
                    Action::Adopt(Adopt { node: local_status.node_id, generation }),
                )
                .await;
                adopted.with_context(|| {
                    format!("the files are on {0}, but not in use until `rswarm volume adopt {name} --node {0}` succeeds", local_status.hostname)
                })?;
            }
        }
        if let Some(to) = to {
            relocate::move_to(cx, &mut client, name, to).await?;
        }
        Ok(writeln!(cx.out, "{name}")?)
    }
}

/// Uploads the files to the daemon, and returns the generation of the new copy.
async fn upload_files(
    cx: &mut Context,
    client: &mut Client,
    mut head: pb::ImportVolumeChunk,
    source: &Path,
) -> Result<u64> {
    let unreadable = || format!("cannot read {}", source.display());
    let input: Option<Box<dyn AsyncRead + Send + Unpin>> = if source.as_os_str() == "-" {
        anyhow::ensure!(!std::io::stdin().is_terminal(), "standard input is a terminal; pipe an archive in");
        Some(Box::new(tokio::io::stdin()))
    } else if tokio::fs::metadata(source).await.with_context(unreadable)?.is_dir() {
        head.directory = std::path::absolute(source)?.to_str().context("the path is not UTF-8")?.to_owned();
        None
    } else {
        Some(Box::new(tokio::fs::File::open(source).await.with_context(unreadable)?))
    };
    let name = head.name.clone();
    let (sender, chunks) = mpsc::channel(4);
    let feeder = tokio::spawn(send_chunks(head, input, sender));
    let mut responses = client.local.import_volume(ReceiverStream::new(chunks)).await.into_message()?;
    let mut progress = cx.new_progress();
    loop {
        let response = match responses.message().await {
            Ok(response) => response.context("the daemon has stopped before completing the import")?,
            // A read error takes precedence, because the daemon only saw a truncated archive.
            Err(status) if feeder.is_finished() => {
                feeder.await?.with_context(unreadable)?;
                return Err(failure_from_status(&status).into());
            }
            Err(status) => return Err(failure_from_status(&status).into()),
        };
        if response.done {
            progress.clear(&mut cx.err)?;
            return Ok(response.generation);
        }
        let line = match (response.total_bytes, cx.is_terminal) {
            (0, true) => units::size(response.bytes),
            (0, false) => "unpacking".to_owned(),
            (total, _) => format!(
                "{}% of {}",
                (response.bytes.saturating_mul(100) / total).min(100),
                units::size(total)
            ),
        };
        progress.redraw(&mut cx.err, vec![format!("{name}: {line}")])?;
    }
}

async fn send_chunks(
    head: pb::ImportVolumeChunk,
    input: Option<Box<dyn AsyncRead + Send + Unpin>>,
    chunks: mpsc::Sender<pb::ImportVolumeChunk>,
) -> std::io::Result<()> {
    let mut is_over = chunks.send(head).await.is_err();
    let Some(mut input) = input else { return Ok(()) };
    while !is_over {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        while data.len() < CHUNK_BYTES && input.read_buf(&mut data).await? > 0 {}
        let is_last = data.len() < CHUNK_BYTES;
        is_over = chunks
            .send(pb::ImportVolumeChunk { data: data.into(), is_last, ..Default::default() })
            .await
            .is_err()
            || is_last;
    }
    Ok(())
}

/// Waits until the managers have registered the imported volume copy, so that the next deployment finds it.
async fn wait_until_registered(cx: &Context, name: &str, node: &str, generation: u64) -> Result<()> {
    let deadline = Instant::now() + REPORT_TIMEOUT;
    loop {
        let response = cluster::list_if_tracked(cx).await?.unwrap_or_default();
        let mut copies = response.volumes.iter().filter(|it| it.name == name).flat_map(|it| &it.copies);
        if copies.any(|it| {
            it.node == node
                && it.copy.as_ref().is_some_and(|it| generation == 0 || it.generation == generation)
        }) {
            return Ok(());
        }
        anyhow::ensure!(
            Instant::now() < deadline,
            "the files were imported, but the managers have not registered them yet"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The directory of a Docker volume. Docker itself may already be stopped or uninstalled.
async fn docker_volume_dir(name: &Path) -> Result<PathBuf> {
    let name = name.to_str().filter(|name| rswarm_control::model::is_volume_name(name));
    let name =
        name.ok_or_else(|| Failure::usage_error("with --from-docker, SOURCE must be a volume name"))?;
    let format = "{{.Driver}} {{len .Options}} {{.Mountpoint}}";
    let inspected = tokio::process::Command::new("docker")
        .args(["volume", "inspect", "--format", format, name])
        .output()
        .await;
    let Some(output) = inspected.ok().filter(|output| output.status.success()) else {
        return Ok(Path::new("/var/lib/docker/volumes").join(name).join("_data"));
    };
    let output = String::from_utf8_lossy(&output.stdout);
    let path = output.trim_end().strip_prefix("local 0 ").map(PathBuf::from);
    path.ok_or_else(|| {
        Failure::general(format!("Docker volume `{name}` does not store its data on this machine")).into()
    })
}
