//! Filtered and redacted copies of the state. They only serve reads: no proposal is ever based on one.

use super::events::Event;
use super::{Snapshot, State};
use crate::ids::PayloadId;
use crate::model::{BackupPolicy, Cluster, CronJob, GitSync, Release, Service, Task, VolumeReport};
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A replacement for the object with the same key. It must not differ in any indexed field.
pub(crate) enum Replacement {
    Cluster(Arc<Cluster>),
    Service(Arc<Service>),
    Task(Arc<Task>),
    CronJob(Arc<CronJob>),
    Release(Arc<Release>),
    BackupPolicy(Arc<BackupPolicy>),
    Sync(Arc<GitSync>),
    Manifest(Arc<crate::model::Manifest>),
    /// Replaces the event at this position in the event history.
    Event(usize, Arc<Event>),
}

impl State {
    /// The cluster, its nodes, and the objects with a name that `should_keep` accepts. Namespaces, certificates, events,
    /// accounts and audit records are left out, because their visibility follows other rules.
    pub(crate) fn filter_by_name(&self, should_keep: &dyn Fn(&str) -> bool) -> Snapshot {
        let (file_objects, hidden): (Vec<_>, Vec<_>) =
            self.file_objects().cloned().partition(|it| should_keep(&it.name));
        let mut hidden: BTreeSet<PayloadId> =
            hidden.iter().flat_map(|it| it.versions.values()).map(|version| version.payload).collect();
        // Payloads are deduplicated across namespaces, so keep every payload that a visible object uses.
        for version in file_objects.iter().flat_map(|it| it.versions.values()) {
            hidden.remove(&version.payload);
        }
        let manifests = self.manifests().filter(|it| match (it.namespace.as_str(), it.kind.as_str()) {
            ("", "Namespace") => should_keep(&crate::model::qualify(&it.name, &it.kind)),
            ("", "StorageClass" | "IngressClass" | "PriorityClass") => true,
            ("", _) => should_keep(""),
            (namespace, kind) => should_keep(&crate::model::qualify(namespace, kind)),
        });
        let manifests = Vec::from_iter(manifests.cloned());
        for payload in manifests.iter().flat_map(|it| it.values.values()) {
            hidden.remove(payload);
        }
        let services = self.tasks_by_service.values();
        let tasks =
            services.filter(|tasks| tasks.values().next().is_some_and(|it| should_keep(&it.service_name)));
        let report = |report: &Arc<VolumeReport>| {
            let copies = report.copies.iter().filter(|it| should_keep(&it.name)).cloned().collect();
            Arc::new(VolumeReport { node: report.node, copies })
        };
        let names =
            |names: &BTreeSet<String>| Arc::new(names.iter().filter(|it| should_keep(it)).cloned().collect());
        // List every field instead of using `..`, so that adding a table forces a decision about its visibility.
        Snapshot {
            index: self.index,
            clock: self.clock,
            next_number: self.next_number,
            next_raft: self.next_raft,
            cluster: self.cluster.clone(),
            nodes: self.nodes().cloned().collect(),
            networks: self.networks().filter(|it| should_keep(&it.name)).cloned().collect(),
            payloads: self.payloads().filter(|it| !hidden.contains(&it.id)).cloned().collect(),
            file_objects,
            manifests,
            certificates: Vec::new(),
            releases: self.releases().filter(|it| should_keep(&it.set.owner)).cloned().collect(),
            cluster_volumes: self.cluster_volumes().filter(|it| should_keep(&it.name)).cloned().collect(),
            volume_reports: self.volume_reports().map(report).collect(),
            disk_counters: Vec::new(),
            cron_jobs: self.cron_jobs().filter(|it| should_keep(&it.name)).cloned().collect(),
            backup_policies: self.backup_policies().filter(|it| should_keep(&it.volume)).cloned().collect(),
            syncs: self.syncs().filter(|it| should_keep(&it.name)).cloned().collect(),
            alert_receivers: self
                .alert_receivers()
                .filter(|_| should_keep(""))
                .map(|it| Arc::new(it.redacted()))
                .collect(),
            alert_silences: self
                .alert_silences()
                .filter(|it| should_keep(&crate::model::qualify(it.scope(), &it.id)))
                .cloned()
                .collect(),
            namespaces: Vec::new(),
            accounts: Vec::new(),
            audit_records: Vec::new(),
            services: self.services().filter(|it| should_keep(&it.spec.name)).cloned().collect(),
            tasks: tasks.flat_map(|tasks| tasks.values().cloned()).collect(),
            removed_nodes: self.removed_nodes.iter().map(|(id, at)| (*id, *at)).collect(),
            volumes: self.volumes().map(|(node, all)| (node, names(all))).collect(),
            gateways: self.gateway_addresses().collect(),
            requests: Vec::new(),
            events: Vec::new(),
            forgotten: self.forgotten,
        }
    }

    /// Builds a state that contains only `objects`, but keeps this state's request deduplication cache.
    pub(crate) fn with_only_objects(&self, objects: Snapshot) -> Self {
        Self { requests: self.requests.clone(), ..Self::restore(objects) }
    }

    /// Adds the certificates that `source` has for these hosts.
    pub(crate) fn copy_certificates(&mut self, source: &Self, hosts: Vec<String>) {
        self.certificates.extend(hosts.into_iter().filter_map(|host| {
            let certificate = source.certificate(&host)?.clone();
            Some((host, certificate))
        }));
    }

    /// The state without its accounts, audit records and webhook URLs.
    pub(crate) fn without_accounts(&self) -> Self {
        let alert_receivers =
            self.alert_receivers().map(|it| (it.name.clone(), Arc::new(it.redacted()))).collect();
        Self { alert_receivers, accounts: OrdMap::new(), audit_records: OrdMap::new(), ..self.clone() }
    }

    pub(crate) fn replace(&mut self, replacement: Replacement) {
        match replacement {
            Replacement::Cluster(cluster) => self.cluster = Some(cluster),
            Replacement::Service(service) => self.store_service(service),
            Replacement::Task(task) => self.put_task(task),
            Replacement::CronJob(it) => self.put_cron_job(it),
            Replacement::Release(it) => drop(self.releases.insert((it.set.owner.clone(), it.number), it)),
            Replacement::BackupPolicy(it) => drop(self.backup_policies.insert(it.volume.clone(), it)),
            Replacement::Sync(it) => drop(self.syncs.insert(it.name.clone(), it)),
            Replacement::Manifest(it) => self.put_manifest(it),
            Replacement::Event(position, event) => drop(self.events.set(position, event)),
        }
    }
}
