//! Translates each affected namespace, and orders the steps: settings and networks, manifests, then deployments.

use super::{Planner, key_of};
use crate::diagnostic::{Diagnostics, Severity};
use crate::object::{Object, ObjectKey};
use crate::translate::namespace::Settings;
use crate::translate::network::NetworkPlan;
use crate::translate::{Context, Workload, translate};
use rswarm_control::admission::{BatchStep, Rejection, Request, preview_batch};
use rswarm_control::model::{Manifest, namespace_of, qualify};
use rswarm_control::reconcile::namespaces::find_namespace;
use rswarm_control::state::State;
use rswarm_formats::terminal::escape;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Planner<'_> {
    pub(super) fn translate_all(
        &mut self,
        namespaces: &BTreeSet<String>,
        objects: &[Object],
    ) -> Result<(), Rejection> {
        // A preview of the state with the namespace and network changes planned so far.
        let mut prepared = self.state.clone();
        let baseline = self.baseline;
        let previous_objects = self.previous_objects(namespaces)?;
        let mut deployments = Vec::new();
        for name in namespaces {
            let key = ObjectKey { kind: "Namespace".into(), name: name.clone(), ..ObjectKey::default() };
            if !prepared.has_namespace(name) && !self.submitted.contains(&key) {
                if self.submitted.iter().any(|it| it.namespace == *name) {
                    find_namespace(&prepared, name)?;
                }
                continue;
            }
            let context = Context::new(name, self.state, objects);
            let mut diagnostics = Diagnostics::default();
            let settings = Settings::new(&context, &mut diagnostics);
            let mut translation = translate(&context, &mut diagnostics);
            if self.write.stack_change.is_some() {
                translation.network =
                    translate(&Context::new(name, baseline, objects), &mut Diagnostics::default()).network;
            }
            self.check_pod_security(&context, &mut diagnostics);
            self.record_diagnostics(name, diagnostics);
            if self.plan.diagnostics.has_errors() {
                continue;
            }
            self.check_quotas(&context)?;
            let deployed = self.deployed_objects(name, objects);
            let is_absent =
                |object: &Object| object.namespace() == name && self.awaits_first_deployment(object);
            let present = Vec::from_iter(objects.iter().filter(|object| !is_absent(object)));
            if !deployed.is_empty() || present.len() < objects.len() {
                let context = Context::new(name, self.state, present.into_iter().chain(&deployed));
                translation.workloads = translate(&context, &mut Diagnostics::default()).workloads;
            }
            self.record_service_links(&context, &translation.workloads);
            let steps = self.settings_steps(&prepared, &context, &settings);
            self.prepare(&mut prepared, steps)?;

            self.keep_native_isolation(name, &mut translation.network);
            let mut previous = previous_objects.translate(name, baseline);
            self.connect(&prepared, &translation.network, &mut previous);
            let requests = self.connect(&prepared, &translation.network, &mut translation.workloads);
            self.prepare(&mut prepared, requests.into_iter().map(BatchStep::from).collect())?;
            deployments.extend(self.deploy(
                name,
                &previous,
                translation.workloads,
                &translation.file_objects,
            )?);
        }
        let steps = self.manifest_steps();
        self.plan.steps.extend(steps.into_iter().chain(deployments));
        Ok(())
    }

    /// Attaches translated workloads to their networks, and qualifies their names. Returns the requests that prepare
    /// those networks.
    fn connect(&self, state: &State, network: &NetworkPlan, workloads: &mut [Workload<'_>]) -> Vec<Request> {
        let may_join = |workload: &Workload<'_>| {
            let manifest = self.manifests.get(&workload.object.key());
            self.caller.is_cluster_admin() && manifest.is_some_and(|manifest| !manifest.is_restricted)
        };
        let requests = network.connect(state, &may_join, &self.replaced, workloads);
        for workload in workloads {
            workload.service.spec.name = qualify(workload.object.namespace(), &workload.service.spec.name);
        }
        requests
    }

    fn prepare(&mut self, prepared: &mut State, steps: Vec<BatchStep>) -> Result<(), Rejection> {
        *prepared = preview_batch(prepared, self.caller, &steps, self.now)?;
        self.plan.steps.extend(steps);
        Ok(())
    }

    /// Stores each diagnostic in its manifest, and reports it to the client if it is new or concerns a submitted
    /// object.
    fn record_diagnostics(&mut self, namespace: &str, diagnostics: Diagnostics) {
        let mut notes: BTreeMap<ObjectKey, (Option<String>, Vec<String>)> = BTreeMap::new();
        for mut diagnostic in diagnostics.0 {
            let Some(manifest) = self.manifests.get(&diagnostic.object) else { continue };
            let text =
                escape(format!("{}: {}", diagnostic.path, diagnostic.message).trim_start_matches(": "));
            let (blocked, warnings) = notes.entry(diagnostic.object.clone()).or_default();
            let is_new = if diagnostic.severity == Severity::Warning {
                warnings.push(text.clone());
                !manifest.warnings.contains(&text)
            } else {
                blocked.get_or_insert(text);
                manifest.blocked.is_empty()
            };
            // A deletion must always succeed, so it only gets warnings. A missing reference is an error only for
            // stacks, because API clients write one object at a time, in any order.
            let is_missing = diagnostic.severity == Severity::Missing;
            diagnostic.severity = match diagnostic.severity {
                _ if self.submitted.is_empty() => Severity::Warning,
                Severity::Missing if self.write.stack.is_empty() => Severity::Warning,
                Severity::Missing => Severity::Error,
                other => other,
            };
            let is_requested = self.submitted.contains(&diagnostic.object)
                && (is_new || self.write.applies() || is_missing || diagnostic.severity != Severity::Warning);
            if is_requested || is_new && !self.submitted.is_empty() {
                self.plan.missing_references +=
                    usize::from(is_missing && diagnostic.severity == Severity::Error);
                self.plan.diagnostics.0.push(diagnostic);
            }
        }
        for (key, manifest) in self.manifests.iter_mut().filter(|(key, _)| key.namespace == namespace) {
            let (blocked, warnings) = notes.remove(key).unwrap_or_default();
            let blocked = blocked.unwrap_or_default();
            if (&blocked, &warnings) != (&manifest.blocked, &manifest.warnings) {
                *manifest = Arc::new(Manifest { blocked, warnings, ..Manifest::clone(manifest) });
            }
        }
    }

    fn manifest_steps(&self) -> Vec<BatchStep> {
        let mut changes: BTreeMap<(&str, bool), Vec<Manifest>> = BTreeMap::new();
        let removed = self
            .state
            .manifests()
            .filter(|it| !self.manifests.contains_key(&key_of(it)))
            .map(|it| (it, false));
        let changed =
            self.manifests.iter().filter(|(key, it)| self.stored(key) != Some(it)).map(|(_, it)| (it, true));
        for (manifest, is_put) in removed.chain(changed) {
            // For a non-admin, binding a cluster-scoped PersistentVolume counts as a write to the claim's namespace.
            let is_binding = !manifest.claim.is_empty() && !self.caller.is_cluster_admin();
            let namespace = if is_binding { namespace_of(&manifest.claim) } else { &manifest.namespace };
            changes.entry((namespace, is_put)).or_default().push(Manifest::clone(manifest));
        }
        let steps = changes.into_iter().map(|((namespace, is_put), all)| {
            let (put, remove) = if is_put { (all, Vec::new()) } else { (Vec::new(), all) };
            self.step(Request::WriteManifests { namespace: namespace.into(), put, remove })
        });
        steps.collect()
    }
}
