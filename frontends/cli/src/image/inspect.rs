//! `rswarm image inspect nginx:1.27`

use crate::output::inspect;
use crate::{Context, IntoMessage, pb, view};
use anyhow::Result;

/// Display detailed information on this node's images
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// `json`, or a template such as '{{.Config.Cmd}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::InspectImagesRequest { names: self.images };
        let details = cx.client().await?.local.inspect_images(request).await.into_message()?.images;
        let views: Vec<_> = details.iter().map(view::image::image_view).collect::<Result<_>>()?;
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}
