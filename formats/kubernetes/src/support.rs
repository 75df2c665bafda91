//! Declares which Kubernetes fields rswarm supports. Setting an undeclared field is an error.

use crate::diagnostic::Diagnostics;
use crate::object::Field;
use crate::resource::Resource;
use crate::schema;
use serde_json::Value;
use std::collections::BTreeMap;

/// Declares the level of support for some fields of a Kubernetes type.
#[derive(Clone, Copy, Debug)]
pub struct Support {
    /// The Kubernetes type, such as `Container`.
    pub type_name: &'static str,
    /// The fields, separated by spaces.
    pub fields: &'static str,
    /// Whether the fields are translated, ignored with a warning, or rejected.
    pub effect: Effect,
}

/// Whether a field is translated, ignored with a warning, or rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The field is translated. Its nested fields need their own declarations.
    Applied,
    /// The field is translated, including the nested fields that have no declaration.
    Whole,
    /// The field only describes its object, and is stored for clients to read.
    Stored,
    /// The field has no effect, and the client gets this warning.
    Warned(&'static str),
    /// The field has no effect. Its default, which Kubernetes fills in everywhere, gets no warning.
    WarnedUnless {
        /// The default.
        default: &'static str,
        /// The warning.
        reason: &'static str,
    },
    /// The field is rejected with this reason.
    Rejected(&'static str),
}

pub(crate) const fn applied(type_name: &'static str, fields: &'static str) -> Support {
    Support { type_name, fields, effect: Effect::Applied }
}

pub(crate) const fn whole(type_name: &'static str, fields: &'static str) -> Support {
    Support { type_name, fields, effect: Effect::Whole }
}

pub(crate) const fn stored(type_name: &'static str, fields: &'static str) -> Support {
    Support { type_name, fields, effect: Effect::Stored }
}

pub(crate) const fn warned(type_name: &'static str, fields: &'static str, reason: &'static str) -> Support {
    Support { type_name, fields, effect: Effect::Warned(reason) }
}

pub(crate) const fn warned_unless(
    type_name: &'static str,
    field: &'static str,
    default: &'static str,
    reason: &'static str,
) -> Support {
    Support { type_name, fields: field, effect: Effect::WarnedUnless { default, reason } }
}

pub(crate) const fn rejected(type_name: &'static str, fields: &'static str, reason: &'static str) -> Support {
    Support { type_name, fields, effect: Effect::Rejected(reason) }
}

/// The support declarations, indexed by type name and field name.
pub(crate) struct SupportTable(pub(crate) BTreeMap<&'static str, BTreeMap<&'static str, Effect>>);

impl SupportTable {
    pub(crate) fn new(lists: &[&[Support]]) -> Self {
        let mut types = BTreeMap::<_, BTreeMap<_, _>>::new();
        for row in lists.iter().copied().flatten() {
            let fields = row.fields.split_whitespace().map(|field| (field, row.effect));
            types.entry(row.type_name).or_default().extend(fields);
        }
        Self(types)
    }

    /// The effect of a field below one with the effect `parent`; `None` if it is not supported.
    pub(crate) fn effect(&self, parent: Effect, type_name: &str, field: &str) -> Option<Effect> {
        let is_common = matches!(field, "apiVersion" | "kind" | "metadata" | "spec")
            && Resource::for_kind(type_name).is_some();
        let declared = self.0.get(type_name).and_then(|fields| fields.get(field)).copied();
        match declared {
            None | Some(Effect::Applied) if parent == Effect::Whole => Some(Effect::Whole),
            None => is_common.then_some(Effect::Applied),
            Some(effect) => Some(effect),
        }
    }

    /// Reports the fields of a value that are not applied.
    pub(crate) fn check(
        &self,
        parent: Effect,
        type_name: &str,
        value: &Field<'_>,
        diagnostics: &mut Diagnostics,
    ) {
        value.list().iter().for_each(|item| self.check(parent, type_name, item, diagnostics));
        for (name, field) in value.map().into_iter().filter(|(_, field)| !is_empty(field)) {
            match self.effect(parent, type_name, name) {
                Some(effect @ (Effect::Applied | Effect::Whole)) => {
                    if let Some(inner) = schema::field_type(type_name, name) {
                        self.check(effect, inner, &field, diagnostics);
                    }
                }
                Some(Effect::Stored) => {}
                Some(Effect::WarnedUnless { default, .. }) if field.value == default => {}
                Some(Effect::Warned(reason) | Effect::WarnedUnless { reason, .. }) => {
                    diagnostics.warn(&field, reason)
                }
                Some(Effect::Rejected(reason)) => diagnostics.error(&field, reason),
                None => diagnostics.error(&field, "rswarm does not support this field; remove it"),
            }
        }
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    }
}
