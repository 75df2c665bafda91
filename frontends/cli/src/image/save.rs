//! `rswarm image save web:1 | ssh other rswarm image load`

use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

/// Save images to a tar archive
#[derive(Debug, clap::Args)]
pub struct Save {
    /// Names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Write to a file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl Save {
    /// Runs the command. A failure leaves no partial archive.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.output.is_none() && std::io::stdout().is_terminal() {
            let failure = Failure::usage_error("cannot write the archive: standard output is a terminal");
            return Err(failure
                .with_help("specify a file with --output, or redirect standard output")
                .into());
        }
        let request = pb::SaveImagesRequest { names: self.images };
        let stream = cx.client().await?.local.save_images(request).await;
        let mut stream = stream.into_message().context("cannot save the images")?;
        let Some(path) = &self.output else { return copy(&mut stream, cx.out.raw_writer()).await };
        // Write to a temporary file and rename it, so that an existing archive survives until the new one is complete.
        let part = temp_path(path);
        let error_context = || format!("cannot write {}", path.display());
        let file = std::fs::File::create(&part).with_context(error_context)?;
        let mut out = std::io::BufWriter::new(file);
        let written = copy(&mut stream, &mut out).await;
        let written = written.and_then(|()| std::fs::rename(&part, path).with_context(error_context));
        if written.is_err() {
            // Remove the partial archive.
            let _ = std::fs::remove_file(&part);
        }
        written
    }
}

fn temp_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{}", std::process::id()))
}

async fn copy(stream: &mut tonic::Streaming<pb::ImageChunk>, out: &mut impl Write) -> Result<()> {
    while let Some(chunk) = stream.message().await.into_message().context("cannot save the images")? {
        out.write_all(&chunk.data).context("cannot write the archive")?;
    }
    out.flush().context("cannot write the archive")
}
