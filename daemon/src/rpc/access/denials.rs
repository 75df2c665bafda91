//! Explains denied calls to their clients, and records them in the audit log.

use crate::audit_queue;
use http::HeaderMap;
use http_body_util::BodyExt as _;
use rswarm_control::access::{Action, Caller};
use rswarm_control::admission::Rejection;
use rswarm_control::audit;
use rswarm_control::model::{AccessRole, AuditRecord, Identity, IdentityKind};
use std::sync::Arc;
use tonic::body::Body;
use tonic::{Code, Status};

/// The calls that an operator may make to scale or restart a service, and an editor to change anything else.
const UPDATES: [&str; 3] =
    ["/rswarm.v1.Control/UpdateService", "/rswarm.v1.Insight/Rehearse", "/rswarm.v1.Insight/ApplyPlan"];

/// Records the denial of one call, wherever it is decided.
pub(super) struct Denials {
    caller: Arc<Caller>,
    action: &'static str,
}

impl Denials {
    pub(super) fn new(caller: Arc<Caller>, action: Action, path: &str) -> Self {
        Self { caller, action: if UPDATES.contains(&path) { "service.update" } else { action.word() } }
    }

    pub(super) fn record(&self, message: &str) {
        // Outsiders cannot write to a namespace's audit log.
        let namespace = self.caller.scope.as_deref().filter(|scope| self.caller.sees_namespace(scope));
        push(audit::record(&self.caller.identity, self.action, namespace.unwrap_or_default(), ""), message);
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

/// The error for a caller that lacks the action which a call's rule names.
pub(super) fn with_help(rejection: &Rejection, caller: &Caller, action: Action, path: &str) -> Status {
    let mut message = rejection.to_string();
    let is_update = UPDATES.contains(&path);
    if is_update {
        message.push_str("; changes other than scaling and restarting need the editor role");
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
