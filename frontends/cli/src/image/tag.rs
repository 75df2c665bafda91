//! `rswarm image tag web:1 registry.lan:5000/web:1`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};

/// Tag an image on this node
#[derive(Debug, clap::Args)]
pub struct Tag {
    /// Image name or ID
    #[arg(value_name = "SOURCE_IMAGE[:TAG]")]
    source: String,
    /// New name
    #[arg(value_name = "TARGET_IMAGE[:TAG]")]
    target: String,
}

impl Tag {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { source, target } = self;
        let request = pb::TagImageRequest { source: source.clone(), target };
        let tagged = cx.client().await?.local.tag_image(request).await.into_message();
        tagged.with_context(|| format!("cannot tag `{source}`"))?;
        Ok(())
    }
}
