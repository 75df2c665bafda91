//! Checks a write against the policies that are evaluated on manifests: Pod Security Standards and manifest-level
//! quotas. Existing violations alone never cause a write to be rejected.

use super::{Planner, stored};
use crate::diagnostic::{Diagnostics, Severity};
use crate::json::Json;
use crate::object::Object;
use crate::pod_security::Standard;
use crate::quantity::units;
use crate::quota::{Inventory, QuotaMetric};
use crate::translate::{Context, TEMPLATE_HASH_LABEL};
use rswarm_control::admission::Rejection;
use rswarm_control::model::Manifest;

impl Planner<'_> {
    pub(super) fn check_pod_security(&self, context: &Context<'_>, diagnostics: &mut Diagnostics) {
        let Some(namespace) = context.get("Namespace", context.namespace) else { return };
        let [enforced, warned] = ["enforce", "warn"].map(|mode| Standard::of(namespace, mode));
        for template in context.all().filter_map(Object::pod_template) {
            let mut report = |standard: Standard, severity: Severity, verb: &str| {
                let violations = standard.violations(&template);
                for (field, rule) in &violations {
                    diagnostics.add(
                        severity,
                        template.object.key(),
                        &field.path,
                        &format!("{verb} {standard}: {rule}"),
                    );
                }
                !violations.is_empty()
            };
            let is_reported =
                enforced.is_some_and(|standard| match self.violation_severity(template.object) {
                    Severity::Warning => report(standard, Severity::Warning, "keeps running, but violates"),
                    severity => report(standard, severity, "violates"),
                });
            if let Some(standard) = warned.filter(|_| !is_reported) {
                report(standard, Severity::Warning, "would violate");
            }
        }
    }

    pub(super) fn check_quotas(&self, context: &Context<'_>) -> Result<(), Rejection> {
        let quotas = context.objects_of_kind("ResourceQuota");
        let namespace = context.namespace;
        if quotas.is_empty() || self.submitted.iter().all(|it| it.namespace != namespace) {
            return Ok(());
        }
        let before = Inventory::new(self.state, self.state.manifests_in(namespace).map(|it| &**it));
        let after = self.manifests.values().map(|it| &**it).filter(|it| it.namespace == namespace);
        let after = Inventory::new(self.state, after);
        for quota in quotas {
            for (key, limit) in quota.at("spec.hard").map() {
                let Some(measure) = QuotaMetric::of(key) else { continue };
                let used = before.usage(measure);
                let requested = after.usage(measure);
                if requested > used && units(&limit).is_some_and(|limit| requested > limit) {
                    return Err(Rejection::FailedPrecondition(format!(
                        "exceeded quota: {}, requested: {key}={}, used: {key}={}, limited: {key}={}",
                        quota.name(),
                        measure.format(requested - used),
                        measure.format(used),
                        limit.text()
                    )));
                }
            }
        }
        Ok(())
    }

    /// The severity of a workload's Pod Security violation. Submitting a violating template or scaling it up is an
    /// error. A template accepted before the namespace was labeled keeps running if it is deployed, and is blocked
    /// otherwise.
    fn violation_severity(&self, workload: &Object) -> Severity {
        let key = workload.key();
        let hash = |it: &Manifest| it.revisions.last().map(|it| it.hash.clone());
        let old = self.stored(&key);
        let new_hash = self.manifests.get(&key).and_then(|it| hash(it));
        let deployed = self.deployed_spec(&key);
        let adds_replicas = || {
            let count = workload.at("spec.replicas").integer::<u32>();
            let old_replicas = old.and_then(|it| stored::parse(it).at("spec.replicas").integer::<u32>());
            let current = deployed.and_then(|it| it.mode.replicas());
            count > current.or(old_replicas).or(Some(1))
        };
        let running = deployed.and_then(|it| it.task.containers.first()?.labels.get(TEMPLATE_HASH_LABEL));
        if self.submitted.contains(&key) && (old.and_then(|it| hash(it)) != new_hash || adds_replicas()) {
            Severity::Error
        } else if running == new_hash.as_ref() {
            Severity::Warning
        } else {
            Severity::Missing
        }
    }
}
