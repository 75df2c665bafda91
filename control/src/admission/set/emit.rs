//! Turns a [`Draft`] into the changes that take effect now.

use super::super::{Rejection, data_guard, handover, pending};
use super::draft::{Draft, Entry, ServiceIntent};
use super::removal;
use crate::ids::{FileObjectId, ServiceId};
use crate::model::{Declaration, Endpoint, HttpRoute, PendingSpec, PublishedPort, Service, ServiceSpec};
use crate::reconcile::allocator;
use crate::state::{Change, Object, State, Transaction};
use std::collections::BTreeSet;
use std::sync::Arc;

/// When the objects go that a set no longer declares.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pruning {
    AtOnce,
    AfterSuccess,
}

impl Draft<'_> {
    /// Returns the changes, and the state after them.
    pub(super) fn emit(&self, pruning: Pruning) -> Result<(Vec<Change>, State), Rejection> {
        let is_gated = self.intents.values().any(|intent| intent.is_gated);
        if is_gated && pruning == Pruning::AtOnce {
            let (ungated, _) = Emitter::new(self, pruning, false).run()?;
            data_guard::apply_data_policy(self.before, &ungated, self.options.data, self.now)?;
        }
        Emitter::new(self, pruning, is_gated).run()
    }
}

struct Emitter<'a> {
    draft: &'a Draft<'a>,
    pruning: Pruning,
    has_gates: bool,
    transaction: Transaction,
    changes: Vec<Change>,
    /// The services that already wait with the spec that the set declares.
    unchanged: BTreeSet<ServiceId>,
}

impl<'a> Emitter<'a> {
    fn new(draft: &'a Draft<'a>, pruning: Pruning, has_gates: bool) -> Self {
        let transaction = Transaction::new(draft.before.clone(), draft.before.applied_index() + 1, draft.now);
        Self { draft, pruning, has_gates, transaction, changes: Vec::new(), unchanged: BTreeSet::new() }
    }

    fn run(mut self) -> Result<(Vec<Change>, State), Rejection> {
        let draft = self.draft;
        for id in draft.redeclared.iter().filter(|id| !draft.intents.contains_key(id)) {
            self.set_pending(*id, None)?;
        }

        let mut last = Vec::new();
        for entry in &draft.entries {
            match entry {
                Entry::Update(id) => self.update(*id, &draft.intents[id])?,
                Entry::Pruning(_) if self.pruning == Pruning::AfterSuccess => {}
                Entry::Change(change) | Entry::Pruning(change) => match change {
                    Change::CreateService(service) => self.create(service.clone())?,
                    Change::SetPending { service, pending, .. } => {
                        last.push((*service, pending.as_deref().cloned()))
                    }
                    Change::ShortenStop { service, .. } if self.is_gated(*service) => {}
                    Change::Declare { object: Object::Service(id), declaration }
                        if self.is_redundant(*id, declaration) => {}
                    Change::RemoveFileObject { file_object, .. } if self.is_in_use(*file_object) => {
                        let declaration =
                            draft.before.file_object(*file_object).and_then(|old| old.declaration.as_ref());
                        self.push(removal::abandon(Object::FileObject(*file_object), declaration))?
                    }
                    change => self.push(change.clone())?,
                },
            }
        }

        // These get new data for a secret or config, or are pruned while they run.
        for (id, pending) in last.into_iter().filter(|(id, _)| !draft.redeclared.contains(id)) {
            self.set_pending(id, pending)?;
        }
        Ok((self.changes, self.transaction.state))
    }

    fn create(&mut self, mut service: Box<Service>) -> Result<(), Rejection> {
        let id = service.id;
        let spec = service.spec.clone();
        let needed = self.needed_for(&service, &spec);

        // The ports and routes stay with the predecessor until the service can start, or has served.
        let waiting = spec.unpublished();
        let state = &self.transaction.state;
        let cannot_start = !needed.is_empty()
            && self.draft.held.contains(&id)
            && state.stores_history()
            && handover::fits(state, &service, &waiting);
        let declared = self.draft.end.service(id).map_or(&*service, AsRef::as_ref);
        if cannot_start || handover::must_serve_first(state, declared, &spec, &needed) {
            service.spec = waiting;
            service.endpoint.ports.clear();
            self.push(Change::CreateService(service))?;
            return self.set_pending(
                id,
                Some(pending::new_pending_spec(self.draft.before, spec, None, self.draft.options)),
            );
        }

        needed.into_iter().try_for_each(|change| self.push(change))?;
        self.avoid_taken_ports(id, &spec, &mut service.endpoint.ports)?;
        self.push(Change::CreateService(service))
    }

    fn update(&mut self, id: ServiceId, intent: &ServiceIntent) -> Result<(), Rejection> {
        let old = self.service(id)?;
        if self.is_gated(id) {
            if self.draft.options.skips_hooks {
                self.update_endpoint(&old, intent)?;
            } else if old.has_manifest() {
                self.restrict_routes(&old, intent)?;
            }
            let next = pending::new_pending_spec(
                self.draft.before,
                intent.spec.without_update_options(),
                intent.reversal,
                self.draft.options,
            );
            if old.pending.as_ref().is_some_and(|waiting| covers(waiting, &next)) {
                self.unchanged.insert(id);
                return Ok(());
            }
            return self.set_pending(id, Some(next));
        }

        self.needed_for(&old, &intent.spec).into_iter().try_for_each(|change| self.push(change))?;
        let mut spec = Box::new(intent.spec.clone());
        if intent.skips_strategy
            && old.spec.task != spec.task
            && old.next_canary(&spec, false, self.draft.before.feature_level()).is_some()
        {
            spec.strategy.get_or_insert_default().once.skips_canary = true;
        }
        let mut endpoint = intent.endpoint.clone();
        self.avoid_taken_ports(id, &spec, &mut endpoint.ports)?;
        self.push(Change::UpdateService {
            service: id,
            version: old.meta.version,
            spec,
            endpoint,
            author: String::new(),
            rollback: None,
            reversal: intent.reversal,
        })?;
        if self.draft.redeclared.contains(&id) { self.set_pending(id, None) } else { Ok(()) }
    }

    /// Only a deployment's ports, routes and allow lists wait with its tasks. Those of a user's Kubernetes write take effect
    /// now, because the user may rely on them for protection.
    fn update_endpoint(&mut self, old: &Service, intent: &ServiceIntent) -> Result<(), Rejection> {
        if intent.spec.endpoint == old.desired_spec().endpoint {
            return Ok(());
        }
        let mut endpoint = Endpoint { vips: old.endpoint.vips.clone(), ..intent.endpoint.clone() };
        let spec = ServiceSpec { endpoint: intent.spec.endpoint.clone(), ..old.spec.clone() };
        self.avoid_taken_ports(old.id, &spec, &mut endpoint.ports)?;
        self.set_endpoint(old, spec, endpoint)
    }

    /// A workload's new routes that restrict access do not wait either. Their requests would meanwhile take an open route
    /// that the same deployment gives to another workload or a pool.
    fn restrict_routes(&mut self, old: &Service, intent: &ServiceIntent) -> Result<(), Rejection> {
        let state = &self.transaction.state;
        let is_restricted =
            |route: &&HttpRoute| route.to_gateway_route().is_ok_and(|route| route.restricts_access());
        let is_new = |route: &&HttpRoute| {
            let mut served = state.services().flat_map(|service| &service.spec.endpoint.http);
            served.all(|other| other.host_and_path() != route.host_and_path())
        };
        let mut spec = old.spec.clone();
        for route in intent.spec.endpoint.http.iter().filter(is_restricted).filter(is_new) {
            spec.endpoint.http.push(route.clone());
            spec.endpoint.subsets.iter_mut().for_each(|subset| subset.route_targets.push(route.port));
        }
        if spec == old.spec { Ok(()) } else { self.set_endpoint(old, spec, old.endpoint.clone()) }
    }

    fn set_endpoint(
        &mut self,
        old: &Service,
        spec: ServiceSpec,
        endpoint: Endpoint,
    ) -> Result<(), Rejection> {
        self.push(Change::UpdateService {
            service: old.id,
            version: old.meta.version,
            spec: Box::new(spec),
            endpoint,
            author: String::new(),
            rollback: None,
            reversal: None,
        })
    }

    /// What other services have to give up before `service` can get `spec`.
    fn needed_for(&self, service: &Service, spec: &ServiceSpec) -> Vec<Change> {
        if !self.has_gates && !self.draft.has_exchange && self.pruning == Pruning::AtOnce {
            return Vec::new();
        }
        let state = &self.transaction.state;
        let offers = self.draft.entries.iter().filter_map(|entry| match entry {
            Entry::Pruning(Change::RemoveService { service: id, .. })
                if self.pruning == Pruning::AfterSuccess =>
            {
                state.service(*id).filter(|old| old.run_of.is_none()).map(|old| handover::removal(old))
            }
            Entry::Update(id) if *id != service.id => {
                handover::yield_endpoint(state, state.service(*id)?, &self.draft.intents[id].spec)
            }
            _ => None,
        });
        handover::select(state, service, spec, offers.collect(), self.draft.now)
    }

    /// Chooses dynamic ports again if the draft has taken them from a service that still has them.
    fn avoid_taken_ports(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
        ports: &mut Vec<PublishedPort>,
    ) -> Result<(), Rejection> {
        let state = &self.transaction.state;
        if ports.extract_if(.., |port| state.port_holder(id, port).is_some()).count() > 0 {
            *ports = allocator::allocate_ports(state, id, &spec.name, &spec.endpoint, ports)
                .map_err(Rejection::FailedPrecondition)?;
        }
        Ok(())
    }

    fn set_pending(&mut self, id: ServiceId, pending: Option<PendingSpec>) -> Result<(), Rejection> {
        let service = self.service(id)?;
        if service.pending.is_none() && pending.is_none() {
            return Ok(());
        }
        let version =
            Some(service.meta.version).filter(|version| *version <= self.draft.before.applied_index());
        self.push(Change::SetPending { service: id, version, pending: pending.map(Box::new) })
    }

    /// Whether a service still has a secret or config, because the update that drops it waits.
    fn is_in_use(&self, file_object: FileObjectId) -> bool {
        let state = &self.transaction.state;
        state.stores_history() && state.file_object_user(file_object).is_some()
    }

    fn is_gated(&self, id: ServiceId) -> bool {
        self.has_gates && self.draft.intents.get(&id).is_some_and(|intent| intent.is_gated)
    }

    /// Whether a declaration would change only the origin of a service that is otherwise unchanged.
    fn is_redundant(&self, id: ServiceId, new: &Declaration) -> bool {
        let old = self.draft.before.service(id).and_then(|service| service.declaration.as_ref());
        self.unchanged.contains(&id)
            && old.is_some_and(|old| Declaration { origin: old.origin.clone(), ..new.clone() } == *old)
    }

    fn service(&self, id: ServiceId) -> Result<Arc<Service>, Rejection> {
        self.transaction
            .state
            .service(id)
            .cloned()
            .ok_or_else(|| Rejection::Conflict(format!("service {id} is gone")))
    }

    fn push(&mut self, change: Change) -> Result<(), Rejection> {
        self.transaction.apply(&change).map_err(|stale| {
            Rejection::FailedPrecondition(format!(
                "some updates must wait for their dependencies, but other changes need them first ({})\nhelp: deploy \
                 the changes in two steps",
                stale.0
            ))
        })?;
        // The entry may be committed at a later index than the one that is assumed here.
        let before = self.draft.before;
        let relative = change
            .with_expected_version(before.applied_index() + 1, Change::THIS_ENTRY)
            .filter(|_| before.stores_history());
        self.changes.push(relative.unwrap_or(change));
        Ok(())
    }
}

/// Whether a waiting spec already does all that `new` asks for.
fn covers(waiting: &PendingSpec, new: &PendingSpec) -> bool {
    waiting.spec == new.spec
        && (waiting.abandons_data || !new.abandons_data)
        && (waiting.interrupts || !new.interrupts)
        && (new.reversal.is_none() || new.reversal == waiting.reversal)
}
