//! Strategic merge patches, in which the schema decides whether a list is merged by key or replaced.

use super::into_object;
use crate::json::Json;
use crate::schema::table::{self, FieldSchema, Flag};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_FROM_LIST: &str = "$deleteFromPrimitiveList/";
const SET_ORDER: &str = "$setElementOrder/";
/// The maximum number of duplicate merge keys in a patch's list. Each duplicate merges the whole item again.
const DUPLICATE_KEYS_MAX: usize = 32;

/// Patches a struct or map. `type_name` is empty if it has no schema.
pub(super) fn merge_object(
    type_name: &str,
    target: Value,
    patch: &Map<String, Value>,
) -> Result<Value, String> {
    let mut entries = match patch.get(PATCH).map(Json::text) {
        None | Some("merge") => into_object(target),
        Some("replace") => Map::new(),
        Some("delete") => return Ok(Map::new().into()),
        Some(_) => return Err("`$patch` must be merge, replace or delete".into()),
    };
    let list = |key: &str| {
        let items =
            patch.get(key).map(|it| it.as_array().ok_or("a directive other than `$patch` must be a list"));
        items.transpose()
    };
    let retained: Option<BTreeSet<&str>> =
        list(RETAIN_KEYS)?.map(|keys| keys.iter().map(Json::text).collect());
    let is_retained = |key: &str| retained.as_ref().is_none_or(|it| it.contains(key));
    entries.retain(|key, _| is_retained(key));
    let keys = patch
        .keys()
        .map(|key| key.strip_prefix(DELETE_FROM_LIST).or(key.strip_prefix(SET_ORDER)).unwrap_or(key));
    for key in BTreeSet::from_iter(keys.filter(|key| ![PATCH, RETAIN_KEYS].contains(key))) {
        let field = table::field(type_name, key);
        let child = field.and_then(FieldSchema::struct_name);
        let merged = field.filter(|it| it.has(Flag::Merged));
        let mut old = entries.remove(key).unwrap_or_default();
        if let (Some(deleted), Some(items)) = (list(&format!("{DELETE_FROM_LIST}{key}"))?, old.as_array_mut())
        {
            let deleted = BTreeSet::from_iter(deleted.iter().map(Value::to_string));
            items.retain(|it| !deleted.contains(&it.to_string()));
        }
        let order = list(&format!("{SET_ORDER}{key}"))?;
        let new = match (patch.get(key), merged) {
            (Some(Value::Null), _) => continue,
            (Some(_), _) if !is_retained(key) => {
                return Err("`$retainKeys` must list every key that the patch sets".into());
            }
            (Some(value), _) if value[PATCH] == "delete" => continue,
            (Some(Value::Object(patch)), _) => merge_object(child.unwrap_or_default(), old, patch)?,
            (Some(Value::Array(items)), Some(field)) => {
                merge_list(field, old, items, order.unwrap_or(items))?
            }
            (Some(Value::Array(items)), None) => {
                items.iter().filter(|it| it.get(PATCH).is_none()).cloned().collect()
            }
            (Some(value), _) => value.clone(),
            (None, Some(field)) if old.is_array() => {
                merge_list(field, old, &[], order.map_or(&[], Vec::as_slice))?
            }
            (None, _) => old,
        };
        if !new.is_null() {
            entries.insert(key.to_owned(), new);
        }
    }
    Ok(entries.into())
}

fn merge_list(field: &FieldSchema, old: Value, patch: &[Value], order: &[Value]) -> Result<Value, String> {
    let name = field.name;
    let key = field.merge_key;
    let identify = |item: &Value| if key.is_empty() { item.to_string() } else { item[key].to_string() };
    // The first position of each key.
    let positions = |items: &[Value]| {
        BTreeMap::from_iter(items.iter().enumerate().rev().map(|(at, it)| (identify(it), at)))
    };
    let is_marker =
        |item: &Value| item.entries().count() == 1 && ["merge", "replace"].contains(&item[PATCH].text());
    let mut items = match old {
        Value::Array(items) if !patch.iter().any(|it| is_marker(it) && it[PATCH] == "replace") => items,
        _ => Vec::new(),
    };
    let deleted = BTreeSet::from_iter(patch.iter().filter(|it| it[PATCH] == "delete").map(identify));
    items.retain(|it| !deleted.contains(&identify(it)));
    if patch.len() > positions(patch).len() + DUPLICATE_KEYS_MAX {
        return Err(format!("`{name}` repeats more than {DUPLICATE_KEYS_MAX} items"));
    }
    let existing = positions(&items);
    let old_count = items.len();
    for item in patch.iter().filter(|it| !is_marker(it)) {
        if !key.is_empty() && item[key].is_null() {
            return Err(format!("each item of `{name}` needs its merge key, `{key}`"));
        }
        let merge = |old| match item.as_object() {
            Some(patch) => merge_object(field.struct_name().unwrap_or_default(), old, patch),
            None => Ok(item.clone()),
        };
        match existing.get(&identify(item)) {
            _ if item[PATCH] == "delete" => {}
            Some(&at) => items[at] = merge(items[at].take())?,
            None => items.push(merge(Value::Null)?),
        }
    }
    // Sort the items that `order` lists into that order. Every other item stays ahead of the existing items that it
    // preceded.
    let order = positions(order);
    let ranked = items.into_iter().enumerate().map(|(at, item)| (order.get(&identify(&item)), at, item));
    let (mut ordered, unranked): (Vec<_>, Vec<_>) = ranked.partition(|it| it.0.is_some());
    ordered.sort_by_key(|it| it.0);
    let mut unranked = unranked.into_iter().peekable();
    let mut result = Vec::new();
    for (_, at, item) in ordered {
        while let Some(other) = unranked.next_if(|other| other.1 < at && at < old_count) {
            result.push(other.2);
        }
        result.push(item);
    }
    Ok(result.into_iter().chain(unranked.map(|it| it.2)).collect())
}
