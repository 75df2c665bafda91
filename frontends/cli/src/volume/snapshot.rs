//! `rswarm volume snapshot data monday`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Take a snapshot of a volume on this node
#[derive(Debug, clap::Args)]
pub struct Snapshot {
    /// Name of the volume
    #[arg(value_name = "VOLUME")]
    volume: String,
    /// Name of the snapshot
    #[arg(value_name = "SNAPSHOT")]
    snapshot: String,
}

impl Snapshot {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { volume, snapshot } = self;
        let request = pb::SnapshotVolumeRequest { name: volume.clone(), snapshot: snapshot.clone() };
        let response = cx.client().await?.local.snapshot_volume(request).await.into_message();
        response.with_context(|| format!("cannot snapshot `{volume}`"))?;
        writeln!(cx.out, "{snapshot}")?;
        Ok(())
    }
}
