//! Saves a container's files as an image. The configuration comes from the container's image, not its service, whose
//! environment may hold secrets.

use std::io;

use anyhow::{Context as _, Result, anyhow};
use jiff::Timestamp;
use rswarm_containers::image::PackOptions;
use rswarm_proto::v1 as pb;
use serde_json::json;

use crate::Builder;
use crate::export::NewImage;
use crate::files::mount_points;
use crate::images::BaseImage;
use crate::settings::parse_tag;

pub fn commit(
    builder: &Builder,
    container_id: &str,
    image_holder: &str,
    options: &pb::CommitOptions,
) -> Result<pb::BuildResult> {
    let store = &builder.images;
    let cache = &builder.cache;
    let tag = Some(&options.tag).filter(|tag| !tag.is_empty()).map(|tag| parse_tag(tag)).transpose()?;
    let layers = builder.executor.layers(container_id)?;
    let base = BaseImage::lease(
        store,
        store.leased_image(image_holder).context("the task's image has been removed")?,
    )?;
    let mut config = base.config();
    rswarm_dockerfile::apply_changes(&mut config, &options.changes).map_err(|error| anyhow!(error))?;

    let _active = cache.begin_build()?;
    let mut image = NewImage::new(store, Some(&base))?;
    let pack_options = PackOptions {
        omitted: mount_points::find(&layers.upper, &layers, cache.directory())?,
        ..Default::default()
    };
    let layer = image.writer.add_layer(&layers.upper, &pack_options, &|bytes| {
        cache.check_space(bytes).map_err(io::Error::other)
    })?;
    // A container's directory is renamed before its files are deleted, so if it still exists, the copy is complete.
    anyhow::ensure!(layers.upper.exists(), "the task was removed while its files were copied");

    let now = Timestamp::from_millisecond(rswarm_system::wall_clock::now_ms() as i64)?;
    image.author = Some(options.author.clone()).filter(|author| !author.is_empty());
    image.push(
        json!({"created_by": "rswarm commit", "author": options.author, "comment": options.message}),
        now,
        Some(layer),
    );
    image.finish(&config, &base.platform, now, tag.as_slice())
}
