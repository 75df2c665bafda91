//! Helpers with which request handlers identify, authorize and audit their caller.

use super::{Control, rejected};
use rswarm_control::model::{AuditRecord, IdentityKind, namespace_of};
use rswarm_control::rules::access::{Action, Caller, View};
use rswarm_control::rules::audit;
use rswarm_control::state::State;
use std::sync::Arc;
use tonic::Status;

impl Control {
    /// Returns a copy of this service that uses `caller`'s permissions and filtered view of the state.
    pub fn for_caller(&self, caller: Arc<Caller>) -> Self {
        Self { caller, ..self.clone() }
    }

    /// The client of the current call.
    pub fn caller(&self) -> &Arc<Caller> {
        &self.caller
    }

    /// Whether the call comes from a worker node. A worker has no explicitly granted role, so it may read less than
    /// other viewers.
    pub(super) fn is_called_by_worker(&self) -> bool {
        self.caller.identity.kind == IdentityKind::Node
    }

    /// The state of all namespaces. The handler must return nothing from it that the caller may not see.
    pub(in crate::api) fn unrestricted_state(&self) -> Result<Arc<State>, Status> {
        Ok(self.manager()?.cluster().state())
    }

    /// What the caller may see of a full state.
    pub(in crate::api) fn view_of(&self, state: &Arc<State>) -> Result<View, Status> {
        Ok(self.manager()?.cluster().view_for(state.clone(), &self.caller))
    }

    /// Checks that the caller may perform `action` on the object with this qualified name, and that the object is in
    /// the caller's selected namespace, if any.
    pub(in crate::api) fn authorize_object(&self, action: Action, name: &str) -> Result<(), Status> {
        let namespace = namespace_of(name);
        self.caller.require(action, namespace).map_err(rejected)?;
        match &self.caller.scope {
            Some(scope) if scope != namespace => Err(Status::invalid_argument(format!(
                "`{}` is outside the selected namespace, {scope}: use --namespace {namespace}",
                name.escape_debug()
            ))),
            _ => Ok(()),
        }
    }

    /// Writes an audit record for a call that does not change the state. `object` is a qualified name, or empty for the
    /// cluster.
    pub(in crate::api) fn audit_call(&self, action: &str, object: &str, detail: String) {
        let namespace = if object.is_empty() { "" } else { namespace_of(object) };
        let record = audit::record(&self.caller.identity, action, namespace, object);
        rswarm_base::audit_queue::push(AuditRecord { detail, ..record });
    }
}
