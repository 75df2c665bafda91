//! `rswarm volume dismiss data`

use crate::{Context, pb};
use anyhow::{Context as _, Result};
use pb::change_volume_request::{Action, Plain};
use std::io::Write as _;

/// Dismiss the volume problems that `status` reports, keeping any stale copies
#[derive(Debug, clap::Args)]
pub struct Dismiss {
    /// Volume names
    #[arg(required = true, value_name = "VOLUME")]
    volumes: Vec<String>,
}

impl Dismiss {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.volumes, async |cx, name| {
            let changed = super::cluster::change_volume(&mut client, name, Action::Dismiss(Plain {})).await;
            changed.with_context(|| format!("cannot dismiss `{name}`"))?;
            Ok(writeln!(cx.out, "{name}")?)
        })
        .await
    }
}
