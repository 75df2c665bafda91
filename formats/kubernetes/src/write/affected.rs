//! Decides which workloads a write deploys, by comparing their translations before and after it. Both come from this
//! binary, so a change to the translator affects no workload by itself.

use super::through::{Scope, has_failed_template};
use super::{Planner, Write, selects_other_namespaces};
use crate::diagnostic::Diagnostics;
use crate::object::{Object, ObjectKey};
use crate::translate::{Context, Workload, translate};
use rswarm_control::admission::{OwnedObjects, Rejection};
use rswarm_control::model::{Allow, EndpointSpec, QualifiedName};
use rswarm_control::rules::access::Caller;
use rswarm_control::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The `fingerprint` of a workload whose translation is deployed. The hashes that 0.2.0 stores mean the same.
const DEPLOYED: &str = "deployed";

/// Translated workloads, by the names of their services.
pub(super) type Translations<'w, 'o> = BTreeMap<&'w String, &'w Workload<'o>>;

/// How much of a workload is out of date.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outdated {
    Nothing,
    /// Only its ports, routes, names and allow lists.
    Endpoint,
    Everything,
}

/// The input of the translation before a write.
pub(super) struct PreviousObjects {
    objects: Vec<Object>,
    /// The blocked workloads, with their deployed templates.
    blocked: Vec<Object>,
    /// The blocked workloads that have never been deployed.
    absent: BTreeSet<ObjectKey>,
}

impl PreviousObjects {
    pub(super) fn translate<'a>(&'a self, namespace: &'a str, state: &'a State) -> Vec<Workload<'a>> {
        let is_present =
            |object: &&Object| object.namespace() != namespace || !self.absent.contains(&object.key());
        let blocked = self.blocked.iter().filter(|object| object.namespace() == namespace);
        let context = Context::new(namespace, state, self.objects.iter().filter(is_present).chain(blocked));
        translate(&context, &mut Diagnostics::default()).workloads
    }
}

impl Planner<'_> {
    /// Returns the objects that translating `namespaces` needed before the write.
    pub(super) fn previous_objects(
        &self,
        namespaces: &BTreeSet<String>,
    ) -> Result<PreviousObjects, Rejection> {
        // A caller without roles binds no claim, so only the recorded bindings apply.
        let reader = Caller::new(self.caller.identity.clone(), Vec::new());
        let write = Write::default();
        let mut planner = Planner::new(self.baseline, &reader, &write, self.now, self.wall);
        let mut objects = planner.merge(namespaces)?;
        planner.bind_claims(&mut objects);

        let blocked =
            namespaces.iter().flat_map(|namespace| planner.deployed_objects(namespace, &objects)).collect();
        let absent = objects
            .iter()
            .filter(|object| planner.awaits_first_deployment(object))
            .map(Object::key)
            .collect();
        Ok(PreviousObjects { objects, blocked, absent })
    }

    /// Compares a workload with its `previous` translation.
    pub(super) fn find_outdated(
        &self,
        workload: &Workload<'_>,
        previous: Option<&Workload<'_>>,
        has_new_data: bool,
    ) -> Outdated {
        let key = workload.object.key();
        let name = &workload.service.spec.name;
        let Some(previous) = previous else { return Outdated::Everything };

        let manifest = &self.manifests[&key];
        let was_blocked = self.stored(&key).is_some_and(|stored| !stored.blocked.is_empty());
        let is_unblocked = was_blocked && manifest.blocked.is_empty();
        let is_rolled_back =
            OwnedObjects::declared_spec(self.baseline, name) != OwnedObjects::declared_spec(self.state, name);
        if manifest.fingerprint.is_empty()
            || is_unblocked
            || (has_new_data && self.has_old_data(&key))
            || is_rolled_back
            || !is_same_apart_from_endpoint(previous, workload)
        {
            return Outdated::Everything;
        }

        let endpoint = &workload.service.spec.endpoint;
        let is_current = *endpoint == previous.service.spec.endpoint
            && self
                .deployed_spec(&key)
                // A native request must not fail because of a workload that it does not affect.
                .filter(|_| self.write.native_change.is_none())
                .is_none_or(|spec| self.selects_the_same(&key.namespace, &spec.endpoint, endpoint));
        if is_current {
            Outdated::Nothing
        } else if has_new_data {
            // Its deployed template pins the old data.
            Outdated::Everything
        } else {
            Outdated::Endpoint
        }
    }

    /// Decides whether the write resets a workload to its manifest, or changes only some of it.
    pub(super) fn find_scope<'w, 'o>(
        &self,
        workload: &Workload<'_>,
        previous: Option<&'w Workload<'o>>,
        outdated: Outdated,
        has_new_data: bool,
    ) -> Scope<'w, 'o> {
        let key = workload.object.key();
        let is_applied = self.submitted.contains(&key) && self.write.applies();
        let is_rolled_back = self.write.stack_change.is_some() && outdated == Outdated::Everything;
        let Some(previous) =
            previous.filter(|_| !is_applied && !is_rolled_back && self.state.writes_through())
        else {
            return Scope::Everything;
        };

        let is_deployed = self
            .stored(&key)
            .is_some_and(|stored| stored.blocked.is_empty() && !stored.fingerprint.is_empty());
        let has_failed = self.stored(&key).is_some_and(|stored| has_failed_template(self.state, stored))
            && previous.template.value == workload.template.value;
        let keeps_tasks =
            is_deployed && !has_new_data && previous.service.spec.task == workload.service.spec.task;
        Scope::Changes { previous, keeps_tasks: keeps_tasks || has_failed }
    }

    /// Compares what label selectors have matched. That changes without a write to the namespace, when the pods of an
    /// earlier template end or another namespace relabels its own.
    pub(super) fn selects_the_same(
        &self,
        namespace: &str,
        deployed: &EndpointSpec,
        translated: &EndpointSpec,
    ) -> bool {
        let [deployed, translated] =
            [deployed, translated].map(|endpoint| with_qualified_clients(namespace, endpoint));
        let mut manifests = self.manifests.values().filter(|manifest| manifest.namespace == namespace);
        // Unless a NetworkPolicy selects the clients of other namespaces, they can only be a native setting.
        let has_stale_clients = !translated.allow.is_empty()
            && foreign_clients(namespace, &deployed).ne(foreign_clients(namespace, &translated))
            && manifests.any(|manifest| selects_other_namespaces(manifest));
        !has_stale_clients && deployed.named == translated.named && deployed.subsets == translated.subsets
    }

    /// Records that a workload's translation is deployed.
    pub(super) fn mark_deployed(&mut self, key: &ObjectKey) {
        self.set_fingerprint(key, DEPLOYED);
    }

    /// Records that a later write has to deploy a workload.
    pub(super) fn mark_undeployed(&mut self, key: &ObjectKey) {
        self.set_fingerprint(key, "");
    }

    fn set_fingerprint(&mut self, key: &ObjectKey, fingerprint: &str) {
        let manifest = self.manifests.get_mut(key);
        if let Some(manifest) =
            manifest.filter(|manifest| manifest.fingerprint.is_empty() != fingerprint.is_empty())
        {
            Arc::make_mut(manifest).fingerprint = fingerprint.to_owned();
        }
    }
}

fn is_same_apart_from_endpoint(old: &Workload<'_>, new: &Workload<'_>) -> bool {
    let mut service = old.service.clone();
    service.spec.endpoint.clone_from(&new.service.spec.endpoint);
    service == new.service && old.cron == new.cron && old.autoscale == new.autoscale
}

fn with_qualified_clients(namespace: &str, endpoint: &EndpointSpec) -> EndpointSpec {
    let mut endpoint = endpoint.clone();
    for entry in endpoint.allow_lists_mut().flatten() {
        let QualifiedName { namespace, local } = QualifiedName::resolve(namespace, &entry.from);
        entry.from = format!("{namespace}/{local}");
    }
    endpoint
}

fn foreign_clients<'e>(namespace: &'e str, endpoint: &'e EndpointSpec) -> impl Iterator<Item = &'e Allow> {
    endpoint
        .allow
        .iter()
        .filter(move |entry| QualifiedName::resolve(namespace, &entry.from).namespace != namespace)
}
