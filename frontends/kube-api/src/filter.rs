//! The label and field selectors of a request.

use crate::call::Call;
use crate::error::{ApiError, Result};
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::selector;
use serde_json::{Value, json};

/// The maximum length of a selector.
const BYTES_MAX: usize = 8 << 10;

/// The fields that Kubernetes can select by, each with the text of its zero value.
const FIELDS: &str = "metadata.name= metadata.namespace= spec.nodeName= spec.restartPolicy= spec.schedulerName= \
    spec.serviceAccountName= spec.hostNetwork=false spec.unschedulable=false spec.clusterIP= spec.type= status.phase= \
    status.podIP= status.nominatedNodeName= status.replicas=0 status.succeeded=0 type= reason= reportingComponent= \
    source.component= involvedObject.kind= involvedObject.namespace= involvedObject.name= involvedObject.uid= \
    involvedObject.apiVersion= involvedObject.resourceVersion= involvedObject.fieldPath=";

#[derive(Clone, Debug)]
pub(crate) struct Filter {
    /// A `LabelSelector`.
    labels: Value,
    fields: Vec<FieldRequirement>,
}

#[derive(Clone, Debug)]
struct FieldRequirement {
    path: &'static str,
    zero: &'static str,
    is_equal: bool,
    value: String,
}

impl Filter {
    pub fn new(call: &Call) -> Result<Self> {
        Self::parse(
            call.param("labelSelector").unwrap_or_default(),
            call.param("fieldSelector").unwrap_or_default(),
        )
    }

    fn parse(labels: &str, fields: &str) -> Result<Self> {
        if labels.len().max(fields.len()) > BYTES_MAX {
            return Err(ApiError::bad_request(format!("a selector is longer than {BYTES_MAX} bytes")));
        }
        let label = |term| {
            parse_label(term).ok_or_else(|| ApiError::bad_request(format!("invalid label selector {term:?}")))
        };
        let field = |term| {
            parse_field(term)
                .ok_or_else(|| ApiError::bad_request(format!("unsupported field selector {term:?}")))
        };
        let expressions: Vec<Value> = terms(labels).map(label).collect::<Result<_>>()?;
        Ok(Self {
            labels: json!({"matchExpressions": expressions}),
            fields: terms(fields).map(field).collect::<Result<_>>()?,
        })
    }

    pub fn matches(&self, object: &Object) -> bool {
        let is_satisfied = |field: &FieldRequirement| {
            let is_equal = match object.at(field.path).value {
                Value::Null => field.zero == field.value,
                Value::String(text) => *text == field.value,
                other => field.value.parse::<Value>().is_ok_and(|value| value == *other),
            };
            is_equal == field.is_equal
        };
        self.fields.iter().all(is_satisfied) && selector::matches(&self.labels, object.labels())
    }
}

/// Splits a selector at the commas outside parentheses.
fn terms(selector: &str) -> impl Iterator<Item = &str> {
    let mut is_in_set = false;
    let is_separator = move |it| {
        is_in_set = it == '(' || is_in_set && it != ')';
        it == ',' && !is_in_set
    };
    // An empty term is an error, because `-l "$A,$B"` with unset variables must not select everything.
    selector.split(is_separator).map(str::trim).filter(|_| !selector.trim().is_empty())
}

fn split_comparison(term: &str) -> Option<(&str, bool, &str)> {
    let (key, value) = term.split_once('=')?;
    Some(match key.strip_suffix('!') {
        Some(key) => (key.trim(), false, value.trim()),
        None => (key.trim(), true, value.strip_prefix('=').unwrap_or(value).trim()),
    })
}

fn parse_label(term: &str) -> Option<Value> {
    let (key, operator, values) = if let Some((start, set)) = term.split_once('(') {
        let values = set.strip_suffix(')')?.split(',').map(str::trim).collect();
        match start.trim().rsplit_once(' ')? {
            (key, "in") => (key.trim(), "In", values),
            (key, "notin") => (key.trim(), "NotIn", values),
            _ => return None,
        }
    } else if let Some((key, is_equal, value)) = split_comparison(term) {
        (key, if is_equal { "In" } else { "NotIn" }, vec![value])
    } else if let Some(key) = term.strip_prefix('!') {
        (key.trim(), "DoesNotExist", Vec::new())
    } else {
        (term, "Exists", Vec::new())
    };
    let is_valid = |text: &str| text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_./".contains(&it));
    (!key.is_empty() && is_valid(key) && values.iter().all(|it| is_valid(it)))
        .then(|| json!({"key": key, "operator": operator, "values": values}))
}

fn parse_field(term: &str) -> Option<FieldRequirement> {
    let (name, is_equal, value) = split_comparison(term)?;
    let name = match name {
        "source" => "source.component",
        "status.successful" => "status.succeeded",
        name => name,
    };
    let name = name.replace("regarding.", "involvedObject.");
    let (path, zero) =
        FIELDS.split(' ').filter_map(|it| it.split_once('=')).find(|(path, _)| *path == name)?;
    Some(FieldRequirement { path, zero, is_equal, value: value.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_as_in_kubernetes_and_invalid_ones_are_rejected() {
        let object = Object(json!({"metadata": {"name": "web", "labels": {"a": "1", "x.io/b": "2"}}}));
        for (labels, fields, expected) in [
            ("", "", Some(true)),
            ("a=1, x.io/b==2,c!=3,a,!c", "metadata.name=web,spec.nodeName=", Some(true)),
            ("a in (0, 1),c notin (1)", "spec.unschedulable=false", Some(true)),
            ("a notin (0,1)", "", Some(false)),
            ("c=", "", Some(false)),
            ("", "metadata.name!=web", Some(false)),
            ("a in (1", "", None),
            (",", "", None),
            ("", "data.password=x", None),
        ] {
            let matches = Filter::parse(labels, fields).ok().map(|filter| filter.matches(&object));
            assert_eq!(matches, expected, "{labels} {fields}");
        }
    }
}
