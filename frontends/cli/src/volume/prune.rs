//! `rswarm volume prune --force`

use crate::output::{Filter, filter};
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::Upload;
use rswarm_control::model::is_generated_volume_name;
use std::io::Write as _;

/// Remove unused volumes from this node
#[derive(Debug, clap::Args)]
pub struct Prune {
    /// Remove all unused volumes, not just anonymous ones
    #[arg(short, long)]
    all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Filter by label=NAME[=VALUE] (repeatable)
    #[arg(long = "filter", value_name = "KEY=VALUE")]
    filters: Vec<Filter>,
}

impl Prune {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.filters, &["label"])?;
        let volumes = super::volumes(cx, Vec::new()).await?;
        let response = super::cluster::list_if_tracked(cx).await;
        let response =
            response.context("cannot determine which volumes are needed by services")?.unwrap_or_default();
        let is_needed = |name: &str| {
            let mut listed = response.volumes.iter().filter(|listed| listed.name == name);
            listed.any(|listed| listed.is_reserved || !listed.services.is_empty())
        };
        // The names in the selected namespace have no prefix.
        let is_in_other_namespace = |name: &str| name.contains('/');
        let unwanted = |volume: &&pb::Volume| {
            volume.users.is_empty()
                && !is_in_other_namespace(&volume.name)
                && !is_needed(&volume.name)
                && !Upload::is_volume(&volume.name)
                && (self.all || is_generated_volume_name(&volume.name))
                && filter::labels(&self.filters, "label", &volume.labels)
        };
        let unwanted: Vec<&pb::Volume> = volumes.iter().filter(unwanted).collect();
        if unwanted.is_empty() {
            writeln!(cx.out, "No unused volumes to remove")?;
            return Ok(());
        }
        let names: Vec<&str> = unwanted.iter().map(|volume| volume.name.as_str()).collect();
        if !self.force
            && !cx.confirm_removal(&format!("these volumes and all their data: {}", names.join(", ")))?
        {
            return Ok(());
        }
        let mut client = cx.client().await?;
        writeln!(cx.out, "Deleted Volumes:")?;
        for volume in unwanted {
            // The daemon rejects the removal if a container has started using the volume in the meantime.
            let request = pb::RemoveVolumeRequest { name: volume.name.clone(), force: true };
            let removed = client.local.remove_volume(request).await.into_message();
            removed.with_context(|| format!("cannot remove `{}`", volume.name))?;
            writeln!(cx.out, "{}", volume.name)?;
        }
        Ok(())
    }
}
