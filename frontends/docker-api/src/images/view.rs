//! Images in Docker's JSON.

use rswarm_formats::short::parse_time_ms;
use rswarm_proto::v1 as pb;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// An image with its configuration.
pub(crate) struct Image {
    details: pb::ImageDetails,
    config: Json,
}

impl From<pb::ImageDetails> for Image {
    fn from(details: pb::ImageDetails) -> Self {
        // A corrupt configuration is treated as empty.
        let config = serde_json::from_slice(&details.config).unwrap_or_default();
        Self { details, config }
    }
}

impl Image {
    fn image(&self) -> pb::Image {
        self.details.image.clone().unwrap_or_default()
    }

    pub(crate) fn id(&self) -> String {
        self.image().id
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.details.image.as_ref().map_or(0, |image| image.size_bytes)
    }

    pub(super) fn created_ms(&self) -> u64 {
        self.details.image.as_ref().map_or(0, |image| image.created_at_ms)
    }

    pub(super) fn references(&self) -> &[String] {
        self.details.image.as_ref().map_or(&[], |image| image.references.as_slice())
    }

    pub(super) fn labels(&self) -> BTreeMap<String, String> {
        serde_json::from_value(self.config["config"]["Labels"].clone()).unwrap_or_default()
    }

    pub(crate) fn list_json(&self) -> Json {
        json!({
            "Id": self.id(),
            "ParentId": "",
            "RepoTags": self.references(),
            "RepoDigests": self.details.repo_digests,
            "Created": self.created_ms() / 1000,
            "Size": self.size_bytes(),
            "SharedSize": -1,
            "Labels": self.labels(),
            "Containers": -1,
        })
    }

    pub(super) fn inspect_json(&self) -> Json {
        let text = |key: &str| self.config[key].as_str().unwrap_or_default();
        let layers: Vec<&str> = self.details.layers.iter().map(|layer| layer.diff_id.as_str()).collect();
        json!({
            "Id": self.id(),
            "RepoTags": self.references(),
            "RepoDigests": self.details.repo_digests,
            "Comment": text("comment"),
            "Created": self.config["created"],
            "Author": text("author"),
            "Config": self.config["config"],
            "Architecture": text("architecture"),
            "Variant": text("variant"),
            "Os": text("os"),
            "Size": self.size_bytes(),
            "RootFS": { "Type": "layers", "Layers": layers },
        })
    }

    /// The image's build history, newest first.
    pub(super) fn history(&self) -> Json {
        let mut sizes = self.details.layers.iter().map(|layer| layer.size_bytes);
        let steps = self.config["history"].as_array().into_iter().flatten();
        let mut rendered: Vec<Json> = steps
            .map(|step| {
                let is_empty = step["empty_layer"] == true;
                let created = step["created"].as_str().and_then(|text| parse_time_ms(text, 0).ok());
                json!({
                    "Id": "<missing>",
                    "Created": created.unwrap_or_default() / 1000,
                    "CreatedBy": step["created_by"].as_str().unwrap_or_default(),
                    "Tags": null,
                    "Size": if is_empty { 0 } else { sizes.next().unwrap_or_default() },
                    "Comment": step["comment"].as_str().unwrap_or_default(),
                })
            })
            .collect();
        rendered.reverse();
        // Only the final step's image has an ID and tags.
        if let Some(last) = rendered.first_mut() {
            last["Id"] = json!(self.id());
            last["Tags"] = json!(self.references());
        }
        Json::Array(rendered)
    }
}

/// Adapts an image to the client's API version: older clients read the size from `VirtualSize`.
pub(crate) fn adapt_to_api_version(mut rendered: Json, version: (u32, u32)) -> Json {
    if version < (1, 44) {
        rendered["VirtualSize"] = rendered["Size"].clone();
    }
    rendered
}

/// The total size of these images' layers, counting shared layers once.
pub(crate) fn layers_bytes<'a>(images: impl IntoIterator<Item = &'a Image>) -> u64 {
    let layers = images.into_iter().flat_map(|image| &image.details.layers);
    let sizes: BTreeMap<&str, u64> = layers.map(|layer| (layer.diff_id.as_str(), layer.size_bytes)).collect();
    sizes.values().sum()
}

/// The repository and the tag of a reference; the tag is empty if there is none.
pub(super) fn repository_and_tag(reference: &str) -> (&str, &str) {
    let name = reference.split_once('@').map_or(reference, |(name, _)| name);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ => (name, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_without_files_have_no_layer() {
        let config = json!({
            "created": "2026-11-20T23:07:07Z",
            "config": { "Labels": { "a": "b" } },
            "history": [
                { "created": "2026-11-20T23:07:07Z", "created_by": "ADD box" },
                { "created_by": "CMD sh", "empty_layer": true },
                { "created_by": "COPY x" },
            ],
        });
        let layer = |size_bytes| pb::ImageLayer { size_bytes, ..Default::default() };
        let image = Image::from(pb::ImageDetails {
            image: Some(pb::Image {
                id: "sha256:ab".into(),
                references: vec!["box:1".into()],
                ..Default::default()
            }),
            config: config.to_string().into(),
            layers: vec![layer(7), layer(9)],
            ..Default::default()
        });
        let steps = image.history();
        let sizes = [0, 1, 2].map(|step| steps[step]["Size"].as_u64());
        assert_eq!(sizes, [Some(9), Some(0), Some(7)]);
        assert_eq!((&steps[0]["Id"], &steps[2]["Created"]), (&json!("sha256:ab"), &json!(1_795_216_027)));
        assert_eq!(image.list_json()["Labels"], json!({ "a": "b" }));
    }

    #[test]
    fn older_clients_find_the_size_in_their_field() {
        let image = json!({ "Size": 7 });
        assert_eq!(adapt_to_api_version(image.clone(), (1, 43)), json!({ "Size": 7, "VirtualSize": 7 }));
        assert_eq!(adapt_to_api_version(image.clone(), (1, 44)), image);
    }

    #[test]
    fn a_registry_port_is_not_parsed_as_a_tag() {
        assert_eq!(repository_and_tag("127.0.0.1:5000/box"), ("127.0.0.1:5000/box", ""));
        assert_eq!(repository_and_tag("box:1@sha256:ab"), ("box", "1"));
    }
}
