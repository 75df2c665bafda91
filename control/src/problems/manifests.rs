//! Kubernetes objects whose latest version is not in effect.

use super::{Kind, Problem, Severity, Subject};
use crate::state::State;
use crate::time::Timestamp;
use std::time::Duration;

/// Deferred values are normally deployed within a few seconds.
const DEFERRAL_MAX: Duration = Duration::from_secs(30);

pub(super) fn manifest_problems(state: &State, now: Timestamp) -> impl Iterator<Item = Problem> {
    state.manifests().filter_map(move |it| {
        let since = it.deferred_at.filter(|at| now.since(*at) > DEFERRAL_MAX);
        let blocked = Some(it.blocked.as_str()).filter(|it| !it.is_empty());
        let why = blocked
            .or(since.map(|_| "its rollout was interrupted; repeat the change with `kubectl replace`"))?;
        Some(Problem {
            severity: Severity::Degraded,
            kind: Kind::Manifest,
            subject: Subject::Cluster,
            since,
            message: format!("{}/{} in namespace {} is not in effect: {why}", it.kind, it.name, it.namespace),
            command: format!("kubectl describe -n {} {}/{}", it.namespace, it.kind.to_lowercase(), it.name),
        })
    })
}
