//! `rswarm image pull nginx:1.27`

use crate::output::progress::ProgressDisplay;
use crate::output::units;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_system::platform::Platform;
use std::io::Write as _;

/// Download an image from a registry to this node
#[derive(Debug, clap::Args)]
pub struct Pull {
    /// Name, with a tag or digest
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    reference: String,
    /// Platform to pull instead of this machine's, such as linux/arm64 or linux/arm/v7
    #[arg(long, value_name = "OS/ARCH[/VARIANT]")]
    platform: Option<Platform>,
    /// Only display the image name
    #[arg(short, long)]
    quiet: bool,
}

impl Pull {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::PullImageRequest {
            reference: self.reference.clone(),
            platform: self.platform.as_ref().map(ToString::to_string).unwrap_or_default(),
            ..Default::default()
        };
        let last = pull(cx, request, self.quiet).await?;
        if !self.quiet {
            writeln!(cx.out, "Digest: {}", last.digest)?;
        }
        let name = if last.reference.is_empty() { &self.reference } else { &last.reference };
        writeln!(cx.out, "{name}")?;
        Ok(())
    }
}

/// Pulls an image, and returns the message that has its digest.
pub async fn pull(
    cx: &mut Context,
    request: pb::PullImageRequest,
    is_quiet: bool,
) -> Result<pb::ImageProgress> {
    let reference = request.reference.clone();
    let error_context = || format!("cannot pull `{reference}`");
    let mut stream =
        cx.client().await?.local.pull_image(request).await.into_message().with_context(error_context)?;
    let mut progress = cx.new_progress();
    let mut layers: Vec<pb::ImageProgress> = Vec::new();
    let mut last = None;
    // Add no error context here, because registry errors already name the image.
    while let Some(message) = stream.message().await.into_message()? {
        if !message.digest.is_empty() {
            last = Some(message.clone());
        }
        if !is_quiet {
            update_layer_progress(cx, &mut progress, &mut layers, message)?;
        }
    }
    last.ok_or_else(|| Failure::general("the pull ended without a result")).with_context(error_context)
}

/// Updates one layer's progress, and redraws the progress of all layers.
pub fn update_layer_progress(
    cx: &mut Context,
    progress: &mut ProgressDisplay,
    layers: &mut Vec<pb::ImageProgress>,
    message: pb::ImageProgress,
) -> std::io::Result<()> {
    match layers.iter_mut().find(|layer| layer.id == message.id) {
        Some(layer) => *layer = message,
        None => layers.push(message),
    }
    // Byte counts change all the time, so they are shown on a terminal only.
    let lines = layers
        .iter()
        .map(|layer| format_layer_progress(layer, cx.is_terminal))
        .filter(|line| !line.is_empty());
    progress.redraw(&mut cx.err, lines.collect())
}

/// The length of a progress bar, in characters.
const BAR_WIDTH: usize = 30;

/// A bar such as `[=====>    ]`, filled in proportion to `done_bytes` of `total`.
fn progress_bar(done_bytes: u64, total: u64) -> String {
    let full = usize::try_from(done_bytes.min(total) * BAR_WIDTH as u64 / total.max(1)).unwrap_or(0);
    format!("[{}>{}]", "=".repeat(full), " ".repeat(BAR_WIDTH - full))
}

fn format_layer_progress(layer: &pb::ImageProgress, bytes: bool) -> String {
    let mut line =
        if layer.id.is_empty() { layer.status.clone() } else { format!("{}: {}", layer.id, layer.status) };
    if bytes && layer.total > 0 && layer.current < layer.total {
        let bar = progress_bar(layer.current, layer.total);
        line += &format!(" {bar} {}/{}", units::size(layer.current), units::size(layer.total));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_counts_are_shown_on_a_terminal_only() {
        let layer = pb::ImageProgress {
            id: "abc".into(),
            status: "Downloading".into(),
            current: 1_000_000,
            total: 5_000_000,
            ..Default::default()
        };
        assert_eq!(
            format_layer_progress(&layer, true),
            "abc: Downloading [======>                        ] 1MB/5MB"
        );
        assert_eq!(format_layer_progress(&layer, false), "abc: Downloading");
    }
}
