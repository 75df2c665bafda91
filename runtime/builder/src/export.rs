//! Turns the target stage into an image in the store. The image's timestamps are those of its cache records, so an
//! unchanged build has an unchanged digest.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use rswarm_containers::image::{ImageWriter, PackOptions, PackedLayer, Platform, Reference, Store};
use rswarm_dockerfile::{Config, Lines};
use rswarm_proto::v1 as pb;
use serde_json::{Value, json};

use crate::build::Build;
use crate::cache::{Key, Lease};
use crate::images::BaseImage;
use crate::progress::Progress;
use crate::rootfs::Rootfs;

/// An image to which layers are being added.
pub struct NewImage {
    pub writer: ImageWriter,
    pub author: Option<String>,
    layers: Vec<PackedLayer>,
    history: Vec<Value>,
}

pub fn export(build: &Build, rootfs: &Rootfs) -> Result<pb::BuildResult> {
    Progress::track(build.session, "export image".into(), Lines::default(), |progress| {
        progress.start("");
        let plan = &build.plan;
        let base = rootfs.base.as_ref().map(|name| &build.images[name]);
        let mut image = NewImage::new(&build.builder.images, base)?;
        image.author = plan.author.clone().or(image.author);
        let options = PackOptions {
            gzip: build.settings.request.gzip,
            modified_max: plan.source_date_epoch,
            ..Default::default()
        };
        let session = build.session;
        let done_bytes = AtomicU64::new(0);
        let report = |bytes| {
            progress.report_transfer(done_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes, 0);
            session.check_canceled().map_err(io::Error::other)
        };

        let epoch = plan
            .source_date_epoch
            .map(Timestamp::from_second)
            .transpose()
            .context("invalid SOURCE_DATE_EPOCH")?;
        let mut created: Timestamp =
            base.and_then(|base| base.document["created"].as_str()?.parse().ok()).unwrap_or_default();
        let time_of =
            |layer: &Lease| Timestamp::from_millisecond(layer.record().created_ms as i64).unwrap_or_default();
        created = rootfs.steps.iter().find_map(|(_, layer)| layer.as_deref().map(time_of)).unwrap_or(created);
        for (created_by, layer) in &rootfs.steps {
            created = layer.as_deref().map_or(created, |layer| time_of(layer).max(created));
            let layer = layer.as_deref().filter(|layer| !layer.record().is_empty);
            let packed =
                layer.map(|layer| pack(build, &image.writer, layer, &options, &report)).transpose()?;
            image.push(json!({"created_by": created_by}), epoch.unwrap_or(created), packed);
        }
        let platform = match &build.settings.platform {
            Some(platform) => platform.clone(),
            None => build.platform_of(plan.stages.last().context("the Dockerfile has no stage")?)?,
        };
        session.check_canceled()?;
        image.finish(&plan.config, &platform, epoch.unwrap_or(created), &build.settings.tags)
    })
}

fn pack(
    build: &Build,
    writer: &ImageWriter,
    layer: &Lease,
    options: &PackOptions,
    report: &(dyn Fn(u64) -> io::Result<()> + Sync),
) -> Result<PackedLayer> {
    let key = Key::of(&(&layer.id, options.gzip, options.modified_max));
    let _lock = build.session.wait(build.cache.lock_for(&key).write_owned())?;
    let record = layer.record();
    if let Some((_, packed)) =
        record.packed.filter(|(known, packed)| *known == key && writer.has_layer(packed))
    {
        return Ok(packed);
    }
    // Keep checking the free space while packing, because a sparse file expands to its full size.
    let cache = build.cache;
    let report = |bytes| cache.check_space(bytes).map_err(io::Error::other).and_then(|()| report(bytes));
    let packed = writer
        .add_layer(&layer.directory(), options, &report)
        .map_err(|error| anyhow::anyhow!("cannot export `{}`: {error}", record.description))?;
    layer.update(|record| record.packed = Some((key, packed.clone())));
    Ok(packed)
}

impl NewImage {
    pub fn new(store: &Store, base: Option<&BaseImage>) -> Result<Self> {
        let mut image =
            Self { writer: store.image_writer()?, author: None, layers: Vec::new(), history: Vec::new() };
        if let Some(base) = base {
            image.author = base.document["author"].as_str().map(str::to_owned);
            image.layers = image.writer.base_layers(&base.image)?;
            image.history = base.document["history"].as_array().cloned().unwrap_or_default();
            // Pad the history to one entry per layer, because tools match history entries to layers by position.
            let history_layers = image.history.iter().filter(|entry| entry["empty_layer"] != true).count();
            let created = base.document["created"].as_str().unwrap_or("1970-01-01T00:00:00Z");
            image.history.extend((history_layers..image.layers.len()).map(|_| json!({"created": created})));
        }
        Ok(image)
    }

    /// Adds a history entry, and its layer if it has one.
    pub fn push(&mut self, mut entry: Value, created: Timestamp, layer: Option<PackedLayer>) {
        entry["created"] = created.to_string().into();
        if layer.is_none() {
            entry["empty_layer"] = true.into();
        }
        self.history.push(entry);
        self.layers.extend(layer);
    }

    pub fn finish(
        self,
        config: &Config,
        platform: &Platform,
        created: Timestamp,
        tags: &[Reference],
    ) -> Result<pb::BuildResult> {
        let mut document = serde_json::to_value(platform)?;
        document["created"] = created.to_string().into();
        document["config"] = config.clone().into();
        document["history"] = self.history.into();
        if let Some(author) = self.author {
            document["author"] = author.into();
        }
        let image = self.writer.finish(document, &self.layers, tags)?;
        Ok(pb::BuildResult {
            digest: image.digest.to_string(),
            image_id: image.id.to_string(),
            tags: tags.iter().map(Reference::familiar_string).collect(),
            size_bytes: image.size,
            platform: platform.to_string(),
        })
    }
}
