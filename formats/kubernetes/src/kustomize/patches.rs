//! Strategic merge patches and JSON patches, and the objects that they select.

use super::item::{Item, namespace_or_default};
use super::loader::{Kustomization, Loader};
use crate::json::{Json as _, object_mut, remove};
use crate::object::{Field, Object, ObjectKey};
use crate::{patch, selector};
use regex::Regex;
use serde_json::{Value, json};

/// Applies the list of patches under `key`.
pub(super) fn apply(
    loader: &mut Loader<'_>,
    file: &Kustomization,
    key: &str,
    items: &mut Vec<Item>,
) -> Result<(), String> {
    for entry in file.list(key) {
        let patches = match (entry.at("patch").present(), entry.at("path").present()) {
            _ if entry.is_string() => loader.values(file, &entry, entry.text().contains(['\n', '{']))?,
            (Some(text), None) => loader.values(file, &text, true)?,
            (None, Some(path)) => loader.values(file, &path, false)?,
            _ => return Err(file.error(&entry, "expected either `patch` or `path`")),
        };
        for patch in patches {
            apply_one(loader, &entry, Object(patch), items).map_err(|reason| file.error(&entry, reason))?;
        }
    }
    Ok(())
}

fn apply_one(
    loader: &mut Loader<'_>,
    entry: &Field<'_>,
    patch: Object,
    items: &mut Vec<Item>,
) -> Result<(), String> {
    let patch_key = patch.key();
    let mut patch = patch.0;
    let target = entry.at("target").present().map(|target| Target::new(&target)).transpose()?;
    let is_selected =
        |item: &Item| target.as_ref().map_or_else(|| item.has_or_had_key(&patch_key), |it| it.matches(item));
    match items.iter().filter(|item| is_selected(item)).count() {
        _ if target.is_some() => {}
        _ if patch.is_array() => return Err("a JSON patch needs a `target`".into()),
        1 => {}
        count => {
            return Err(format!(
                "the patch for {patch_key} matches {count} objects; check its name and namespace"
            ));
        }
    }
    if patch["$patch"] == "delete" {
        items.retain(|item| !is_selected(item));
        return Ok(());
    }
    remove(&mut patch, "apiVersion");
    if !entry["options"]["allowKindChange"].is_true() {
        remove(&mut patch, "kind");
    }
    if let Some(metadata) = patch.get_mut("metadata") {
        remove(metadata, "namespace");
        if !entry["options"]["allowNameChange"].is_true() {
            remove(metadata, "name");
        }
    }
    for item in items.iter_mut().filter(|item| is_selected(item)) {
        let key = item.object.key();
        let bytes = item.object.0.to_string().len();
        let patched = match &patch {
            Value::Array(operations) => apply_operations(&mut item.object.0, operations),
            _ => patch::strategic(&key.kind, &mut item.object.0, &patch),
        };
        patched.map_err(|reason| format!("cannot patch {key}: {reason}"))?;
        loader.charge_bytes(item.object.0.to_string().len().saturating_sub(bytes))?;
        if item.object.key() != key {
            item.former_keys.push(key);
        }
    }
    Ok(())
}

/// Unlike RFC 6902, Kustomize can replace a missing key, and add to missing annotations.
fn apply_operations(object: &mut Value, operations: &[Value]) -> Result<(), String> {
    object_mut(object_mut(object, "metadata"), "annotations");
    let mut operations = operations.to_vec();
    for operation in operations.iter_mut().filter(|operation| operation["op"] == "replace") {
        let last = operation["path"].text().rsplit('/').next().unwrap_or_default();
        if last != "-" && last.parse::<i64>().is_err() {
            operation["op"] = "add".into();
        }
    }
    patch::json(object, &operations.into())
}

struct Target {
    group: Regex,
    version: Regex,
    kind: Regex,
    name: Regex,
    namespace: Regex,
    labels: Value,
    annotations: Value,
}

impl Target {
    fn new(target: &Value) -> Result<Self, String> {
        let pattern = |key: &str| {
            let text = Some(target[key].text()).filter(|text| !text.is_empty()).unwrap_or(".*");
            Regex::new(&format!("^(?:{text})$"))
                .map_err(|_| format!("`target.{key}` is not a regular expression"))
        };
        let selector =
            |key: &str| parse_selector(target[key].text()).ok_or(format!("`target.{key}` is invalid"));
        Ok(Self {
            group: pattern("group")?,
            version: pattern("version")?,
            kind: pattern("kind")?,
            name: pattern("name")?,
            namespace: pattern("namespace")?,
            labels: selector("labelSelector")?,
            annotations: selector("annotationSelector")?,
        })
    }

    fn matches(&self, Item { object, former_keys, .. }: &Item) -> bool {
        let (group, version) = object.api_version().split_once('/').unwrap_or(("", object.api_version()));
        let keys: Vec<ObjectKey> = former_keys.first().cloned().into_iter().chain([object.key()]).collect();
        self.kind.is_match(object.kind())
            && self.group.is_match(group)
            && self.version.is_match(version)
            && keys.iter().any(|key| self.name.is_match(&key.name))
            && keys.iter().any(|key| self.namespace.is_match(namespace_or_default(&key.namespace)))
            && selector::matches(&self.labels, object.labels())
            && selector::matches(&self.annotations, &object.0["metadata"]["annotations"])
    }
}

/// Converts `a=b,c in (d,e)` to a `LabelSelector`.
fn parse_selector(text: &str) -> Option<Value> {
    let mut is_in_list = false;
    let terms = text.split(|c: char| {
        is_in_list = c == '(' || is_in_list && c != ')';
        c == ',' && !is_in_list
    });
    let operators = [("!=", "NotIn"), ("==", "In"), ("=", "In"), (" notin", "NotIn"), (" in", "In")];
    let expressions = terms.map(str::trim).filter(|term| !term.is_empty()).map(|term| {
        let binary = operators.iter().find_map(|(sign, name)| Some((term.split_once(sign)?, *name)));
        let unary = term.strip_prefix('!').map_or(((term, ""), "Exists"), |key| ((key, ""), "DoesNotExist"));
        let ((key, values), operator) = binary.unwrap_or(unary);
        let values = Vec::from_iter(values.trim_matches([' ', '(', ')']).split(',').map(str::trim));
        let is_key = key.trim().chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
        is_key.then(|| json!({"key": key.trim(), "operator": operator, "values": values}))
    });
    Some(json!({"matchExpressions": expressions.collect::<Option<Value>>()?}))
}
