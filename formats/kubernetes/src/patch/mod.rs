//! The three patch formats of the Kubernetes API. A patch that fails leaves its target unchanged, and errors never
//! quote a value.

mod operations;
mod strategic;
#[cfg(test)]
mod tests;

use crate::json::Json;
use crate::schema::table;
use serde_json::{Map, Value};

/// The approximate number of bytes that a patch may contain, copy and move.
const BYTES_MAX: usize = 8 << 20;
const DEPTH_MAX: usize = 100;

/// Applies a strategic merge patch. For a kind without a schema, lists outside the metadata are replaced.
///
/// # Errors
/// If the patch is too large, has an invalid directive or lacks a merge key.
pub fn strategic(kind: &str, target: &mut Value, patch: &Value) -> Result<(), String> {
    Budget(BYTES_MAX).charge(patch, 0)?;
    let patch = patch.as_object().ok_or("a strategic merge patch must be an object")?;
    let root = table::root_type(target["apiVersion"].text(), kind);
    *target = strategic::merge_object(root, target.clone(), patch)?;
    Ok(())
}

/// Applies a JSON merge patch (RFC 7386).
///
/// # Errors
/// If the patch is too large.
pub fn merge(target: &mut Value, patch: &Value) -> Result<(), String> {
    Budget(BYTES_MAX).charge(patch, 0)?;
    *target = apply_merge_patch(target.take(), patch);
    Ok(())
}

/// Applies a JSON patch (RFC 6902).
///
/// # Errors
/// If an operation fails, or the patch or its result is too large.
pub fn json(target: &mut Value, patch: &Value) -> Result<(), String> {
    let operations = patch.as_array().ok_or("a JSON patch must be a list of operations")?;
    let mut result = target.clone();
    let mut budget = Budget(BYTES_MAX);
    for (number, operation) in (1..).zip(operations) {
        operations::apply(&mut result, operation, &mut budget).map_err(|reason| {
            let path: String = operation["path"].text().escape_debug().take(200).collect();
            format!("operation {number} at `{path}`: {reason}")
        })?;
    }
    *target = result;
    Ok(())
}

fn apply_merge_patch(target: Value, patch: &Value) -> Value {
    let Some(patch) = patch.as_object() else { return patch.clone() };
    let mut entries = into_object(target);
    for (key, value) in patch {
        let old = entries.remove(key).unwrap_or_default();
        if !value.is_null() {
            entries.insert(key.clone(), apply_merge_patch(old, value));
        }
    }
    entries.into()
}

fn into_object(value: Value) -> Map<String, Value> {
    if let Value::Object(entries) = value { entries } else { Map::new() }
}

/// The remaining number of bytes that a patch may contain, copy or move.
struct Budget(usize);

impl Budget {
    /// Deducts the size of `value` from the budget, and checks the nesting limit for inserting it at `depth`.
    fn charge(&mut self, value: &Value, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("the patch nests values more than {DEPTH_MAX} levels deep"));
        }
        self.spend(
            size_of::<Value>()
                + value.text().len()
                + value.entries().map(|(key, _)| key.len()).sum::<usize>(),
        )?;
        value
            .items()
            .iter()
            .chain(value.entries().map(|(_, it)| it))
            .try_for_each(|it| self.charge(it, depth + 1))
    }

    fn spend(&mut self, amount: usize) -> Result<(), String> {
        self.0 = self
            .0
            .checked_sub(amount)
            .ok_or_else(|| format!("the patch is too large (maximum {} MiB)", BYTES_MAX >> 20))?;
        Ok(())
    }
}
