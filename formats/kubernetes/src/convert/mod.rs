//! Converts manifests to a Compose file, as a starting point for a migration. Every field that is not carried over gets
//! a warning, and the values of Secrets are never printed.

mod container;
mod network;
#[cfg(test)]
mod tests;
mod unused;
mod workload;
mod yaml;

use crate::diagnostic::Diagnostics;
use crate::json::object_mut;
use crate::object::{Field, Object, ObjectKey};
use crate::translate::service_name;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Renders a Compose file from objects that have been validated and given their defaults.
pub fn to_compose(objects: &[Object], diagnostics: &mut Diagnostics) -> String {
    let mut by_kind: BTreeMap<_, Vec<_>> = BTreeMap::new();
    objects.iter().for_each(|it| by_kind.entry([it.namespace(), it.kind()]).or_default().push(it));
    let by_name = objects.iter().rev().map(|it| ([it.namespace(), it.kind(), it.name()], it)).collect();
    let mut converter = Converter {
        by_kind,
        by_name,
        diagnostics,
        used: BTreeSet::new(),
        project: Value::Null,
        service: Value::Null,
    };
    let mut namespace = None;
    for (object, template) in objects.iter().filter_map(|it| Some((it, it.pod_template()?))) {
        let name = service_name(object.name());
        if *namespace.get_or_insert(object.namespace()) != object.namespace() {
            converter.diagnostics.error(
                &object.at("metadata.namespace"),
                "a Compose file holds one namespace; convert each separately",
            );
        }
        converter.add_containers(&name, &template.at("spec"));
        converter.add_workload(object, &template);
        converter.add_endpoints(&template);
        converter.finish_service(&name, &object.at("metadata.name"));
    }
    objects.iter().for_each(|object| converter.warn_about_unused(&object.root(), ""));
    yaml::render(&converter.project)
}

struct Converter<'a> {
    /// The objects by namespace and kind, in their original order.
    by_kind: BTreeMap<[&'a str; 2], Vec<&'a Object>>,
    by_name: BTreeMap<[&'a str; 3], &'a Object>,
    diagnostics: &'a mut Diagnostics,
    /// The paths of the fields that have been converted.
    used: BTreeSet<(ObjectKey, String)>,
    project: Value,
    /// The service that is being built.
    service: Value,
}

impl<'a> Converter<'a> {
    /// The objects of a kind in the namespace of `referrer`.
    fn objects_of_kind(&self, referrer: &Field<'_>, kind: &str) -> Vec<&'a Object> {
        self.by_kind.get(&[referrer.object.namespace(), kind]).cloned().unwrap_or_default()
    }

    /// Looks up the object of `kind` that the field `name` refers to, in the field's namespace.
    fn find(&self, kind: &str, name: &Field<'_>) -> Option<&'a Object> {
        self.by_name.get(&[name.object.namespace(), kind, name.text()]).copied()
    }

    /// Marks a field as converted, and returns its value with `$` escaped from Compose's interpolation.
    fn take(&mut self, field: &Field<'_>) -> Value {
        self.used.insert((field.object.key(), field.path.clone()));
        map_strings(field.value, &|text| text.replace('$', "$$"))
    }

    /// Copies fields of `parent` to the Compose service. `pairs` is a space-separated list of `from=to` paths.
    fn copy(&mut self, parent: &Field<'_>, pairs: &str) {
        self.copy_with(parent, pairs, |value| Some(value.clone()));
    }

    fn copy_seconds(&mut self, parent: &Field<'_>, pairs: &str) {
        self.copy_with(parent, pairs, |value| Some(format!("{}s", value.as_u64()?).into()));
    }

    fn copy_with(&mut self, parent: &Field<'_>, pairs: &str, convert: impl Fn(&Value) -> Option<Value>) {
        for (from, to) in pairs.split_whitespace().filter_map(|pair| pair.split_once('=')) {
            let value = convert(&self.take(&parent.at(from)));
            self.set(to, value);
        }
    }

    /// Sets the service's value at a dotted path, unless the value is null.
    fn set(&mut self, path: &str, value: impl Into<Value>) {
        if let Some(value) = Some(value.into()).filter(|it| !it.is_null()) {
            *path.split('.').fold(&mut self.service, object_mut) = value;
        }
    }

    /// Appends `item` to the Compose service's list at a dotted path, unless it is already there.
    fn push(&mut self, path: &str, item: impl Into<Value>) {
        let list = path.split('.').fold(&self.service, |value, key| &value[key]);
        let mut items = list.as_array().cloned().unwrap_or_default();
        let item = item.into();
        if !items.contains(&item) {
            items.push(item);
        }
        self.set(path, items);
    }

    fn finish_service(&mut self, name: &str, origin: &Field<'_>) {
        if !self.project["services"][name].is_null() {
            self.diagnostics.error(origin, format!("two services would be named {name}; rename one"));
        }
        let service = self.service.take();
        self.declare("services", name, service);
    }

    /// Adds an entry to a top-level section of the Compose file, such as `services`.
    fn declare(&mut self, section: &str, name: &str, value: Value) {
        object_mut(&mut self.project, section)[name] = value;
    }
}

fn map_strings(value: &Value, convert: &dyn Fn(&str) -> String) -> Value {
    match value {
        Value::String(text) => convert(text).into(),
        Value::Array(items) => items.iter().map(|it| map_strings(it, convert)).collect(),
        Value::Object(entries) => {
            entries.iter().map(|(key, it)| (key.clone(), map_strings(it, convert))).collect()
        }
        other => other.clone(),
    }
}
