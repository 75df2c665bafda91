//! Formats images for CLI output.

use crate::output::{Struct, Value};
use anyhow::{Context as _, Result};
use rswarm_proto::v1 as pb;
use serde_json::Value as Json;

/// An image, as `image inspect` shows it.
pub fn image_view(details: &pb::ImageDetails) -> Result<Value> {
    let config: Json =
        serde_json::from_slice(&details.config).context("the image configuration is corrupt")?;
    let text = |name: &str| config.get(name).and_then(Json::as_str).unwrap_or_default().to_owned();
    let image = details.image.clone().unwrap_or_default();
    let layers: Vec<String> = details.layers.iter().map(|layer| layer.diff_id.clone()).collect();
    let root = Struct::new("RootFS").with("Type", "layers").with("Layers", layers);
    Ok(Struct::new("Image")
        .with("Id", &image.id)
        .with("RepoTags", image.references)
        .with("RepoDigests", details.repo_digests.clone())
        .with("Digest", &image.digest)
        .with("Comment", text("comment"))
        .with("Created", text("created"))
        .with("Author", text("author"))
        .with("Config", process_config_view(config.get("config").unwrap_or(&Json::Null)))
        .with("Architecture", text("architecture"))
        .with_nonempty("Variant", text("variant"))
        .with("Os", text("os"))
        .with("Size", Value::Int(i64::try_from(image.size_bytes).unwrap_or(i64::MAX)))
        .with("RootFS", root)
        .into())
}

/// The image's process configuration. Standard fields are present even when empty, so that templates can use them.
fn process_config_view(config: &Json) -> Struct {
    const STANDARD_FIELDS: [&str; 9] =
        ["User", "ExposedPorts", "Env", "Entrypoint", "Cmd", "Volumes", "WorkingDir", "StopSignal", "Labels"];
    let field = |name: &str| config.get(name).map_or(Value::Nil, from_json);
    let mut rendered = STANDARD_FIELDS
        .iter()
        .fold(Struct::new("Config"), |rendered, name| rendered.with(*name, field(name)));
    for (name, value) in config.as_object().into_iter().flatten() {
        if !STANDARD_FIELDS.contains(&name.as_str()) {
            rendered = rendered.with(name.clone(), from_json(value));
        }
    }
    rendered
}

fn from_json(json: &Json) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(yes) => Value::Bool(*yes),
        Json::Number(number) => {
            number.as_i64().map_or_else(|| Value::Float(number.as_f64().unwrap_or(0.0)), Value::Int)
        }
        Json::String(text) => Value::Str(text.clone()),
        Json::Array(values) => Value::List(values.iter().map(from_json).collect()),
        Json::Object(values) => {
            Value::Map(values.iter().map(|(key, value)| (key.clone(), from_json(value))).collect())
        }
    }
}

/// The repository and the tag of a reference; the tag is `<none>` if there is none.
pub fn repository_and_tag(reference: &str) -> (&str, &str) {
    let name = reference.split_once('@').map_or(reference, |(name, _)| name);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ => (name, "<none>"),
    }
}

/// The image ID, shortened to twelve hex digits unless `no_trunc` is set.
pub fn id(image: &pb::Image, no_trunc: bool) -> &str {
    let short = image.id.strip_prefix("sha256:").unwrap_or(&image.id);
    if no_trunc { &image.id } else { short.get(..12).unwrap_or(short) }
}
