//! `rswarm volume restore data monday`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Restore an unused volume on this node from a snapshot
#[derive(Debug, clap::Args)]
pub struct Restore {
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// Name of the snapshot
    #[arg(value_name = "SNAPSHOT")]
    snapshot: String,
}

impl Restore {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { volume, snapshot } = self;
        let request = pb::SnapshotVolumeRequest { name: volume.clone(), snapshot: snapshot.clone() };
        let done = cx.client().await?.local.restore_volume(request).await.into_message();
        done.with_context(|| format!("cannot restore `{volume}`"))?;
        writeln!(cx.out, "{snapshot}")?;
        Ok(())
    }
}
