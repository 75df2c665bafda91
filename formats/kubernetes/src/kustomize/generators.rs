//! `configMapGenerator` and `secretGenerator`. Errors never quote a value.

use super::item::{Item, extend};
use super::loader::{Kustomization, Loader};
use crate::json::Json as _;
use crate::manifest::Document;
use crate::object::{Field, Object};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// Kustomize wraps base64 at this width, and hashes the wrapped text.
const BASE64_WIDTH: usize = 70;

pub(super) fn generate(
    loader: &mut Loader<'_>,
    file: &Kustomization,
    items: &mut Vec<Item>,
) -> Result<(), String> {
    for (key, kind) in [("configMapGenerator", "ConfigMap"), ("secretGenerator", "Secret")] {
        for entry in file.list(key) {
            let new = generate_item(loader, file, &entry, kind)?;
            let key = new.object.key();
            let mut existing = Vec::from_iter(items.iter_mut().filter(|item| item.has_or_had_key(&key)));
            let fail = |reason: &str| Err(file.error(&entry, format!("{key} {reason}")));
            match (entry["behavior"].text(), &mut existing[..]) {
                ("" | "create", []) => items.push(new),
                ("" | "create", _) => return fail("already exists; set `behavior` to merge or replace"),
                (behavior, [old]) => merge_or_replace(old, new, behavior == "merge"),
                _ => return fail("must exist exactly once to be merged or replaced"),
            }
        }
    }
    Ok(())
}

/// Appends the same hash suffix to the object's name as Kustomize does, so that `kubectl apply -k` finds the object
/// unchanged.
pub(super) fn append_hash(item: &mut Item) {
    let object = &item.object.0;
    let mut hashed = json!({"kind": object["kind"], "name": "", "data": ""});
    for key in ["data", "binaryData", "stringData", "type"].into_iter().filter(|key| !object[key].is_null()) {
        hashed[key] = object[key].clone();
    }
    hashed.sort_all_objects();
    let escape_like_go = |text: String, c: char| text.replace(c, &format!("\\u{:04x}", u32::from(c)));
    let digest = Sha256::digest("<>&\u{2028}\u{2029}".chars().fold(hashed.to_string(), escape_like_go));
    let digits = digest.iter().take(5).flat_map(|byte| [byte >> 4, byte & 15]);
    let hash: String = digits.map(|digit| char::from(b"gh2k456789mbcdtf"[usize::from(digit)])).collect();
    item.rename("name", &format!("{}-{hash}", item.object.name()));
}

fn encode(bytes: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(bytes);
    let end = if text.len() < BASE64_WIDTH { "" } else { "\n" };
    text.as_bytes().chunks(BASE64_WIDTH).map(|line| String::from_utf8_lossy(line) + end).collect()
}

fn generate_item(
    loader: &mut Loader<'_>,
    file: &Kustomization,
    entry: &Field<'_>,
    kind: &str,
) -> Result<Item, String> {
    let name = entry["name"].as_str().ok_or_else(|| file.error(entry, "`name` is required"))?;
    let mut object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
    if let Some(namespace) = entry["namespace"].as_str() {
        object["metadata"]["namespace"] = namespace.into();
    }
    if kind == "Secret" {
        object["data"] = json!({});
        object["type"] = entry["type"].as_str().unwrap_or("Opaque").into();
    }
    for (key, bytes) in read_data(loader, file, entry)? {
        match str::from_utf8(&bytes) {
            _ if kind == "Secret" => object["data"][key] = encode(&bytes).into(),
            Ok(text) => object["data"][key] = text.into(),
            Err(_) => object["binaryData"][key] = encode(&bytes).into(),
        }
    }
    let mut needs_hash = true;
    for options in [&file.object.0["generatorOptions"], &entry["options"]] {
        loader.charge_bytes(options.to_string().len())?;
        add_metadata(&mut object, options);
        needs_hash &= !options["disableNameSuffixHash"].is_true();
        if options["immutable"].is_true() {
            object["immutable"] = true.into();
        }
    }
    Ok(Item { needs_hash, ..Item::new(Document { object: Object(object), source: file.source.clone() }) })
}

fn read_data(
    loader: &mut Loader<'_>,
    file: &Kustomization,
    entry: &Field<'_>,
) -> Result<BTreeMap<String, Vec<u8>>, String> {
    let mut data = BTreeMap::new();
    let mut add = |field: &Field<'_>, key: &str, bytes: Vec<u8>| match data.insert(key.to_owned(), bytes) {
        Some(_) => Err(file.error(field, format!("the key `{key}` is repeated"))),
        None => Ok(()),
    };
    for field in entry.at("envs").list().into_iter().chain(entry.at("env").present()) {
        let (name, bytes) = loader.file(file, &field, field.text())?;
        let text = String::from_utf8(bytes).map_err(|_| format!("{name}: the file is not UTF-8"))?;
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim_start);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (key, value) = line.split_once('=').unwrap_or((line, ""));
            add(&field, key, value.into())?;
        }
    }
    for field in entry.at("literals").list() {
        let (key, value) =
            field.text().split_once('=').ok_or_else(|| file.error(&field, "expected KEY=VALUE"))?;
        let unquoted =
            ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        add(&field, key, unquoted.unwrap_or(value).into())?;
    }
    for field in entry.at("files").list() {
        let text = field.text();
        let (key, name) = text.split_once('=').unwrap_or((text.rsplit('/').next().unwrap_or(text), text));
        add(&field, key, loader.file(file, &field, name)?.1)?;
    }
    Ok(data)
}

fn merge_or_replace(old: &mut Item, new: Item, keeps_data: bool) {
    let old_object = &mut old.object.0;
    let new_object = &new.object.0;
    if let Some(fields) = old_object.as_object_mut() {
        fields.retain(|key, _| key == "metadata" || keeps_data && (key == "data" || key == "binaryData"));
    }
    for (key, value) in new_object.entries() {
        match key.as_str() {
            "metadata" => add_metadata(old_object, value),
            "data" | "binaryData" => extend(old_object, key, value),
            _ => drop(old_object.as_object_mut().map(|fields| fields.insert(key.clone(), value.clone()))),
        }
    }
    old.needs_hash &= new.needs_hash;
}

fn add_metadata(object: &mut Value, from: &Value) {
    extend(object, "metadata.labels", &from["labels"]);
    extend(object, "metadata.annotations", &from["annotations"]);
}
