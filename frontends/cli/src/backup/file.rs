//! `rswarm backup -o cluster.backup`

use crate::output::units;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_proto::backup::key::BackupKey;
use std::fs::{self, File};
use std::io::{IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Maximum number of bytes read from a passphrase or recovery key file.
const SECRET_FILE_BYTES_MAX: u64 = 64 << 10;

/// Writes a backup. A failed one leaves no partial file and preserves any existing file of the same name.
pub(super) async fn back_up(cx: &mut Context, output: &Path, passphrase_file: Option<&Path>) -> Result<()> {
    let to_stdout = output.as_os_str() == "-";
    if to_stdout && std::io::stdout().is_terminal() {
        let failure = Failure::usage_error("cannot write the backup: standard output is a terminal");
        return Err(failure.with_help("specify a file with --output, or redirect standard output").into());
    }
    let (key, passphrase) = match passphrase_file {
        Some(path) => {
            let (key, kdf) = BackupKey::from_new_passphrase(read_secret_file(path)?.as_bytes())
                .with_context(|| format!("cannot use {}", path.display()))?;
            (key, Some(kdf))
        }
        None => (BackupKey::generate(), None),
    };
    let printed = passphrase.is_none().then(|| key.to_string());
    let request = pb::BackupRequest { key: key.as_bytes().to_vec().into(), passphrase };
    let mut stream =
        cx.client().await?.local.backup(request).await.into_message().context("cannot back up")?;

    let (summary, bytes) = if to_stdout {
        let mut out = std::mem::replace(cx.out.raw_writer(), Box::new(std::io::sink()));
        let copied = copy(&mut stream, &mut out, cx).await;
        *cx.out.raw_writer() = out;
        copied?
    } else {
        write(&mut stream, output, cx).await?
    };
    let destination = if to_stdout { "standard output".into() } else { output.display().to_string() };
    let text = render(&summary, bytes, &destination, printed.as_deref());
    let writer = if to_stdout { &mut cx.err } else { &mut cx.out };
    Ok(writer.write_all(text.as_bytes())?)
}

fn render(summary: &pb::BackupDone, bytes: u64, destination: &str, key: Option<&str>) -> String {
    let pb::BackupDone { cluster_name, index, services, nodes } = summary;
    let mut text = format!(
        "Backed up cluster {cluster_name} ({services} services, {nodes} nodes, as of index {index}) to {destination}, \
         {}.\n",
        units::size(bytes)
    );
    if let Some(key) = key {
        text += &format!(
            "\nYou need this recovery key to restore. It is not stored, so save it separately from the \
             backup:\n\n    {key}\n"
        );
    }
    text
}

/// The contents of a file, without the final line break.
pub fn read_secret_file(path: &Path) -> Result<String> {
    let read = || {
        let mut text = String::new();
        File::open(path)?.take(SECRET_FILE_BYTES_MAX).read_to_string(&mut text)?;
        Ok::<_, std::io::Error>(text)
    };
    let text = read().with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Writes to a temporary file, and renames it once it is fully on disk.
async fn write(
    stream: &mut tonic::Streaming<pb::BackupChunk>,
    path: &Path,
    cx: &mut Context,
) -> Result<(pb::BackupDone, u64)> {
    let error_context = || format!("cannot write {}", path.display());
    let name = path
        .file_name()
        .context("--output must be a file path")
        .with_context(error_context)?
        .to_string_lossy();
    let part = path.with_file_name(format!(".{name}.{}", std::process::id()));
    let file =
        File::options().write(true).create_new(true).mode(0o600).open(&part).with_context(error_context)?;
    let mut out = std::io::BufWriter::new(file);
    let written = copy(stream, &mut out, cx).await;
    let written = written.and_then(|summary| {
        let persist = || {
            out.into_inner().map_err(std::io::IntoInnerError::into_error)?.sync_all()?;
            fs::rename(&part, path)?;
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
            File::open(dir)?.sync_all()
        };
        persist().with_context(error_context)?;
        Ok(summary)
    });
    if written.is_err() {
        // Remove the partial backup file.
        let _ = fs::remove_file(&part);
    }
    written
}

async fn copy(
    stream: &mut tonic::Streaming<pb::BackupChunk>,
    out: &mut dyn Write,
    cx: &mut Context,
) -> Result<(pb::BackupDone, u64)> {
    let mut progress = cx.new_progress();
    let mut bytes = 0u64;
    let summary = loop {
        let chunk = stream.message().await.into_message().context("cannot back up")?;
        let chunk = chunk.context("the daemon closed the connection before the backup was complete")?;
        out.write_all(&chunk.data).context("cannot write the backup")?;
        bytes += chunk.data.len() as u64;
        if let Some(summary) = chunk.done {
            break summary;
        }
        if cx.is_terminal {
            progress.redraw(&mut cx.err, vec![format!("{} written", units::size(bytes))])?;
        }
    };
    out.flush().context("cannot write the backup")?;
    progress.clear(&mut cx.err)?;
    Ok((summary, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_recovery_key_is_printed_and_a_passphrase_is_not() {
        let done = pb::BackupDone { cluster_name: "default".into(), index: 42, services: 3, nodes: 5 };
        expect![[r#"
            Backed up cluster default (3 services, 5 nodes, as of index 42) to cluster.backup, 12.3kB.

            You need this recovery key to restore. It is not stored, so save it separately from the backup:

                RSWKEY-1-x
        "#]]
        .assert_eq(&render(&done, 12_300, "cluster.backup", Some("RSWKEY-1-x")));
        assert_eq!(render(&done, 12_300, "standard output", None).lines().count(), 1);
    }
}
