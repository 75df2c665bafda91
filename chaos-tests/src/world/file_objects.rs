//! The simulated user's secrets, configs and credentials: the payload is uploaded first, and a second request then
//! references it. Like placement changes, they use their own random generator. Payloads are tracked to the nodes
//! and into the containers.

use super::acme;
use super::machine::Power;
use super::rng::Rng;
use super::{InjectedBug, MachineIndex, World};
use crate::invariants;
use rswarm_control::admission::{FileObjectSpec, Request};
use rswarm_control::model::{
    FileObjectKind, FileReference, Labels, NodeStatus, OnChange, RedactedBytes, ServiceSpec, TaskSpec,
};
use rswarm_control::rules::images::DOCKER_HUB;
use rswarm_control::{PayloadId, ServiceId, TaskId, dispatch::assignment};
use std::collections::BTreeSet;
use std::sync::Arc;

impl World {
    /// Uploads a payload, removes a secret, config or credential, or changes a service's files. `false` if it did none.
    pub(super) fn change_file_objects(&mut self) -> bool {
        let mut rng = Rng::new(self.request_rng().next());
        match rng.below(100) {
            0..=9 => {
                let bytes = format!("bytes {}", rng.below(8));
                self.request(Request::AddPayload(RedactedBytes(bytes.as_bytes().into())), None);
            }
            10..=11 => {
                let existing = self
                    .log
                    .committed_state
                    .file_objects()
                    .filter(|file_object| !file_object.is_certificate());
                let existing: Vec<_> = existing.collect();
                let Some(file_object) = rng.pick(&existing) else { return false };
                let kind = file_object.kind;
                let file_object = file_object.name.clone();
                self.request(Request::RemoveFileObject { kind, file_object }, None);
            }
            12..=17 => {
                let existing: Vec<_> = self.log.committed_state.services().collect();
                let Some(service) = rng.pick(&existing) else { return false };
                let mut spec = service.spec.clone();
                self.choose_files(&mut rng, &mut spec);
                let service = spec.name.clone();
                self.request(
                    Request::UpdateService { service, version: None, spec, networks: Vec::new() },
                    None,
                );
            }
            _ => return false,
        }
        true
    }

    /// Attaches some of the existing secrets and configs to a service.
    fn choose_files(&self, rng: &mut Rng, spec: &mut ServiceSpec) {
        let mut secrets = Vec::new();
        let mut configs = Vec::new();
        for file_object in
            self.log.committed_state.file_objects().filter(|file_object| !file_object.is_certificate())
        {
            let on_change = match rng.below(3) {
                0 => OnChange::Restart,
                1 => OnChange::Signal("HUP".into()),
                _ => OnChange::Nothing,
            };
            let file = file(&file_object.name, on_change);
            match file_object.kind {
                FileObjectKind::Secret if rng.percent(50) => secrets.push(file),
                FileObjectKind::Config if rng.percent(50) => configs.push(file),
                _ => {}
            }
        }
        let options = &mut Arc::make_mut(&mut spec.task).containers[0].options;
        options.secrets = secrets;
        options.configs = configs;
    }

    /// References an uploaded payload from a new or existing secret, config or credential.
    pub(super) fn reference_payload(&mut self, payload: PayloadId) {
        if let Some(imported) = self.import(payload) {
            return self.request(imported, None);
        }
        let mut rng = Rng::new(self.seed ^ payload.0);
        let kinds = [FileObjectKind::Config, FileObjectKind::Secret, FileObjectKind::Credential];
        let kind = rng.pick(&kinds).unwrap_or_default();
        let name = match kind {
            FileObjectKind::Credential => DOCKER_HUB.to_owned(),
            FileObjectKind::Config | FileObjectKind::Secret => format!("content.{}", rng.below(3)),
        };
        let request = match self.log.committed_state.file_object_by_name(kind, &name) {
            None => Request::CreateFileObject(file_object_spec(kind, name, payload)),
            Some(file_object) => Request::UpdateFileObject {
                kind,
                file_object: name,
                version: rng.percent(50).then_some(file_object.meta.version),
                labels: None,
                payload: Some(payload),
            },
        };
        self.request(request, None);
    }

    /// References all orphaned payloads, which would otherwise be garbage-collected while the cluster should be idle.
    pub(super) fn reference_orphaned_payloads(&mut self) {
        let file_objects = self.log.committed_state.file_objects();
        let mut referenced: BTreeSet<PayloadId> = file_objects
            .flat_map(|file_object| file_object.versions.values().map(|version| version.payload))
            .collect();
        referenced.extend(
            self.log.committed_state.certificates().filter_map(|existing| Some(existing.order.as_ref()?.key)),
        );
        let orphan =
            self.log.committed_state.payloads().map(|payload| payload.id).find(|id| !referenced.contains(id));
        if let Some(payload) = orphan.filter(|_| self.requests.is_empty()) {
            let name = format!("left.{}", self.next_id());
            let spec = file_object_spec(FileObjectKind::Config, name, payload);
            self.request(Request::CreateFileObject(spec), None);
        }
    }

    /// The file objects of an apply set: a config with one of the existing payloads.
    pub(super) fn declared_file_objects(&self, owner: &str) -> Vec<FileObjectSpec> {
        let mut rng = Rng::new(self.request_rng().next());
        let existing =
            self.log.committed_state.payloads().filter(|payload| !acme::is_secret(&payload.bytes.0));
        let existing: Vec<PayloadId> = existing.map(|payload| payload.id).collect();
        let payload = rng.pick(&existing).filter(|_| rng.percent(70));
        payload
            .map(|payload| file_object_spec(FileObjectKind::Config, format!("{owner}.conf"), payload))
            .into_iter()
            .collect()
    }

    /// Stores the payloads that a machine receives.
    pub(super) fn store_payloads<'a>(
        &mut self,
        m: MachineIndex,
        sent: impl IntoIterator<Item = &'a PayloadId>,
    ) {
        if self.options.injected_bug != Some(InjectedBug::LosesBytes) {
            self.machines[m].payloads.extend(sent);
        }
    }

    /// Checks that a machine has the payloads for a container.
    pub(super) fn check_payloads(&mut self, m: MachineIndex, task: TaskId, files: &[PayloadId]) {
        let stored = &self.machines[m].payloads;
        if let Some(missing) = files.iter().find(|file| !stored.contains(*file)) {
            self.fail(
                invariants::FILES_MATCH_TASKS,
                format!("m{m} needs {missing} for {task}, and was not sent it"),
            );
        }
    }

    /// Gives a container the current versions of its files.
    pub(super) fn set_files(&mut self, m: MachineIndex, task: TaskId, files: Vec<PayloadId>) {
        self.check_payloads(m, task, &files);
        if let Some(container) = self.machines[m].containers.get_mut(&task) {
            container.files = files;
        }
    }

    /// Describes any container whose files differ from its task's, or node whose payloads differ from what its tasks
    /// need. Tasks of `failing_services` services restart forever.
    pub(super) fn payload_mismatch(&self, failing_services: &BTreeSet<ServiceId>) -> Option<String> {
        let state = &self.log.committed_state;
        for (m, machine) in self.machines.iter().enumerate() {
            let node = machine.node.and_then(|node| state.node(node));
            let is_active = machine.power == Power::On && !machine.leaving;
            let Some(node) = node.filter(|node| is_active && node.status == NodeStatus::Ready) else {
                continue;
            };
            let needed = assignment::for_node(state, node.id).payload_ids;
            if failing_services.is_empty() && machine.payloads != needed {
                return Some(format!("m{m} has {:?}, and its tasks need {needed:?}", machine.payloads));
            }
            for (id, container) in machine.containers.iter().filter(|(_, container)| container.is_running()) {
                let task = state.task(*id).filter(|task| !failing_services.contains(&task.service));
                let differs = |spec: &TaskSpec| !spec.payload_ids().eq(container.files.iter().copied());
                if let Some(task) = task.filter(|task| differs(&task.spec)) {
                    return Some(format!("{} has {:?} on m{m}", task.name(), container.files));
                }
            }
        }
        None
    }
}

fn file_object_spec(kind: FileObjectKind, name: String, payload: PayloadId) -> FileObjectSpec {
    FileObjectSpec { kind, name, labels: Labels::new(), template: false, payload }
}

/// A secret or config mounted as a file, referenced by name.
pub(super) fn file(name: &str, on_change: OnChange) -> FileReference {
    FileReference {
        name: name.to_owned(),
        mode: FileReference::DEFAULT_MODE,
        on_change,
        ..FileReference::default()
    }
}
