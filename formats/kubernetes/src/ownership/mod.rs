//! Field ownership and server-side apply. `metadata.managedFields` records which manager has set each field. An apply
//! removes only what its manager applied before, and conflicts where it would change another manager's field.

mod field_set;
mod merge;
mod node;

use crate::json::{Json, object_mut, remove};
use crate::object::Object;
use crate::prepare::current_version;
use crate::stored::LAST_APPLIED;
use field_set::FieldSet;
use node::{Node, entry_name};
use rswarm_control::time::Timestamp;
use serde_json::{Value, json};

const MANAGED_FIELDS: &str = "managedFields";
/// The default manager of `kubectl apply --server-side`, which may take over from client-side apply.
const KUBECTL: &str = "kubectl";
const CLIENT_SIDE_APPLY: &str = "kubectl-client-side-apply";
/// The placeholder manager that owns the existing fields of an object that had no managers when it was first applied.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// The maximum number of conflicts reported for one apply.
const CONFLICTS_MAX: usize = 100;

/// The client that writes an object, and its server-side apply options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldManager {
    /// The name that the client gives itself.
    pub name: String,
    /// Whether the write is a server-side apply rather than a replacement of the whole object.
    pub applies: bool,
    /// Whether an apply takes conflicting fields from their owners.
    pub forces: bool,
    /// The subresource that the client wrote, such as `scale`; usually empty.
    pub subresource: String,
}

/// A field that an apply would change, but that another manager owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The owner, as Kubernetes describes it: `"kubectl-edit" using apps/v1`.
    pub manager: String,
    /// The field, such as `.spec.replicas`.
    pub path: String,
}

/// The owners of an object's fields during one write.
pub(crate) struct Ownership<'a> {
    manager: &'a FieldManager,
    /// The object before the write, with its values; null if it is new.
    live: Object,
    entries: Vec<Entry>,
    /// The fields that the applied configuration sets. Empty unless the write is a server-side apply.
    applied: FieldSet,
    now: String,
}

impl<'a> Ownership<'a> {
    /// Starts tracking a write. For a server-side apply, replaces the configuration in `object` with the result of
    /// merging it into `live`.
    pub(crate) fn begin(
        manager: &'a FieldManager,
        live: Object,
        object: &mut Object,
        now: Timestamp,
    ) -> Self {
        let now = jiff::Timestamp::from_second((now.0 / 1000) as i64).unwrap_or_default().to_string();
        let supplied = remove(object_mut(&mut object.0, "metadata"), MANAGED_FIELDS).unwrap_or_default();
        // An update can rewrite `managedFields`, which is how clients migrate to server-side apply. `[{}]` clears the
        // entries.
        let supplied = match supplied.items() {
            _ if manager.applies || live.0.is_null() => None,
            [] => None,
            [only] if *only == json!({}) => Some(Vec::new()),
            _ => Entry::parse_all(&supplied),
        };
        let entries = supplied.or_else(|| Entry::parse_all(&live.0["metadata"][MANAGED_FIELDS]));
        let mut ownership =
            Self { manager, live, entries: entries.unwrap_or_default(), applied: FieldSet::default(), now };
        if manager.applies {
            *object = ownership.apply(std::mem::take(object));
        }
        ownership
    }

    /// Writes `managedFields` into the prepared object. `rendered` is the old object as the client may have read it,
    /// including derived fields.
    pub(crate) fn finish(
        mut self,
        object: &mut Object,
        rendered: Option<&Object>,
    ) -> Result<(), Vec<Conflict>> {
        let mut changed = FieldSet::changed(&self.live, object);
        let removed = FieldSet::removed(&self.live, object);
        let own = self.entries.iter().position(|it| it.belongs_to(self.manager));
        let is_tracked = !self.entries.is_empty() || self.live.0.is_null() || self.manager.applies;
        let mut own = match own {
            Some(at) => self.entries.remove(at),
            None => Entry::new(self.manager, object, &self.now),
        };
        let is_change;
        if self.manager.applies {
            is_change = !changed.is_empty() || !removed.is_empty() || own.fields != self.applied;
            // Count removals as changes, because applying a zero value removes the field.
            changed.add(&removed);
            changed = changed.intersection(&self.applied);
            self.check_conflicts(&changed)?;
            own.fields = std::mem::take(&mut self.applied);
        } else {
            if let Some(rendered) = rendered {
                changed = changed.intersection(&FieldSet::changed(rendered, object));
            }
            is_change = !changed.is_empty();
            own.fields.subtract(&removed);
            own.fields.add(&changed);
        }
        if is_change {
            own.time = self.now;
        }
        for entry in &mut self.entries {
            entry.fields.subtract(&changed);
            entry.fields.subtract(&removed);
        }
        // An update of an object without `managedFields` adds no entry, so that the next apply still assigns all
        // existing fields to `before-first-apply`.
        self.entries.extend(is_tracked.then_some(own));
        self.entries.retain(|it| !it.fields.is_empty());
        self.entries.sort_by_cached_key(|it| (!it.applies, it.time.clone(), it.manager.clone()));
        if !self.entries.is_empty() {
            object_mut(&mut object.0, "metadata")[MANAGED_FIELDS] =
                self.entries.iter().map(Entry::to_json).collect();
        }
        Ok(())
    }

    fn apply(&mut self, mut config: Object) -> Object {
        if self.entries.is_empty() && !self.live.0.is_null() {
            let manager = FieldManager { name: BEFORE_FIRST_APPLY.into(), ..FieldManager::default() };
            let entry = Entry::new(&manager, &self.live, &self.now);
            self.entries.push(Entry { fields: FieldSet::of(&self.live), ..entry });
        }
        let last_applied = self.update_last_applied(&mut config);
        let config = current_version(config);
        self.applied = FieldSet::of(&config);
        let mut owned = self.applied.clone();
        self.entries.iter().filter(|it| !it.belongs_to(self.manager)).for_each(|it| owned.add(&it.fields));
        let before = self.entries.iter().find(|it| it.belongs_to(self.manager)).map(|it| &it.fields);
        let root = Node::root(&config);
        let mut pruned = self.live.0.clone();
        merge::prune(root, &mut pruned, before, Some(&owned));
        let mut merged = merge::merge(root, pruned, &config.0);
        if let Some(text) = last_applied {
            object_mut(object_mut(&mut merged, "metadata"), "annotations")[LAST_APPLIED] = text.into();
        }
        Object(merged)
    }

    /// Computes the new last-applied-configuration annotation, if the object has one and the manager is kubectl.
    /// Keeping it current lets kubectl return to client-side apply.
    fn update_last_applied(&self, config: &mut Object) -> Option<String> {
        let old = self.live.annotation(LAST_APPLIED).filter(|_| self.manager.name == KUBECTL)?;
        let metadata = object_mut(&mut config.0, "metadata");
        if let Some(annotations) = metadata.get_mut("annotations") {
            remove(annotations, LAST_APPLIED);
        }
        let mut copy = config.0.clone();
        let metadata = object_mut(&mut copy, "metadata");
        object_mut(metadata, "annotations");
        if metadata["namespace"].text().is_empty() {
            remove(metadata, "namespace");
        }
        Some(if old.parse::<Value>().is_ok_and(|it| it == copy) {
            old.to_owned()
        } else {
            format!("{copy}\n")
        })
    }

    fn check_conflicts(&self, changed: &FieldSet) -> Result<(), Vec<Conflict>> {
        let last_applied = self.live.annotation(LAST_APPLIED).filter(|_| self.manager.name == KUBECTL);
        let migrated = last_applied.and_then(|it| it.parse::<Value>().ok()).filter(Value::is_object);
        let migrated = migrated.map(|it| FieldSet::of(&current_version(Object(it)))).unwrap_or_default();
        let mut conflicts = Vec::new();
        for entry in self.entries.iter().filter(|_| !self.manager.forces) {
            let mut contested = entry.fields.intersection(changed);
            if entry.is_client_side_apply() {
                contested.subtract(&migrated);
            }
            let paths = contested.paths(CONFLICTS_MAX - conflicts.len());
            conflicts.extend(paths.into_iter().map(|path| Conflict { manager: entry.describe(), path }));
        }
        if conflicts.is_empty() { Ok(()) } else { Err(conflicts) }
    }
}

/// An item of `managedFields`.
struct Entry {
    manager: String,
    applies: bool,
    subresource: String,
    api_version: String,
    time: String,
    fields: FieldSet,
}

impl Entry {
    fn new(manager: &FieldManager, object: &Object, now: &str) -> Self {
        Self {
            manager: manager.name.clone(),
            applies: manager.applies,
            subresource: manager.subresource.clone(),
            api_version: object.api_version().into(),
            time: now.into(),
            fields: FieldSet::default(),
        }
    }

    /// Returns `None` unless all entries are valid.
    fn parse_all(list: &Value) -> Option<Vec<Self>> {
        let parse = |it: &Value| {
            let time = it["time"].text();
            let is_valid = ["Apply", "Update"].contains(&it["operation"].text())
                && (time.is_empty() || time.parse::<jiff::Timestamp>().is_ok());
            Some(Self {
                manager: it["manager"].text().into(),
                applies: it["operation"] == "Apply",
                subresource: it["subresource"].text().into(),
                api_version: it["apiVersion"].text().into(),
                time: time.into(),
                fields: FieldSet::parse(&it["fieldsV1"]).filter(|_| is_valid)?,
            })
        };
        list.items().iter().map(parse).collect()
    }

    fn to_json(&self) -> Value {
        let mut entry = json!({
            "manager": self.manager, "operation": if self.applies { "Apply" } else { "Update" },
            "apiVersion": self.api_version, "fieldsType": "FieldsV1", "fieldsV1": self.fields.to_json(),
        });
        for (key, text) in [("time", &self.time), ("subresource", &self.subresource)] {
            if !text.is_empty() {
                entry[key] = text.as_str().into();
            }
        }
        entry
    }

    fn belongs_to(&self, manager: &FieldManager) -> bool {
        self.manager == manager.name
            && self.applies == manager.applies
            && self.subresource == manager.subresource
    }

    fn is_client_side_apply(&self) -> bool {
        let path = ["metadata", "annotations", LAST_APPLIED];
        let annotation = path.into_iter().try_fold(&self.fields, |set, key| set.child(&entry_name(key)));
        !self.applies && (self.manager == CLIENT_SIDE_APPLY || annotation.is_some())
    }

    fn describe(&self) -> String {
        let mut text = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            text += &format!(" with subresource {:?}", self.subresource);
        }
        if !self.applies {
            text += &format!(" using {}", self.api_version);
        }
        text.chars().take(300).collect()
    }
}
