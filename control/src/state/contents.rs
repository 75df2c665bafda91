//! Secrets, configs and credentials in the state, and which of their bytes are still needed.

use super::State;
use crate::ids::{ContentId, PayloadId};
use crate::model::{Content, ContentKind, HttpReference, Payload, Service, ServiceSpec};
use crate::time::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time in which a content must refer to new bytes; they are dropped after that.
pub const UNNAMED_FOR: Duration = Duration::from_secs(600);

/// Maximum size of all bytes to which no content refers yet; the oldest are dropped early. Each manager holds them in
/// memory, also those of requests that were refused.
const UNNAMED_BYTES_MAX: usize = 64 << 20;

/// Versions and bytes that nothing needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Unused {
    /// Earlier versions of contents.
    pub(crate) versions: Vec<(ContentId, u64)>,
    /// Bytes of these versions, and bytes that were never referred to.
    pub(crate) payloads: Vec<PayloadId>,
    /// When the next bytes without any reference are old enough.
    pub(crate) next: Option<Timestamp>,
}

impl Unused {
    pub(crate) fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.payloads.is_empty()
    }
}

impl State {
    /// One secret, config or credential.
    pub fn content(&self, id: ContentId) -> Option<&Arc<Content>> {
        self.contents.get(&id)
    }

    /// The content of this kind and name.
    pub fn content_named(&self, kind: ContentKind, name: &str) -> Option<&Arc<Content>> {
        // A tuple cannot be looked up by its borrowed parts.
        self.content_names.get(&(kind, name.to_owned())).and_then(|id| self.contents.get(id))
    }

    /// The contents of one kind, by name.
    pub(crate) fn contents_of(&self, kind: ContentKind) -> impl Iterator<Item = &Arc<Content>> {
        let from = self.content_names.range((kind, String::new())..);
        from.take_while(move |((of, _), _)| *of == kind).filter_map(|(_, id)| self.contents.get(id))
    }

    /// The bytes of a version.
    pub fn payload(&self, id: PayloadId) -> Option<&Arc<Payload>> {
        self.payloads.get(&id)
    }

    /// The name of a service that uses a content, if there is one.
    pub fn content_user(&self, id: ContentId) -> Option<&str> {
        let file = self.content(id).map(|content| HttpReference::File(content.kind, content.name.clone()));
        let routes_use =
            |spec: &ServiceSpec| file.as_ref().is_some_and(|file| spec.http_references().contains(file));
        let is_routed = |service: &Service| {
            let specs = [&service.spec, service.desired()];
            specs.into_iter().any(|spec| !spec.endpoint.http.is_empty() && routes_use(spec))
        };
        let users = self.services().find(|service| service.desired().uses(id) || is_routed(service));
        users.map(|service| service.spec.name.as_str())
    }

    /// Whether the two states certainly have the same contents. The comparison only looks at pointers, so `false` may
    /// be wrong.
    pub(crate) fn shares_contents_with(&self, other: &Self) -> bool {
        self.contents.ptr_eq(&other.contents)
    }

    /// Whether the two states certainly have the same contents, payloads, orders, releases, services and tasks, so that
    /// the same bytes are needed. The comparison only looks at pointers, so `false` may be wrong.
    pub(crate) fn needs_the_same_payloads(&self, other: &Self) -> bool {
        self.contents.ptr_eq(&other.contents)
            && self.payloads.ptr_eq(&other.payloads)
            && self.certificates.ptr_eq(&other.certificates)
            && self.releases.ptr_eq(&other.releases)
            && self.services.ptr_eq(&other.services)
            && self.tasks.ptr_eq(&other.tasks)
    }

    /// Whether a service, one of its revisions or a live task has a file with these bytes.
    pub(crate) fn needs_payload(&self, id: PayloadId) -> bool {
        self.needed_payloads().contains(&id)
    }

    /// The versions and bytes that neither a service, one of its revisions nor a live task needs. Current versions
    /// are always needed. Of several versions with the same bytes, only the last is.
    pub(crate) fn unused_payloads(&self, now: Timestamp) -> Unused {
        let mut unused = Unused::default();
        let mut kept: BTreeSet<PayloadId> =
            self.contents().map(|content| content.current().1.payload).collect();
        let has_one = |content: &Arc<Content>| content.versions.len() == 1;
        if self.contents().all(has_one) && self.payloads.keys().all(|payload| kept.contains(payload)) {
            return unused;
        }
        let needed = self.needed_payloads();
        let mut dropped = BTreeSet::new();
        for content in self.contents() {
            let mut later = BTreeSet::from([content.current().1.payload]);
            for (number, version) in content.versions.iter().rev().skip(1) {
                if !later.insert(version.payload) || !needed.contains(&version.payload) {
                    unused.versions.push((content.id, *number));
                    dropped.insert(version.payload);
                }
            }
        }
        kept.extend(needed);
        let mut unnamed: Vec<&Arc<Payload>> =
            self.payloads().filter(|payload| !kept.contains(&payload.id)).collect();
        unnamed.sort_by_key(|payload| Reverse(payload.number));
        let mut room = UNNAMED_BYTES_MAX;
        for payload in unnamed {
            let due = payload.added_at.after(UNNAMED_FOR);
            let waits = due > now && !dropped.contains(&payload.id);
            match room.checked_sub(payload.bytes.0.len()).filter(|_| waits) {
                Some(left) => {
                    room = left;
                    unused.next = Some(unused.next.map_or(due, |next| next.min(due)));
                }
                None => unused.payloads.push(payload.id),
            }
        }
        unused
    }

    fn needed_payloads(&self) -> BTreeSet<PayloadId> {
        let mut needed = BTreeSet::new();
        for service in self.services() {
            needed.extend(service.spec.task.payloads().chain(service.desired().task.payloads()));
            needed.extend(service.previous.iter().flat_map(|revision| revision.spec.task.payloads()));
        }
        needed.extend(self.releases().flat_map(|release| release.payloads()));
        needed.extend(self.ordered_keys());
        // Most tasks share the spec of the one before them.
        let mut last = None;
        for task in self.tasks().filter(|task| task.is_live()) {
            if last.is_none_or(|last| !Arc::ptr_eq(last, &task.spec)) {
                needed.extend(task.spec.payloads());
                last = Some(&task.spec);
            }
        }
        needed
    }
}
