//! Binds claims to PersistentVolumes. The binding is recorded in the volume's manifest, so concurrent writes cannot
//! bind the same volume.

use super::{Planner, stored};
use crate::claims::{self, CLAIM, VOLUME, is_bound, is_reserved_for, volume_name};
use crate::diagnostic::Severity;
use crate::json::{Json, object_mut};
use crate::object::{Object, ObjectKey};
use rswarm_control::model::{local_name, namespace_of, qualify};
use rswarm_control::reconcile::volumes::{active_users, list_volumes};
use rswarm_control::rules::access::Action;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Planner<'_> {
    /// Binds unbound claims, then sets `volumeName` and `claimRef` in `objects` for every binding, so that translation
    /// sees them.
    pub(super) fn bind_claims(&mut self, objects: &mut Vec<Object>) {
        let [mut volumes, mut claims] =
            [VOLUME, CLAIM].map(|kind| Vec::from_iter(objects.extract_if(.., |it| it.kind() == kind)));
        volumes.sort_by_cached_key(|it| (claims::capacity(it), it.key()));
        claims.sort_by_cached_key(|it| (it.at("spec.volumeName").text().is_empty(), it.key()));
        volumes.iter().for_each(|volume| self.check_volume(volume));
        let mut local = if claims.is_empty() { Vec::new() } else { list_volumes(self.state) };
        local.retain(|it| !it.is_deleted() && !it.is_external() && !it.copies.is_empty());
        let local = BTreeSet::from_iter(local.into_iter().map(|it| it.name));
        for claim in &mut claims {
            let local_name = qualify(claim.namespace(), &volume_name(claim.name()));
            let is_stateful_set_claim = objects.iter().any(|it| {
                it.namespace() == claim.namespace() && claims::template_of(it, claim.name()).is_some()
            });
            let bound_volume = volumes.iter().find(|it| is_bound(it, self.bound_claim_name(it), claim));
            // Do not bind a claim automatically if it already uses a local volume: a new PersistentVolume would hide
            // its data.
            let is_local = || {
                is_stateful_set_claim
                    || local.contains(&local_name)
                    || !active_users(self.state, &local_name).is_empty()
                    || objects.iter().any(|workload| self.keeps_mounting(workload, &local_name))
            };
            let is_explicit = !claim.at("spec.volumeName").text().is_empty();
            let bound = bound_volume
                .or_else(|| self.find_unbound_volume(claim, &volumes).filter(|_| is_explicit || !is_local()));
            if let Some(old) = self.stored(&claim.key()).map(|it| stored::parse(it)) {
                let previous_volume = volumes.iter().find(|it| is_bound(it, self.bound_claim_name(it), &old));
                let is_redirected = is_explicit && old.at("spec.volumeName").text().is_empty() && is_local();
                if previous_volume.map_or(is_redirected, |it| Some(it) != bound) {
                    self.plan.diagnostics.error(
                        &claim.at("spec"),
                        "a bound claim cannot change its volume; create another claim",
                    );
                }
            } else if self.submitted.contains(&claim.key()) && !is_stateful_set_claim {
                self.inherit_retention(&claim.key());
                let data_source = bound_volume.map(|it| it.key().to_string()).or_else(|| {
                    (bound.is_none() && local.contains(&local_name)).then(|| format!("volume {local_name}"))
                });
                if let Some(data_source) = data_source {
                    self.plan
                        .diagnostics
                        .warn(&claim.root(), format!("the claim gets the existing data of {data_source}"));
                }
            }
            if let Some(volume) = bound {
                self.set_bound_claim(volume, qualify(claim.namespace(), claim.name()));
                object_mut(&mut claim.0, "spec")["volumeName"] = volume.name().into();
            }
        }
        for volume in &volumes {
            self.check_stateful_sets(volume, &claims, objects);
            self.check_unused(volume, &claims);
        }
        for volume in volumes.iter_mut().filter(|it| !self.bound_claim_name(it).is_empty()) {
            let reference = claims::reference(self.bound_claim_name(volume));
            object_mut(&mut volume.0, "spec")["claimRef"] = reference;
        }
        objects.extend(volumes.into_iter().chain(claims));
    }

    /// A StatefulSet's pods share one spec, so none can mount a PersistentVolume in place of its own volume. Only a write
    /// that brings them together is rejected, because the pods of an earlier one have their data in those volumes.
    fn check_stateful_sets(&mut self, volume: &Object, claims: &[Object], workloads: &[Object]) {
        let holder = self.bound_claim_name(volume);
        let claim = claims.iter().find(|claim| is_bound(volume, holder, claim));
        let reserved = volume.at("spec.claimRef");
        let (namespace, name) = claim
            .map_or((reserved.at("namespace").text(), reserved.at("name").text()), |claim| {
                (claim.namespace(), claim.name())
            });
        let is_its_owner =
            |set: &&Object| set.namespace() == namespace && claims::template_of(set, name).is_some();
        let Some(set) = workloads.iter().find(is_its_owner) else { return };

        let message = format!(
            "the pod of {} would get an empty volume for its claim {name}, instead of {}; mount that claim under `volumes`, \
             or leave out the PersistentVolume and fill the pod's volume with `rswarm volume import`",
            set.key(),
            volume.key()
        );
        for object in
            [set, volume].into_iter().chain(claim).filter(|object| self.submitted.contains(&object.key()))
        {
            let is_new = self.stored(&object.key()).is_none();
            let severity = if is_new { Severity::Error } else { Severity::Warning };
            self.plan.diagnostics.add(severity, object.key(), "", &message);
        }
    }

    /// Kubernetes would have kept a claim pending for a volume that arrives after its pods.
    fn check_unused(&mut self, volume: &Object, claims: &[Object]) {
        let is_new = self.submitted.contains(&volume.key()) && self.stored(&volume.key()).is_none();
        let is_missed = |claim: &&Object| {
            claim.at("spec.volumeName").text().is_empty()
                && (is_reserved_for(volume, &claim.0) || claims::satisfies(volume, &claim.0))
        };
        if let Some(claim) =
            claims.iter().find(is_missed).filter(|_| is_new && self.bound_claim_name(volume).is_empty())
        {
            let message = format!(
                "stays unbound, because {} in namespace {} already has a volume on a node's disk; to use it instead, delete \
                 that claim and its workload, and apply them again",
                claim.key(),
                claim.namespace()
            );
            self.plan.diagnostics.warn(&volume.root(), message);
        }
    }

    /// Whether a workload can start pods on a local volume even if its claim is bound now. A binding reaches pods by a
    /// rollout, and a workload that is blocked or paused has none.
    fn keeps_mounting(&self, workload: &Object, volume: &str) -> bool {
        let key = workload.key();
        let is_blocked = self.stored(&key).is_some_and(|manifest| !manifest.blocked.is_empty());
        let is_held = is_blocked || workload.at("spec.paused").is_true();
        is_held && self.deployed_spec(&key).is_some_and(|spec| spec.task.volumes().any(|name| name == volume))
    }

    /// Handles a submitted PersistentVolume: a Released volume becomes Available, and a change that would break a
    /// binding is rejected.
    fn check_volume(&mut self, volume: &Object) {
        if !self.submitted.contains(&volume.key()) {
            return;
        }
        let holder = self.bound_claim_name(volume);
        let old = self.stored(&volume.key()).map(|it| stored::parse(it));
        let key = ObjectKey {
            namespace: namespace_of(holder).into(),
            kind: CLAIM.into(),
            name: local_name(holder).into(),
        };
        let claim = self.manifests.get(&key).map(|it| stored::parse(it));
        let Some(claim) = claim.filter(|claim| old.is_some_and(|old| is_bound(&old, holder, claim))) else {
            return self.set_bound_claim(volume, String::new());
        };
        if !is_bound(volume, holder, &claim)
            || !volume.at("spec.claimRef").is_null() && !is_reserved_for(volume, &claim.0)
        {
            let message = format!("the volume is bound to the claim {holder}; delete the claim first");
            self.plan.diagnostics.error(&volume.at("spec"), message);
        }
    }

    /// Picks an unbound PersistentVolume for a claim: the one it names, else one reserved for it, else the first that
    /// satisfies it.
    fn find_unbound_volume<'v>(&self, claim: &Object, volumes: &'v [Object]) -> Option<&'v Object> {
        let may_bind = self.caller.can(Action::WriteStack, claim.namespace());
        let free = || volumes.iter().filter(|it| may_bind && self.bound_claim_name(it).is_empty());
        let is_reserved = |it: &&Object| is_reserved_for(it, &claim.0);
        match claim.at("spec.volumeName").text() {
            "" => free().find(is_reserved).or_else(|| free().find(|it| claims::satisfies(it, &claim.0))),
            name => {
                free().find(|it| it.name() == name && (it.at("spec.claimRef").is_null() || is_reserved(it)))
            }
        }
    }

    fn bound_claim_name(&self, volume: &Object) -> &str {
        self.manifests.get(&volume.key()).map_or("", |it| &it.claim)
    }

    fn set_bound_claim(&mut self, volume: &Object, claim: String) {
        if let Some(manifest) = self.manifests.get_mut(&volume.key()).filter(|it| it.claim != claim) {
            Arc::make_mut(manifest).claim = claim;
        }
    }
}
