//! The simulated user's secrets, configs and credentials: the payload is uploaded first, and a second request then
//! references it. Like placement changes, they use their own random generator. Payloads are tracked to the nodes
//! and into the containers.

use super::acme;
use super::machine::Power;
use super::rng::Rng;
use super::{M, Planted, World};
use crate::invariants;
use rswarm_control::admission::{ContentSpec, Request};
use rswarm_control::images::DOCKER_HUB;
use rswarm_control::model::{
    ContentFile, ContentKind, Labels, NodeStatus, OnChange, RedactedBytes, ServiceSpec, TaskSpec,
};
use rswarm_control::{PayloadId, ServiceId, TaskId, assignment};
use std::collections::BTreeSet;
use std::sync::Arc;

impl World {
    /// Uploads a payload, removes a secret, config or credential, or changes a service's files. `false` if it did none.
    pub(super) fn change_contents(&mut self) -> bool {
        let mut rng = Rng::new(self.aside().next());
        match rng.below(100) {
            0..=9 => {
                let bytes = format!("bytes {}", rng.below(8));
                self.request(Request::AddPayload(RedactedBytes(bytes.as_bytes().into())), None);
            }
            10..=11 => {
                let known = self.log.truth.contents().filter(|content| !content.is_certificate());
                let known: Vec<_> = known.collect();
                let Some(content) = rng.pick(&known) else { return false };
                let (kind, content) = (content.kind, content.name.clone());
                self.request(Request::RemoveContent { kind, content }, None);
            }
            12..=17 => {
                let known: Vec<_> = self.log.truth.services().collect();
                let Some(service) = rng.pick(&known) else { return false };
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
        let (mut secrets, mut configs) = (Vec::new(), Vec::new());
        for content in self.log.truth.contents().filter(|content| !content.is_certificate()) {
            let on_change = match rng.below(3) {
                0 => OnChange::Restart,
                1 => OnChange::Signal("HUP".into()),
                _ => OnChange::Nothing,
            };
            let file = file(&content.name, on_change);
            match content.kind {
                ContentKind::Secret if rng.percent(50) => secrets.push(file),
                ContentKind::Config if rng.percent(50) => configs.push(file),
                _ => {}
            }
        }
        let profile = &mut Arc::make_mut(&mut spec.task).containers[0].options;
        (profile.secrets, profile.configs) = (secrets, configs);
    }

    /// References an uploaded payload from a new or existing secret, config or credential.
    pub(super) fn name_payload(&mut self, payload: PayloadId) {
        if let Some(imported) = self.import(payload) {
            return self.request(imported, None);
        }
        let mut rng = Rng::new(self.seed ^ payload.0);
        let kinds = [ContentKind::Config, ContentKind::Secret, ContentKind::Credential];
        let kind = rng.pick(&kinds).unwrap_or_default();
        let name = match kind {
            ContentKind::Credential => DOCKER_HUB.to_owned(),
            ContentKind::Config | ContentKind::Secret => format!("content.{}", rng.below(3)),
        };
        let request = match self.log.truth.content_by_name(kind, &name) {
            None => Request::CreateContent(described(kind, name, payload)),
            Some(content) => Request::UpdateContent {
                kind,
                content: name,
                version: rng.percent(50).then_some(content.meta.version),
                labels: None,
                payload: Some(payload),
            },
        };
        self.request(request, None);
    }

    /// References all orphaned payloads, which would otherwise be garbage-collected while the cluster should be idle.
    pub(super) fn name_left_payloads(&mut self) {
        let contents = self.log.truth.contents();
        let mut named: BTreeSet<PayloadId> =
            contents.flat_map(|content| content.versions.values().map(|version| version.payload)).collect();
        named.extend(self.log.truth.certificates().filter_map(|known| Some(known.order.as_ref()?.key)));
        let left = self.log.truth.payloads().map(|payload| payload.id).find(|id| !named.contains(id));
        if let Some(payload) = left.filter(|_| self.requests.is_empty()) {
            let name = format!("left.{}", self.fresh());
            let spec = described(ContentKind::Config, name, payload);
            self.request(Request::CreateContent(spec), None);
        }
    }

    /// The contents of an apply set: a config with one of the existing payloads.
    pub(super) fn declared_contents(&self, owner: &str) -> Vec<ContentSpec> {
        let mut rng = Rng::new(self.aside().next());
        let known = self.log.truth.payloads().filter(|payload| !acme::is_secret(&payload.bytes.0));
        let known: Vec<PayloadId> = known.map(|payload| payload.id).collect();
        let payload = rng.pick(&known).filter(|_| rng.percent(70));
        payload
            .map(|payload| described(ContentKind::Config, format!("{owner}.conf"), payload))
            .into_iter()
            .collect()
    }

    /// Stores the payloads that a machine receives.
    pub(super) fn take_payloads<'a>(&mut self, m: M, sent: impl IntoIterator<Item = &'a PayloadId>) {
        if self.options.planted != Some(Planted::LosesBytes) {
            self.machines[m].payloads.extend(sent);
        }
    }

    /// Checks that a machine has the payloads for a container.
    pub(super) fn needs_bytes(&mut self, m: M, task: TaskId, files: &[PayloadId]) {
        let held = &self.machines[m].payloads;
        if let Some(missing) = files.iter().find(|file| !held.contains(*file)) {
            self.fail(
                invariants::FILES_FOLLOW,
                format!("m{m} needs {missing} for {task}, and was not sent it"),
            );
        }
    }

    /// Gives a container the present versions of its files.
    pub(super) fn give_files(&mut self, m: M, task: TaskId, files: Vec<PayloadId>) {
        self.needs_bytes(m, task, &files);
        if let Some(container) = self.machines[m].containers.get_mut(&task) {
            container.files = files;
        }
    }

    /// Describes any container whose files differ from its task's, or node whose payloads differ from what its tasks
    /// need. Tasks of `hopeless` services restart forever.
    pub(super) fn misplaced_bytes(&self, hopeless: &BTreeSet<ServiceId>) -> Option<String> {
        let state = &self.log.truth;
        for (m, machine) in self.machines.iter().enumerate() {
            let node = machine.node.and_then(|node| state.node(node));
            let is_heard = machine.power == Power::On && !machine.leaving;
            let Some(node) = node.filter(|node| is_heard && node.status == NodeStatus::Ready) else {
                continue;
            };
            let needed = assignment::for_node(state, node.id).payload_ids;
            if hopeless.is_empty() && machine.payloads != needed {
                return Some(format!("m{m} has {:?}, and its tasks need {needed:?}", machine.payloads));
            }
            for (id, container) in machine.containers.iter().filter(|(_, container)| container.runs()) {
                let task = state.task(*id).filter(|task| !hopeless.contains(&task.service));
                let differs = |spec: &TaskSpec| !spec.payload_ids().eq(container.files.iter().copied());
                if let Some(task) = task.filter(|task| differs(&task.spec)) {
                    return Some(format!("{} has {:?} on m{m}", task.name(), container.files));
                }
            }
        }
        None
    }
}

fn described(kind: ContentKind, name: String, payload: PayloadId) -> ContentSpec {
    ContentSpec { kind, name, labels: Labels::new(), template: false, payload }
}

/// A secret or config mounted as a file, referenced by name.
pub(super) fn file(name: &str, on_change: OnChange) -> ContentFile {
    ContentFile {
        name: name.to_owned(),
        mode: ContentFile::DEFAULT_MODE,
        on_change,
        ..ContentFile::default()
    }
}
