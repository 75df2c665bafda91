//! `rswarm volume create --label tier=db data` and
//! `rswarm volume create --opt type=nfs --opt device=:/export --opt o=addr=192.0.2.1 shared`

use crate::{Answered, Context, pb};
use anyhow::{Context as _, Result};
use rswarm_formats::short;
use std::io::Write as _;

/// Create a volume on this node
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name of the volume; made up if left out
    #[arg(value_name = "VOLUME")]
    name: Option<String>,
    /// The name, as older scripts for Docker give it
    #[arg(long = "name", value_name = "VOLUME", hide = true, conflicts_with = "name")]
    named: Option<String>,
    /// A label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = short::label)]
    labels: Vec<(String, String)>,
    /// Storage of the volume, if not a directory of this node: `type`, `device` and `o`, as `mount` takes
    /// them; may be repeated
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = short::label)]
    options: Vec<(String, String)>,
    /// Volume driver; `local` is the only one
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
        let made = cx.client().await?.local.create_volume(request).await.answered();
        writeln!(cx.out, "{}", made.context("cannot make the volume")?.name)?;
        Ok(())
    }
}
