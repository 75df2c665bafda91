//! Differences in secrets, configs and credentials. They show versions, never data, sizes or digests.

use super::difference::{self, Difference};
use crate::ids::FileObjectId;
use crate::model::{FileObject, Labels};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The properties of a secret, config or credential that a plan shows.
#[derive(Debug, PartialEq)]
struct FileObjectSummary<'a> {
    version: u64,
    labels: &'a Labels,
    /// `Some(true)` if the secret or config is a template, and otherwise `None`.
    template: Option<bool>,
}

impl<'a> FileObjectSummary<'a> {
    fn from_file_object(file_object: &'a Arc<FileObject>) -> Self {
        let (version, _) = file_object.current_version();
        Self { version, labels: &file_object.labels, template: file_object.template.then_some(true) }
    }
}

pub(super) fn file_object_differences(before: &State, requested: &State) -> Vec<Difference> {
    let ids: BTreeSet<FileObjectId> =
        before.file_objects().chain(requested.file_objects()).map(|existing| existing.id).collect();
    let mut differences = Vec::new();
    for id in ids {
        let old = before.file_object(id);
        let new = requested.file_object(id);
        let Some(existing) = new.or(old) else { continue };
        let old = old.map(FileObjectSummary::from_file_object);
        let new = new.map(FileObjectSummary::from_file_object);
        if old != new {
            let subject = format!("{} {}", existing.kind, existing.name);
            differences.extend(difference::diff_values(&subject, old.as_ref(), new.as_ref()));
        }
    }
    differences
}

/// Whether a field path in a service's spec is a payload ID. Plans omit these: the version field tells users as much,
/// and the same data can get a different ID by the time the plan is applied.
pub(super) fn is_payload_path(path: &str) -> bool {
    path.starts_with("task.containers[") && path.ends_with("].payload")
}
