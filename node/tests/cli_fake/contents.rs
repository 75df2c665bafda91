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

pub fn create(request: Request<pb::CreateContentRequest>) -> RpcResult<pb::CreateContentResponse> {
    match request.into_inner().payload.as_str() {
        PAYLOAD => ok(pb::CreateContentResponse { id: CONTENT.into() }),
        _ => Err(Status::failed_precondition("there are no such bytes")),
    }
}

pub fn update() -> RpcResult<pb::UpdateContentResponse> {
    ok(pb::UpdateContentResponse {
        id: CONTENT.into(),
        changed: true,
        services: vec!["web".into()],
        cron_jobs: Vec::new(),
        warnings: Vec::new(),
    })
}

pub fn remove(request: Request<pb::RemoveContentRequest>) -> RpcResult<pb::RemoveContentResponse> {
    let name = request.into_inner().content;
    match name.as_str() {
        "used" => {
            Err(Status::failed_precondition("secret used is in use by service web; remove it there first"))
        }
        _ => ok(pb::RemoveContentResponse { id: CONTENT.into(), name }),
    }
}

/// One object in its second version.
pub fn list(request: Request<pb::ListContentsRequest>) -> RpcResult<pb::ListContentsResponse> {
    let request = request.into_inner();
    let name = if request.kind() == pb::ContentKind::Credential { "lan:5000" } else { "app_conf" };
    let version = pb::ContentVersion {
        payload: PAYLOAD.into(),
        size: 10,
        created_at_ms: 1,
        rejected: false,
        rotated: false,
    };
    let content = pb::Content {
        id: CONTENT.into(),
        meta: Some(pb::Meta::default()),
        kind: request.kind,
        name: name.into(),
        versions: [(2, version)].into(),
        ..Default::default()
    };
    let readable = request.with_bytes && request.kind() == pb::ContentKind::Config;
    let bytes = if readable { vec!["listen 80\n".into()] } else { Vec::new() };
    ok(pb::ListContentsResponse { contents: vec![content], bytes })
}
