//! The calls to the daemon that read and write objects.

use crate::call::Call;
use crate::error::{ApiError, Result};
use rswarm_client::Client;
use rswarm_control::rules::access::View;
use rswarm_kubernetes::object::{Object, ObjectKey};
use rswarm_proto::shared_view::ViewSlot;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::get_view_request::Position;
use rswarm_proto::v1::write_objects_request::Deletion;
use rswarm_proto::v1::write_objects_response::Outcome;

/// The object to delete, and the version that its manifest must have, if any.
pub(crate) type Removal = (ObjectKey, Option<u64>);

impl Call {
    /// Fetches the latest snapshot of the cluster state, limited to what the caller may see.
    pub async fn view(&self) -> Result<View> {
        // Request Secrets for writes as well as reads, because the response to a write also contains the object.
        let reads_secrets = self.target.plural == "secrets" && self.method != http::Method::DELETE;
        let secrets = reads_secrets.then(|| pb::KubernetesKey {
            namespace: self.target.namespace_or_empty().into(),
            kind: "Secret".into(),
            name: self.target.name.clone(),
        });
        get_view(&self.client, pb::GetViewRequest { secrets, ..Default::default() }).await
    }
}

/// The view as of a Raft log index.
pub(crate) async fn view_at(client: &Client, index: u64) -> Result<View> {
    get_view(
        client,
        pb::GetViewRequest { after_index: index, secrets: None, position: Position::Same.into() },
    )
    .await
}

/// Waits for the view that follows a Raft log index. If nothing changes for a while, returns the one as of that index.
pub(crate) async fn view_after(client: &Client, index: u64) -> Result<View> {
    get_view(
        client,
        pb::GetViewRequest { after_index: index, secrets: None, position: Position::Next.into() },
    )
    .await
}

/// Stores an object if its current manifest has `version`, or if `version` is `None` and no manifest exists. Returns
/// the object with defaults applied.
pub(crate) async fn put(call: &mut Call, object: &Object, version: Option<u64>) -> Result<Object> {
    let objects = vec![pb::KubernetesObject { json: object.0.to_string(), version: version.or(Some(0)) }];
    let field_manager = Some(call.field_manager()?);
    let outcomes =
        submit(call, pb::WriteObjectsRequest { objects, field_manager, ..Default::default() }).await?;
    let mut stored = outcomes.iter().filter_map(|outcome| outcome.json.parse().ok().map(Object));
    stored
        .find(|it| it.key() == object.key())
        .ok_or_else(|| ApiError::internal("the leader did not return the object"))
}

pub(crate) async fn delete(call: &mut Call, objects: Vec<Removal>) -> Result<()> {
    let deletions = objects.into_iter().map(|(ObjectKey { namespace, kind, name }, version)| Deletion {
        key: Some(pb::KubernetesKey { namespace, kind, name }),
        version,
    });
    let request = pb::WriteObjectsRequest {
        deletions: deletions.collect(),
        delete_volumes: true,
        ..Default::default()
    };
    match &submit(call, request).await?[..] {
        [only] if only.was_absent() && !call.target.name.is_empty() => {
            Err(ApiError::not_found(&call.target.plural, &call.target.name))
        }
        _ => Ok(()),
    }
}

async fn get_view(client: &Client, request: pb::GetViewRequest) -> Result<View> {
    let (request, slot) = ViewSlot::request(request);
    match client.kubernetes.clone().get_view(request).await {
        Err(status) if status.code() == tonic::Code::OutOfRange => return Err(ApiError::expired()),
        result => result?,
    };
    slot.take()
        .ok_or_else(|| tonic::Status::unavailable("this manager has no current state; try again").into())
}

async fn submit(call: &mut Call, mut request: pb::WriteObjectsRequest) -> Result<Vec<Outcome>> {
    request.dry_run = call.is_dry_run();
    request.author = call.caller.identity.name.clone();
    request.field_validation = call.param("fieldValidation").unwrap_or("Warn").into();
    let written = call.client.kubernetes.write_objects(request).await;
    let response = written.map_err(|status| ApiError { is_audited: false, ..status.into() })?.into_inner();
    if !response.conflicts.is_empty() {
        return Err(ApiError::apply_conflict(&response.conflicts));
    }
    let mut errors = Vec::new();
    for diagnostic in response.diagnostics {
        let object = diagnostic.key.map(|key| format!("{}/{}", key.kind, key.name)).unwrap_or_default();
        let parts = [object, diagnostic.path, diagnostic.message].into_iter().filter(|it| !it.is_empty());
        let list = if diagnostic.is_error { &mut errors } else { &mut call.warnings };
        list.push(Vec::from_iter(parts).join(": "));
    }
    call.warnings.extend(response.warnings);
    if errors.is_empty() { Ok(response.outcomes) } else { Err(ApiError::invalid(errors.join("\n"))) }
}
