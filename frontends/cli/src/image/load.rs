//! `rswarm image load < image.tar`

use crate::{Context, Failure, failure_from_status, pb};
use anyhow::{Context as _, Result};
use std::io::IsTerminal;
use std::io::Write as _;
use std::path::PathBuf;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_stream::wrappers::ReceiverStream;

/// Load images from a tar archive
#[derive(Debug, clap::Args)]
pub struct Load {
    /// Read from a file instead of standard input
    #[arg(short, long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Only display image names
    #[arg(short, long)]
    quiet: bool,
}

const CHUNK_BYTES: usize = 256 << 10;

impl Load {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let input: Box<dyn AsyncRead + Send + Unpin> = match &self.input {
            Some(path) if path.as_os_str() != "-" => {
                let file = tokio::fs::File::open(path).await;
                Box::new(file.with_context(|| format!("cannot read {}", path.display()))?)
            }
            _ if std::io::stdin().is_terminal() => {
                let failure = Failure::usage_error("cannot read an archive: standard input is a terminal");
                return Err(failure
                    .with_help("specify a file with --input, or pipe an archive to standard input")
                    .into());
            }
            _ => Box::new(tokio::io::stdin()),
        };
        let mut client = cx.client().await?;
        let (sender, chunks) = tokio::sync::mpsc::channel(4);
        let feeder = tokio::spawn(send_archive(input, sender));
        let loaded = client.local.load_image(ReceiverStream::new(chunks)).await;
        // A read error takes precedence, because the daemon only saw a truncated archive.
        match loaded {
            Ok(loaded) => {
                feeder.await.context("cannot read the archive")?.context("cannot read the archive")?;
                for reference in loaded.into_inner().references {
                    writeln!(cx.out, "{}{reference}", if self.quiet { "" } else { "Loaded image: " })?;
                }
                Ok(())
            }
            Err(status) => {
                if let Ok(Err(error)) = feeder.await {
                    return Err(error).context("cannot read the archive");
                }
                Err(failure_from_status(&status)).context("cannot load the archive")
            }
        }
    }
}

/// Sends the archive in chunks until the daemon stops accepting them.
async fn send_archive(
    mut input: Box<dyn AsyncRead + Send + Unpin>,
    chunks: tokio::sync::mpsc::Sender<pb::LoadImageChunk>,
) -> std::io::Result<()> {
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        while chunk.len() < CHUNK_BYTES && input.read_buf(&mut chunk).await? > 0 {}
        let last = chunk.len() < CHUNK_BYTES;
        if chunks.send(pb::LoadImageChunk { data: chunk.into() }).await.is_err() || last {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_archive_is_sent_whole_and_in_order() {
        let archive: Vec<u8> = (0..CHUNK_BYTES * 2 + 17).map(|n| (n % 251) as u8).collect();
        let (sender, mut chunks) = tokio::sync::mpsc::channel(1);
        let feeder = tokio::spawn(send_archive(Box::new(std::io::Cursor::new(archive.clone())), sender));
        let mut received = Vec::new();
        while let Some(chunk) = chunks.recv().await {
            assert!(chunk.data.len() <= CHUNK_BYTES);
            received.extend(chunk.data);
        }
        feeder.await.expect("it ends").expect("it reads");
        assert_eq!(received, archive);
    }
}
