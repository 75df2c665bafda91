//! `rswarm volume rm data`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::change_volume_request::{Action, Plain};
use std::io::Write as _;

/// Remove volumes with their files and snapshots from this node
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Volume names
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
    /// Do not fail if a volume does not exist
    #[arg(short, long)]
    force: bool,
    /// Delete only the stale copies, on all nodes
    #[arg(long, conflicts_with = "force")]
    stale_copies: bool,
    /// Delete only this snapshot
    #[arg(long, value_name = "SNAPSHOT", conflicts_with_all = ["force", "stale_copies"])]
    snapshot: Option<String>,
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.volumes, async |cx, name| {
            let request = pb::RemoveVolumeRequest { name: name.to_owned(), force: self.force };
            let removed = match self.snapshot.clone() {
                Some(snapshot) => {
                    let request = pb::SnapshotVolumeRequest { name: name.to_owned(), snapshot };
                    client.local.remove_snapshot(request).await.into_message().map(drop).map_err(Into::into)
                }
                None if self.stale_copies => {
                    super::cluster::change_volume(&mut client, name, Action::RemoveStale(Plain {}))
                        .await
                        .map(drop)
                }
                None => {
                    client.local.remove_volume(request).await.into_message().map(drop).map_err(Into::into)
                }
            };
            removed.with_context(|| format!("cannot remove `{name}`"))?;
            Ok(writeln!(cx.out, "{name}")?)
        })
        .await
    }
}
