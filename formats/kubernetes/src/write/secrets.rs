//! Keeps Secrets write-only. Clients read a placeholder for each value, and writing it back to the same key keeps the
//! value. Only Secrets that Helm creates can be read, because its release records contain them anyway.

use super::Planner;
use crate::json::{Json, object_mut, remove};
use crate::object::Object;
use crate::stored::{LAST_APPLIED, PLACEHOLDER, entries_mut, placeholder, redact, take_values};
use base64::prelude::{BASE64_STANDARD, Engine};
use rswarm_control::PayloadId;
use rswarm_control::model::Manifest;
use serde_json::Value;

/// The prefix of a payload ID that replaces a Secret value in a plan file. It is not valid base64, so it cannot be
/// mistaken for a value.
const PAYLOAD_REF_PREFIX: &str = "payload:";
const HELM_RECORD_TYPE: &str = "helm.sh/release.v1";

pub(super) fn is_helm_record(object: &Object) -> bool {
    object.kind() == "Secret" && object.0["type"] == HELM_RECORD_TYPE
}

pub(super) fn is_from_helm(object: &Object) -> bool {
    let is_annotated =
        ["meta.helm.sh/release-name", "helm.sh/hook"].iter().any(|it| object.annotation(it).is_some());
    is_helm_record(object) || object.kind() == "Secret" && is_annotated
}

/// Removes the values from the copy of a Secret that kubectl keeps in an annotation.
pub(super) fn redact_last_applied(secret: &mut Object) {
    let Some(copy) = secret.annotation(LAST_APPLIED).map(str::parse::<Value>) else { return };
    let key = secret.key();
    let annotations = object_mut(object_mut(&mut secret.0, "metadata"), "annotations");
    remove(annotations, LAST_APPLIED);
    if let Ok(Value::Object(mut fields)) = copy {
        // Drop unknown fields, because a misspelled `data` field would leak secret values.
        let known_fields = ["apiVersion", "kind", "metadata", "type", "immutable", "data", "stringData"];
        fields.retain(|name, _| known_fields.contains(&name.as_str()));
        let mut copy = Value::Object(fields);
        redact(&mut copy, &key);
        annotations[LAST_APPLIED] = format!("{copy}\n").into();
    }
}

/// Whether an object contains the placeholder of a redacted Secret value outside its metadata.
pub(super) fn has_placeholder(object: &Object) -> bool {
    let fields =
        object.0.entries().filter(|(name, _)| *name != "metadata").map(|(_, field)| field.to_string());
    let values = take_values(&mut object.clone()).into_iter();
    let mut texts = fields.chain(values.map(|(_, bytes)| String::from_utf8_lossy(&bytes).into_owned()));
    let encoded = [0, 1, 2].map(encoded_placeholder);
    texts.any(|text| text.contains(PLACEHOLDER) || encoded.iter().any(|form| text.contains(form)))
}

/// What every base64 text has that encodes the placeholder's prefix `offset` bytes after the start of a group of three.
fn encoded_placeholder(offset: usize) -> String {
    let rest = &PLACEHOLDER[(3 - offset) % 3..];
    BASE64_STANDARD.encode(&rest[..rest.len() / 3 * 3])
}

/// Replaces the values of a Secret with references, for a plan file.
pub(super) fn replace_values_with_payload_refs(secret: &mut Object, manifest: &Manifest) {
    for (key, value) in entries_mut(&mut secret.0, "data") {
        *value = manifest.values.get(key).map(|id| format!("{PAYLOAD_REF_PREFIX}{id}")).into();
    }
}

impl Planner<'_> {
    /// Replaces the placeholders and payload references in a submitted Secret with the stored values. With
    /// `keeps_secrets`, all existing keys keep their values.
    pub(super) fn resolve_values(&mut self, secret: &mut Object, old: Option<&Object>) {
        let object = secret.key();
        for (key, value) in old.iter().flat_map(|it| it.0["data"].entries()) {
            let plaintext = secret.0["stringData"].get(key);
            if plaintext
                .or(secret.0["data"].get(key))
                .is_some_and(|it| self.write.keeps_secrets || *it == placeholder(&object, key))
            {
                remove(object_mut(&mut secret.0, "stringData"), key);
                object_mut(&mut secret.0, "data")[key] = value.clone();
            }
        }
        let state = self.state;
        for (key, value) in entries_mut(&mut secret.0, "data") {
            let id = value.text().strip_prefix(PAYLOAD_REF_PREFIX).filter(|_| self.write.is_saved);
            let payload = id.and_then(|it| it.parse::<PayloadId>().ok()).and_then(|id| state.payload(id));
            // Payload IDs can be guessed, so accept only the ID of this key's stored value or of a payload that the
            // caller uploaded.
            let stored_id = self.stored(&object).and_then(|it| it.values.get(key));
            if let Some(payload) =
                payload.filter(|it| stored_id == Some(&it.id) || self.payload(&it.bytes.0) == Ok(it.id))
            {
                *value = BASE64_STANDARD.encode(&payload.bytes.0).into();
            }
        }
    }
}
