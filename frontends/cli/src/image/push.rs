//! `rswarm image push registry.lan:5000/web:1`

use super::pull::update_layer_progress;
use crate::view::image::repository_and_tag;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Upload an image from this node to a registry
#[derive(Debug, clap::Args)]
pub struct Push {
    /// Image name, including the registry
    #[arg(value_name = "NAME[:TAG]")]
    reference: String,
    /// Push all tags of the image
    #[arg(short, long)]
    all_tags: bool,
    /// Only display the image name
    #[arg(short, long)]
    quiet: bool,
}

impl Push {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let (repository, _) = repository_and_tag(&self.reference);
        let names = if self.all_tags {
            if self.reference != repository {
                return Err(Failure::usage_error("a tag cannot be used with --all-tags").into());
            }
            list_tags(cx, repository).await?
        } else {
            vec![self.reference.clone()]
        };
        if !self.quiet {
            writeln!(cx.out, "The push refers to repository [{repository}]")?;
        }
        for name in names {
            push(cx, &name, self.quiet).await.with_context(|| format!("cannot push `{name}`"))?;
        }
        Ok(())
    }
}

/// Lists all tags of a repository on this node.
async fn list_tags(cx: &Context, repository: &str) -> Result<Vec<String>> {
    let images = cx.client().await?.local.list_images(pb::ListImagesRequest {}).await.into_message()?.images;
    let names = images.into_iter().flat_map(|image| image.references);
    let names: Vec<String> = names.filter(|name| repository_and_tag(name).0 == repository).collect();
    if names.is_empty() {
        Err(Failure::general(format!("no image `{repository}` on this machine")).into())
    } else {
        Ok(names)
    }
}

/// Pushes an image and prints the result.
pub async fn push(cx: &mut Context, name: &str, quiet: bool) -> Result<()> {
    let pushed = upload(cx, name, quiet).await?;
    let (_, tag) = repository_and_tag(&pushed.reference);
    if quiet {
        writeln!(cx.out, "{}", pushed.reference)?
    } else {
        writeln!(cx.out, "{tag}: digest: {} size: {}", pushed.digest, pushed.total)?
    }
    Ok(())
}

/// Pushes an image, with progress on standard error. Returns the last message, which has the digest.
pub async fn upload(cx: &mut Context, name: &str, quiet: bool) -> Result<pb::ImageProgress> {
    let request = pb::PushImageRequest { reference: name.to_owned(), ..Default::default() };
    let mut stream = cx.client().await?.local.push_image(request).await.into_message()?;
    let mut progress = cx.new_progress();
    let mut layers = Vec::new();
    while let Some(message) = stream.message().await.into_message()? {
        if !message.digest.is_empty() {
            return Ok(message);
        }
        if !quiet {
            update_layer_progress(cx, &mut progress, &mut layers, message)?;
        }
    }
    Err(Failure::general("the push ended without a result").into())
}
