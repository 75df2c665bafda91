//! Label selectors in objects.

use crate::json::Json;
use serde_json::Value;

/// Whether a `LabelSelector` matches labels. An empty selector matches all, and a missing one matches none.
pub fn matches(selector: &Value, labels: &Value) -> bool {
    let is_satisfied = |expression: &Value| {
        let value = labels.get(expression["key"].text());
        let is_listed = value.is_some_and(|value| expression["values"].items().contains(value));
        match expression["operator"].text() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            _ => false,
        }
    };
    selector.is_object()
        && contains_all(&selector["matchLabels"], labels)
        && selector["matchExpressions"].items().iter().all(is_satisfied)
}

/// Whether `labels` has each of the required labels.
pub fn contains_all(required: &Value, labels: &Value) -> bool {
    required.entries().all(|(key, value)| labels[key] == *value)
}
