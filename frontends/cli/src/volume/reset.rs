//! `rswarm volume reset data`

use crate::{Context, pb};
use anyhow::{Context as _, Result};
use pb::change_volume_request::{Action, Plain};
use std::io::Write as _;

/// Restart tasks with empty volumes, keeping the current copies as stale
#[derive(Debug, clap::Args)]
pub struct Reset {
    /// Volume names
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

impl Reset {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.volumes, async |cx, name| {
            let changed = super::cluster::switch_copy(cx, &mut client, name, Action::Reset(Plain {})).await;
            changed.with_context(|| format!("cannot reset `{name}`"))?;
            Ok(writeln!(cx.out, "{name}")?)
        })
        .await
    }
}
