//! The gRPC service `Kubernetes`.

mod driver;
mod follow_up;
mod wire;
mod write;

pub(in crate::api) use driver::ManifestController;
pub(crate) use write::NamespaceLocks;

use super::{Control, request_id};
use rswarm_base::rpc::Reply;
use rswarm_control::model::qualify;
use rswarm_proto::v1::get_view_request::Position;
use rswarm_proto::{shared_view, v1 as pb};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// How long a `GetView` long poll waits for a newer state.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);

#[tonic::async_trait]
impl pb::kubernetes_server::Kubernetes for Control {
    async fn get_view(&self, request: Request<pb::GetViewRequest>) -> Reply<pb::GetViewResponse> {
        let cluster = self.cluster()?;
        cluster.keep_history();
        let pb::GetViewRequest { after_index, secrets, .. } = request.get_ref();
        let position = request.get_ref().position();
        let view = if *after_index == 0 {
            self.read_linearizable().await?
        } else {
            let awaited = after_index.saturating_add((position != Position::Same).into());
            let _ = tokio::time::timeout(POLL_TIMEOUT, cluster.wait_for_index(awaited)).await;
            let view = match position {
                Position::Latest => Some(cluster.state()),
                Position::Same => cluster.state_at(*after_index),
                Position::Next => {
                    cluster.state_after(*after_index).or_else(|| cluster.state_at(*after_index))
                }
            };
            view.ok_or_else(|| Status::out_of_range("that state is no longer kept"))?
        };
        if let Some(key) = secrets {
            let selects = |filter: &str, name: &str| filter.is_empty() || filter == name;
            let read = view.manifests().filter(|it| it.is_readable && it.version > *after_index);
            let read =
                read.filter(|it| selects(&key.namespace, &it.namespace) && selects(&key.name, &it.name));
            for namespace in BTreeSet::from_iter(read.map(|it| &it.namespace)) {
                let name = if key.name.is_empty() { "*" } else { &key.name };
                self.audit_call("secret.read", &qualify(namespace, name), String::new());
            }
        }
        if !shared_view::share(&request, self.caller(), &view) {
            return Err(Status::failed_precondition(
                "only a manager's own process can read its view of the cluster state",
            ));
        }
        Ok(Response::new(pb::GetViewResponse {}))
    }

    async fn write_objects(
        &self,
        request: Request<pb::WriteObjectsRequest>,
    ) -> Reply<pb::WriteObjectsResponse> {
        let id = request_id(&request)?;
        let origin_node = self.origin_node(&request);
        let request = request.into_inner();
        let write = wire::parse(&request, self.caller())?;
        let mode = if request.dry_run { write::Mode::DryRun(&request) } else { write::Mode::Commit(id) };
        let response = self.write_manifests(write, &origin_node, mode).await?;
        let keys = request.deletions.iter().filter_map(|it| it.key.as_ref());
        if !request.dry_run && !request.delete_volumes && !response.diagnostics.iter().any(|it| it.is_error) {
            for key in keys.filter(|it| it.kind == "Namespace") {
                self.remove_emptied_namespace(&key.name).await?;
            }
        }
        Ok(Response::new(response))
    }
}
