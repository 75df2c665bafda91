//! The operations of a JSON patch (RFC 6902).

use super::Budget;
use crate::json::Json;
use serde_json::Value;

const PATH_NOT_FOUND: &str = "the path does not exist";

pub(super) fn apply(target: &mut Value, operation: &Value, budget: &mut Budget) -> Result<(), String> {
    let pointer = |key: &str| {
        let text = operation[key].as_str().filter(|it| it.is_empty() || it.starts_with('/'));
        text.ok_or_else(|| format!("`{key}` must be a JSON pointer, such as /spec/replicas"))
    };
    let name = operation["op"].text();
    let path = pointer("path")?;
    let operand = operation.get("value").ok_or("`value` is missing");
    let value = match name {
        "add" | "replace" => operand?.clone(),
        "copy" => target.pointer(pointer("from")?).ok_or("`from` does not exist")?.clone(),
        "move" if path.starts_with(&format!("{}/", pointer("from")?)) => {
            return Err("a value cannot move into itself".into());
        }
        "move" => remove(target, pointer("from")?, budget)?,
        "remove" => return remove(target, path, budget).map(drop),
        "test" if target.pointer(path).unwrap_or(&Value::Null) == operand? => return Ok(()),
        "test" => return Err("the test failed: the value at the path differs".into()),
        _ => return Err("`op` must be add, remove, replace, move, copy or test".into()),
    };
    budget.charge(&value, path.matches('/').count())?;
    if path.is_empty() {
        *target = value;
        return Ok(());
    }
    match parent(target, path, budget)? {
        // As in Kubernetes, `replace` also adds a missing key.
        (Value::Object(entries), key) => drop(entries.insert(key, value)),
        (Value::Array(items), key) if name == "replace" => {
            let at = index(&key, items.len())?;
            items[at] = value;
        }
        (Value::Array(items), key) if key == "-" => items.push(value),
        (Value::Array(items), key) => items.insert(index(&key, items.len() + 1)?, value),
        _ => return Err(PATH_NOT_FOUND.into()),
    }
    Ok(())
}

fn remove(target: &mut Value, path: &str, budget: &mut Budget) -> Result<Value, String> {
    match parent(target, path, budget)? {
        (Value::Object(entries), key) => Ok(entries.remove(&key).ok_or(PATH_NOT_FOUND)?),
        (Value::Array(items), key) => Ok(items.remove(index(&key, items.len())?)),
        _ => Err(PATH_NOT_FOUND.into()),
    }
}

/// The object or array that holds the value at `path`, and the value's unescaped key in it.
fn parent<'a>(
    target: &'a mut Value,
    path: &str,
    budget: &mut Budget,
) -> Result<(&'a mut Value, String), String> {
    let (parent, key) = path.rsplit_once('/').ok_or(PATH_NOT_FOUND)?;
    let parent = target.pointer_mut(parent).ok_or(PATH_NOT_FOUND)?;
    // Charge for the list's length, because inserting or removing an item shifts the others.
    budget.spend(parent.items().len())?;
    Ok((parent, key.replace("~1", "/").replace("~0", "~")))
}

fn index(key: &str, end: usize) -> Result<usize, &'static str> {
    key.parse().ok().filter(|it| *it < end).ok_or("the list has no such index")
}
