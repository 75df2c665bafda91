//! Builds audit records for write requests. Records contain object names, but no values that may be secret.

mod objects;

use super::ProjectAction;
use crate::admission::{BackupAction, CronAction, NodeUpdate, Request, VolumeAction};
use crate::model::{
    AuditRecord, DEFAULT_NAMESPACE, FileObjectKind, IdentityKind, ServiceSpec, Settings, namespace_of,
    qualify,
};
use crate::rules::access::Caller;
use crate::rules::autolock::AutolockAction;
use crate::rules::lookup::{find_file_object, find_network, find_node, find_service};
use crate::state::{Change, State};

/// Returns the changes that add a request to the audit log. `changes` are the request's admitted changes.
pub fn record_write(state: &State, caller: &Caller, request: &Request, changes: &[Change]) -> Vec<Change> {
    if changes.is_empty() || state.feature_level() < crate::rules::audit::LEVEL {
        return Vec::new();
    }
    let builder = AuditRecordBuilder { state, caller, changes };
    let claimed_name =
        claimed_name(request).filter(|_| caller.identity.kind == IdentityKind::Socket).unwrap_or_default();

    let records = builder.describe_objects(request).into_iter().chain(builder.describe(request));
    let records = records.map(|record| AuditRecord { claimed_name: claimed_name.to_owned(), ..record });
    records.map(|record| Change::Audit(Box::new(record.sanitized()))).collect()
}

fn claimed_name(request: &Request) -> Option<&str> {
    match request {
        Request::By { author, .. } => Some(author),
        Request::WithOptions { request, .. } => claimed_name(request),
        _ => None,
    }
}

struct AuditRecordBuilder<'a> {
    state: &'a State,
    caller: &'a Caller,
    changes: &'a [Change],
}

impl AuditRecordBuilder<'_> {
    /// Builds the audit record for a request. Returns `None` for the cluster's internal requests, and for the upload
    /// that precedes a new secret.
    fn describe(&self, request: &Request) -> Option<AuditRecord> {
        Some(match request {
            Request::By { request, .. } | Request::WithOptions { request, .. } => self.describe(request)?,
            Request::CreateService { spec, .. } => {
                let created = self.changes.iter().find_map(|change| match change {
                    Change::CreateService(service) => Some(&service.spec),
                    _ => None,
                });
                self.object_record("service.create", &created.unwrap_or(spec).name, image_summary(spec))
            }
            Request::UpdateService { service, .. } => {
                self.service_record("service.update", service, self.update_summary())
            }
            Request::SetAutoscale { service, policy, .. } => {
                let range = policy.as_ref().map(|it| format!("min={} max={}", it.min, it.max));
                self.service_record("service.autoscale", service, range.unwrap_or_else(|| "disabled".into()))
            }
            Request::ScaleService { service, replicas } => {
                self.service_record("service.scale", service, format!("replicas={replicas}"))
            }
            Request::RollbackService { service, .. } => {
                self.service_record("service.rollback", service, self.update_summary())
            }
            Request::PromoteCanary { service } => self.service_record("service.promote", service, ""),
            Request::PauseUpdate { service, pause: true } => {
                self.service_record("service.pause", service, "")
            }
            Request::PauseUpdate { service, pause: false } => {
                self.service_record("service.resume", service, "")
            }
            Request::RemoveService { service } | Request::RemoveServiceWithin { service, .. } => {
                self.service_record("service.remove", service, "")
            }
            Request::EvictTask { service, task, .. } => {
                self.service_record("task.evict", service, task.to_string())
            }
            Request::Rebalance { services } => match &services[..] {
                [service] => self.service_record("service.rebalance", service, ""),
                _ => self.cluster_record("service.rebalance", &services.join(","), ""),
            },
            // Each request in a batch gets its own audit record.
            Request::Batch(_) => return None,
            // These only complete another request, or have a record for each object.
            Request::AdjustService { .. } | Request::WriteManifests { .. } => return None,
            Request::ApplySet(set) => self.object_record("stack.deploy", &set.owner, self.release_summary()),
            Request::RollbackSet { owner, .. } => {
                self.object_record("stack.rollback", owner, self.release_summary())
            }
            Request::ChangeProject(change) => {
                let action = match change.action {
                    ProjectAction::Stop { .. } => "stack.stop",
                    ProjectAction::Start => "stack.start",
                    ProjectAction::Remove | ProjectAction::Down => "stack.remove",
                };
                self.object_record(action, &change.owner, "")
            }
            Request::RemoveSet { owner } => self.object_record("stack.remove", owner, ""),
            Request::ChangeVolume { name, action } => self.object_record(volume_action(action), name, ""),
            Request::ChangeBackup { volume, action, .. } if volume.is_empty() => {
                self.cluster_record(backup_action(action)?, "", "")
            }
            Request::ChangeBackup { volume, action, .. } => {
                self.object_record(backup_action(action)?, volume, "")
            }
            Request::ChangeCronJob { name, action, .. } => self.object_record(cron_action(action), name, ""),
            Request::CreateNetwork(spec) => self.object_record("network.create", &spec.name, ""),
            Request::UpdateNetwork { network, .. } | Request::ReplaceDefaultNetwork { network, .. } => {
                self.network_record("network.update", network, "")
            }
            Request::ShareNetwork { network, namespace, action } => {
                self.network_record(&format!("network.{action}"), network, &format!("namespace={namespace}"))
            }
            Request::RemoveNetwork { network } => self.network_record("network.remove", network, ""),
            Request::CreateFileObject(spec) => {
                self.object_record(&format!("{}.create", spec.kind.word()), &spec.name, "")
            }
            Request::UpdateFileObject { kind, file_object, .. } => {
                self.file_object_record(*kind, "update", file_object)
            }
            Request::RemoveFileObject { kind, file_object } => {
                self.file_object_record(*kind, "remove", file_object)
            }
            Request::UpdateNode(update) => self.node_record("node.update", &update.node, node_update(update)),
            Request::RemoveNode { node, .. } => self.node_record("node.remove", node, ""),
            Request::Leave { node, .. } => self.node_record("node.leave", &node.to_string(), ""),
            Request::RotateToken { role, .. } => self.cluster_record("join-token.rotate", role.word(), ""),
            Request::ResumeCluster { .. } => self.cluster_record("cluster.resume", "", ""),
            Request::RotateRoot(_) => self.cluster_record("ca.rotate", "", ""),
            Request::EndRotation => self.cluster_record("ca.finish-rotation", "", ""),
            Request::RenewCertificates { hosts } => {
                self.cluster_record("certificate.renew", &hosts.join(","), "")
            }
            Request::UpdateSettings { settings, .. } => self.cluster_record(
                "cluster.update",
                "",
                changed_settings(&self.state.cluster()?.settings, settings),
            ),
            Request::ChangeAutolock(AutolockAction::Enable(..)) => {
                self.cluster_record("autolock.enable", "", "")
            }
            Request::ChangeAutolock(AutolockAction::Rotate(..)) => {
                self.cluster_record("autolock.rotate", "", "")
            }
            Request::ChangeAutolock(AutolockAction::Disable) => {
                self.cluster_record("autolock.disable", "", "")
            }
            Request::ChangeAccounts(action) => {
                let (action, namespace, object, detail) = action.describe();
                AuditRecord { namespace, ..self.cluster_record(action, &object, detail) }
            }
            Request::ChangeAlerts(action) => {
                let (action, namespace, object, detail) = action.describe(self.state);
                AuditRecord { namespace, ..self.cluster_record(action, object, detail) }
            }
            Request::ChangeSync { name, action } => {
                let (action, detail) = action.describe();
                self.object_record(action, name, detail)
            }
            Request::ChangeNamespace { name, action } => {
                let (action, detail) = action.describe();
                AuditRecord { namespace: name.clone(), ..self.cluster_record(action, name, detail) }
            }
            Request::AddPayload(_) | Request::Join(_) | Request::OpenSession(_) | Request::Reseat { .. } => {
                return None;
            }
        })
    }

    fn cluster_record(&self, action: &str, object: &str, detail: impl Into<String>) -> AuditRecord {
        AuditRecord { detail: detail.into(), ..AuditRecord::new(&self.caller.identity, action, "", object) }
    }

    fn object_record(&self, action: &str, name: &str, detail: impl Into<String>) -> AuditRecord {
        let name = qualify(DEFAULT_NAMESPACE, name);
        AuditRecord {
            namespace: namespace_of(&name).to_owned(),
            ..self.cluster_record(action, &name, detail)
        }
    }

    fn service_record(&self, action: &str, text: &str, detail: impl Into<String>) -> AuditRecord {
        self.object_record(
            action,
            find_service(self.state, text).as_ref().map_or(text, |it| &it.spec.name),
            detail,
        )
    }

    fn network_record(&self, action: &str, text: &str, detail: &str) -> AuditRecord {
        self.object_record(
            action,
            find_network(self.state, text).as_ref().map_or(text, |it| &it.name),
            detail,
        )
    }

    fn file_object_record(&self, kind: FileObjectKind, verb: &str, text: &str) -> AuditRecord {
        let file_object = find_file_object(self.state, kind, text);
        self.object_record(
            &format!("{}.{verb}", kind.word()),
            file_object.as_ref().map_or(text, |it| &it.name),
            "",
        )
    }

    fn node_record(&self, action: &str, text: &str, detail: impl Into<String>) -> AuditRecord {
        self.cluster_record(
            action,
            find_node(self.state, text).as_ref().map_or(text, |it| &it.hostname),
            detail,
        )
    }

    /// Summarizes a service update: a new image, a new replica count or a forced restart. The revision history has the
    /// details.
    fn update_summary(&self) -> String {
        let description = self.changes.iter().find_map(|change| {
            let Change::UpdateService { service, spec, .. } = change else { return None };
            Some(summarize_update(&self.state.service(*service)?.spec, spec))
        });
        description.unwrap_or_default()
    }

    fn release_summary(&self) -> String {
        join(self.changes.iter().map(|change| match change {
            Change::AddRelease(release) => Some(format!("release={}", release.number)),
            _ => None,
        }))
    }
}

fn summarize_update(before: &ServiceSpec, spec: &ServiceSpec) -> String {
    let replicas = spec.mode.replicas().filter(|_| spec.mode != before.mode);
    join([
        (image_summary(spec) != image_summary(before)).then(|| image_summary(spec)),
        replicas.map(|replicas| format!("replicas={replicas}")),
        (spec.task.force != before.task.force).then(|| "restart".into()),
    ])
}

fn join(parts: impl IntoIterator<Item = Option<String>>) -> String {
    Vec::from_iter(parts.into_iter().flatten()).join(" ")
}

fn image_summary(spec: &ServiceSpec) -> String {
    join(spec.task.containers.iter().map(|container| Some(format!("image={}", container.image))))
}

fn node_update(update: &NodeUpdate) -> String {
    join([
        update.role.map(|role| format!("role={role}")),
        update.availability.map(|availability| format!("availability={availability}")),
        (update.labels_add.len() + update.labels_rm.len() > 0).then(|| "labels".into()),
        (update.taints_add.len() + update.taints_rm.len() > 0).then(|| "taints".into()),
    ])
}

fn changed_settings(old: &Settings, new: &Settings) -> String {
    let parts = [
        ("task-history-limit", old.task_history_limit != new.task_history_limit),
        ("address-pools", old.address_pools != new.address_pools),
        ("placement", (old.placement, old.rebalance_since) != (new.placement, new.rebalance_since)),
        ("http", (old.http_labels, &old.http, &old.gateways) != (new.http_labels, &new.http, &new.gateways)),
        ("acme", old.acme != new.acme),
        ("access", old.access != new.access),
        ("policy", old.policy != new.policy),
    ];
    join(parts.map(|(name, differs)| differs.then(|| name.into())))
}

fn volume_action(action: &VolumeAction) -> &'static str {
    match action {
        VolumeAction::Move { .. } => "volume.move",
        VolumeAction::CancelMove => "volume.cancel-move",
        VolumeAction::Adopt { .. } => "volume.adopt",
        VolumeAction::Delete { .. } => "volume.delete",
        VolumeAction::Reset => "volume.reset",
        VolumeAction::Dismiss => "volume.dismiss",
        VolumeAction::RemoveStale => "volume.remove-stale",
    }
}

fn backup_action(action: &BackupAction) -> Option<&'static str> {
    Some(match action {
        BackupAction::Set(_) => "backup.set",
        BackupAction::Remove => "backup.remove",
        BackupAction::Suspend => "backup.suspend",
        BackupAction::Resume => "backup.resume",
        BackupAction::Run => "backup.run",
        BackupAction::Cancel => "backup.cancel",
        BackupAction::StopWriters { .. }
        | BackupAction::Finish(_)
        | BackupAction::RecordVerification(_)
        | BackupAction::RecordDamage(_)
        | BackupAction::RecordCheck(_)
        | BackupAction::RecordLoss(_) => return None,
    })
}

fn cron_action(action: &CronAction) -> &'static str {
    match action {
        CronAction::Create { .. } => "cron.create",
        CronAction::Update { .. } => "cron.update",
        CronAction::Suspend => "cron.suspend",
        CronAction::Resume => "cron.resume",
        CronAction::Run => "cron.run",
        CronAction::Remove => "cron.remove",
    }
}
