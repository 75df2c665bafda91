//! Changes to services and networks.

use super::Transaction;
use crate::ids::{NetworkId, ServiceId, TaskId};
use crate::model::{
    Canary, CanaryPhase, Declaration, Desired, Endpoint, FileObject, Labels, Network, PendingSpec, PortMode,
    Rebalance, Reversal, Revision, Rollout, Service, ServiceSpec, UpdateState, UpdateStatus, describe_for,
    namespace_of, same_namespace,
};
use crate::state::{EventKind, Object, Owner, Rollback, StaleProposal, stale_error};
use crate::time::Timestamp;
use std::sync::Arc;

impl Transaction {
    pub(super) fn create_service(&mut self, service: &Service) -> Result<(), StaleProposal> {
        let meta = self.allocate_object_number(service.meta.number)?;
        if service.id != ServiceId::mint(self.state.id_seed(), meta.number) {
            return stale_error("the service's id does not match its object number");
        }
        self.check_service(service.id, &service.spec, &service.endpoint)?;
        let revision = 1;
        let spec_version = 1;
        let previous = Vec::new();
        let update_status = None;
        let spec_since = self.proposed_at;
        let version_since = self.proposed_at;
        let expired_at = None;
        let service = Service {
            meta,
            spec_since,
            version_since,
            expired_at,
            revision,
            spec_version,
            previous,
            update_status,
            rebalance: None,
            declaration: service.declaration.clone().filter(|_| service.run_of.is_some()),
            held: !service.spec.depends_on.is_empty(),
            rollout: self.new_rollout(),
            pending: None,
            record: self.first_record(),
            ..service.clone()
        };
        self.record_event(Object::Service(service.id), EventKind::Created);
        self.state.put_service(Arc::new(service));
        Ok(())
    }

    pub(super) fn update_service(
        &mut self,
        old: &Arc<Service>,
        spec: &ServiceSpec,
        endpoint: &Endpoint,
        author: &str,
        rollback: Option<&Rollback>,
        reversal: Option<Reversal>,
    ) -> Result<(), StaleProposal> {
        let id = old.id;
        self.check_service(id, spec, endpoint)?;
        // The history keeps what the service has yielded for this update.
        let unyielded = self.yielded.remove(&id);
        if let Some(unyielded) = &unyielded {
            self.state.unindex_service(old);
            self.state.index_service(unyielded);
        }
        let old = unyielded.as_ref().unwrap_or(old);
        // An endpoint-only change, such as moving a cluster IP between services, creates no new revision.
        let moves_address = *endpoint != old.endpoint && *spec == old.spec && rollback.is_none();
        // Nor does a later step of the same request, which a rollback has to undo as a whole.
        let precedes_update =
            old.pending.is_some() && old.rollout.index == self.index && spec.mode == old.spec.mode;
        let amends = self.state.writes_through()
            && old.has_manifest()
            && (self.revised.contains(&id) || precedes_update)
            && spec.task == old.spec.task;
        // Nor do the ports and routes that a new service takes over, without which it was never meant to run.
        let takes_over = old.awaits_takeover() && spec == old.desired_spec();
        if amends
            || takes_over
            || (moves_address && self.state.feature_level() >= crate::level::NAMED_ENDPOINTS)
        {
            let service = Service {
                spec: spec.without_update_options(),
                endpoint: endpoint.clone(),
                ..Service::clone(old)
            };
            self.state.unindex_service(old);
            self.state.index_service(&service);
            self.put_service(service);
            return Ok(());
        }
        let skips_strategy = Reversal::skips_strategy(reversal, rollback.is_some());
        let canary = old.next_canary(spec, skips_strategy, self.state.feature_level());
        let has_options = spec.strategy.is_some_and(|it| it.once != Default::default());
        let spec = &spec.without_update_options();
        // Create no revision if the new spec is equivalent to the old one; otherwise the next rollback would be a
        // no-op.
        let is_equivalent =
            spec.differs_only_in_submitted_form(&old.spec) || has_options && *spec == old.spec;
        if is_equivalent && *endpoint == old.endpoint && rollback.is_none() {
            let mut service = Service { spec: spec.clone(), ..Service::clone(old) };
            self.update_strategy(old, &mut service, canary);
            self.put_service(service);
            return Ok(());
        }
        self.state.unindex_service(old);
        let mut service = Service::clone(old);
        service.previous.push(Revision {
            number: old.revision,
            author: old.author.clone(),
            since: old.spec_since,
            replaced_at: self.proposed_at,
            settled: old.is_settled(),
            unpromoted: old.active_canary().is_some(),
            record: None,
            spec: old.spec.clone(),
        });
        service.revision += 1;
        self.revised.insert(id);
        if spec.task != old.spec.task {
            service.spec_version += 1;
            service.version_since = self.proposed_at;
            service.expired_at = None;
            self.wake_for_update(&mut service);
            // Cancel any rebalance, since the update reschedules all of the service's tasks anyway.
            service.rebalance = None;
            // The ports and routes that it has yet to take over wait with the spec that is undone.
            let is_undone = |pending: &mut Box<PendingSpec>| {
                old.record.is_some_and(|record| record.version == pending.version)
                    && pending.spec.task == old.spec.task
            };
            service.pending.take_if(|pending| rollback.is_some() && is_undone(pending));
            if service.pending.is_none() {
                service.rollout = self.new_rollout();
            }
        }
        // Start a rolling update, except for a job (which is rerun instead) or a service that has no tasks yet because
        // it waits for dependencies.
        if spec.task != old.spec.task && !spec.mode.is_job() && !old.awaits_first_start() {
            let is_rollback = rollback.is_some() && canary.is_none();
            let state = if is_rollback { UpdateState::RollbackStarted } else { UpdateState::Updating };
            service.update_status = Some(UpdateStatus {
                state,
                started_at: self.proposed_at,
                since: self.proposed_at,
                completed_at: None,
                message: rollback.map_or("update in progress".into(), |rollback| rollback.message.clone()),
                failed_task: rollback.and_then(|rollback| rollback.failed_task),
                automatic: rollback.is_some_and(|rollback| rollback.automatic),
                timed_out: false,
                canary: None,
                stable: None,
            });
        }
        author.clone_into(&mut service.author);
        service.spec_since = self.proposed_at;
        service.spec = spec.clone();
        service.endpoint = endpoint.clone();
        self.update_strategy(old, &mut service, canary);
        if self.state.stores_history() {
            let is_automatic = rollback.is_some_and(|rollback| rollback.automatic);
            self.record_revision(old, &mut service, reversal, is_automatic);
        }
        super::history::prune_revisions(&mut service);
        self.state.index_service(&service);
        self.put_service(service);
        let new = self.require_service(id)?;
        self.reject_canary_data(old, &new);
        let is_within_version =
            reversal.is_some_and(|reversal| reversal.version == old.current_record().version);
        if is_within_version && rollback.is_some() && old.active_canary().is_none() {
            self.reject_undone_rotations(old, &new);
        }
        self.stop_discarded_tasks(old, &new)
    }

    pub(super) fn yield_endpoint(
        &mut self,
        id: ServiceId,
        version: u64,
        spec: &ServiceSpec,
        endpoint: &Endpoint,
    ) -> Result<(), StaleProposal> {
        let old = self.service_at_version(id, version)?;
        let mut service = Service::clone(&old);
        service.spec.endpoint.ports.clone_from(&spec.endpoint.ports);
        service.spec.endpoint.http.clone_from(&spec.endpoint.http);
        service.endpoint.ports.clone_from(&endpoint.ports);
        self.state.unindex_service(&old);
        self.state.index_service(&service);
        self.put_service(service);
        self.yielded.entry(id).or_insert(old);
        Ok(())
    }

    pub(super) fn set_pending(
        &mut self,
        id: ServiceId,
        version: Option<u64>,
        pending: Option<&PendingSpec>,
    ) -> Result<(), StaleProposal> {
        let old = version.map_or_else(|| self.require_service(id), |it| self.service_at_version(id, it))?;
        let mut service = Service { pending: pending.cloned().map(Box::new), ..Service::clone(&old) };
        self.check_references(service.desired_spec())?;
        let mut continues_version = false;
        if let Some(pending) = service.pending.as_mut().filter(|_| self.state.stores_history()) {
            pending.version = self.pending_version(&old, pending);
            continues_version = pending.version == old.desired_version();
        }
        let begins_wait = self.state.stores_history() && pending.is_some() && old.pending.is_none();
        if begins_wait || service.desired_spec().task != old.desired_spec().task {
            service.rollout = self.new_rollout();
            if continues_version && old.rollout.index != self.index {
                service.rollout.continues = old.rollout.version_index();
            }
        }
        super::history::leave_version_to_pending_spec(&mut service);
        self.put_service(service);
        Ok(())
    }

    /// The record of a rollout that starts with the log entry being applied; empty if the cluster's feature level is
    /// too low.
    fn new_rollout(&self) -> Rollout {
        if self.state.feature_level() >= crate::level::ROLLOUTS {
            Rollout { index: self.index, at: self.proposed_at, continues: 0 }
        } else {
            Rollout::default()
        }
    }

    pub(super) fn set_update_status(
        &mut self,
        id: ServiceId,
        spec_version: u64,
        expected: UpdateState,
        status: &UpdateStatus,
    ) -> Result<(), StaleProposal> {
        let mut service = Service::clone(&*self.require_service(id)?);
        let before = service.update_status.as_ref().map(|status| status.state);
        let is_same_canary = service.canary().map(|it| it.sequence) == status.canary.map(|it| it.sequence);
        if service.spec_version != spec_version || before != Some(expected) || !is_same_canary {
            return stale_error(format!("service {} has changed", service.spec.name));
        }
        let resumes = expected.is_paused() && status.state.is_in_progress();
        let since = if resumes { self.proposed_at } else { status.since };
        let canary = status.canary.map(|it| Canary { sequence: it.sequence + 1, ..it });
        let has_standby = canary.is_some_and(|it| it.phase == CanaryPhase::Standby);
        let is_mixed = !status.state.is_complete() || has_standby || service.spec.is_partitioned();
        let stable = service.stable().filter(|_| is_mixed);
        service.update_status = Some(UpdateStatus { since, canary, stable, ..status.clone() });
        self.put_service(service);
        Ok(())
    }

    pub(super) fn set_rebalance(
        &mut self,
        id: ServiceId,
        since: Option<Timestamp>,
        to: Option<&Rebalance>,
    ) -> Result<(), StaleProposal> {
        let mut service = Service::clone(&*self.require_service(id)?);
        let current = service.rebalance.as_ref().map(|rebalance| rebalance.since);
        let starts_automatically = since.is_none() && to.is_some_and(|to| to.gentle);
        if since.is_some_and(|since| current != Some(since)) || (starts_automatically && current.is_some()) {
            return stale_error(format!("another rebalance of service {} was requested", service.spec.name));
        }
        // A concurrent update has ended the rebalance since this change was proposed.
        if service.rebalance.is_none() && to.is_some_and(|to| !to.moving.is_empty()) {
            return stale_error(format!("service {} is no longer being rebalanced", service.spec.name));
        }
        service.rebalance = to.cloned();
        self.put_service(service);
        Ok(())
    }

    pub(super) fn expire_job(&mut self, id: ServiceId, spec_version: u64) -> Result<(), StaleProposal> {
        let mut service = Service::clone(&*self.require_service(id)?);
        if service.spec_version != spec_version || service.expired_at.is_some() {
            return stale_error(format!("service {} has changed", service.spec.name));
        }
        service.expired_at = Some(self.proposed_at);
        self.put_service(service);
        Ok(())
    }

    pub(super) fn remove_service(&mut self, id: ServiceId, version: u64) -> Result<(), StaleProposal> {
        let service = self.service_at_version(id, version)?;
        self.state.unindex_service(&service);
        self.state.delete_service(id);
        self.record_event(Object::Service(id), EventKind::Removed);
        let tasks: Vec<_> = self.state.tasks_of(id).map(|task| task.id).collect();
        for task in tasks {
            self.set_desired(task, Desired::Remove)?;
        }
        Ok(())
    }

    pub(super) fn create_network(&mut self, network: &Network) -> Result<(), StaleProposal> {
        let meta = self.allocate_object_number(network.meta.number)?;
        if network.id != NetworkId::mint(self.state.id_seed(), meta.number) {
            return stale_error("the network's id does not match its object number");
        }
        let clash = self.state.networks().find(|other| {
            other.name == network.name || other.vni == network.vni || other.subnet.overlaps(network.subnet)
        });
        if let Some(other) = clash {
            let other = describe_for(&network.name, "network", &other.name);
            return stale_error(format!("{other} was created concurrently, and conflicts"));
        }
        self.record_event(Object::Network(network.id), EventKind::Created);
        self.state.put_network(Arc::new(Network { meta, declaration: None, ..network.clone() }));
        Ok(())
    }

    pub(super) fn update_network(
        &mut self,
        id: NetworkId,
        version: u64,
        isolated: bool,
    ) -> Result<(), StaleProposal> {
        let network = self.require_network(id)?;
        if network.meta.version != version {
            return stale_error(format!("network {} has changed", network.name));
        }
        self.put_network(Network { isolated, ..Network::clone(&network) });
        Ok(())
    }

    pub(super) fn share_network(
        &mut self,
        id: NetworkId,
        version: u64,
        offered_to: &[String],
        shared_with: &[String],
    ) -> Result<(), StaleProposal> {
        let network = self.require_network(id)?;
        let mut revoked = network.shared_with.iter().filter(|namespace| !shared_with.contains(namespace));
        let is_new = |namespace: &&String| {
            !network.offered_to.contains(*namespace) && !network.is_usable_by(namespace)
        };
        if network.meta.version != version
            || revoked.any(|namespace| self.state.is_network_used_by(id, namespace))
            || !offered_to
                .iter()
                .chain(shared_with)
                .filter(is_new)
                .all(|namespace| self.state.has_namespace(namespace))
        {
            return stale_error(format!("network {} or its users have changed", network.name));
        }
        let [offered_to, shared_with] =
            [offered_to, shared_with].map(|names| names.iter().cloned().collect());
        self.put_network(Network { offered_to, shared_with, ..Network::clone(&network) });
        Ok(())
    }

    pub(super) fn set_network_labels(&mut self, id: NetworkId, labels: &Labels) -> Result<(), StaleProposal> {
        let network = Network::clone(&*self.require_network(id)?);
        self.put_network(Network { labels: labels.clone(), ..network });
        Ok(())
    }

    pub(super) fn set_declaration(
        &mut self,
        object: Object,
        declaration: &Declaration,
    ) -> Result<(), StaleProposal> {
        // An empty declaration has no owner, and removes the object from its stack.
        let declaration = Some(declaration.clone()).filter(|it| *it != Declaration::default());
        match object {
            Object::Service(id) => {
                let service = Service::clone(&*self.require_service(id)?);
                self.put_service(Service { declaration, ..service });
            }
            Object::Network(id) => {
                let network = Network::clone(&*self.require_network(id)?);
                self.put_network(Network { declaration, ..network });
            }
            Object::FileObject(id) => {
                let file_object = self.require_file_object(id)?;
                self.put_file_object(FileObject { declaration, ..file_object });
            }
            Object::Cluster | Object::Node(_) | Object::Task(_) => {
                return stale_error("only services, networks, secrets and configs can belong to a stack");
            }
        }
        Ok(())
    }

    pub(super) fn remove_network(&mut self, id: NetworkId) -> Result<(), StaleProposal> {
        let network = self.require_network(id)?;
        if self.state.cluster().is_some_and(|cluster| cluster.default_network == id) {
            return stale_error("it is the default network");
        }
        if let Some(user) = self.state.describe_network_user(id) {
            return stale_error(format!("network {} is used by {user}", network.name));
        }
        self.remove_runs(|service| service.is_finished_run() && service.spec.task.networks.contains(&id))?;
        self.state.remove_gateways(|_, network| network == id);
        self.state.networks.remove(&id);
        self.state.network_names.remove(&network.name);
        self.record_event(Object::Network(id), EventKind::Removed);
        Ok(())
    }

    pub(super) fn replace_default_network(&mut self, network: &Network) -> Result<(), StaleProposal> {
        let Some(cluster) = self.state.cluster().cloned() else { return stale_error("there is no cluster") };
        self.update_cluster(cluster.meta.version, |cluster| cluster.default_network = network.id)?;
        self.remove_network(cluster.default_network)?;
        self.create_network(network)
    }

    /// Checks that the name, networks, addresses and ports of a service are available.
    fn check_service(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
        endpoint: &Endpoint,
    ) -> Result<(), StaleProposal> {
        if self.state.service_by_name(&spec.name).is_some_and(|other| other.id != id)
            || self.state.cron_job(&spec.name).is_some()
        {
            return stale_error(format!("the name {} was taken", spec.name));
        }
        self.check_references(spec)?;
        for (network, vip) in endpoint.all_vips() {
            match self.state.address_owner(*network, *vip) {
                None | Some(Owner::Gateway(_)) => {}
                Some(Owner::Service(owner)) if owner == id => {}
                Some(Owner::Service(_) | Owner::Task(_)) => {
                    return stale_error(format!("the address {vip} was taken"));
                }
            }
        }
        for port in &endpoint.ports {
            if let Some(other) = self.state.port_holder(id, port) {
                let other = describe_for(&spec.name, "service", &other.spec.name);
                return stale_error(format!("port {} was taken by {other}", port.published));
            }
        }
        let ports = &endpoint.ports;
        let has_overlap =
            ports.iter().enumerate().any(|(i, port)| ports[..i].iter().any(|it| it.overlaps(port)));
        if has_overlap { stale_error("a port is published twice") } else { Ok(()) }
    }

    /// Checks that the networks and the secret and config data that a spec refers to still exist.
    pub(super) fn check_references(&self, spec: &ServiceSpec) -> Result<(), StaleProposal> {
        if let Some(network) = self.state.unusable_network(spec) {
            return stale_error(format!("network {network} is gone"));
        }
        match spec.task.payload_ids().find(|payload| self.state.payload(*payload).is_none()) {
            Some(payload) => stale_error(format!("payload {payload} is gone")),
            None => Ok(()),
        }
    }

    pub(super) fn require_service(&self, id: ServiceId) -> Result<Arc<Service>, StaleProposal> {
        self.state.services.get(&id).cloned().ok_or_else(|| StaleProposal(format!("service {id} is gone")))
    }

    fn require_network(&self, id: NetworkId) -> Result<Arc<Network>, StaleProposal> {
        self.state.networks.get(&id).cloned().ok_or_else(|| StaleProposal(format!("network {id} is gone")))
    }

    fn put_network(&mut self, mut network: Network) {
        network.meta.version = self.index;
        network.meta.updated_at = self.proposed_at;
        self.record_event(Object::Network(network.id), EventKind::Updated);
        self.state.networks.insert(network.id, Arc::new(network));
    }

    pub(super) fn service_at_version(
        &self,
        id: ServiceId,
        version: u64,
    ) -> Result<Arc<Service>, StaleProposal> {
        let service = self.require_service(id)?;
        if service.meta.version == version {
            Ok(service)
        } else {
            stale_error(format!("service {} has changed", service.spec.name))
        }
    }

    pub(super) fn put_service(&mut self, mut service: Service) {
        service.meta.version = self.index;
        service.meta.updated_at = self.proposed_at;
        self.record_event(Object::Service(service.id), EventKind::Updated);
        self.state.store_service(Arc::new(service));
    }
}

impl crate::state::State {
    /// A service other than `id` that prevents publishing `port`. Host-mode ports do not conflict with each other
    /// here; the scheduler keeps such tasks apart.
    pub fn port_holder(&self, id: ServiceId, port: &crate::model::PublishedPort) -> Option<&Arc<Service>> {
        self.services_on_port(port.published).filter(|service| service.id != id).find(|service| {
            service.endpoint.ports.iter().any(|existing| {
                existing.overlaps(port)
                    && (existing.mode == PortMode::Ingress || port.mode == PortMode::Ingress)
            })
        })
    }

    /// One of a spec's networks that is gone, or not shared with its namespace.
    pub(crate) fn unusable_network(&self, spec: &ServiceSpec) -> Option<NetworkId> {
        let namespace = namespace_of(&spec.name);
        spec.task
            .networks
            .iter()
            .copied()
            .find(|id| self.network(*id).is_none_or(|it| !it.is_usable_by(namespace)))
    }

    /// Describes an object that uses a network, for messages.
    pub fn describe_network_user(&self, network: NetworkId) -> Option<String> {
        let owner = &self.network(network)?.name;
        Some(match self.network_users(network).next()? {
            (kind, name, Some(task)) if same_namespace(owner, name) => format!("{kind} {task}"),
            (kind, name, _) => describe_for(owner, kind, name),
        })
    }

    /// Whether an object of a namespace uses a network.
    pub(crate) fn is_network_used_by(&self, network: NetworkId, namespace: &str) -> bool {
        self.network_users(network).any(|(_, name, _)| namespace_of(name) == namespace)
    }

    /// The kind and name of each object that uses a network. For a task, returns its service's name and the task ID.
    fn network_users(
        &self,
        network: NetworkId,
    ) -> impl Iterator<Item = (&'static str, &String, Option<TaskId>)> {
        let joins = move |spec: &ServiceSpec| spec.task.networks.contains(&network);
        let jobs =
            self.cron_jobs().filter(move |job| joins(&job.job)).map(|job| ("cron job", &job.name, None));
        let services = self
            .services()
            .filter(move |it| !it.is_finished_run() && (joins(&it.spec) || joins(it.desired_spec())));
        let tasks = self.address_owners(network).filter_map(|(_, owner)| match owner {
            Owner::Task(task) => Some(("task", &self.task(task)?.service_name, Some(task))),
            Owner::Service(_) | Owner::Gateway(_) => None,
        });
        jobs.chain(services.map(|service| ("service", &service.spec.name, None))).chain(tasks)
    }
}
