//! Looks at the world as a user could: at containers and disks, with requests, and through clients.

use super::kubectl::{WORKLOAD_KINDS, get_workload};
use super::{START, Simulated};
use crate::image::{Image, SECRET_PREFIX, value_number};
use crate::observation::{Event, Snapshot, Spec, differences};
use crate::world::BOOTSTRAP_NODE;
use rswarm_control::Timestamp;
use rswarm_control::dispatch::endpoints::{Backend, remove_standby, routable_tasks};
use rswarm_control::model::{Mount, Service, ServiceSpec, Task, UpdateOrder, qualify};
use rswarm_control::report::problems::collect_problems;
use rswarm_kubernetes::write::stored_object;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// What was last seen.
#[derive(Clone, Default)]
pub(super) struct Observer {
    pub(super) events: Vec<(Timestamp, Event)>,
    /// The last entry, unless a restore has replaced the log.
    pub(super) index: Option<u64>,
    specs: BTreeMap<String, Spec>,
    answers: BTreeMap<String, Vec<Image>>,
    audit_sequence: u64,
}

impl Simulated {
    /// Turns what has changed into events.
    pub(super) fn observe(&mut self) {
        let state = &self.world.state;
        if self.observer.index == Some(state.applied_index()) && self.world.events.is_empty() {
            return;
        }
        let mut specs = BTreeMap::new();
        let mut answers = BTreeMap::new();
        for service in state.services() {
            specs.extend(inspect(service).map(|spec| (service.spec.name.clone(), spec)));
            let mut images: Vec<_> = self.answering(service).into_iter().map(|(_, image)| image).collect();
            images.sort();
            answers.insert(service.spec.name.clone(), images);
        }
        for job in state.cron_jobs() {
            let spec = inspect(&job.placeholder_service());
            specs.extend(spec.map(|spec| {
                (
                    job.name.clone(),
                    Spec {
                        revision: spec.image.version.number.into(),
                        runs_at_most_once: job.spec.at_most_once,
                        ..spec
                    },
                )
            }));
        }

        let mut events: Vec<_> = differences(&self.observer.specs, &specs)
            .into_iter()
            .map(|(service, spec)| Event::Changed { service, spec })
            .collect();
        events.extend(self.world.events.drain(..).map(|(_, event)| event));
        let losses = self.world.contents.losses.drain(..);
        events.extend(
            losses.map(|loss| Event::MissingRows { volume: loss.volume, is_reported: loss.is_reported }),
        );
        for (service, images) in differences(&self.observer.answers, &answers) {
            events.push(Event::Answers { service, images: images.unwrap_or_default() });
        }
        self.observer.events.extend(events.into_iter().map(|event| (self.world.now, event)));
        self.observer.index = Some(state.applied_index());
        self.observer.specs = specs;
        self.observer.answers = answers;
    }

    /// The spec version and the image of each container that gets a service's requests and answers them.
    pub(super) fn answering(&self, service: &Service) -> Vec<(u64, Image)> {
        let from = self.world.node_named(BOOTSTRAP_NODE);
        let mut tasks = routable_tasks(&self.world.state, service, from);
        let backend = |task: &Task| Backend {
            slot: task.slot,
            node: from,
            address: Ipv4Addr::UNSPECIFIED,
            spec_version: task.spec_version,
        };
        let mut backends = tasks.iter().map(|task| backend(task)).collect();
        remove_standby(&mut backends, service.traffic_split());
        tasks.retain(|task| backends.contains(&backend(task)));
        tasks.into_iter().filter_map(|task| Some((task.spec_version, self.listener(task)?))).collect()
    }

    pub(super) fn take_snapshot(&mut self) -> Snapshot {
        let state = &self.world.state;
        let mut snapshot = Snapshot { at: self.world.now.since(START), ..Snapshot::default() };
        self.probe(&mut snapshot);
        for manifest in state.manifests().filter(|manifest| manifest.kind == "ConfigMap") {
            let object = stored_object(state, manifest);
            snapshot.configs.insert(qualify(&manifest.namespace, &manifest.name), object.0["data"].clone());
        }
        for secret in state.file_objects() {
            let payload = state.payload(secret.current_version().1.payload);
            let value = payload.and_then(|payload| value_number(SECRET_PREFIX, &payload.bytes.0));
            snapshot.secrets.extend(value.map(|value| (secret.name.clone(), value)));
        }
        for machine in self.world.machines.values() {
            let running = machine.processes.iter().filter(|(task, _)| machine.runs(**task));
            snapshot.containers.extend(running.map(|(_, process)| process.container.clone()));
            for volume in machine.disk.names() {
                snapshot.volumes.entry(volume.to_owned()).or_default().insert(machine.hostname.clone());
            }
        }
        let problems = collect_problems(state, self.world.now);
        snapshot.problems = problems
            .iter()
            .map(|problem| format!("{}: {}", problem.subject.name(), problem.message))
            .collect();
        for manifest in state.manifests().filter(|manifest| WORKLOAD_KINDS.contains(&manifest.kind.as_str()))
        {
            let workload = get_workload(state, &qualify(&manifest.namespace, &manifest.name));
            snapshot.add_workload(&workload.expect("it has a manifest").0);
        }
        let policies = state.backup_policies();
        snapshot.backup_destinations =
            policies.map(|policy| (policy.volume.clone(), policy.spec.destinations[0].clone())).collect();
        snapshot.has_unread_commit = self.has_unread_commit();
        let records = state.audit_records_after(self.observer.audit_sequence);
        snapshot.audited = records.iter().map(|record| record.object.clone()).collect();
        self.observer.audit_sequence =
            state.audit_records_after(0).last().map_or(0, |record| record.sequence);
        snapshot
    }

    pub(super) fn listener(&self, task: &Task) -> Option<Image> {
        let process = self.world.machines.get(&task.node?)?.processes.get(&task.id)?;
        process.is_listening.then_some(process.container.image)
    }
}

/// `None` for a service that Kubernetes objects need internally.
fn inspect(service: &Service) -> Option<Spec> {
    let image = |spec: &ServiceSpec| spec.task.containers[0].image.parse().ok();
    let spec = &service.spec;
    let host_paths = spec.task.mounts().filter_map(|mount| match mount {
        Mount::Bind { source, .. } => source.strip_prefix("/srv/"),
        _ => None,
    });
    Some(Spec {
        image: image(spec)?,
        replicas: if service.is_stopped() { Some(0) } else { service.effective_mode().replicas() },
        is_stopped: service.is_stopped(),
        starts_first: spec.update.order == UpdateOrder::StartFirst,
        volume: spec.task.volumes().chain(host_paths).next().map(str::to_owned),
        networks: spec.task.networks.iter().map(ToString::to_string).collect(),
        is_privileged: spec.task.containers[0].options.privileged,
        template: service.spec_version,
        ports: service.endpoint.ports.iter().map(|port| port.published).collect(),
        has_route: !spec.endpoint.http.is_empty(),
        has_secret: [spec, service.desired_spec()]
            .iter()
            .any(|spec| !spec.task.containers[0].options.secrets.is_empty()),
        is_autoscaled: service.autoscale.is_some(),
        runs_at_most_once: false,
        has_canary: service.active_canary().is_some(),
        stack: service.declaration.as_ref().map(|declaration| declaration.owner.clone()),
        revision: service.revision,
        pending: service.pending.as_ref().and_then(|pending| image(&pending.spec)),
    })
}
