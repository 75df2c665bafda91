//! Disk usage of this machine's images, containers, volumes and build cache.

use crate::{Api, Call, Failure, Reply, build, containers, images, pb};
use rswarm_formats::short::format_rfc3339;
use serde_json::{Value as Json, json};

/// The first API version that returns a summary per object type.
const SUMMARY_API_VERSION: (u32, u32) = (1, 52);

/// The disk usage of one object type.
#[derive(Default)]
struct DiskUsage {
    items: Vec<Json>,
    active: usize,
    total_bytes: u64,
    reclaimable_bytes: u64,
}

impl DiskUsage {
    fn summary(self, verbose: bool) -> Json {
        let mut rendered = json!({
            "TotalCount": self.items.len(),
            "ActiveCount": self.active,
            "TotalSize": self.total_bytes,
            "Reclaimable": self.reclaimable_bytes,
        });
        if verbose {
            rendered["Items"] = Json::Array(self.items);
        }
        rendered
    }
}

pub(crate) async fn df(api: &Api, call: &Call) -> Result<Reply, Failure> {
    let mut client = api.client();
    let containers = containers::list_all(&mut client).await?;
    let images = images::list_all(&mut client).await?;
    let volumes = client
        .local
        .list_volumes(pb::ListVolumesRequest { names: Vec::new(), sizes: true })
        .await?
        .into_inner()
        .volumes;
    let images = image_usage(&images, &containers);
    let containers = container_usage(containers);
    let volumes = volume_usage(&volumes);
    let cache = cache_usage(&build::cache::list(&client).await?);
    if call.version < SUMMARY_API_VERSION {
        let rendered = |image| images::adapt_to_api_version(image, call.version);
        return Ok(Reply::json(&json!({
            "LayersSize": images.total_bytes,
            "Images": images.items.into_iter().map(rendered).collect::<Vec<_>>(),
            "Containers": containers.items,
            "Volumes": volumes.items,
            "BuildCache": cache.items,
        })));
    }
    let verbose = call.query_flag("verbose");
    Ok(Reply::json(&json!({
        "ImageUsage": images.summary(verbose),
        "ContainerUsage": containers.summary(verbose),
        "VolumeUsage": volumes.summary(verbose),
        "BuildCacheUsage": cache.summary(verbose),
    })))
}

/// Computes the disk usage of images. Shared layers count once, so the total can be less than the sum of the image
/// sizes.
fn image_usage(images: &[images::Image], containers: &[Json]) -> DiskUsage {
    let mut used = DiskUsage { total_bytes: images::layers_bytes(images), ..DiskUsage::default() };
    let mut needed = Vec::new();
    for image in images {
        let id = image.id();
        let count = containers.iter().filter(|container| container["ImageID"] == id).count();
        let mut rendered = image.list_json();
        rendered["Containers"] = json!(count);
        // Compute `SharedSize`: before API 1.52, the CLI subtracts the unshared size of each used image from the total.
        let other_images_bytes =
            images::layers_bytes(images.iter().filter(|other| !std::ptr::eq(*other, image)));
        rendered["SharedSize"] =
            json!(image.size_bytes().saturating_sub(used.total_bytes - other_images_bytes));
        if count > 0 {
            used.active += 1;
            needed.push(image);
        }
        used.items.push(rendered);
    }
    used.reclaimable_bytes = used.total_bytes.saturating_sub(images::layers_bytes(needed));
    used
}

/// Computes the disk usage of containers. None of it is reclaimable, because exited containers are retained while their
/// tasks are in the task history.
fn container_usage(containers: Vec<Json>) -> DiskUsage {
    let active = containers.iter().filter(|container| container["State"] == "running").count();
    let total_bytes = containers.iter().filter_map(|container| container["SizeRw"].as_u64()).sum();
    DiskUsage { active, total_bytes, items: containers, ..DiskUsage::default() }
}

fn volume_usage(volumes: &[pb::Volume]) -> DiskUsage {
    let rendered = |volume: &pb::Volume| {
        json!({
            "Name": volume.name,
            "Driver": "local",
            "Mountpoint": volume.path,
            "CreatedAt": format_rfc3339(volume.created_at_ms.saturating_mul(1_000_000)),
            "Labels": volume.labels,
            "Options": volume.options,
            "Scope": "local",
            "UsageData": { "RefCount": volume.users.len(), "Size": volume.size_bytes.map_or(json!(-1), Json::from) },
        })
    };
    let active = volumes.iter().filter(|volume| !volume.users.is_empty()).count();
    let total_bytes = volumes.iter().filter_map(|volume| volume.size_bytes).sum();
    let reclaimable_bytes =
        volumes.iter().filter(|it| it.users.is_empty()).filter_map(|it| it.size_bytes).sum();
    DiskUsage { active, items: volumes.iter().map(rendered).collect(), total_bytes, reclaimable_bytes }
}

fn cache_usage(records: &[pb::BuildCacheRecord]) -> DiskUsage {
    DiskUsage {
        items: records.iter().map(build::cache::render).collect(),
        active: records.iter().filter(|record| record.in_use).count(),
        total_bytes: records.iter().map(|record| record.size_bytes).sum(),
        reclaimable_bytes: records
            .iter()
            .filter(|record| !record.in_use)
            .map(|record| record.size_bytes)
            .sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_images_without_containers_can_be_removed() {
        let layer =
            |id: &str, size_bytes| pb::ImageLayer { diff_id: id.into(), size_bytes, ..Default::default() };
        let image = |id: &str, layers: Vec<pb::ImageLayer>| {
            let size_bytes = layers.iter().map(|layer| layer.size_bytes).sum();
            images::Image::from(pb::ImageDetails {
                image: Some(pb::Image { id: id.into(), size_bytes, ..Default::default() }),
                layers,
                ..Default::default()
            })
        };
        let images =
            [image("a", vec![layer("x", 5), layer("y", 2)]), image("b", vec![layer("x", 5), layer("z", 3)])];
        let containers = [json!({ "ImageID": "a", "State": "running" })];
        let used = image_usage(&images, &containers);
        assert_eq!((used.total_bytes, used.reclaimable_bytes, used.active), (10, 3, 1));
        assert!(used.items.iter().all(|image| image["SharedSize"] == 5), "{:?}", used.items);
        assert_eq!(used.summary(false)["TotalCount"], 2);
        assert_eq!(container_usage(containers.into()).active, 1);
    }
}
