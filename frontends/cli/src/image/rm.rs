//! `rswarm image rm nginx:1.26`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Remove images from this node
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Remove images even if they have other tags
    #[arg(short, long)]
    force: bool,
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.images, async |cx, reference| {
            let request = pb::RemoveImageRequest { reference: reference.to_owned(), force: self.force };
            let removed = client.local.remove_image(request).await.into_message();
            let removed = removed.with_context(|| format!("cannot remove `{reference}`"))?;
            for name in removed.untagged {
                writeln!(cx.out, "Untagged: {name}")?;
            }
            for id in removed.deleted {
                writeln!(cx.out, "Deleted: {id}")?;
            }
            Ok(())
        })
        .await
    }
}
