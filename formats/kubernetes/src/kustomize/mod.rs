//! Builds a Kustomize directory, with the same objects as `kustomize build`. Plugins, charts, variables, replacements
//! and remote resources are rejected.

mod generators;
mod item;
mod loader;
mod patches;
mod references;
mod shape;
mod transformers;

pub use loader::{FILE_NAMES, Files};

use crate::json::{Json as _, remove};
use crate::manifest::{Document, Reader};
use item::Item;
use loader::{Kustomization, Loader};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const DEPTH_MAX: usize = 32;

/// Builds the kustomization in `directory`. Errors name the file and the line.
pub fn build(directory: &Path, files: &dyn Files, reader: &mut Reader) -> Result<Vec<Document>, String> {
    let mut loader = Loader::new(files, reader);
    let mut items = Vec::new();
    let kustomization = loader.kustomization(&files.canonicalize(directory)?)?;
    accumulate(&mut loader, &kustomization, &[], &mut items)?;
    items.iter_mut().filter(|item| item.needs_hash).for_each(generators::append_hash);
    references::follow_renames(&mut items)?;
    items.retain(|it| {
        it.object.annotation("config.kubernetes.io/local-config").is_none_or(|it| it == "false")
    });
    for metadata in items.iter_mut().filter_map(|item| item.object.0.get_mut("metadata")) {
        if metadata["annotations"].as_object().is_some_and(serde_json::Map::is_empty) {
            remove(metadata, "annotations");
        }
    }
    Ok(items.into_iter().map(|Item { object, source, .. }| Document { object, source }).collect())
}

/// Adds a kustomization's objects to `items`, and transforms all of them, in Kustomize's order.
fn accumulate(
    loader: &mut Loader<'_>,
    file: &Kustomization,
    parents: &[PathBuf],
    items: &mut Vec<Item>,
) -> Result<(), String> {
    if parents.contains(&file.directory) || parents.len() >= DEPTH_MAX {
        let reason =
            format!("the kustomization includes itself, or is nested more than {DEPTH_MAX} levels deep");
        return Err(file.error(&file.object.root(), reason));
    }
    let parents = [parents, std::slice::from_ref(&file.directory)].concat();
    for entry in [file.list("resources"), file.list("bases")].concat() {
        match loader.load_nested(file, &entry)? {
            Some(base) if base.is_component() => {
                return Err(file.error(&entry, "this is a Component; list it under `components`"));
            }
            Some(base) => {
                let mut own = Vec::new();
                accumulate(loader, &base, &parents, &mut own)?;
                items.append(&mut own);
            }
            None => items.extend(loader.documents(file, &entry)?.into_iter().map(Item::new)),
        }
    }
    reject_duplicates(items)?;
    generators::generate(loader, file, items)?;
    for entry in file.list("components") {
        let component = loader.load_nested(file, &entry)?.filter(Kustomization::is_component);
        let component =
            component.ok_or_else(|| file.error(&entry, "expected a directory of `kind: Component`"))?;
        accumulate(loader, &component, &parents, items)?;
    }
    patches::apply(loader, file, "patchesStrategicMerge", items)?;
    patches::apply(loader, file, "patches", items)?;
    let metadata =
        ["labels", "commonLabels", "commonAnnotations", "images", "namePrefix", "nameSuffix", "namespace"];
    let bytes: usize = metadata.iter().map(|key| file.object.0[key].to_string().len()).sum();
    loader.charge_bytes(bytes.saturating_mul(items.len()))?;
    for item in items.iter_mut() {
        transformers::set_namespace(item, file.object.0["namespace"].text());
        transformers::add_affixes(item, &file.object.0);
        transformers::add_metadata(&mut item.object, &file.object.0);
    }
    patches::apply(loader, file, "patchesJson6902", items)?;
    transformers::set_replicas(file, items)?;
    for image in file.object.0["images"].items() {
        items.iter_mut().for_each(|item| transformers::set_image(&mut item.object.0, image));
    }
    Ok(())
}

fn reject_duplicates(items: &[Item]) -> Result<(), String> {
    let mut seen = BTreeMap::new();
    for Item { object, source, .. } in items {
        if let Some(first) = seen.insert((object.api_version(), object.key()), source) {
            return Err(format!(
                "{}: {} is already defined in {}",
                source.locate(""),
                object.key(),
                first.locate("")
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
