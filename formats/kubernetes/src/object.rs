//! Kubernetes objects, and the fields in them.

use crate::json::Json;
use serde_json::Value;
use std::fmt;
use std::ops::Deref;

/// A Kubernetes object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Object(pub Value);

/// Identifies an object. The API group is omitted, because kinds are unique among the supported groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    /// The namespace; empty if the kind has none, or the manifest omits it.
    pub namespace: String,
    /// The kind, such as `Deployment`.
    pub kind: String,
    /// The name.
    pub name: String,
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

impl Object {
    /// The group and version, such as `apps/v1`.
    pub fn api_version(&self) -> &str {
        self.0["apiVersion"].text()
    }

    /// The kind.
    pub fn kind(&self) -> &str {
        self.0["kind"].text()
    }

    /// The name.
    pub fn name(&self) -> &str {
        self.0["metadata"]["name"].text()
    }

    /// The namespace, which may be empty.
    pub fn namespace(&self) -> &str {
        self.0["metadata"]["namespace"].text()
    }

    /// The labels.
    pub fn labels(&self) -> &Value {
        &self.0["metadata"]["labels"]
    }

    /// An annotation's value.
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.0["metadata"]["annotations"][name].as_str()
    }

    /// The namespace, kind and name.
    pub fn key(&self) -> ObjectKey {
        ObjectKey { namespace: self.namespace().into(), kind: self.kind().into(), name: self.name().into() }
    }

    /// The whole object, as a field.
    pub fn root(&self) -> Field<'_> {
        Field { object: self, path: String::new(), value: &self.0 }
    }

    /// The field at a dotted path, such as `spec.replicas`.
    pub fn at(&self, path: &str) -> Field<'_> {
        self.root().at(path)
    }

    /// The field with the `metadata` and `spec` of the object's pods, if it is a workload.
    pub fn pod_template(&self) -> Option<Field<'_>> {
        match self.kind() {
            "Pod" => Some(self.root()),
            "CronJob" => Some(self.at("spec.jobTemplate.spec.template")),
            "Deployment" | "StatefulSet" | "DaemonSet" | "Job" | "ReplicaSet" | "ReplicationController" => {
                Some(self.at("spec.template"))
            }
            _ => None,
        }
    }
}

/// A JSON value together with its object and field path, for diagnostics. A missing field is null.
#[derive(Clone, Debug)]
pub struct Field<'a> {
    /// The object that contains the field.
    pub object: &'a Object,
    /// The path, such as `spec.containers[0].image`.
    pub path: String,
    /// The value.
    pub value: &'a Value,
}

impl<'a> Field<'a> {
    /// The field at a dotted path below this one.
    pub fn at(&self, path: &str) -> Self {
        let value = path.split('.').fold(self.value, |value, key| &value[key]);
        Self { object: self.object, path: join_path(&self.path, path), value }
    }

    /// The entry with this key, which may contain dots.
    pub fn entry(&self, key: &str) -> Self {
        Self { object: self.object, path: join_path(&self.path, key), value: &self.value[key] }
    }

    /// The items of a list.
    pub fn list(&self) -> Vec<Self> {
        let item =
            |(index, value)| Self { object: self.object, path: format!("{}[{index}]", self.path), value };
        self.value.items().iter().enumerate().map(item).collect()
    }

    /// The entries of an object.
    pub fn map(&self) -> Vec<(&'a str, Self)> {
        self.value.entries().map(|(key, _)| (key.as_str(), self.entry(key))).collect()
    }

    /// The value as a string, or `""` if it is not a string.
    pub fn text(&self) -> &'a str {
        self.value.text()
    }

    /// The field, unless it is missing.
    pub fn present(self) -> Option<Self> {
        (!self.value.is_null()).then_some(self)
    }
}

impl Deref for Field<'_> {
    type Target = Value;

    fn deref(&self) -> &Value {
        self.value
    }
}

/// Appends `key` to a dotted field path.
pub fn join_path(parent: &str, key: &str) -> String {
    if parent.is_empty() { key.to_owned() } else { format!("{parent}.{key}") }
}
