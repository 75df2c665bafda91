//! A node's assignment: its tasks, and the networks that they join. It is sent in full when a session opens
//! and as deltas after that; an unchanged assignment is not sent at all.

pub(crate) mod pods;
mod volumes;

pub use volumes::TaskStorage;

use crate::ids::{NetworkId, NodeId, PayloadId, ServiceId, TaskId};
use crate::model::{
    Desired, EnvVar, FileObjectKind, GatewaySettings, Health, HttpReference, Network, Observed,
    ResourceClaims, Slot, Task, TaskSpec, sibling,
};
use crate::rules::http::{has_gateway, webhooks};
use crate::rules::images;
use crate::rules::template::Placeholders;
use crate::rules::volume_copies::AssignedVolume;
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The complete desired state of a node. The node removes anything that is not listed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignment {
    /// Tasks by id. Stopped tasks stay listed while they are in the task history, so that the node keeps their logs.
    pub tasks: AssignedTasks,
    /// The networks used by this node's live tasks, plus the networks on which the node's gateway has an address.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// The payloads that this node's live tasks need: secrets, configs and registry credentials. The session sends
    /// them in advance.
    pub payload_ids: BTreeSet<PayloadId>,
    /// The payloads that are TLS certificates for the node's gateway.
    pub certificate_ids: BTreeSet<PayloadId>,
    /// The secrets, configs and hostnames that the gateway's routes use.
    pub route_files: RouteFiles,
    /// The settings of the node's gateway.
    pub gateway: GatewaySettings,
    /// Whether environment variable values are hidden from services that have the viewer role.
    pub strict_env: bool,
    /// The volumes that the node has, receives, or is asked to mount, by name.
    pub volumes: BTreeMap<String, AssignedVolume>,
    /// The autoscaled services with live tasks on the node, which reports their CPU usage.
    pub autoscaled: BTreeSet<ServiceId>,
}

/// A node's tasks. They are stored outside the map, whose half-empty nodes would double their size on the leader.
pub type AssignedTasks = BTreeMap<TaskId, Arc<AssignedTask>>;

/// What gateways need besides the directory: the secrets and configs that routes use, by name, and the webhooks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteFiles {
    /// The htpasswd files.
    pub password_files: BTreeMap<String, PayloadId>,
    /// The maintenance pages.
    pub maintenance_pages: BTreeMap<String, PayloadId>,
    /// The certificates that users have added.
    pub own_certificates: BTreeSet<PayloadId>,
    /// The hostname of each webhook, keyed by the name of the Git sync that it triggers.
    pub webhooks: BTreeMap<String, String>,
    /// The hostname of the web UI; empty for none.
    pub ui_host: String,
}

impl RouteFiles {
    /// Collects the files of all routes.
    pub(crate) fn from_state(state: &State) -> Self {
        let user_certificates = state
            .certificate_secrets()
            .filter(|secret| !secret.labels.contains_key(crate::model::ACME_LABEL));
        let mut files = Self {
            own_certificates: user_certificates.map(|it| it.current_version().1.payload).collect(),
            ui_host: crate::rules::http::ui::host(state).unwrap_or_default().into(),
            webhooks: webhooks::hosts(state).map(|(sync, host)| (sync.into(), host.into())).collect(),
            ..Self::default()
        };
        for reference in state.http_references() {
            let HttpReference::File(kind, name) = reference else { continue };
            let into = if *kind == FileObjectKind::Secret {
                &mut files.password_files
            } else {
                &mut files.maintenance_pages
            };
            into.extend(
                state
                    .file_object_by_name(*kind, name)
                    .map(|it| (name.clone(), it.current_version().1.payload)),
            );
        }
        files
    }

    /// The payload ids of the password files and pages.
    pub fn payload_ids(&self) -> impl Iterator<Item = PayloadId> {
        self.password_files.values().chain(self.maintenance_pages.values()).copied()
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
    pub desired_state: Desired,
    /// Whether the managers have recorded a terminal state for the task, in which case it must not run.
    pub is_terminal: bool,
    /// Whether the managers know that the task was started. If so, a node with no record of the task must not start it
    /// again.
    pub was_started: bool,
    /// Whether the managers know that the task is unhealthy: it gets no new connections, and may be stopped.
    pub is_unhealthy: bool,
    pub addresses: Vec<(NetworkId, Ipv4Addr)>,
    /// The named generic resources that were allocated to the task on its node.
    pub resource_claims: ResourceClaims,
    /// The credentials with which the task's image is pulled.
    pub registry_credential: Option<PayloadId>,
    /// The credentials for the images of the containers after the first, by container name.
    pub other_credentials: BTreeMap<String, PayloadId>,
    /// The names of the services that the task's service depends on, for the order of a [shutdown](crate::dispatch::shutdown).
    pub depends_on: Vec<String>,
    pub storage: TaskStorage,
    /// The variables for those containers that have [service links](crate::model::RuntimeOptions::service_links).
    pub service_links: Vec<EnvVar>,
    /// Whether the containers that [follow their tags](crate::model::RuntimeOptions::follows_tag) may do so.
    pub may_follow_tags: bool,
}

impl<'a> Placeholders<'a> {
    /// The placeholder values for `task` on the node with this ID and hostname.
    pub fn new(task: &'a AssignedTask, node_id: &'a str, hostname: &'a str) -> Self {
        Self::from_parts((task.service, &task.service_name), (task.slot, task.id), (node_id, hostname))
    }
}

impl AssignedTask {
    /// The task's name: `web.1`.
    pub fn name(&self) -> String {
        format!("{}.{}", self.service_name, self.slot)
    }

    /// The task as one of its containers sees it: with only that container, its resources and its credentials, and
    /// with the settings that all containers take from the first.
    pub fn for_container(&self, index: usize) -> std::borrow::Cow<'_, Self> {
        let mut view = std::borrow::Cow::Borrowed(self);
        let ([first, _, ..], Some(container)) = (&self.spec.containers[..], self.spec.containers.get(index))
        else {
            return view;
        };
        let task = view.to_mut();
        let mut container = container.clone();
        let spec = Arc::make_mut(&mut task.spec);
        if index > 0 {
            task.registry_credential = self.other_credentials.get(&container.name).copied();
            task.resource_claims.clear();
            spec.resources.generic.clear();
            (spec.resources.limits, spec.resources.reservations) = self.spec.container_resources(index);
            container.hostname.clone_from(&first.hostname);
            container.options.domainname.clone_from(&first.options.domainname);
            container.options.dns.clone_from(&first.options.dns);
            container.options.hosts.extend(first.options.hosts.iter().cloned());
            container.options.shm_bytes = first.options.shm_bytes;
        }
        spec.containers = vec![container];
        view
    }

    fn from_task(state: &State, task: &Task, credential: Option<PayloadId>) -> Self {
        Self {
            id: task.id,
            service: task.service,
            service_name: task.service_name.clone(),
            slot: task.slot,
            spec: task.spec.clone(),
            desired_state: task.desired,
            is_terminal: !task.is_live(),
            was_started: task.observed >= Observed::Starting,
            is_unhealthy: task.is_live() && task.status.health == Health::Unhealthy,
            addresses: task.addresses.clone(),
            resource_claims: task.claims.clone(),
            registry_credential: credential,
            other_credentials: other_credentials(state, task),
            depends_on: dependency_names(state, task).cloned().collect(),
            storage: TaskStorage::from_task(state, task),
            service_links: pods::service_links(state, task).cloned().collect(),
            may_follow_tags: pods::may_follow_tags(state, task),
        }
    }

    /// Whether this entry still describes `task`, that is, whether [`Self::from_task`] would return an equal value.
    fn is_up_to_date(&self, state: &State, task: &Task, current_credential: Option<PayloadId>) -> bool {
        let Self {
            id,
            service,
            service_name,
            slot,
            spec,
            desired_state: desired,
            addresses,
            resource_claims: claims,
            ..
        } = self;
        let Self {
            is_terminal,
            was_started: started,
            is_unhealthy: unhealthy,
            registry_credential: credential,
            ..
        } = self;
        let is_live = task.is_live();
        (id, service, slot, desired) == (&task.id, &task.service, &task.slot, &task.desired)
            && *is_terminal != is_live
            && *started == (task.observed >= Observed::Starting)
            && *unhealthy == (is_live && task.status.health == Health::Unhealthy)
            && (spec, service_name) == (&task.spec, &task.service_name)
            && (addresses, claims) == (&task.addresses, &task.claims)
            && *credential == current_credential
            && self.other_credentials == other_credentials(state, task)
            && self.depends_on.iter().eq(dependency_names(state, task))
            && self.storage == TaskStorage::from_task(state, task)
            && self.service_links.iter().eq(pods::service_links(state, task))
            && self.may_follow_tags == pods::may_follow_tags(state, task)
    }

    /// The environment variables that describe a container's generic resources, named as in Docker. The value lists the
    /// resource names, or is the count if the resources are unnamed.
    pub fn generic_resource_env(&self) -> Vec<(String, String)> {
        let entry = |(kind, count): (&String, &u64)| {
            let value = match self.resource_claims.get(kind) {
                Some(names) => names.iter().cloned().collect::<Vec<_>>().join(","),
                None => count.to_string(),
            };
            (format!("DOCKER_RESOURCE_{}", kind.to_uppercase()), value)
        };
        self.spec.resources.generic.iter().map(entry).collect()
    }

    /// Whether the task should stop once it no longer receives connections.
    pub fn should_stop(&self) -> bool {
        !self.is_terminal && (self.is_unhealthy || !self.is_wanted())
    }

    /// Whether the task may run, now or after its restart delay.
    pub fn is_wanted(&self) -> bool {
        !self.is_terminal && self.desired_state <= Desired::Running
    }
}

/// The difference between two assignments: new and changed entries, and those that are no longer listed.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct AssignmentDelta {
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
    pub strict_env: Option<bool>,
    pub volumes: Vec<AssignedVolume>,
    pub removed_volumes: Vec<String>,
    pub autoscaled: Vec<ServiceId>,
    pub removed_autoscaled: Vec<ServiceId>,
}

/// The assignment of `node`.
pub fn for_node(state: &State, node: NodeId) -> Assignment {
    let mut assignment = Assignment::default();
    assignment.update(state, node);
    assignment
}

impl Assignment {
    /// Updates this to the current assignment of `node`, and returns the difference. Allocates nothing for
    /// unchanged parts.
    pub fn update(&mut self, state: &State, node: NodeId) -> AssignmentDelta {
        // The tasks are sorted by ID, which the binary search below relies on.
        let tasks: Vec<&Arc<Task>> = state.tasks_on(node).collect();
        let live = tasks.iter().filter(|task| task.is_live());
        let of_tasks = live.flat_map(|task| task.addresses.iter().map(|(network, _)| *network));
        let networks: BTreeSet<NetworkId> = of_tasks.chain(state.gateway_networks(node)).collect();
        let networks: Vec<&Arc<Network>> = networks.into_iter().filter_map(|id| state.network(id)).collect();

        let credentials = registry_credentials(state);
        let needed = |task: &&Arc<Task>| {
            let extra_credentials = other_credentials(state, task).into_values();
            task.spec
                .payload_ids()
                .chain(pull_credential(&credentials, task))
                .chain(extra_credentials)
                .collect::<Vec<_>>()
        };
        let certificates = gateway_certificates(state, node);
        let serves_http = state.node(node).is_some_and(|node| has_gateway(node));
        let route_files = if serves_http { RouteFiles::from_state(state) } else { RouteFiles::default() };
        let of_tasks = tasks.iter().filter(|task| task.is_live()).flat_map(needed);
        let volumes = volumes::assigned_volumes(state, node, |volume, image| {
            credentials.get(sibling(volume, images::registry_host(image)).as_str()).copied()
        });
        let moves = volumes.values().filter_map(|volume| volume.active_move.as_ref());
        let move_credentials =
            moves.flat_map(|transfer| &transfer.images).filter_map(|image| image.registry_credential);
        let payloads: BTreeSet<PayloadId> = of_tasks
            .chain(certificates.iter().copied())
            .chain(route_files.payload_ids())
            .chain(move_credentials)
            .collect();
        let services = tasks.iter().filter(|task| task.is_live()).map(|task| task.service);
        let autoscaled: BTreeSet<ServiceId> =
            services.filter(|id| state.service(*id).is_some_and(|it| it.autoscale.is_some())).collect();

        let is_changed = |task: &&&Arc<Task>| {
            !self.tasks.get(&task.id).is_some_and(|existing| {
                existing.is_up_to_date(state, task, pull_credential(&credentials, task))
            })
        };
        let is_gone = |id: &&TaskId| tasks.binary_search_by_key(*id, |task| task.id).is_err();
        let is_new = |network: &&&Arc<Network>| self.networks.get(&network.id) != Some(**network);
        let is_network_removed =
            |id: &&NetworkId| networks.binary_search_by_key(*id, |network| network.id).is_err();
        let difference = AssignmentDelta {
            tasks: tasks
                .iter()
                .filter(is_changed)
                .map(|task| AssignedTask::from_task(state, task, pull_credential(&credentials, task)))
                .collect(),
            removed_tasks: self.tasks.keys().filter(is_gone).copied().collect(),
            networks: networks.iter().filter(is_new).map(|network| Arc::clone(network)).collect(),
            removed_networks: self.networks.keys().filter(is_network_removed).copied().collect(),
            payloads: payloads.difference(&self.payload_ids).copied().collect(),
            removed_payloads: self.payload_ids.difference(&payloads).copied().collect(),
            certificates: certificates.difference(&self.certificate_ids).copied().collect(),
            removed_certificates: self.certificate_ids.difference(&certificates).copied().collect(),
            route_files: Some(route_files).filter(|files| *files != self.route_files),
            gateway: gateway_settings(state).filter(|settings| **settings != self.gateway).cloned(),
            strict_env: Some(has_strict_env(state)).filter(|is_strict| *is_strict != self.strict_env),
            autoscaled: autoscaled.difference(&self.autoscaled).copied().collect(),
            removed_autoscaled: self.autoscaled.difference(&autoscaled).copied().collect(),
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
        self.apply_delta(difference.clone());
        difference
    }

    /// Applies a difference that was computed against this assignment.
    pub fn apply_delta(&mut self, difference: AssignmentDelta) {
        for id in difference.removed_tasks {
            self.tasks.remove(&id);
        }
        for id in difference.removed_networks {
            self.networks.remove(&id);
        }
        for id in difference.removed_payloads {
            self.payload_ids.remove(&id);
        }
        self.payload_ids.extend(difference.payloads);
        for id in difference.removed_certificates {
            self.certificate_ids.remove(&id);
        }
        self.certificate_ids.extend(difference.certificates);
        for id in difference.removed_autoscaled {
            self.autoscaled.remove(&id);
        }
        self.autoscaled.extend(difference.autoscaled);
        self.strict_env = difference.strict_env.unwrap_or(self.strict_env);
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
        self.tasks.extend(difference.tasks.into_iter().map(|task| (task.id, Arc::new(task))));
        self.networks.extend(difference.networks.into_iter().map(|network| (network.id, network)));
    }
}

/// Whether environment variable values are hidden from services that have the viewer role.
pub fn has_strict_env(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.settings.access.strict_env)
}

pub(crate) fn gateway_settings(state: &State) -> Option<&GatewaySettings> {
    state.cluster().map(|cluster| &cluster.settings.gateways)
}

/// The names of the services that a live task's service depends on.
fn dependency_names<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a String> {
    let service = task.is_live().then(|| state.service(task.service)).flatten();
    service.into_iter().flat_map(|service| service.spec.depends_on.keys())
}

/// The certificates for a node's gateway.
fn gateway_certificates(state: &State, node: NodeId) -> BTreeSet<PayloadId> {
    if !state.node(node).is_some_and(|node| has_gateway(node)) {
        return BTreeSet::new();
    }
    state.certificate_secrets().map(|secret| secret.current_version().1.payload).collect()
}

/// The credentials for registries, by their namespace and the registry's host.
fn registry_credentials(state: &State) -> BTreeMap<&str, PayloadId> {
    let credentials = state.file_objects_by_kind(FileObjectKind::Credential);
    credentials
        .map(|file_object| (file_object.name.as_str(), file_object.current_version().1.payload))
        .collect()
}

/// The credentials with which a live task's image is pulled, if there are any for its registry.
fn pull_credential(credentials: &BTreeMap<&str, PayloadId>, task: &Task) -> Option<PayloadId> {
    if credentials.is_empty() || !task.is_live() {
        return None;
    }
    let image = &task.spec.containers.first()?.image;
    credentials.get(sibling(&task.service_name, images::registry_host(image)).as_str()).copied()
}

/// Like [`pull_credential`], for the containers after the first.
fn other_credentials(state: &State, task: &Task) -> BTreeMap<String, PayloadId> {
    let other_containers = task.spec.containers.iter().skip(1).filter(|_| task.is_live());
    let credentials = other_containers.filter_map(|container| {
        let name = sibling(&task.service_name, images::registry_host(&container.image));
        let credential = state.file_object_by_name(FileObjectKind::Credential, &name)?;
        Some((container.name.clone(), credential.current_version().1.payload))
    });
    credentials.collect()
}

impl AssignmentDelta {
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
    fn applying_deltas_yields_the_full_assignment() {
        let mut testbed = Testbed::new();
        let node = testbed.node("n1", 64);
        let mut held = Assignment::default();
        let mut followed = Assignment::default();
        let mut sent = 0;
        for replicas in [3, 5, 0, 1] {
            match testbed.state.service_by_name("web") {
                None => drop(testbed.service(spec("web", replicas))),
                Some(_) => testbed.scale("web", replicas),
            }
            testbed.settle();
            let difference = held.update(&testbed.state, node);
            sent += usize::from(!difference.is_empty());
            followed.apply_delta(difference);
            assert_eq!(followed, held);
            assert_eq!(held, for_node(&testbed.state, node));
            assert!(held.update(&testbed.state, node).is_empty(), "there is nothing to say twice");
        }
        assert_eq!(sent, 4);
    }

    #[test]
    fn every_node_gets_the_certificates_and_no_other_secret() {
        use crate::admission::{FileObjectSpec, Request, RequestResult};
        use crate::model::{CERTIFICATE_LABEL, RedactedBytes};
        let mut testbed = Testbed::new();
        let nodes = [testbed.node("n1", 64), testbed.node("n2", 64)];
        testbed.upgrade();
        let mut secret = |name: &str, label: Option<&str>| {
            let added = testbed.submit(&Request::AddPayload(RedactedBytes(name.as_bytes().into())));
            let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
            let labels = label.map(|label| (label.to_owned(), String::new())).into_iter().collect();
            let spec = FileObjectSpec {
                kind: FileObjectKind::Secret,
                name: name.into(),
                labels,
                payload,
                ..FileObjectSpec::default()
            };
            let before = testbed.state.clone();
            testbed.submit(&Request::CreateFileObject(spec)).expect("a secret");
            (payload, crate::dispatch::affected_nodes::affected_between(&before, &testbed.state))
        };
        let (_, few) = secret("password", None);
        let (certificate, all) = secret("a.test", Some(CERTIFICATE_LABEL));
        let labels = [(crate::model::HTTP_LABEL.to_owned(), "false".to_owned())];
        let before = testbed.state.clone();
        testbed.alter(nodes[1], |node| node.labels = labels.into());
        assert!(
            crate::dispatch::affected_nodes::affected_between(&before, &testbed.state).contains(nodes[1])
        );
        assert!(for_node(&testbed.state, nodes[1]).payload_ids.is_empty(), "it answers no requests");
        testbed.alter(nodes[1], |node| node.labels.clear());
        let before = testbed.state.clone();
        testbed.alter(nodes[1], |node| node.description.level = crate::level::HTTP_ROUTES - 1);
        assert!(
            crate::dispatch::affected_nodes::affected_between(&before, &testbed.state).contains(nodes[1])
        );
        assert!(for_node(&testbed.state, nodes[1]).payload_ids.is_empty(), "its program has no gateway");
        testbed.alter(nodes[1], |node| node.description.level = crate::level::LATEST);
        for node in nodes {
            assert!(!few.contains(node) && all.contains(node));
            let assignment = for_node(&testbed.state, node);
            assert_eq!(
                (&assignment.payload_ids, &assignment.certificate_ids),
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
        let mut held = for_node(&testbed.state, node);
        let trusted = vec!["10.0.0.0/8".parse().expect("a block")];
        for gateways in [GatewaySettings { trusted, log: true }, GatewaySettings::default()] {
            let before = testbed.state.clone();
            let settings = Settings { gateways: gateways.clone(), ..Settings::default() };
            testbed.submit(&Request::UpdateSettings { version: None, settings }).expect("a setting");
            assert!(
                crate::dispatch::affected_nodes::affected_between(&before, &testbed.state).contains(node)
            );
            assert_eq!(held.update(&testbed.state, node).gateway, Some(gateways.clone()));
            assert_eq!(held.gateway, gateways);
            assert!(held.update(&testbed.state, node).is_empty());
        }
    }

    #[test]
    fn a_node_sees_only_its_own_tasks_and_their_networks() {
        let mut testbed = Testbed::new();
        let one = testbed.node("n1", 64);
        let other = testbed.node("n2", 64);
        let service = testbed.service(spec("web", 2));
        testbed.tick();
        for node in [one, other] {
            let assignment = for_node(&testbed.state, node);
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
