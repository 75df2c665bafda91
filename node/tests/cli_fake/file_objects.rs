//! Canned responses for secrets, configs and registry credentials.

use super::{FakeDaemon, RpcResult, ok};
use rswarm_proto::v1 as pb;
use tonic::{Request, Status};

const CONTENT: &str = "000000000000s";
const PAYLOAD: &str = "000000000000p";

impl FakeDaemon {
    pub fn store_payload(
        &self,
        request: Request<pb::AddPayloadRequest>,
    ) -> RpcResult<pb::AddPayloadResponse> {
        *self.0.bytes.lock().expect("the lock is not poisoned") = request.into_inner().bytes.to_vec();
        ok(pb::AddPayloadResponse { payload: PAYLOAD.into() })
    }
}

pub fn create(request: Request<pb::CreateFileObjectRequest>) -> RpcResult<pb::CreateFileObjectResponse> {
    match request.into_inner().payload.as_str() {
        PAYLOAD => ok(pb::CreateFileObjectResponse { id: CONTENT.into() }),
        _ => Err(Status::failed_precondition("there are no such bytes")),
    }
}

pub fn update() -> RpcResult<pb::UpdateFileObjectResponse> {
    ok(pb::UpdateFileObjectResponse {
        id: CONTENT.into(),
        changed: true,
        services: vec!["web".into()],
        cron_jobs: Vec::new(),
        warnings: Vec::new(),
    })
}

pub fn remove(request: Request<pb::RemoveFileObjectRequest>) -> RpcResult<pb::RemoveFileObjectResponse> {
    let name = request.into_inner().file_object;
    match name.as_str() {
        "used" => {
            Err(Status::failed_precondition("secret used is in use by service web; remove it there first"))
        }
        _ => ok(pb::RemoveFileObjectResponse { id: CONTENT.into(), name }),
    }
}

/// One object in its second version.
pub fn list(request: Request<pb::ListFileObjectsRequest>) -> RpcResult<pb::ListFileObjectsResponse> {
    let request = request.into_inner();
    let name = if request.kind() == pb::FileObjectKind::Credential { "lan:5000" } else { "app_conf" };
    let version = pb::FileObjectVersion {
        payload: PAYLOAD.into(),
        size: 10,
        created_at_ms: 1,
        rejected: false,
        rotated: false,
    };
    let file_object = pb::FileObject {
        id: CONTENT.into(),
        meta: Some(pb::Meta::default()),
        kind: request.kind,
        name: name.into(),
        versions: [(2, version)].into(),
        ..Default::default()
    };
    let readable = request.with_bytes && request.kind() == pb::FileObjectKind::Config;
    let bytes = if readable { vec!["listen 80\n".into()] } else { Vec::new() };
    ok(pb::ListFileObjectsResponse { file_objects: vec![file_object], bytes })
}
