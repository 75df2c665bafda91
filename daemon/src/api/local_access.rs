//! Authorizes calls about this machine's containers, volumes and images. A worker has no cluster state, so it rejects
//! what it cannot decide from a task's own spec.

mod masking;

use super::control::rejected;
use crate::member::Member;
use crate::membership::Daemon;
use rswarm_base::host::HostServices;
use rswarm_base::rpc::access;
use rswarm_base::{audit_queue, registry_credentials};
use rswarm_containers::executor::NAME_LABEL;
use rswarm_containers::image::{Credentials, Reference, RegistrySettings, Store, is_builtin};
use rswarm_control::admission::host_access::{self, HostAccess};
use rswarm_control::ids::ContainerId;
use rswarm_control::model::{
    ALL_NAMESPACES, ContainerSpec, DEFAULT_NAMESPACE, QualifiedName, ServiceSpec, namespace_of,
};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::state::State;
use rswarm_control::{admission::image_access, reconcile::namespaces, rules::audit};
use std::sync::Arc;
use tonic::{Request, Status};

/// The context of a node-local API call: the daemon and the authenticated caller.
#[derive(Clone)]
pub(super) struct LocalCall {
    pub daemon: Arc<Daemon>,
    pub caller: Arc<Caller>,
}

impl LocalCall {
    pub fn new<T>(daemon: &Arc<Daemon>, request: &Request<T>) -> Result<Self, Status> {
        Ok(Self { daemon: daemon.clone(), caller: access::caller(request)? })
    }

    pub fn host(&self) -> &HostServices {
        &self.daemon.host_services
    }

    /// The unfiltered cluster state; `None` unless this node is a manager.
    pub fn full_state(&self) -> Option<Arc<State>> {
        Some(self.daemon.member().ok()?.manager()?.cluster().state())
    }

    /// The cluster state for a permission check. A node without it, such as a worker, returns `None` for a cluster
    /// admin and rejects other callers.
    pub fn state_for_check(&self, activity: &str) -> Result<Option<Arc<State>>, Status> {
        match self.full_state() {
            None if !self.caller.is_cluster_admin() => Err(self.manager_required_error(activity)),
            state => Ok(state),
        }
    }

    /// This node's ID, if it is in a cluster.
    pub fn node_id(&self) -> Option<rswarm_control::NodeId> {
        Some(self.daemon.member().ok()?.node)
    }

    fn manager_required_error(&self, activity: &str) -> Status {
        Status::permission_denied(format!(
            "{} may not {activity} on a worker, which cannot check the namespace's rules\nhelp: connect to a manager",
            self.caller.identity
        ))
    }

    /// Adds a record to the audit log.
    pub fn audit(&self, action: &str, namespace: Option<&str>, object: &str, detail: &str) {
        let mut record = audit::record(&self.caller.identity, action, namespace.unwrap_or_default(), object);
        detail.clone_into(&mut record.detail);
        audit_queue::push(record);
    }

    /// Checks that the caller may use this kind of host access in `namespace`. A worker has no cluster state, so it
    /// applies no policy exceptions.
    pub fn check_host_access(&self, namespace: Option<&str>, kind: HostAccess) -> Result<(), Status> {
        let state = self.full_state().unwrap_or_default();
        let namespace = namespace.unwrap_or(DEFAULT_NAMESPACE);
        host_access::check_kind(&state, &self.caller, namespace, kind).map_err(rejected)
    }

    /// The namespace whose images or logins the call changes.
    pub fn image_namespace(&self, action: Action) -> Result<Option<&str>, Status> {
        let namespace = image_access::select_namespace(&self.caller, action).map_err(rejected)?;
        if let Some((namespace, state)) = namespace.zip(self.full_state()) {
            namespaces::find_namespace(&state, namespace).map_err(rejected)?;
        }
        Ok(namespace)
    }

    /// The image store of the caller's namespace, after checking that the caller may modify it.
    pub fn writable_images(&self) -> Result<Store, Status> {
        Ok(self.host().images.in_namespace(self.image_namespace(Action::WriteImage)?))
    }

    /// Checks that an image's registry may be contacted, and returns the settings for it, with the request's
    /// credentials if it has any.
    pub fn registries_for(
        &self,
        namespace: Option<&str>,
        reference: &Reference,
        credentials: &[u8],
    ) -> anyhow::Result<Arc<RegistrySettings>> {
        let mut registries = registry_credentials::for_namespace(&self.host().registries, namespace);
        if !is_builtin(reference)
            && let Some(state) = self.state_for_check("contact registries")?
        {
            namespaces::check_image(
                &state,
                namespace.unwrap_or(DEFAULT_NAMESPACE),
                &reference.familiar_string(),
            )
            .map_err(rejected)?;
            registries = registry_credentials::with_stored_credentials(
                &registries,
                reference.registry(),
                &state,
                namespace,
            );
        }
        if credentials.is_empty() {
            return Ok(registries);
        }
        Ok(Arc::new(
            registries.with_request_credentials(reference.registry(), Credentials::from_json(credentials)?),
        ))
    }

    /// Whether the caller may see a container. One whose task no longer exists is hidden from a namespace's users,
    /// because it may belong to a deleted namespace with the same name.
    fn sees_container(&self, id: &str, name: &str) -> bool {
        let is_left_over = || {
            let (Ok(id), Some(state), Ok(member)) =
                (id.parse::<ContainerId>().map(|id| id.task), self.full_state(), self.daemon.member())
            else {
                return false;
            };
            state.task(id).is_none() && !member.agent().assignment().tasks.contains_key(&id)
        };
        let is_exempt =
            namespace_of(name) == DEFAULT_NAMESPACE || self.caller.role_in(ALL_NAMESPACES).is_some();
        self.caller.sees(name) && (is_exempt || !is_left_over())
    }

    /// Whether an event at `at_ms` must be hidden from the caller, because it belongs to an earlier namespace with the
    /// same name.
    fn predates_namespace(&self, namespace: &str, at_ms: u64) -> bool {
        self.caller.role_in(ALL_NAMESPACES).is_none()
            && self.full_state().is_some_and(|state| at_ms < state.namespace_created_at(namespace).0)
    }

    /// Authorizes an action on the container that `task` names as `ID` or `NAMESPACE/ID`. Replaces `task` with the ID,
    /// and returns the task's name. A container of another namespace looks like a missing one.
    pub fn authorize_container(&self, task: &mut String, action: Action) -> Result<String, Status> {
        let QualifiedName { namespace, local: id } = QualifiedName::parse(task);
        let name = self.host().executor.inspect(id).ok().and_then(|mut it| it.labels.remove(NAME_LABEL));
        let is_visible =
            |name: &String| self.sees_container(id, name) && (id == task || namespace_of(name) == namespace);
        let name = match name.filter(is_visible) {
            Some(name) => name,
            // For a cluster admin, pass an unknown ID through, so that the executor reports the specific error.
            None if id == task && self.caller.is_cluster_admin() && self.caller.sees_everything() => {
                id.to_owned()
            }
            None => {
                return Err(Status::not_found(format!(
                    "no such container on this node: {:.80}",
                    id.escape_debug().to_string()
                )));
            }
        };
        self.caller.require(action, namespace_of(&name)).map_err(rejected)?;
        *task = id.to_owned();
        Ok(name)
    }

    /// Checks that the caller gains no privileges through access to a container, such as exec, attach or copy.
    pub fn check_entry(&self, member: &Member, id: &str) -> Result<(), Status> {
        if self.caller.is_cluster_admin() {
            return Ok(());
        }
        let unknown =
            || Status::failed_precondition("this node does not know the container's task: try again");
        let ContainerId { task: id, .. } = id.parse().map_err(|_| unknown())?;
        if let Some(state) = self.full_state() {
            return host_access::check_exec_access(&state, &self.caller, state.task(id).ok_or_else(unknown)?)
                .map_err(rejected);
        }
        let assignment = member.agent().assignment();
        let task = assignment.tasks.get(&id).ok_or_else(unknown)?;
        let spec = ServiceSpec {
            task: task.spec.clone(),
            ..ServiceSpec::new(&task.service_name, 1, ContainerSpec::new(""))
        };
        host_access::check_spec(&State::default(), &self.caller, &spec).map_err(rejected)?;
        // A more privileged service may use the same volumes, secrets or configs, which only a manager can check.
        if spec.task.volumes().next().is_some() || spec.task.payload_ids().next().is_some() {
            return Err(self.manager_required_error("enter a container with volumes, secrets or configs"));
        }
        Ok(())
    }
}
