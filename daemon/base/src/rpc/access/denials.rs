//! Explains denied calls to their clients, and records them in the audit log.

use super::target::Target;
use crate::audit_queue;
use http::HeaderMap;
use http_body_util::BodyExt as _;
use rswarm_control::admission::Rejection;
use rswarm_control::model::{AccessRole, AuditRecord, Identity, IdentityKind};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::rules::audit;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;
use tonic::{Code, Status};

/// How long to wait for a denied request's body, which names the object for the audit record.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The RPCs whose required role depends on the change: operator to scale or restart a service, and editor for anything
/// else.
const SERVICE_UPDATE_METHODS: [&str; 3] =
    ["/rswarm.v1.Control/UpdateService", "/rswarm.v1.Insight/Rehearse", "/rswarm.v1.Insight/ApplyPlan"];

const WRITE_OBJECTS: &str = "/rswarm.v1.Kubernetes/WriteObjects";

/// Writes an audit record if a call is denied, whether by the access layer or by the call's handler.
#[derive(Clone)]
pub(super) struct DenialRecorder {
    caller: Arc<Caller>,
    action: &'static str,
    target: Arc<Target>,
}

impl DenialRecorder {
    pub(super) fn new(caller: Arc<Caller>, action: Action, path: &str) -> Self {
        let action = match path {
            WRITE_OBJECTS => Action::WriteStack.word(),
            _ if SERVICE_UPDATE_METHODS.contains(&path) => "service.update",
            _ => action.word(),
        };
        Self { caller, action, target: Arc::new(Target::new(path)) }
    }

    /// Wraps the request body to capture its first bytes, from which the audit record's target object is decoded.
    pub(super) fn observe_request(&self, body: Body) -> Body {
        let target = self.target.clone();
        Body::new(body.map_frame(move |frame| {
            frame.data_ref().into_iter().for_each(|data| target.append(data));
            frame
        }))
    }

    /// Records a denial that occurred before the handler ran, reading just enough of the request body to identify its
    /// target.
    pub(super) async fn record_unread(self, body: Body, message: String) {
        // Use a separate task, so that a client cannot avoid the audit record by disconnecting.
        let _ = crate::background::spawn(async move {
            let mut body = self.observe_request(body);
            let read =
                async { while self.target.needs_more() && matches!(body.frame().await, Some(Ok(_))) {} };
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, read).await;
            self.record(&message);
        })
        .await;
    }

    fn record(&self, message: &str) {
        // Do not audit this denial: `docker system df` routinely requests the build cache, and succeeds without it.
        if self.target.path == "/rswarm.v1.Builds/ListCache" {
            return;
        }
        // The Kubernetes API records this one, with the object's name.
        if self.target.path == WRITE_OBJECTS && self.caller.identity.front_end == "kubernetes" {
            return;
        }
        let action = self.target.stream_action().map_or(self.action, |action| action.word());
        let (namespace, object) = self.target.locate(&self.caller);
        push(audit::record(&self.caller.identity, action, &namespace, &object), message);
    }

    /// Looks for a denial in a response's headers, and later in its trailers.
    pub(super) fn observe(self, response: http::Response<Body>) -> http::Response<Body> {
        if response.headers().contains_key("grpc-status") {
            self.inspect(response.headers());
            return response;
        }
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                frame.trailers_ref().into_iter().for_each(|trailers| self.inspect(trailers));
                frame
            }))
        })
    }

    fn inspect(&self, headers: &HeaderMap) {
        let code = headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()));
        if code == Some(Code::PermissionDenied)
            && let Some(status) = Status::from_header_map(headers)
        {
            self.record(status.message());
        }
    }
}

/// Records the use of a credential that is no longer valid.
pub(super) fn record_revoked(identity: &Identity, reason: &str) {
    push(audit::record(identity, "auth.verify", "", ""), reason);
}

fn push(record: AuditRecord, message: &str) {
    let detail = message.lines().next().unwrap_or_default().to_owned();
    audit_queue::push(AuditRecord { denied: true, detail, ..record });
}

/// Builds the `PermissionDenied` status for a rejected call, with a hint about the role or service label that would
/// allow it.
pub(super) fn permission_denied_with_help(
    rejection: &Rejection,
    caller: &Caller,
    action: Action,
    path: &str,
) -> Status {
    // Few writes of Kubernetes objects are open to operators, so name the role that the others need.
    let action = if path == WRITE_OBJECTS { Action::WriteStack } else { action };
    let usual = caller.require_in_scope(action).err().filter(|_| path == WRITE_OBJECTS);
    let mut message = usual.as_ref().unwrap_or(rejection).to_string();
    let is_update = SERVICE_UPDATE_METHODS.contains(&path);
    if is_update {
        message.push_str("; changes other than scaling, restarting and rolling back need the editor role");
    }
    if caller.identity.kind == IdentityKind::Service {
        let role = if is_update { AccessRole::Editor } else { action.role() };
        let label = match role {
            AccessRole::Viewer => "rswarm.api.namespaces".to_owned(),
            AccessRole::Admin => "rswarm.api=admin".to_owned(),
            role => format!("rswarm.api={role} (or rswarm.api=admin for full access)"),
        };
        message.push_str(&format!("\nhelp: add the label {label} to the service"));
    }
    Status::permission_denied(message)
}
