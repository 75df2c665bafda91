//! Differences in secrets, configs and credentials. They show versions, never data, sizes or digests.

use super::difference::{self, Difference};
use crate::ids::ContentId;
use crate::model::{Content, Labels};
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The properties of a secret, config or credential that a plan shows.
#[derive(Debug, PartialEq)]
struct ContentSummary<'a> {
    version: u64,
    labels: &'a Labels,
    /// `Some(true)` if the secret or config is a template, and otherwise `None`.
    template: Option<bool>,
}

impl<'a> ContentSummary<'a> {
    fn from_content(content: &'a Arc<Content>) -> Self {
        let (version, _) = content.current_version();
        Self { version, labels: &content.labels, template: content.template.then_some(true) }
    }
}

pub(super) fn content_differences(before: &State, requested: &State) -> Vec<Difference> {
    let ids: BTreeSet<ContentId> =
        before.contents().chain(requested.contents()).map(|existing| existing.id).collect();
    let mut differences = Vec::new();
    for id in ids {
        let old = before.content(id);
        let new = requested.content(id);
        let Some(existing) = new.or(old) else { continue };
        let old = old.map(ContentSummary::from_content);
        let new = new.map(ContentSummary::from_content);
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
