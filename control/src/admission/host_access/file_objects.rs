//! Authorization checks for cluster-wide labels and secrets, and for the secrets and configs that services with host
//! access use.

use super::Guard;
use crate::ids::PayloadId;
use crate::model::{
    ACME_LABEL, FileObject, FileObjectKind, HttpReference, Labels, ServiceSpec, namespace_of, qualify,
};
use crate::rejection::Rejection;
use crate::rules::certificates::INTERNAL_CA_SECRET;
use crate::rules::certificates::dns::SOLVER_LABEL;
use crate::util::spelling::sanitize_for_display;

impl Guard<'_> {
    /// Checks that the caller may create, change or remove a secret, config or credential.
    pub(crate) fn check_file_object(&self, file_object: &FileObject) -> Result<(), Rejection> {
        self.check_labels(&file_object.labels)?;
        self.check_file_object_use(file_object)?;
        if file_object.kind == FileObjectKind::Secret {
            let mut policies =
                self.state.backup_policies().filter(|it| it.spec.credentials == file_object.name);
            policies.try_for_each(|policy| self.check_volume_users(&policy.volume))?;
        }
        self.check_users(file_object.kind.word(), &file_object.name, |task| {
            let mut files = task.containers.iter().flat_map(|it| it.options.file_references());
            files.any(|(_, file)| file.file_object == file_object.id)
        })
    }

    /// Requires a cluster admin if a service or secret has a label that affects the whole cluster (DNS solver or ACME).
    pub(crate) fn check_labels(&self, labels: &Labels) -> Result<(), Rejection> {
        cluster_label(labels).map_or(Ok(()), |key| {
            self.require_cluster_admin(&format!("the label {}", sanitize_for_display(key)))
        })
    }

    /// Checks that none of the payloads holds one of the cluster's own keys.
    pub(crate) fn check_payloads(&self, payloads: &[PayloadId]) -> Result<(), Rejection> {
        if payloads.is_empty() {
            return Ok(());
        }
        let secrets = self.state.file_objects().filter(|file_object| self.is_cluster_secret(file_object));
        let versions = secrets.flat_map(|secret| secret.versions.values().map(|version| version.payload));
        if versions.chain(self.state.pending_order_keys()).any(|it| payloads.contains(&it)) {
            self.require_cluster_admin("a secret for certificates or cluster backups")
        } else {
            Ok(())
        }
    }

    pub(super) fn check_route_files(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        spec.http_references().iter().try_for_each(|reference| {
            let HttpReference::File(kind, name) = reference else { return Ok(()) };
            let file_object = self.state.file_object_by_name(*kind, &qualify(namespace_of(&spec.name), name));
            file_object.map_or(Ok(()), |file_object| self.check_file_object_use(file_object))
        })
    }

    pub(super) fn check_file_object_use(&self, file_object: &FileObject) -> Result<(), Rejection> {
        if self.is_cluster_secret(file_object) {
            self.require_cluster_admin(&format!("secret {}", file_object.name))
        } else {
            Ok(())
        }
    }

    fn is_cluster_secret(&self, FileObject { kind, name, labels, .. }: &FileObject) -> bool {
        let acme = self.state.cluster().and_then(|cluster| cluster.settings.acme.as_ref());
        *kind == FileObjectKind::Secret
            && (name.starts_with(INTERNAL_CA_SECRET)
                || cluster_label(labels).is_some()
                || acme.is_some_and(|acme| acme.eab_secret == *name)
                || self.state.backup_policy("").is_some_and(|policy| policy.spec.credentials == *name))
    }

    fn require_cluster_admin(&self, what: &str) -> Result<(), Rejection> {
        if self.caller.is_cluster_admin() {
            return Ok(());
        }
        let client = &self.caller.identity;
        Err(Rejection::Denied(format!(
            "{client} may not use {what}, which affects the whole cluster: that needs a cluster admin"
        )))
    }
}

fn cluster_label(labels: &Labels) -> Option<&String> {
    labels.keys().find(|key| key.starts_with(SOLVER_LABEL) || key.starts_with(ACME_LABEL))
}
