//! Kubernetes objects whose latest version is not in effect.

use super::{Kind, ObjectType, Problem, Severity, Subject};
use crate::model::{ContainerSpec, Manifest, TEMPLATE_HASH_LABEL};
use crate::reconcile::volumes::has_work;
use crate::state::State;
use crate::time::Timestamp;
use std::time::Duration;

/// How long a deferred rollout or a namespace deletion may be pending before it is reported. Deferred rollouts normally
/// start within a few seconds.
const DEFERRAL_MAX: Duration = Duration::from_secs(30);

pub(super) fn manifest_problems(state: &State, now: Timestamp) -> impl Iterator<Item = Problem> {
    let differences = state.manifests().filter_map(|manifest| difference(manifest));
    let ineffective = state.manifests().filter_map(move |manifest| {
        if let Some(problem) = pending_deletion(state, manifest, now) {
            return Some(problem);
        }
        let since = manifest.deferred_at.filter(|at| now.since(*at) > DEFERRAL_MAX);
        let blocked = Some(manifest.blocked.as_str())
            .filter(|reason| !reason.is_empty() && !has_finished(state, manifest));
        let reason = blocked.or(since.map(
            |_| "the leader cannot start its rollout; repeat the change with `kubectl replace` to see why",
        ))?;
        Some(Problem {
            severity: Severity::Degraded,
            kind: Kind::Manifest,
            subject: subject(manifest),
            since,
            message: format!(
                "{}/{} in namespace {} is not in effect: {reason}",
                manifest.kind, manifest.name, manifest.namespace
            ),
            command: format!(
                "kubectl describe -n {} {}/{}",
                manifest.namespace,
                manifest.kind.to_lowercase(),
                manifest.name
            ),
        })
    });
    ineffective.chain(differences)
}

/// Whether a workload has run to its end, and so no longer needs the objects that it refers to.
fn has_finished(state: &State, manifest: &Manifest) -> bool {
    let Some(template) = manifest.revisions.last() else { return false };
    let has_template =
        |container: &ContainerSpec| container.labels.get(TEMPLATE_HASH_LABEL) == Some(&template.hash);
    state.service_by_name(&crate::model::qualify(&manifest.namespace, &manifest.name)).is_some_and(
        |service| {
            service.spec.mode.is_job()
                && service.spec.task.containers.iter().any(has_template)
                && !has_work(state, service)
        },
    )
}

fn difference(manifest: &Manifest) -> Option<Problem> {
    let message = manifest.describe_differences()?;
    let noun = if manifest.kind == "CronJob" { "cron" } else { "service" };
    let command =
        format!("rswarm {noun} inspect {}", crate::model::qualify(&manifest.namespace, &manifest.name));
    Some(Problem {
        severity: Severity::Warning,
        kind: Kind::Manifest,
        subject: subject(manifest),
        since: None,
        message,
        command,
    })
}

fn subject(manifest: &Manifest) -> Subject {
    match manifest.namespace.as_str() {
        "" if manifest.kind == "Namespace" => Subject::Other(ObjectType::Namespace, manifest.name.clone()),
        "" => Subject::Cluster,
        namespace => Subject::Other(ObjectType::Manifest, crate::model::qualify(namespace, &manifest.name)),
    }
}

fn pending_deletion(state: &State, manifest: &Manifest, now: Timestamp) -> Option<Problem> {
    let Manifest { namespace, kind, name, .. } = manifest;
    let since = manifest.deleted_at.filter(|at| kind != "Namespace" || now.since(*at) > DEFERRAL_MAX)?;
    let (scope, location) = match namespace.as_str() {
        "" => Default::default(),
        _ => (format!(" -n {namespace}"), format!(" in namespace {namespace}")),
    };
    let condition = if kind == "Namespace" {
        let objects = crate::reconcile::namespaces::remaining_objects(state, name).into_iter();
        format!(
            "it no longer has {}",
            crate::rules::volume_use::list(objects.map(|(kind, name)| format!("{kind} {name}")))
        )
    } else {
        "nothing uses it".into()
    };
    Some(Problem {
        severity: Severity::Warning,
        kind: Kind::Manifest,
        subject: subject(manifest),
        since: Some(since),
        message: format!(
            "{kind}/{name}{location} is deleted as soon as {condition}; apply it again to keep it"
        ),
        command: format!("kubectl describe{scope} {}/{name}", kind.to_lowercase()),
    })
}
