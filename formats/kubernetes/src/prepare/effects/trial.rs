//! Translates a namespace's objects with one field changed.

use crate::diagnostic::Diagnostics;
use crate::json::{object_mut, remove};
use crate::object::{Object, join_path};
use crate::translate::namespace::Settings;
use crate::translate::{Context, template_hash, translate};
use crate::{FieldValidation, prepare};
use rswarm_control::model::DEFAULT_NAMESPACE;
use rswarm_control::state::State;
use serde_json::Value;
use std::fmt::Write as _;

/// Objects that refer to each other, as they are submitted.
pub(super) struct Scenario {
    pub objects: Vec<Object>,
    prepared: Vec<Object>,
    pub outcome: Outcome,
}

/// What a translation deploys, and what it tells the client.
#[derive(PartialEq, Eq)]
pub(super) struct Outcome {
    deployed: String,
    diagnostics: Diagnostics,
}

/// A value in one of a scenario's objects.
#[derive(Clone)]
pub(super) struct Place {
    object: usize,
    /// As in a diagnostic.
    path: String,
    /// As in RFC 6901.
    pointer: String,
}

impl Place {
    pub fn root(object: usize) -> Self {
        Self { object, path: String::new(), pointer: String::new() }
    }

    pub fn field(&self, name: &str) -> Self {
        Self {
            object: self.object,
            path: join_path(&self.path, name),
            pointer: format!("{}/{name}", self.pointer),
        }
    }

    pub fn item(&self, index: usize) -> Self {
        Self {
            object: self.object,
            path: format!("{}[{index}]", self.path),
            pointer: format!("{}/{index}", self.pointer),
        }
    }
}

impl Scenario {
    pub fn new(objects: Vec<Object>) -> Self {
        let prepare_valid =
            |object: &Object| prepared(object.clone()).unwrap_or_else(|errors| panic!("{errors}"));
        let prepared = Vec::from_iter(objects.iter().map(prepare_valid));
        Self { outcome: Outcome::of(&prepared), objects, prepared }
    }

    pub fn value(&self, place: &Place) -> &Value {
        self.objects[place.object].0.pointer(&place.pointer).unwrap_or(&Value::Null)
    }

    /// Whether the client gets a warning or an error about exactly this value.
    pub fn is_reported(&self, place: &Place) -> bool {
        let key = self.prepared[place.object].key();
        self.outcome
            .diagnostics
            .0
            .iter()
            .any(|diagnostic| diagnostic.object == key && diagnostic.path == place.path)
    }

    /// Whether an outcome has a warning or an error about this value, or about one that contains it.
    pub fn covers(&self, outcome: &Outcome, place: &Place) -> bool {
        let key = self.prepared[place.object].key();
        let mut own = outcome.diagnostics.0.iter().filter(|diagnostic| diagnostic.object == key);
        own.any(|diagnostic| place.path.starts_with(&diagnostic.path))
    }

    /// The outcome with another value in a field, or without the field. `None` if the object is then invalid.
    pub fn with(&self, place: &Place, value: Value) -> Option<Outcome> {
        let mut object = self.objects[place.object].clone();
        let (parent, name) = place.pointer.rsplit_once('/')?;
        let parent = object.0.pointer_mut(parent)?;
        if value.is_null() {
            remove(parent, name);
        } else {
            parent[name] = value;
        }
        let mut objects = self.prepared.clone();
        objects[place.object] = prepared(object).ok()?;
        Some(Outcome::of(&objects))
    }
}

impl Outcome {
    fn of(objects: &[Object]) -> Self {
        let state = State::default();
        let context = Context::new(DEFAULT_NAMESPACE, &state, objects);
        let mut diagnostics = Diagnostics::default();
        let translation = translate(&context, &mut diagnostics);
        let settings = Settings::new(&context, &mut diagnostics);

        let mut deployed = format!("{:?} {:?} {:?}", translation.network, settings.limits(), settings.roles);
        for workload in &translation.workloads {
            write!(deployed, "{:?} {:?} {:?}", workload.service, workload.cron, workload.autoscale).unwrap();
        }
        for file_object in &translation.file_objects {
            write!(
                deployed,
                "{:?} {} {:?} {:?}",
                file_object.kind, file_object.name, file_object.labels, file_object.bytes
            )
            .unwrap();
        }
        // A template's hash follows all its fields, including those that do nothing.
        for template in objects.iter().filter_map(Object::pod_template) {
            deployed = deployed.replace(&template_hash(&template), "");
        }
        Self { deployed, diagnostics }
    }
}

fn prepared(mut object: Object) -> Result<Object, Diagnostics> {
    let mut diagnostics = Diagnostics::default();
    if object.namespace().is_empty() {
        object_mut(&mut object.0, "metadata")["namespace"] = DEFAULT_NAMESPACE.into();
    }
    prepare(&mut object, None, FieldValidation::Strict, &mut diagnostics);
    if diagnostics.has_errors() { Err(diagnostics) } else { Ok(object) }
}
