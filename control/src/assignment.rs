//! A node's assignment: its tasks, and the networks that they join. It is sent in full when a session opens
//! and as deltas after that; an unchanged assignment is not sent at all.

mod volumes;

pub use volumes::TaskStorage;

use crate::http::has_gateway;
use crate::ids::{NetworkId, NodeId, PayloadId, ServiceId, TaskId};
use crate::images;
use crate::model::{
    Claims, ContentKind, Desired, GatewaySettings, Health, HttpReference, Network, Observed, Slot, Task,
    TaskSpec,
};
use crate::state::State;
use crate::template::Placeholders;
use crate::volume_copies::AssignedVolume;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The complete desired state of a node. The node removes anything that is not listed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignment {
    /// Tasks by id. Stopped tasks stay listed while they are in the task history, so that the node keeps their logs.
    pub tasks: BTreeMap<TaskId, AssignedTask>,
    /// The networks that live tasks of this node join, and those on which its gateway has an address.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// The payloads that this node's live tasks need: secrets, configs and registry credentials. The session sends
    /// them in advance.
    pub payloads: BTreeSet<PayloadId>,
    /// The payloads that are TLS certificates for the node's gateway.
    pub certificates: BTreeSet<PayloadId>,
    /// The payloads that the gateway's routes use.
    pub route_files: RouteFiles,
    /// The settings of the node's gateway.
    pub gateway: GatewaySettings,
    /// The volumes that the node has, receives, or is asked to mount, by name.
    pub volumes: BTreeMap<String, AssignedVolume>,
}

/// The secrets and configs that routes use, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteFiles {
    /// The htpasswd files.
    pub passwords: BTreeMap<String, PayloadId>,
    /// The maintenance pages.
    pub pages: BTreeMap<String, PayloadId>,
    /// The certificates that users have added.
    pub own_certificates: BTreeSet<PayloadId>,
}

impl RouteFiles {
    /// Collects the files of all routes.
    pub(crate) fn of(state: &State) -> Self {
        let certificates = state.contents_of(ContentKind::Secret).filter(|it| it.is_certificate());
        let own = certificates.filter(|it| !it.labels.contains_key(crate::model::ACME_LABEL));
        let mut files =
            Self { own_certificates: own.map(|it| it.current().1.payload).collect(), ..Self::default() };
        for reference in state.http_references() {
            let HttpReference::File(kind, name) = reference else { continue };
            let into = if *kind == ContentKind::Secret { &mut files.passwords } else { &mut files.pages };
            into.extend(state.content_named(*kind, name).map(|it| (name.clone(), it.current().1.payload)));
        }
        files
    }

    /// The payload ids of the password files and pages.
    pub fn payloads(&self) -> impl Iterator<Item = PayloadId> {
        self.passwords.values().chain(self.pages.values()).copied()
    }
}

/// The fields of a task that its node needs.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct AssignedTask {
    pub id: TaskId,
    pub service: ServiceId,
    pub service_name: String,
    pub slot: Slot,
    pub spec: Arc<TaskSpec>,
    pub desired: Desired,
    /// Whether the managers have recorded a terminal state for the task, in which case it must not run.
    pub ended: bool,
    /// Whether the managers know that the task was started: a node that has no trace of it must not start it
    /// again.
    pub started: bool,
    /// Whether the managers know that the task is unhealthy: it gets no new connections, and may be stopped.
    pub unhealthy: bool,
    pub addresses: Vec<(NetworkId, Ipv4Addr)>,
    /// The named generic resources that were allocated to the task on its node.
    pub claims: Claims,
    /// The credentials with which the task's image is pulled.
    pub credential: Option<PayloadId>,
    /// The names of the services that the task's service depends on, for the order of a [shutdown](crate::shutdown).
    pub depends_on: Vec<String>,
    pub storage: TaskStorage,
}

impl<'a> Placeholders<'a> {
    /// The values for `task` on the node with this id and hostname.
    pub fn new(task: &'a AssignedTask, node_id: &'a str, hostname: &'a str) -> Self {
        Self::with((task.service, &task.service_name), (task.slot, task.id), (node_id, hostname))
    }
}

impl AssignedTask {
    /// The task's name: `web.1`.
    pub fn name(&self) -> String {
        format!("{}.{}", self.service_name, self.slot)
    }

    fn of(state: &State, task: &Task, credential: Option<PayloadId>) -> Self {
        Self {
            id: task.id,
            service: task.service,
            service_name: task.service_name.clone(),
            slot: task.slot,
            spec: task.spec.clone(),
            desired: task.desired,
            ended: !task.is_live(),
            started: task.observed >= Observed::Starting,
            unhealthy: task.is_live() && task.status.health == Health::Unhealthy,
            addresses: task.addresses.clone(),
            claims: task.claims.clone(),
            credential,
            depends_on: dependencies(state, task).cloned().collect(),
            storage: TaskStorage::of(state, task),
        }
    }

    /// Whether this still describes `task`, that is, whether [`Self::of`] would return the same.
    fn is_up_to_date(&self, state: &State, task: &Task, its_credential: Option<PayloadId>) -> bool {
        let Self { id, service, service_name, slot, spec, desired, addresses, claims, .. } = self;
        let Self { ended, started, unhealthy, credential, .. } = self;
        let is_live = task.is_live();
        (id, service, slot, desired) == (&task.id, &task.service, &task.slot, &task.desired)
            && *ended != is_live
            && *started == (task.observed >= Observed::Starting)
            && *unhealthy == (is_live && task.status.health == Health::Unhealthy)
            && (spec, service_name) == (&task.spec, &task.service_name)
            && (addresses, claims) == (&task.addresses, &task.claims)
            && *credential == its_credential
            && self.depends_on.iter().eq(dependencies(state, task))
            && self.storage == TaskStorage::of(state, task)
    }

    /// The environment variables that describe a container's generic resources, named as in Docker. The value lists the
    /// resource names, or is the count if the resources are unnamed.
    pub fn generic_env(&self) -> Vec<(String, String)> {
        let entry = |(kind, count): (&String, &u64)| {
            let value = match self.claims.get(kind) {
                Some(names) => names.iter().cloned().collect::<Vec<_>>().join(","),
                None => count.to_string(),
            };
            (format!("DOCKER_RESOURCE_{}", kind.to_uppercase()), value)
        };
        self.spec.resources.generic.iter().map(entry).collect()
    }

    /// Whether the task should stop once it no longer receives connections.
    pub fn is_to_end(&self) -> bool {
        !self.ended && (self.unhealthy || !self.is_wanted())
    }

    /// Whether the task may run, now or after its restart delay.
    pub fn is_wanted(&self) -> bool {
        !self.ended && self.desired <= Desired::Running
    }
}

/// The difference between two assignments: new and changed entries, and those that are no longer listed.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct Difference {
    pub tasks: Vec<AssignedTask>,
    pub removed_tasks: Vec<TaskId>,
    pub networks: Vec<Arc<Network>>,
    pub removed_networks: Vec<NetworkId>,
    pub payloads: Vec<PayloadId>,
    pub removed_payloads: Vec<PayloadId>,
    pub certificates: Vec<PayloadId>,
    pub removed_certificates: Vec<PayloadId>,
    pub route_files: Option<RouteFiles>,
    pub gateway: Option<GatewaySettings>,
    pub volumes: Vec<AssignedVolume>,
    pub removed_volumes: Vec<String>,
}

/// The assignment of `node`.
pub fn of(state: &State, node: NodeId) -> Assignment {
    let mut assignment = Assignment::default();
    assignment.update(state, node);
    assignment
}

impl Assignment {
    /// Updates this to the current assignment of `node`, and returns the difference. Allocates nothing for
    /// unchanged parts.
    pub fn update(&mut self, state: &State, node: NodeId) -> Difference {
        // Sorted by id.
        let tasks: Vec<&Arc<Task>> = state.tasks_on(node).collect();
        let live = tasks.iter().filter(|task| task.is_live());
        let of_tasks = live.flat_map(|task| task.addresses.iter().map(|(network, _)| *network));
        let networks: BTreeSet<NetworkId> = of_tasks.chain(state.gateway_networks(node)).collect();
        let networks: Vec<&Arc<Network>> = networks.into_iter().filter_map(|id| state.network(id)).collect();

        let credentials = credentials(state);
        let needed = |task: &&Arc<Task>| {
            task.spec.payloads().chain(credential(&credentials, task)).collect::<Vec<_>>()
        };
        let certificates = certificates(state, node);
        let serves_http = state.node(node).is_some_and(|node| has_gateway(node));
        let route_files = if serves_http { RouteFiles::of(state) } else { RouteFiles::default() };
        let of_tasks = tasks.iter().filter(|task| task.is_live()).flat_map(needed);
        let volumes = volumes::of(state, node, |image| credentials.get(images::registry(image)).copied());
        let moves = volumes.values().filter_map(|volume| volume.transfer.as_ref());
        let of_moves = moves.flat_map(|transfer| &transfer.images).filter_map(|image| image.credential);
        let payloads: BTreeSet<PayloadId> = of_tasks
            .chain(certificates.iter().copied())
            .chain(route_files.payloads())
            .chain(of_moves)
            .collect();

        let is_changed = |task: &&&Arc<Task>| {
            !self
                .tasks
                .get(&task.id)
                .is_some_and(|existing| existing.is_up_to_date(state, task, credential(&credentials, task)))
        };
        let is_gone = |id: &&TaskId| tasks.binary_search_by_key(*id, |task| task.id).is_err();
        let is_new = |network: &&&Arc<Network>| self.networks.get(&network.id) != Some(**network);
        let is_left = |id: &&NetworkId| networks.binary_search_by_key(*id, |network| network.id).is_err();
        let difference = Difference {
            tasks: tasks
                .iter()
                .filter(is_changed)
                .map(|task| AssignedTask::of(state, task, credential(&credentials, task)))
                .collect(),
            removed_tasks: self.tasks.keys().filter(is_gone).copied().collect(),
            networks: networks.iter().filter(is_new).map(|network| Arc::clone(network)).collect(),
            removed_networks: self.networks.keys().filter(is_left).copied().collect(),
            payloads: payloads.difference(&self.payloads).copied().collect(),
            removed_payloads: self.payloads.difference(&payloads).copied().collect(),
            certificates: certificates.difference(&self.certificates).copied().collect(),
            removed_certificates: self.certificates.difference(&certificates).copied().collect(),
            route_files: Some(route_files).filter(|files| *files != self.route_files),
            gateway: gateway_settings(state).filter(|settings| **settings != self.gateway).cloned(),
            removed_volumes: self
                .volumes
                .keys()
                .filter(|name| !volumes.contains_key(*name))
                .cloned()
                .collect(),
            volumes: volumes
                .into_values()
                .filter(|volume| self.volumes.get(&volume.name) != Some(volume))
                .collect(),
        };
        self.follow(difference.clone());
        difference
    }

    /// Applies a difference that was computed against this assignment.
    pub fn follow(&mut self, difference: Difference) {
        for id in difference.removed_tasks {
            self.tasks.remove(&id);
        }
        for id in difference.removed_networks {
            self.networks.remove(&id);
        }
        for id in difference.removed_payloads {
            self.payloads.remove(&id);
        }
        self.payloads.extend(difference.payloads);
        for id in difference.removed_certificates {
            self.certificates.remove(&id);
        }
        self.certificates.extend(difference.certificates);
        if let Some(files) = difference.route_files {
            self.route_files = files;
        }
        if let Some(gateway) = difference.gateway {
            self.gateway = gateway;
        }
        for name in difference.removed_volumes {
            self.volumes.remove(&name);
        }
        self.volumes.extend(difference.volumes.into_iter().map(|volume| (volume.name.clone(), volume)));
        self.tasks.extend(difference.tasks.into_iter().map(|task| (task.id, task)));
        self.networks.extend(difference.networks.into_iter().map(|network| (network.id, network)));
    }
}

pub(crate) fn gateway_settings(state: &State) -> Option<&GatewaySettings> {
    state.cluster().map(|cluster| &cluster.settings.gateways)
}

/// The names of the services that a live task's service depends on.
fn dependencies<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a String> {
    let service = task.is_live().then(|| state.service(task.service)).flatten();
    service.into_iter().flat_map(|service| service.spec.depends_on.keys())
}

/// The certificates for a node's gateway.
fn certificates(state: &State, node: NodeId) -> BTreeSet<PayloadId> {
    if !state.node(node).is_some_and(|node| has_gateway(node)) {
        return BTreeSet::new();
    }
    let secrets = state.contents_of(ContentKind::Secret).filter(|content| content.is_certificate());
    secrets.map(|content| content.current().1.payload).collect()
}

/// The credentials for registries, by the registry's host.
fn credentials(state: &State) -> BTreeMap<&str, PayloadId> {
    let all = state.contents_of(ContentKind::Credential);
    all.map(|content| (content.name.as_str(), content.current().1.payload)).collect()
}

/// The credentials with which a live task's image is pulled, if there are any for its registry.
fn credential(credentials: &BTreeMap<&str, PayloadId>, task: &Task) -> Option<PayloadId> {
    if credentials.is_empty() || !task.is_live() {
        return None;
    }
    let image = &task.spec.containers.first()?.image;
    credentials.get(images::registry(image)).copied()
}

impl Difference {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Testbed, spec};

    #[test]
    fn following_the_differences_leads_to_the_whole() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        let (mut held, mut followed) = (Assignment::default(), Assignment::default());
        let mut sent = 0;
        for replicas in [3, 5, 0, 1] {
            match testbed.state.service_named("web") {
                None => drop(testbed.service(spec("web", replicas))),
                Some(_) => testbed.scale("web", replicas),
            }
            testbed.settle();
            let difference = held.update(&testbed.state, node);
            sent += usize::from(!difference.is_empty());
            followed.follow(difference);
            assert_eq!(followed, held);
            assert_eq!(held, of(&testbed.state, node));
            assert!(held.update(&testbed.state, node).is_empty(), "there is nothing to say twice");
        }
        assert_eq!(sent, 4);
    }

    #[test]
    fn every_node_gets_the_certificates_and_no_other_secret() {
        use crate::admission::{ContentSpec, Request, RequestResult};
        use crate::model::{CERTIFICATE_LABEL, Opaque};
        let mut testbed = Testbed::new();
        let nodes = [testbed.node("n1", 64), testbed.node("n2", 64)];
        testbed.upgrade();
        let mut secret = |name: &str, label: Option<&str>| {
            let added = testbed.ask(&Request::AddPayload(Opaque(name.as_bytes().into())));
            let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
            let labels = label.map(|label| (label.to_owned(), String::new())).into_iter().collect();
            let spec = ContentSpec {
                kind: ContentKind::Secret,
                name: name.into(),
                labels,
                payload,
                ..ContentSpec::default()
            };
            let before = testbed.state.clone();
            testbed.ask(&Request::CreateContent(spec)).expect("a secret");
            (payload, crate::affected_nodes::between(&before, &testbed.state))
        };
        let (_, few) = secret("password", None);
        let (certificate, all) = secret("a.test", Some(CERTIFICATE_LABEL));
        let labels = [(crate::model::HTTP_LABEL.to_owned(), "false".to_owned())];
        let before = testbed.state.clone();
        testbed.alter(nodes[1], |node| node.labels = labels.into());
        assert!(crate::affected_nodes::between(&before, &testbed.state).has(nodes[1]));
        assert!(of(&testbed.state, nodes[1]).payloads.is_empty(), "it answers no requests");
        testbed.alter(nodes[1], |node| node.labels.clear());
        let before = testbed.state.clone();
        testbed.alter(nodes[1], |node| node.description.level = crate::level::HTTP_ROUTES - 1);
        assert!(crate::affected_nodes::between(&before, &testbed.state).has(nodes[1]));
        assert!(of(&testbed.state, nodes[1]).payloads.is_empty(), "its program has no gateway");
        testbed.alter(nodes[1], |node| node.description.level = crate::level::LATEST);
        for node in nodes {
            assert!(!few.has(node) && all.has(node));
            let assignment = of(&testbed.state, node);
            assert_eq!(
                (&assignment.payloads, &assignment.certificates),
                (&[certificate].into(), &[certificate].into())
            );
        }
    }

    #[test]
    fn every_node_learns_of_the_settings_of_gateways() {
        use crate::admission::Request;
        use crate::model::Settings;
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        testbed.upgrade();
        let mut held = of(&testbed.state, node);
        let trusted = vec!["10.0.0.0/8".parse().expect("a block")];
        for gateways in [GatewaySettings { trusted, log: true }, GatewaySettings::default()] {
            let before = testbed.state.clone();
            let settings = Settings { gateways: gateways.clone(), ..Settings::default() };
            testbed.ask(&Request::UpdateSettings { version: None, settings }).expect("a setting");
            assert!(crate::affected_nodes::between(&before, &testbed.state).has(node));
            assert_eq!(held.update(&testbed.state, node).gateway, Some(gateways.clone()));
            assert_eq!(held.gateway, gateways);
            assert!(held.update(&testbed.state, node).is_empty());
        }
    }

    #[test]
    fn a_node_sees_only_its_own_tasks_and_their_networks() {
        let mut testbed = Testbed::new();
        let (one, other) = (testbed.node("n1", 64), testbed.node("n2", 64));
        let service = testbed.service(spec("web", 2));
        testbed.tick();
        for node in [one, other] {
            let assignment = of(&testbed.state, node);
            assert!(
                testbed
                    .tasks(service)
                    .iter()
                    .all(|task| { assignment.tasks.contains_key(&task.id) == (task.node == Some(node)) })
            );
            assert_eq!(assignment.networks.len(), 1);
        }
    }
}
