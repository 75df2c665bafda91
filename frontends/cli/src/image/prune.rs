//! `rswarm image prune --all`

use crate::output::{Filter, filter, units};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Remove unused images from this node
#[derive(Debug, clap::Args)]
pub struct Prune {
    /// Remove all images not used by a container or service, not just dangling ones
    #[arg(short, long)]
    all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Filter by until=24h or label=NAME[=VALUE] (repeatable)
    #[arg(long = "filter", value_name = "KEY=VALUE")]
    filters: Vec<Filter>,
}

impl Prune {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.filters, &["until", "label"])?;
        let now = units::now_ms();
        let limits = filter::values(&self.filters, "until").map(|text| units::parse_time_ms(text, now));
        let limits: Vec<u64> = limits.collect::<Result<_, _>>().map_err(Failure::usage_error)?;
        // The daemon treats 0 as no limit.
        let before_ms = limits.into_iter().min().map_or(0, |limit| limit.max(1));
        let labels = filter::values(&self.filters, "label").map(str::to_owned).collect();
        let unused = if self.all {
            "all images not used by a container or service."
        } else {
            "all dangling images not used by a container."
        };
        if !self.force && !cx.confirm_removal(unused)? {
            return Ok(());
        }
        let request = pb::PruneImagesRequest { all: self.all, before_ms, labels, ..Default::default() };
        let pruned = cx
            .client()
            .await?
            .local
            .prune_images(request)
            .await
            .into_message()
            .context("cannot prune images")?;
        if !pruned.deleted.is_empty() {
            writeln!(cx.out, "Deleted Images:")?;
            for name in &pruned.untagged {
                writeln!(cx.out, "untagged: {name}")?;
            }
            for id in &pruned.deleted {
                writeln!(cx.out, "deleted: {id}")?;
            }
            writeln!(cx.out)?;
        }
        for image in &pruned.kept {
            writeln!(cx.err, "Kept {image}")?;
        }
        if pruned.deferred {
            cx.print_warnings(&[
                "an image is being pulled or loaded; space will be reclaimed when that finishes".into(),
            ])?;
        }
        writeln!(cx.out, "Total reclaimed space: {}", units::size(pruned.reclaimed_bytes))?;
        Ok(())
    }
}
