//! Tracks the native settings that a manifest does not show, and keeps them through writes that do not concern them.

use super::NativeChange;
use super::workload_settings::{
    DERIVED, ENDPOINT, Names, WorkloadSettings, all_names, set_template_hash, unpin,
};
use crate::object::ObjectKey;
use crate::translate::Workload;
use crate::write::Planner;
use rswarm_control::admission::{Authority, BatchStep, Request, resolve_declared};
use rswarm_control::state::State;
use std::sync::Arc;

/// The difference of a workload that a rollback has given earlier values of its ConfigMaps or Secrets.
const OLD_DATA: &str = "config-data";

/// How much of a workload a write decides.
#[derive(Clone, Copy)]
pub(in crate::write) enum Scope<'w, 'o> {
    /// All that its manifest can express.
    Everything,
    /// Only what differs from its previous translation.
    Changes { previous: &'w Workload<'o>, keeps_tasks: bool },
}

impl Planner<'_> {
    /// Records how a workload still differs from its service after the settings in `changed` were written through.
    /// Returns the step that updates what depends on them.
    pub(in crate::write) fn finish_write_through(
        &mut self,
        workload: &Workload<'_>,
        previous: Option<&Workload<'_>>,
        changed: &Names,
    ) -> Option<BatchStep> {
        let key = workload.object.key();
        let deployed = WorkloadSettings::deployed(self.state, &workload.service.spec.name)?;
        let mut translated = WorkloadSettings::translated(workload);
        translated.copy_inexpressible(&deployed);

        let known = self.differences_of(&key);
        let is_migration = self
            .baseline
            .manifest(&key.namespace, &key.kind, &key.name)
            .is_some_and(|old| !old.is_reconciled);
        let derived = DERIVED.into_iter().filter(|name| !known.contains(name) && !changed.contains(name));
        let adjustable = derived.chain(ENDPOINT).filter(|_| deployed.cron.is_none() && !is_migration);
        let mut adjusted = previous
            .map(|previous| WorkloadSettings::translated(previous).differences(&translated, adjustable))
            .unwrap_or_default();
        // A waiting update that was canceled may have had the ports, routes and allow lists of other objects.
        let is_waiting = |state: &State| {
            state
                .service_by_name(&workload.service.spec.name)
                .is_some_and(|service| service.pending.is_some())
        };
        let is_past = matches!(self.write.native_change, Some(NativeChange::Past))
            && !is_migration
            && deployed.cron.is_none();
        if (is_past || is_waiting(self.baseline)) && !is_waiting(self.state) {
            let declared =
                ENDPOINT.into_iter().filter(|name| !known.contains(name) && !changed.contains(name));
            adjusted.extend(deployed.differences(&translated, declared));
        }

        // A blocked workload has no complete translation, and `status` lists it anyway.
        if let Ok(spec) = resolve_declared(self.state, &workload.service)
            && self.manifests[&key].blocked.is_empty()
        {
            let is_counted_elsewhere = |name: &str| name == "endpoints" || name == "replicas";
            let suspects = changed
                .union(&known)
                .copied()
                .filter(|name| !adjusted.contains(name) && !is_counted_elsewhere(name));
            let mut differences =
                deployed.differences(&WorkloadSettings { spec, ..translated.clone() }, suspects);
            let has_old_data =
                deployed.spec.task.file_references().any(|file| !self.state.is_current_data(file));
            differences.extend((has_old_data && !deployed.spec.mode.is_job()).then_some(OLD_DATA));
            self.set_differences(&key, &differences);
        }

        adjusted.first()?;
        let changes_endpoint = ENDPOINT.iter().any(|name| adjusted.contains(name));
        let authority = if changes_endpoint { Authority::Caller } else { Authority::Cluster };
        let request =
            Request::AdjustService { spec: translated.spec, fields: adjusted.into_iter().collect() };
        Some(BatchStep { authority, ..request.into() })
    }

    /// Adds the native settings that survive the write to a workload that is about to be deployed.
    pub(in crate::write) fn keep_native_settings(
        &mut self,
        workload: &mut Workload<'_>,
        scope: Scope<'_, '_>,
    ) {
        let key = workload.object.key();
        let deployed =
            self.deployed_spec(&key).and_then(|spec| WorkloadSettings::deployed(self.state, &spec.name));
        let Some(deployed) = deployed else { return self.set_differences(&key, &Names::new()) };
        let mut settings = WorkloadSettings::translated(workload);
        settings.copy_inexpressible(&deployed);

        let mut kept = Names::new();
        if let Scope::Changes { previous, keeps_tasks } = scope {
            kept = self.surviving_differences(workload, previous);
            let hash = settings.template_hash().unwrap_or_default().to_owned();
            kept.iter().for_each(|name| settings.copy(name, &deployed));
            if keeps_tasks {
                settings.spec.task = deployed.spec.task.clone();
            } else {
                set_template_hash(&mut settings.spec, &hash);
                settings.spec.file_references_mut().for_each(unpin);
                kept.remove(OLD_DATA);
            }

            if kept.contains("networks") {
                workload.service.networks.clear();
            } else {
                Arc::make_mut(&mut settings.spec.task).networks.clear();
            }
        }

        self.set_differences(&key, &kept);
        workload.service.spec = settings.spec;
        workload.cron = settings.cron;
        workload.autoscale = settings.autoscale;
    }

    /// Whether a rollback has given a workload earlier values of its ConfigMaps or Secrets.
    pub(in crate::write) fn has_old_data(&self, key: &ObjectKey) -> bool {
        self.manifests[key].differences.contains(OLD_DATA)
    }

    fn surviving_differences(&self, workload: &Workload<'_>, previous: &Workload<'_>) -> Names {
        let key = workload.object.key();
        let known = self.differences_of(&key);
        if known.is_empty() {
            return known;
        }
        let mut written = WorkloadSettings::translated(previous)
            .differences(&WorkloadSettings::translated(workload), known.clone());
        written.extend((previous.service.networks != workload.service.networks).then_some("networks"));
        let endpoint = &workload.service.spec.endpoint;
        if self
            .deployed_spec(&key)
            .is_some_and(|spec| !self.selects_the_same(&key.namespace, &spec.endpoint, endpoint))
            && !endpoint.allow.is_empty()
        {
            written.insert("allow");
        }
        if !endpoint.subsets.is_empty() {
            // Subsets refer to ports and routes by position.
            written.extend(["ports", "http"]);
        }
        &known - &written
    }

    fn differences_of(&self, key: &ObjectKey) -> Names {
        let stored = &self.manifests[key].differences;
        all_names().chain([OLD_DATA]).filter(|name| stored.contains(*name)).collect()
    }

    fn set_differences(&mut self, key: &ObjectKey, names: &Names) {
        let manifest = self.manifests.get_mut(key).filter(|manifest| manifest.differences.iter().ne(names));
        if let Some(manifest) = manifest {
            Arc::make_mut(manifest).differences = names.iter().map(|name| (*name).to_owned()).collect();
        }
    }
}
