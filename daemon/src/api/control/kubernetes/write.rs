//! Executes a write of Kubernetes objects: plans it, stores its Secret and ConfigMap data, resolves its images and
//! commits it.

use super::super::{Control, is_already_applied, rejected};
use super::wire;
use crate::api::requests::{Committed, Purpose};
use crate::api::{set::apply_set_response, set_images::keep_existing_digests};
use futures_util::future::BoxFuture;
use rswarm_control::admission::{self, BatchStep, Rejection, Request, preview_batch};
use rswarm_control::model::{CLUSTER_NETWORK, FileObjectKind, namespace_of};
use rswarm_control::report::dry_run::DryRunOutcome;
use rswarm_control::rules::access::{self, Caller};
use rswarm_control::state::{RequestId, State};
use rswarm_control::time::Timestamp;
use rswarm_kubernetes::write::{Plan, Write, plan};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::declared_set::ResolveImage;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard};
use tonic::Status;

/// Striped locks that serialize writes to each namespace, because translating Kubernetes objects reads all objects of
/// their namespace.
static NAMESPACE_LOCKS: [Mutex<()>; 256] = [const { Mutex::const_new(()) }; 256];
/// The maximum number of planning attempts. Several may be needed, because an uploaded payload can expire before the
/// next one.
const ATTEMPTS_MAX: usize = 4;

/// Keeps other writes out of some namespaces until it is dropped.
pub(crate) type NamespaceLocks = Vec<MutexGuard<'static, ()>>;

#[derive(Clone, Copy)]
pub(super) enum Mode<'a> {
    Commit(Option<RequestId>),
    DryRun(&'a pb::WriteObjectsRequest),
    /// Commit only if a dry run still has this outcome.
    Planned(Option<RequestId>, &'a DryRunOutcome),
}

impl Control {
    pub(super) fn write_manifests<'a>(
        &'a self,
        mut write: Write,
        origin_node: &'a str,
        mode: Mode<'a>,
    ) -> BoxFuture<'a, Result<pb::WriteObjectsResponse, Status>> {
        Box::pin(async move {
            let _locks = self.lock_namespaces(&mut write).await?;
            self.without_scope().write_locked(write, origin_node, mode).await
        })
    }

    /// Authorizes a write, and waits until no other one changes its namespaces.
    pub(in crate::api) async fn lock_namespaces(&self, write: &mut Write) -> Result<NamespaceLocks, Status> {
        write.authorize(self.caller()).map_err(rejected)?;
        let state = self.cluster()?.unrestricted().read_linearizable().await?;
        admission::require_feature_level(&state, rswarm_control::level::NAMESPACES, "Kubernetes objects")
            .map_err(rejected)?;

        let mut namespaces = write.namespaces(&state, self.caller());
        // Also lock the namespace of the shared cluster network, which the first workload in any namespace creates.
        if self.caller().is_cluster_admin() && state.network_by_name(CLUSTER_NETWORK).is_none() {
            namespaces.insert(namespace_of(CLUSTER_NETWORK).into());
        }
        let stripe = |name| {
            BuildHasherDefault::<DefaultHasher>::default().hash_one(name) as usize % NAMESPACE_LOCKS.len()
        };
        let stripes: BTreeSet<usize> = namespaces.into_iter().map(stripe).collect();
        let mut locks = Vec::new();
        for stripe in stripes {
            locks.push(NAMESPACE_LOCKS[stripe].lock().await);
        }
        Ok(locks)
    }

    /// Drops the caller's namespace scope, because each object specifies its own namespace.
    pub(in crate::api) fn without_scope(&self) -> Self {
        self.for_caller(Arc::new(Caller::new(self.caller.identity.clone(), self.caller.grants().to_vec())))
    }

    async fn write_locked(
        &self,
        mut write: Write,
        origin_node: &str,
        mode: Mode<'_>,
    ) -> Result<pb::WriteObjectsResponse, Status> {
        let id = if let Mode::Commit(id) | Mode::Planned(id, _) = mode { id } else { None };
        if is_already_applied(&*self.unrestricted_state()?, id) {
            write.objects.iter_mut().for_each(|it| it.1 = None);
            write.deletions.iter_mut().for_each(|it| it.1 = None);
        }
        let mut plan = self.plan_write(&write).await?;
        if plan.diagnostics.has_errors() {
            return Ok(wire::response(&write, &plan, None));
        }
        if !plan.deferred.is_empty() {
            // Validate and authorize the deferred steps now, while the client can still receive the error.
            let full_plan = self.plan_write(&Write { may_defer: false, ..write.clone() }).await?;
            self.preview(full_plan.steps).await?;
        }
        let before = self.cluster()?.state();
        let mut warnings = self.pin_images(origin_node, &mut plan).await?;
        let purpose = if matches!(mode, Mode::DryRun(_)) { Purpose::DryRun } else { Purpose::Commit(id) };
        let prepared = self.prepare_resolved(purpose, Request::Batch(plan.steps.clone())).await?;
        match mode {
            Mode::Commit(_) => {}
            Mode::DryRun(request) => {
                let outcome = self.simulate(&prepared).await?;
                let preview = Arc::new(self.preview(plan.steps.clone()).await?);
                let after = access::view(&preview, self.caller());
                let request =
                    pb::WriteObjectsRequest { namespace: write.namespace.clone(), ..request.clone() };
                let dry_run = Some(wire::dry_run_response(&before, request, &plan, &outcome));
                return Ok(pb::WriteObjectsResponse {
                    dry_run,
                    warnings,
                    ..wire::response(&write, &plan, Some((&before, &after)))
                });
            }
            Mode::Planned(_, planned) => self.check_plan(&prepared, planned).await?,
        }
        let Committed { state: after, entry: commit, .. } = self.commit(&prepared).await?;
        let full_state = self.unrestricted_state()?;
        let sets = plan.steps.iter_mut().filter_map(BatchStep::declared_set);
        let mut sets =
            Vec::from_iter(sets.map(|set| apply_set_response(&before, &after, &full_state, commit, set)));
        for set in &mut sets {
            warnings.append(&mut set.warnings);
            set.objects.retain(|object| object.kind != "service" || !plan.rerouted.contains(&object.name));
        }
        Ok(pb::WriteObjectsResponse {
            sets,
            warnings,
            ..wire::response(&write, &plan, Some((&before, &after)))
        })
    }

    /// Plans a write, uploading missing payloads and replanning until the plan has errors or needs no more uploads.
    pub(super) async fn plan_write(&self, write: &Write) -> Result<Plan, Status> {
        let wall = self.manager()?.wall_time().await?;
        for _ in 0..ATTEMPTS_MAX {
            let write = write.clone();
            let mut plan = self
                .with_state_blocking(move |state, caller, now| plan(state, caller, &write, now, wall))
                .await?;
            if plan.diagnostics.has_errors() || plan.uploads.is_empty() {
                return Ok(plan);
            }
            while let Some(batch) = plan.take_upload_batch() {
                self.admit(None, batch).await?;
            }
        }
        Err(Status::aborted("the uploaded values have expired; try again"))
    }

    /// Resolves new and refreshed images, and returns the warnings.
    pub(super) async fn pin_images(&self, origin_node: &str, plan: &mut Plan) -> Result<Vec<String>, Status> {
        // A rolled-back workload keeps the digests of its release.
        let state = plan.preview.clone().map_or_else(|| self.unrestricted_state(), Ok)?;
        let mut warnings = Vec::new();
        for step in &mut plan.steps {
            let control = Self { caller: Arc::new(step.caller(self.caller())), ..self.clone() };
            let Some(set) = step.declared_set() else { continue };
            let refreshed: Vec<_> =
                set.services.extract_if(.., |it| plan.refreshed.contains(&it.spec.name)).collect();
            keep_existing_digests(&state, set, ResolveImage::Changed);
            set.services.extend(refreshed);
            match control.pin_set_digests(origin_node, &state, set).await {
                Ok(resolved) => warnings.extend(resolved.warnings),
                // Only warn: the digest lookup cannot use a pull secret that this same write creates, but the nodes
                // will be able to.
                Err(error) if set.file_objects.iter().any(|it| it.kind == FileObjectKind::Credential) => {
                    warnings
                        .push(format!("nodes will use the new pull secret; without it: {}", error.message()));
                }
                Err(error) => return Err(error),
            }
            // `prepare` checks the other steps, whose caller and state it knows.
            if step.authority != admission::Authority::Caller || plan.preview.is_some() {
                control.check_images_and_uploads(&state, &mut step.request, Purpose::Commit(None)).await?;
            }
        }
        Ok(warnings)
    }

    async fn preview(&self, steps: Vec<BatchStep>) -> Result<State, Status> {
        self.with_state_blocking(move |state, caller, now| preview_batch(state, caller, &steps, now)).await
    }

    /// Runs `work` against the latest state on a blocking thread.
    async fn with_state_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&State, &Caller, Timestamp) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, Status> {
        let state = self.unrestricted_state()?;
        let caller = self.caller.clone();
        let now = rswarm_base::clock::cluster_time_after(state.cluster_time());
        let result = rswarm_base::background::spawn_blocking(move || work(&state, &caller, now)).await;
        result
            .map_err(|error| Status::internal(format!("cannot translate the objects: {error}")))?
            .map_err(rejected)
    }
}
