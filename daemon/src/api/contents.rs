//! Handles requests about secrets, configs and registry credentials.

use super::control::{Control, is_already_applied, rejected, request_id};
use rswarm_control::admission::{ContentSpec, Request as AdmissionRequest, RequestResult, find_content};
use rswarm_control::model::{Content, ContentKind, RedactedBytes};
use rswarm_control::rules::access::View;
use rswarm_control::state::State;
use rswarm_control::{ContentId, canary_only_warning};
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use tonic::{Request, Status};

impl Control {
    pub(super) async fn handle_add_payload(
        &self,
        request: Request<pb::AddPayloadRequest>,
    ) -> Result<pb::AddPayloadResponse, Status> {
        let request_id = request_id(&request)?;
        let bytes = RedactedBytes(request.into_inner().bytes.as_ref().into());
        let (response, _) = self.admit(request_id, AdmissionRequest::AddPayload(bytes)).await?;
        let RequestResult::Payload(id) = response else {
            return Err(Status::internal("no payload was added"));
        };
        Ok(pb::AddPayloadResponse { payload: id.to_string() })
    }

    pub(super) async fn handle_create_content(
        &self,
        request: Request<pb::CreateContentRequest>,
    ) -> Result<pb::CreateContentResponse, Status> {
        let request_id = request_id(&request)?;
        let spec = ContentSpec::try_from(request.into_inner())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (response, _) = self.admit(request_id, AdmissionRequest::CreateContent(spec)).await?;
        let RequestResult::Content(id) = response else {
            return Err(Status::internal("no object was created"));
        };
        Ok(pb::CreateContentResponse { id: id.to_string() })
    }

    pub(super) async fn handle_update_content(
        &self,
        request: Request<pb::UpdateContentRequest>,
    ) -> Result<pb::UpdateContentResponse, Status> {
        let request_id = request_id(&request)?;
        let mut request = request.into_inner();
        let before = self.read_linearizable().await?;
        let repeated = is_already_applied(&before, request_id);
        let has_bytes = !request.payload.is_empty();
        let content = find_content(&before, kind(request.kind())?, &request.content).map_err(rejected)?.id;
        request.content = content.to_string();
        let author = std::mem::take(&mut request.author);
        let operation = AdmissionRequest::By { author, request: Box::new(update(request)?) };
        let (_, after) = self.admit(request_id, operation).await?;
        let response = update_content_response(&before, &after, content);
        if !repeated {
            return Ok(response);
        }
        // This is a retry: the first attempt made the change, but the client still has to wait for the services.
        let services = if has_bytes { services_using_current_version(&after, content) } else { Vec::new() };
        Ok(pb::UpdateContentResponse { changed: true, services, ..response })
    }

    pub(super) async fn handle_remove_content(
        &self,
        request: Request<pb::RemoveContentRequest>,
    ) -> Result<pb::RemoveContentResponse, Status> {
        let request_id = request_id(&request)?;
        let request = request.into_inner();
        let kind = kind(request.kind())?;
        let state = self.read_linearizable().await?;
        if is_already_applied(&state, request_id) {
            return Ok(pb::RemoveContentResponse { id: request.content.clone(), name: request.content });
        }
        let content = find_content(&state, kind, &request.content).map_err(rejected)?;
        let id = content.id.to_string();
        let name = content.name.clone();
        self.admit(request_id, AdmissionRequest::RemoveContent { kind, content: id.clone() }).await?;
        Ok(pb::RemoveContentResponse { id, name })
    }
}

/// The request to update a secret, config or credential, without its author.
pub(super) fn update(request: pb::UpdateContentRequest) -> Result<AdmissionRequest, Status> {
    let kind = kind(request.kind())?;
    let payload = Some(request.payload).filter(|payload| !payload.is_empty());
    let payload = payload.map(|payload| payload.parse()).transpose();
    Ok(AdmissionRequest::UpdateContent {
        kind,
        content: request.content,
        version: Some(request.version).filter(|version| *version != 0),
        labels: request.replace_labels.then_some(request.labels),
        payload: payload.map_err(|error| Status::invalid_argument(format!("payload: {error}")))?,
    })
}

/// Builds the response to a secret, config or credential update, listing the services and cron jobs that got the new
/// version.
pub(super) fn update_content_response(
    before: &View,
    after: &View,
    content: ContentId,
) -> pb::UpdateContentResponse {
    let version = |state: &State| state.content(content).map(|content| content.meta.version);
    let revision = |state: &State, id| state.service(id).map(|service| service.revision);
    let users = after.services().filter(|service| service.spec.uses_content(content));
    let services =
        Vec::from_iter(users.filter(|service| revision(before, service.id) != revision(after, service.id)));
    let cron_jobs = after.cron_jobs().filter(|cron| {
        cron.job.uses_content(content) && before.cron_job(&cron.name).is_some_and(|old| old.job != cron.job)
    });
    pb::UpdateContentResponse {
        cron_jobs: cron_jobs.map(|cron| cron.name.clone()).collect(),
        id: content.to_string(),
        changed: version(before) != version(after),
        services: services.iter().map(|service| service.spec.name.clone()).collect(),
        warnings: services.iter().filter_map(|service| canary_only_warning(service)).collect(),
    }
}

/// The services that use the current version of a secret or config. Jobs are excluded, since updates skip them.
fn services_using_current_version(state: &View, id: ContentId) -> Vec<String> {
    let Some(content) = state.content(id) else { return Vec::new() };
    let (_, current) = content.current_version();
    let users =
        state.services().filter(|service| service.spec.uses_content(id) && !service.spec.mode.is_job());
    let users =
        users.filter(|service| service.spec.task.payload_ids().any(|payload| payload == current.payload));
    users.map(|service| service.spec.name.clone()).collect()
}

/// Lists the requested objects. The data of secrets and credentials is never returned.
pub(super) fn list(
    state: &View,
    request: &pb::ListContentsRequest,
) -> Result<pb::ListContentsResponse, Status> {
    let kind = kind(request.kind())?;
    let contents: Vec<Arc<Content>> = match request.contents.as_slice() {
        [] => state.contents().filter(|content| content.kind == kind).cloned().collect(),
        names => names
            .iter()
            .map(|name| find_content(state, kind, name))
            .collect::<Result<_, _>>()
            .map_err(rejected)?,
    };
    let bytes = |content: &Arc<Content>| {
        let payload = state.payload(content.current_version().1.payload);
        payload.map(|payload| payload.bytes.0.to_vec().into()).unwrap_or_default()
    };
    let readable = request.with_bytes && kind == ContentKind::Config;
    Ok(pb::ListContentsResponse {
        bytes: contents.iter().filter(|_| readable).map(bytes).collect(),
        contents: contents.iter().map(|content| (&**content).into()).collect(),
    })
}

pub(super) fn kind(wire: pb::ContentKind) -> Result<ContentKind, Status> {
    wire.try_into().map_err(|error| Status::invalid_argument(format!("kind: {error}")))
}
