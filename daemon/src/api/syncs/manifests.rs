//! Resolves and plans a commit's stacks of Kubernetes manifests, with the sync as the caller.

use super::sets::blocker;
use crate::api::control::Control;
use crate::api::requests::Purpose;
use crate::sync::ApplySetChecks as _;
use rswarm_base::{background, clock};
use rswarm_control::admission::{BatchStep, Rejection, Request, preview_batch};
use rswarm_control::leader::sync::{
    Blocker, Context, SourceObject, StackSource, plan_deployment, translated_set,
};
use rswarm_control::model::GitSync;
use rswarm_kubernetes::sync::{Planner, declare};
use rswarm_proto::v1 as pb;

/// A value above this size gets a log entry of its own, so that the stack's entry stays small.
const INLINE_VALUE_BYTES_MAX: usize = 4 << 10;

impl Control {
    pub(super) async fn resolve_synced_manifests(
        &self,
        sync: &GitSync,
        commit: &str,
        objects: Vec<SourceObject>,
        source: &mut StackSource,
    ) -> Result<Vec<String>, Blocker> {
        let state = self.unrestricted_state().map_err(blocker)?;
        let (manifests, warnings) = declare(&state, &source.name, objects)?;
        source.manifests = Some(manifests);

        let mut steps = self.deployment_steps(sync, commit, source).await?;
        source.set = translated_set(&state, &source.name, &mut steps)?;
        if let Some(set) = &mut source.set {
            self.resolve_synced_images(&state, set).await?;
        }
        for step in steps {
            if matches!(&step.request, Request::AddPayload(value) if value.0.len() > INLINE_VALUE_BYTES_MAX) {
                self.admit(None, step.request).await.map_err(blocker)?;
            }
        }
        Ok(warnings)
    }

    pub(super) async fn plan_synced_manifests(
        &self,
        sync: &GitSync,
        commit: &str,
        source: &StackSource,
    ) -> Result<pb::DryRunResult, Blocker> {
        let steps = self.deployment_steps(sync, commit, source).await?;
        let state = self.unrestricted_state().map_err(blocker)?;
        let now = clock::cluster_time_after(state.cluster_time());
        let after = preview_batch(&state, self.caller(), &steps, now)?;
        let warnings =
            source.manifests.iter().flat_map(|files| Planner::warnings(&after, &source.name, files));

        let prepared =
            self.prepare_resolved(Purpose::DryRun, Request::Batch(steps)).await.map_err(blocker)?;
        let mut outcome = self.simulate(&prepared).await.map_err(blocker)?;
        for (object, action) in Planner::changed_objects(&state, &after, &source.name) {
            outcome.add_object(object, action);
        }
        Ok(pb::DryRunResult { warnings: warnings.collect(), ..pb::DryRunResult::from(&outcome) })
    }

    async fn deployment_steps(
        &self,
        sync: &GitSync,
        commit: &str,
        source: &StackSource,
    ) -> Result<Vec<BatchStep>, Blocker> {
        let planner = self.planner().await.map_err(blocker)?;
        let state = self.unrestricted_state().map_err(blocker)?;
        let now = clock::cluster_time_after(state.cluster_time());
        let sync = sync.clone();
        let commit = commit.to_owned();
        let source = source.clone();

        let plan = move || -> Result<_, Rejection> {
            plan_deployment(&state, &sync, &source, &commit, Context { planner: &planner, now })
        };
        let planned = background::spawn_blocking(plan).await;
        Ok(planned
            .map_err(|error| Blocker::Unavailable(format!("cannot translate the objects: {error}")))??)
    }
}
