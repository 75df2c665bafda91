//! `rswarm volume create --label tier=db data` and
//! `rswarm volume create --opt type=nfs --opt device=:/export --opt o=addr=192.0.2.1 shared`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_formats::short;
use std::io::Write as _;

/// Create a volume on this node
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Volume name (default: generated)
    #[arg(value_name = "VOLUME")]
    name: Option<String>,
    /// Volume name, as passed by older Docker scripts
    #[arg(long = "name", value_name = "VOLUME", hide = true, conflicts_with = "name")]
    named: Option<String>,
    /// Set a label (repeatable)
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = short::parse_label)]
    labels: Vec<(String, String)>,
    /// Mount option for storage other than a local directory: `type`, `device` or `o`, as for `mount` (repeatable)
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = short::parse_label)]
    options: Vec<(String, String)>,
    /// Volume driver (only `local` is supported)
    #[arg(short, long, default_value = "local", value_parser = ["local"])]
    driver: String,
}

impl Create {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::CreateVolumeRequest {
            name: self.name.or(self.named).unwrap_or_default(),
            labels: self.labels.into_iter().collect(),
            options: self.options.into_iter().collect(),
        };
        let created = cx.client().await?.local.create_volume(request).await.into_message();
        writeln!(cx.out, "{}", created.context("cannot create the volume")?.name)?;
        Ok(())
    }
}
