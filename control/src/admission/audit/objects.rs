//! Records each object that a stack or a Kubernetes write changes, as the command for that one object would.

use super::{AuditRecordBuilder, image_summary, summarize_update};
use crate::admission::Request;
use crate::ids::ServiceId;
use crate::model::{AuditRecord, Manifest, Reversal, ServiceSpec, qualify};
use crate::state::Change;

impl AuditRecordBuilder<'_> {
    pub(super) fn describe_objects(&self, request: &Request) -> Vec<AuditRecord> {
        let has_objects = matches!(
            request.inner(),
            Request::ApplySet(_)
                | Request::RollbackSet { .. }
                | Request::RemoveSet { .. }
                | Request::ChangeProject(_)
                | Request::ChangeSync { .. }
                | Request::WriteManifests { .. }
        );
        self.changes
            .iter()
            .filter(|_| has_objects)
            .filter_map(|change| self.describe_change(change))
            .collect()
    }

    fn describe_change(&self, change: &Change) -> Option<AuditRecord> {
        let state = self.state;
        Some(match change {
            Change::CreateService(service) => {
                self.object_record("service.create", &service.spec.name, image_summary(&service.spec))
            }
            Change::UpdateService { service, spec, reversal, .. } => {
                self.update_record(*service, spec, *reversal)?
            }
            Change::SetPending { service, pending: Some(pending), .. } => {
                self.update_record(*service, &pending.spec, pending.reversal)?
            }
            Change::RemoveService { service, .. } => {
                let service = state.service(*service).filter(|service| service.run_of.is_none())?;
                self.object_record("service.remove", &service.spec.name, "")
            }
            Change::StopService { service, .. } => {
                self.object_record("service.stop", &state.service(*service)?.spec.name, "")
            }
            Change::ResumeService { service } => {
                self.object_record("service.start", &state.service(*service)?.spec.name, "")
            }
            Change::StopCronJob { name } => self.object_record("cron.suspend", name, ""),
            Change::SuspendCronJob { name, suspended: false } => self.object_record("cron.resume", name, ""),
            Change::PutCronJob { job, .. } => {
                let action = if state.cron_job(&job.name).is_some() { "cron.update" } else { "cron.create" };
                self.object_record(action, &job.name, image_summary(job))
            }
            Change::RemoveCronJob { name } => self.object_record("cron.remove", name, ""),
            Change::CreateNetwork(network) => self.object_record("network.create", &network.name, ""),
            Change::UpdateNetwork { network, .. } => {
                self.network_record("network.update", &network.to_string(), "")
            }
            Change::RemoveNetwork { network } => {
                self.network_record("network.remove", &network.to_string(), "")
            }
            Change::CreateFileObject(file_object) => {
                self.object_record(&format!("{}.create", file_object.kind.word()), &file_object.name, "")
            }
            Change::UpdateFileObject { file_object, .. } => self.file_object_record(
                state.file_object(*file_object)?.kind,
                "update",
                &file_object.to_string(),
            ),
            Change::RemoveFileObject { file_object, .. } => self.file_object_record(
                state.file_object(*file_object)?.kind,
                "remove",
                &file_object.to_string(),
            ),
            Change::PutManifest(manifest) if manifest.kind == Manifest::DELETED_WORKLOAD => return None,
            Change::RemoveManifest { kind, .. } if kind == Manifest::DELETED_WORKLOAD => return None,
            Change::PutManifest(manifest) if self.is_edited(manifest) => {
                self.manifest_record("manifest.write", manifest)
            }
            Change::RemoveManifest { namespace, kind, name, .. } => {
                self.manifest_record("manifest.remove", state.manifest(namespace, kind, name)?)
            }
            _ => return None,
        })
    }

    fn update_record(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
        reversal: Option<Reversal>,
    ) -> Option<AuditRecord> {
        let before = &self.state.service(id)?.spec;
        let only_scales =
            spec.mode != before.mode && spec.task == before.task && spec.endpoint == before.endpoint;
        let action = match reversal {
            Some(_) => "service.rollback",
            None if only_scales => "service.scale",
            None => "service.update",
        };
        Some(self.object_record(action, &spec.name, summarize_update(before, spec)))
    }

    /// Whether more than the leader's notes on an object change.
    fn is_edited(&self, new: &Manifest) -> bool {
        self.state.manifest(&new.namespace, &new.kind, &new.name).is_none_or(|old| {
            old.json != new.json
                || old.values != new.values
                || old.deleted_at != new.deleted_at
                || old.claim != new.claim
        })
    }

    fn manifest_record(&self, action: &str, manifest: &Manifest) -> AuditRecord {
        let detail = format!("{}/{}", manifest.kind, manifest.name);
        match manifest.namespace.as_str() {
            "" => self.cluster_record(action, &manifest.name, detail),
            namespace => self.object_record(action, &qualify(namespace, &manifest.name), detail),
        }
    }
}
