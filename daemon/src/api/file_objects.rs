//! Handles requests about secrets, configs and registry credentials.

use super::control::{Control, is_already_applied, rejected, request_id};
use rswarm_control::admission::{
    FileObjectSpec, Request as AdmissionRequest, RequestResult, find_file_object,
};
use rswarm_control::model::{FileObject, FileObjectKind, RedactedBytes};
use rswarm_control::rules::access::View;
use rswarm_control::state::State;
use rswarm_control::{FileObjectId, canary_only_warning};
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

    pub(super) async fn handle_create_file_object(
        &self,
        request: Request<pb::CreateFileObjectRequest>,
    ) -> Result<pb::CreateFileObjectResponse, Status> {
        let request_id = request_id(&request)?;
        let spec = FileObjectSpec::try_from(request.into_inner())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (response, _) = self.admit(request_id, AdmissionRequest::CreateFileObject(spec)).await?;
        let RequestResult::FileObject(id) = response else {
            return Err(Status::internal("no object was created"));
        };
        Ok(pb::CreateFileObjectResponse { id: id.to_string() })
    }

    pub(super) async fn handle_update_file_object(
        &self,
        request: Request<pb::UpdateFileObjectRequest>,
    ) -> Result<pb::UpdateFileObjectResponse, Status> {
        let request_id = request_id(&request)?;
        let mut request = request.into_inner();
        let before = self.read_linearizable().await?;
        let repeated = is_already_applied(&before, request_id);
        let has_bytes = !request.payload.is_empty();
        let file_object =
            find_file_object(&before, kind(request.kind())?, &request.file_object).map_err(rejected)?.id;
        request.file_object = file_object.to_string();
        let author = std::mem::take(&mut request.author);
        let operation = AdmissionRequest::By { author, request: Box::new(update(request)?) };
        let (_, after) = self.admit(request_id, operation).await?;
        let response = update_file_object_response(&before, &after, file_object);
        if !repeated {
            return Ok(response);
        }
        // This is a retry: the first attempt made the change, but the client still has to wait for the services.
        let services =
            if has_bytes { services_using_current_version(&after, file_object) } else { Vec::new() };
        Ok(pb::UpdateFileObjectResponse { changed: true, services, ..response })
    }

    pub(super) async fn handle_remove_file_object(
        &self,
        request: Request<pb::RemoveFileObjectRequest>,
    ) -> Result<pb::RemoveFileObjectResponse, Status> {
        let request_id = request_id(&request)?;
        let request = request.into_inner();
        let kind = kind(request.kind())?;
        let state = self.read_linearizable().await?;
        if is_already_applied(&state, request_id) {
            return Ok(pb::RemoveFileObjectResponse {
                id: request.file_object.clone(),
                name: request.file_object,
            });
        }
        let file_object = find_file_object(&state, kind, &request.file_object).map_err(rejected)?;
        let id = file_object.id.to_string();
        let name = file_object.name.clone();
        self.admit(request_id, AdmissionRequest::RemoveFileObject { kind, file_object: id.clone() }).await?;
        Ok(pb::RemoveFileObjectResponse { id, name })
    }
}

/// The request to update a secret, config or credential, without its author.
pub(super) fn update(request: pb::UpdateFileObjectRequest) -> Result<AdmissionRequest, Status> {
    let kind = kind(request.kind())?;
    let payload = Some(request.payload).filter(|payload| !payload.is_empty());
    let payload = payload.map(|payload| payload.parse()).transpose();
    Ok(AdmissionRequest::UpdateFileObject {
        kind,
        file_object: request.file_object,
        version: Some(request.version).filter(|version| *version != 0),
        labels: request.replace_labels.then_some(request.labels),
        payload: payload.map_err(|error| Status::invalid_argument(format!("payload: {error}")))?,
    })
}

/// Builds the response to a secret, config or credential update, listing the services and cron jobs that got the new
/// version.
pub(super) fn update_file_object_response(
    before: &View,
    after: &View,
    file_object: FileObjectId,
) -> pb::UpdateFileObjectResponse {
    let version = |state: &State| state.file_object(file_object).map(|file_object| file_object.meta.version);
    let revision = |state: &State, id| state.service(id).map(|service| service.revision);
    let users = after.services().filter(|service| service.spec.uses_file_object(file_object));
    let services =
        Vec::from_iter(users.filter(|service| revision(before, service.id) != revision(after, service.id)));
    let cron_jobs = after.cron_jobs().filter(|cron| {
        cron.job.uses_file_object(file_object)
            && before.cron_job(&cron.name).is_some_and(|old| old.job != cron.job)
    });
    pb::UpdateFileObjectResponse {
        cron_jobs: cron_jobs.map(|cron| cron.name.clone()).collect(),
        id: file_object.to_string(),
        changed: version(before) != version(after),
        services: services.iter().map(|service| service.spec.name.clone()).collect(),
        warnings: services.iter().filter_map(|service| canary_only_warning(service)).collect(),
    }
}

/// The services that use the current version of a secret or config. Jobs are excluded, since updates skip them.
fn services_using_current_version(state: &View, id: FileObjectId) -> Vec<String> {
    let Some(file_object) = state.file_object(id) else { return Vec::new() };
    let (_, current) = file_object.current_version();
    let users =
        state.services().filter(|service| service.spec.uses_file_object(id) && !service.spec.mode.is_job());
    let users =
        users.filter(|service| service.spec.task.payload_ids().any(|payload| payload == current.payload));
    users.map(|service| service.spec.name.clone()).collect()
}

/// Lists the requested objects. The data of secrets and credentials is never returned.
pub(super) fn list(
    state: &View,
    request: &pb::ListFileObjectsRequest,
) -> Result<pb::ListFileObjectsResponse, Status> {
    let kind = kind(request.kind())?;
    let file_objects: Vec<Arc<FileObject>> = match request.file_objects.as_slice() {
        [] => state.file_objects().filter(|file_object| file_object.kind == kind).cloned().collect(),
        names => names
            .iter()
            .map(|name| find_file_object(state, kind, name))
            .collect::<Result<_, _>>()
            .map_err(rejected)?,
    };
    let bytes = |file_object: &Arc<FileObject>| {
        let payload = state.payload(file_object.current_version().1.payload);
        payload.map(|payload| payload.bytes.0.to_vec().into()).unwrap_or_default()
    };
    let readable = request.with_bytes && kind == FileObjectKind::Config;
    Ok(pb::ListFileObjectsResponse {
        bytes: file_objects.iter().filter(|_| readable).map(bytes).collect(),
        file_objects: file_objects.iter().map(|file_object| (&**file_object).into()).collect(),
    })
}

pub(super) fn kind(wire: pb::FileObjectKind) -> Result<FileObjectKind, Status> {
    wire.try_into().map_err(|error| Status::invalid_argument(format!("kind: {error}")))
}
