//! Kubernetes object writes that other API calls trigger: applying a saved plan, changing a stack, and deleting a
//! namespace.

use super::super::Control;
use super::{NamespaceLocks, wire, write::Mode};
use futures_util::future::BoxFuture;
use prost::Message as _;
use rswarm_control::RequestId;
use rswarm_control::admission::Request;
use rswarm_control::model::namespace_of;
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::report::dry_run::DryRunOutcome;
use rswarm_control::state::State;
use rswarm_kubernetes::write::Write;
use rswarm_proto::v1 as pb;
use std::time::Duration;
use tonic::{Code, Status};

/// How long the deletion of a namespace waits for its tasks, whose default grace period is 30 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

impl Control {
    /// Extends a native request to a batch that also updates the manifests of its namespace, and what they declare.
    /// Returns `None` unless the request concerns Kubernetes objects.
    pub(in crate::api) fn plan_manifest_changes<'a>(
        &'a self,
        state: &'a State,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<Option<(Request, NamespaceLocks)>, Status>> {
        Box::pin(async move {
            let Some(mut write) = Write::for_request(state, request) else { return Ok(None) };
            let locks = self.lock_namespaces(&mut write).await?;
            let control = self.without_scope();
            let mut plan = control.plan_write(&write).await?;
            check_diagnostics(&wire::response(&write, &plan, None))?;
            // The first step is the request, whose images are already resolved.
            let mut steps: Vec<_> = plan.steps.drain(..1).collect();
            control.pin_images(&(self.local_node_id)(), &mut plan).await?;
            steps.append(&mut plan.steps);
            Ok(Some((Request::Batch(steps), locks)))
        })
    }

    pub(in crate::api) async fn apply_planned_objects(
        &self,
        request_id: Option<RequestId>,
        request: &[u8],
        planned: &DryRunOutcome,
    ) -> Result<pb::ApplyPlanResponse, Status> {
        let request = pb::WriteObjectsRequest::decode(request)
            .map_err(|_| Status::invalid_argument("not a valid plan file"))?;
        // Accept saved references to Secret payloads only for a stack. Its Secrets can never be read back, so a
        // reference cannot reveal the data.
        let write = Write { is_saved: !request.stack.is_empty(), ..wire::parse(&request, self.caller())? };
        let mut other_sets = self.write_locally(write, Mode::Planned(request_id, planned)).await?.sets;
        Ok(pb::ApplyPlanResponse {
            name: request.stack,
            set: other_sets.pop(),
            other_sets,
            ..Default::default()
        })
    }

    /// Removes a namespace once its deleted workloads have stopped.
    pub(super) async fn remove_emptied_namespace(&self, name: &str) -> Result<(), Status> {
        let cluster = self.cluster()?.unrestricted();
        let is_stopping = |state: &State| {
            state
                .tasks()
                .any(|it| namespace_of(&it.service_name) == name && state.service(it.service).is_none())
        };
        let mut watch = cluster.view().watch();
        let stopped = async { while is_stopping(&cluster.state()) && watch.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(STOP_TIMEOUT, stopped).await;
        match self
            .admit(None, Request::ChangeNamespace { name: name.into(), action: NamespaceAction::Remove })
            .await
        {
            Err(error) if error.code() == Code::FailedPrecondition => Err(Status::failed_precondition(
                format!("the Kubernetes objects are deleted, but {}", error.message()),
            )),
            Err(error) if error.code() != Code::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) async fn write_locally(
        &self,
        write: Write,
        mode: Mode<'_>,
    ) -> Result<pb::WriteObjectsResponse, Status> {
        let response = self.write_manifests(write, &(self.local_node_id)(), mode).await?;
        check_diagnostics(&response)?;
        Ok(response)
    }
}

fn check_diagnostics(response: &pb::WriteObjectsResponse) -> Result<(), Status> {
    let Some(error) = response.diagnostics.iter().find(|diagnostic| diagnostic.is_error) else {
        return Ok(());
    };
    let pb::KubernetesKey { kind, name, .. } = error.key.clone().unwrap_or_default();
    Err(Status::failed_precondition(format!("{kind}/{name}: {}: {}", error.path, error.message)))
}
