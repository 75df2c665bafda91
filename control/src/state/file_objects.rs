//! Secrets, configs and credentials in the state, and garbage collection of their payloads.

use super::State;
use crate::ids::{FileObjectId, PayloadId};
use crate::model::{FileObject, FileObjectKind, FileReference, HttpReference, Payload, Service, ServiceSpec};
use crate::time::Timestamp;
use imbl::OrdMap;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long newly uploaded secret or config data may stay unreferenced before it is garbage-collected.
pub const UNREFERENCED_PAYLOAD_TTL: Duration = Duration::from_secs(600);

/// Maximum total size of unreferenced payloads; the oldest are dropped early. Each manager holds them in memory,
/// including those of rejected requests.
const UNREFERENCED_BYTES_MAX: usize = 64 << 20;

/// The versions and data of secrets, configs and credentials that can be garbage-collected.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UnusedPayloads {
    /// Earlier versions of secrets, configs and credentials.
    pub(crate) versions: Vec<(FileObjectId, u64)>,
    /// The data of the unused secret, config and credential versions, and payloads that were never referenced.
    pub(crate) payloads: Vec<PayloadId>,
    /// When the next unreferenced payload expires.
    pub(crate) next: Option<Timestamp>,
}

impl UnusedPayloads {
    pub(crate) fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.payloads.is_empty()
    }
}

impl State {
    /// Looks up a secret, config or credential by ID.
    pub fn file_object(&self, id: FileObjectId) -> Option<&Arc<FileObject>> {
        self.file_objects.get(&id)
    }

    /// All secrets, configs and credentials as a persistent map, which can be compared cheaply with that of another state.
    pub(crate) fn file_object_map(&self) -> &OrdMap<FileObjectId, Arc<FileObject>> {
        &self.file_objects
    }

    /// Looks up a secret, config or credential by kind and name.
    pub fn file_object_by_name(&self, kind: FileObjectKind, name: &str) -> Option<&Arc<FileObject>> {
        // Allocate an owned key, because a `(FileObjectKind, String)` key cannot be looked up with a `&str`.
        self.file_object_names.get(&(kind, name.to_owned())).and_then(|id| self.file_objects.get(id))
    }

    /// All secrets, configs or credentials, depending on `kind`, sorted by name.
    pub(crate) fn file_objects_by_kind(
        &self,
        kind: FileObjectKind,
    ) -> impl Iterator<Item = &Arc<FileObject>> {
        let from = self.file_object_names.range((kind, String::new())..);
        from.take_while(move |((of, _), _)| *of == kind).filter_map(|(_, id)| self.file_objects.get(id))
    }

    /// The secrets that gateways serve as TLS certificates, by ID.
    pub(crate) fn certificate_secrets(&self) -> impl Iterator<Item = &Arc<FileObject>> {
        self.certificate_secrets.iter().map(|id| &self.file_objects[id])
    }

    /// Looks up a payload by ID.
    pub fn payload(&self, id: PayloadId) -> Option<&Arc<Payload>> {
        self.payloads.get(&id)
    }

    /// The kind and name of a service or cron job that uses this secret or config, now or after its waiting update.
    pub(crate) fn file_object_user(&self, id: FileObjectId) -> Option<(&'static str, &str)> {
        let is_current_user =
            |service: &&Arc<Service>| !service.is_finished_run() && service.spec.uses_file_object(id);
        let current_user =
            || self.services().find(is_current_user).map(|service| ("service", service.spec.name.as_str()));
        self.lasting_file_object_user(id).or_else(current_user)
    }

    /// Ignores a service whose waiting update drops the secret or config. Logs of earlier versions remove those.
    pub(super) fn lasting_file_object_user(&self, id: FileObjectId) -> Option<(&'static str, &str)> {
        if let Some(job) = self.cron_jobs().find(|job| job.job.uses_file_object(id)) {
            return Some(("cron job", &job.name));
        }
        let file = self
            .file_object(id)
            .map(|file_object| HttpReference::File(file_object.kind, file_object.name.clone()));
        let routes_use =
            |spec: &ServiceSpec| file.as_ref().is_some_and(|file| spec.http_references().contains(file));
        let is_routed = |service: &Service| {
            let specs = [&service.spec, service.desired_spec()];
            specs.into_iter().any(|spec| !spec.endpoint.http.is_empty() && routes_use(spec))
        };
        let mut services = self.services().filter(|service| !service.is_finished_run());
        let user = services.find(|service| service.desired_spec().uses_file_object(id) || is_routed(service));
        user.map(|service| ("service", service.spec.name.as_str()))
    }

    /// Whether the two states are known to have the same secrets, configs, credentials, payloads and certificates.
    pub(crate) fn shares_payloads_with(&self, other: &Self) -> bool {
        self.file_objects.ptr_eq(&other.file_objects)
            && self.payloads.ptr_eq(&other.payloads)
            && self.certificates.ptr_eq(&other.certificates)
    }

    /// Whether two payloads have the same bytes. Identical data can be stored under two IDs.
    pub fn has_same_data(&self, one: PayloadId, other: PayloadId) -> bool {
        one == other || self.payload(one).zip(self.payload(other)).is_some_and(|(a, b)| a.bytes == b.bytes)
    }

    /// Whether a file has the current data of its secret or config.
    pub fn is_current_data(&self, file: &FileReference) -> bool {
        self.file_object(file.file_object)
            .is_some_and(|it| self.has_same_data(it.current_version().1.payload, file.payload))
    }

    /// A service's secret and config files that are outdated because the current version reached only a canary that was
    /// rolled back.
    pub(crate) fn files_outdated_by_canary_rollback<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a FileReference> {
        let canary =
            service.previous.iter().rfind(|it| it.unpromoted).filter(|_| service.has_undone_canary());
        canary.into_iter().flat_map(move |canary| {
            service.spec.task.file_references().filter(move |file| {
                !self.is_current_data(file)
                    && canary
                        .spec
                        .task
                        .matching_file_reference(file)
                        .is_some_and(|it| self.is_current_data(it))
            })
        })
    }

    /// Whether a service, one of its revisions or a live task has a file with this payload.
    pub(crate) fn needs_payload(&self, id: PayloadId) -> bool {
        self.needed_payloads().contains(&id)
    }

    /// The versions and payloads that no service, revision or live task needs. Current versions are always needed. If
    /// several versions share a payload, only the latest of them is needed.
    pub(crate) fn unused_payloads(&self, now: Timestamp) -> UnusedPayloads {
        let mut unused = UnusedPayloads::default();
        let mut retained: BTreeSet<PayloadId> =
            self.file_objects().map(|file_object| file_object.current_version().1.payload).collect();
        let has_one = |file_object: &Arc<FileObject>| file_object.versions.len() == 1;
        if self.file_objects().all(has_one) && self.payloads.keys().all(|payload| retained.contains(payload))
        {
            return unused;
        }
        let needed = self.needed_payloads();
        let mut dropped = BTreeSet::new();
        for file_object in self.file_objects() {
            let (current, version) = file_object.current_version();
            let mut newer_payloads = BTreeSet::from([version.payload]);
            for (number, version) in file_object.versions.iter().rev().filter(|(it, _)| **it != current) {
                if !newer_payloads.insert(version.payload) || !needed.contains(&version.payload) {
                    unused.versions.push((file_object.id, *number));
                    dropped.insert(version.payload);
                }
            }
        }
        retained.extend(needed);
        let mut unreferenced: Vec<&Arc<Payload>> =
            self.payloads().filter(|payload| !retained.contains(&payload.id)).collect();
        unreferenced.sort_by_key(|payload| Reverse(payload.number));
        let mut remaining_bytes = UNREFERENCED_BYTES_MAX;
        for payload in unreferenced {
            let due = payload.added_at.after(UNREFERENCED_PAYLOAD_TTL);
            let is_deferred = due > now && !dropped.contains(&payload.id);
            match remaining_bytes.checked_sub(payload.bytes.0.len()).filter(|_| is_deferred) {
                Some(left) => {
                    remaining_bytes = left;
                    unused.next = Some(unused.next.map_or(due, |next| next.min(due)));
                }
                None => unused.payloads.push(payload.id),
            }
        }
        unused
    }

    fn needed_payloads(&self) -> BTreeSet<PayloadId> {
        let mut needed = BTreeSet::new();
        needed.extend(self.services().flat_map(|service| service.payload_ids()));
        needed.extend(self.cron_jobs().flat_map(|job| job.job.task.payload_ids()));
        needed.extend(self.releases().flat_map(|release| release.payload_ids()));
        needed.extend(self.manifests().flat_map(|it| it.values.values().copied()));
        needed.extend(self.pending_order_keys());
        // Consecutive tasks usually share one spec, so skip a spec that was just scanned.
        let mut last = None;
        for task in self.tasks().filter(|task| task.is_live()) {
            if last.is_none_or(|last| !Arc::ptr_eq(last, &task.spec)) {
                needed.extend(task.spec.payload_ids());
                last = Some(&task.spec);
            }
        }
        needed
    }
}

impl Service {
    /// The payloads of its current and pending specs, and of its revisions.
    pub(crate) fn payload_ids(&self) -> impl Iterator<Item = PayloadId> {
        let earlier = self.previous.iter().map(|revision| &revision.spec);
        earlier.chain([&self.spec, self.desired_spec()]).flat_map(|spec| spec.task.payload_ids())
    }
}
