//! Prevents privilege escalation by comparing a service's privileges with the caller's permissions.

use super::settings::{self, Setting};
use super::{HostAccess, volumes};
use crate::model::{
    ALL_NAMESPACES, ApiSocket, ContainerSpec, Grant, Labels, ServiceSpec, TaskSpec, is_generated_volume_name,
    local_name, namespace_of,
};
use crate::rejection::Rejection;
use crate::rules::access::{Action, Caller};
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Runs the host access checks for one caller's request.
pub(crate) struct Guard<'a> {
    pub(crate) state: &'a State,
    pub(crate) caller: &'a Caller,
    privileged_specs: OnceCell<Vec<PrivilegedSpec<'a>>>,
}

/// A current, pending or still running spec with privileges that the caller lacks.
struct PrivilegedSpec<'a> {
    name: &'a str,
    task: &'a TaskSpec,
    denial: Rejection,
}

impl<'a> Guard<'a> {
    pub(crate) fn new(state: &'a State, caller: &'a Caller) -> Self {
        Self { state, caller, privileged_specs: OnceCell::new() }
    }

    /// Restricts the API socket's namespaces and the use of volumes in a spec that the caller deploys in place of
    /// `before`.
    pub(crate) fn confine(&self, spec: &mut ServiceSpec, before: Option<&ServiceSpec>) {
        if before.is_some_and(|before| before.task.can_update_in_place_to(&spec.task)) {
            return;
        }
        let namespace = namespace_of(&spec.name);
        let is_cluster_wide =
            |it: &ContainerSpec| it.options.api != ApiSocket::Node && it.options.api_namespaces.is_empty();
        let was_cluster_wide =
            before.is_some_and(|before| before.task.containers.iter().any(is_cluster_wide));
        for container in &mut Arc::make_mut(&mut spec.task).containers {
            if is_cluster_wide(container) && !was_cluster_wide {
                container.options.api_namespaces = vec![namespace.to_owned()];
            }
            container.options.restricts_volumes = !self.allows(namespace, HostAccess::HostVolume)
                && container.mounts.iter().any(|mount| volumes::as_named_volume(mount).is_some());
        }
    }

    /// Checks that the caller may deploy a complete spec in place of `before`.
    pub(crate) fn check_spec(
        &self,
        spec: &ServiceSpec,
        before: Option<&ServiceSpec>,
    ) -> Result<(), Rejection> {
        self.check_settings(spec, before)?;
        self.check_route_files(spec)?;
        for setting in spec.task.containers.iter().filter_map(|it| volumes::find_undeclared(self.state, it)) {
            self.check_setting(namespace_of(&spec.name), &setting)
                .map_err(|it| with_service_context(&spec.name, it))?;
        }
        self.check_no_escalation(&spec.name, &spec.task, Some(&spec.labels))
    }

    /// The part of [`Self::check_spec`] that needs no resolved references.
    pub(crate) fn check_settings(
        &self,
        spec: &ServiceSpec,
        before: Option<&ServiceSpec>,
    ) -> Result<(), Rejection> {
        let existing =
            before.map(|before| settings::service_host_access(self.state, before)).unwrap_or_default();
        settings::service_host_access(self.state, spec)
            .iter()
            .filter(|it| it.kind.is_usable_from_container() || !existing.contains(it))
            .try_for_each(|setting| self.check_setting(namespace_of(&spec.name), setting))
            .and_then(|()| self.check_sockets(&spec.name, &spec.task))
            .and_then(|()| self.check_labels(&spec.labels))
            .map_err(|denial| with_service_context(&spec.name, denial))
    }

    /// Checks that the caller would gain no privileges by running code in a service's containers.
    pub(crate) fn check_no_escalation(
        &self,
        name: &str,
        task: &TaskSpec,
        labels: Option<&Labels>,
    ) -> Result<(), Rejection> {
        if self.caller.is_cluster_admin() {
            return Ok(());
        }
        self.check_privileges(name, task, labels).map_err(|denial| with_service_context(name, denial))?;
        volumes::names(task).try_for_each(|volume| self.check_volume_users(volume))
    }

    pub(super) fn check_volume_users(&self, volume: &str) -> Result<(), Rejection> {
        // The state does not record an anonymous volume's owner, so assume that any service may use it.
        let is_anonymous = is_generated_volume_name(local_name(volume));
        self.check_users("volume", volume, |task| {
            is_anonymous || volumes::names(task).any(|name| volumes::may_be_equal(name, volume))
        })
    }

    /// Checks that no service that uses an object has privileges that the caller lacks. `is_user` decides whether a
    /// task spec uses the object.
    pub(super) fn check_users(
        &self,
        kind: &str,
        name: &str,
        is_user: impl Fn(&TaskSpec) -> bool,
    ) -> Result<(), Rejection> {
        if self.caller.is_cluster_admin() {
            return Ok(());
        }
        let mut privileged_specs = self.privileged_specs.get_or_init(|| self.find_privileged_specs()).iter();
        let Some(user) =
            privileged_specs.find(|it| namespace_of(it.name) == namespace_of(name) && is_user(it.task))
        else {
            return Ok(());
        };
        let object = format!("{kind} {} can affect service {}", sanitize_for_display(name), user.name);
        Err(user.denial.clone().with_object_prefix(&object))
    }

    pub(super) fn check_setting(&self, namespace: &str, setting: &Setting) -> Result<(), Rejection> {
        let Setting { kind, noun, value } = setting;
        if self.allows(namespace, *kind) {
            return Ok(());
        }
        Err(Rejection::Denied(format!(
            "{} may not use {noun} `{}`: host access needs a cluster admin\nhelp: a cluster admin can allow it with \
             `rswarm namespace update {} --allow-host-access {kind}`",
            self.caller.identity,
            sanitize_for_display(value),
            sanitize_for_display(namespace)
        )))
    }

    fn allows(&self, namespace: &str, kind: HostAccess) -> bool {
        self.caller.can(Action::AccessHost, namespace)
            || self.state.namespace(namespace).is_some_and(|it| it.host_access.contains(kind.word()))
    }

    fn check_privileges(
        &self,
        name: &str,
        task: &TaskSpec,
        labels: Option<&Labels>,
    ) -> Result<(), Rejection> {
        let unrestricted = task.containers.iter().filter(|it| !it.options.restricts_volumes);
        let undeclared = unrestricted.filter_map(|it| volumes::find_undeclared(self.state, it));
        let declared =
            settings::task_host_access(task).into_iter().filter(|it| it.kind.is_usable_from_container());
        declared
            .chain(undeclared)
            .try_for_each(|setting| self.check_setting(namespace_of(name), &setting))?;
        self.check_sockets(name, task)?;
        self.check_payloads(&task.payload_ids().collect::<Vec<_>>())?;
        labels.map_or(Ok(()), |labels| self.check_labels(labels))
    }

    fn check_sockets(&self, name: &str, task: &TaskSpec) -> Result<(), Rejection> {
        let is_strict = self.state.cluster().is_some_and(|cluster| cluster.settings.access.strict_env);
        let sockets = task.containers.iter().filter_map(|it| it.options.socket_identity(name));
        for Grant { namespace, role, .. } in sockets.flat_map(|socket| socket.grants) {
            let needed = if self.caller.role_in(&namespace) < Some(role) {
                format!("the {role} role there")
            } else if !self.caller.can(Action::ReadLogs, &namespace) {
                "a grant that includes logs".to_owned()
            } else if !is_strict && !self.caller.can(Action::ReadEnvironment, &namespace) {
                "the operator role there, because sockets can read environment values".to_owned()
            } else {
                continue;
            };
            let scope = if namespace == ALL_NAMESPACES {
                "all namespaces".to_owned()
            } else {
                format!("namespace {namespace}")
            };
            return Err(Rejection::Denied(format!(
                "{} may not use an API socket with the {role} role in {scope}: that needs {needed}",
                self.caller.identity
            )));
        }
        Ok(())
    }

    fn find_privileged_specs(&self) -> Vec<PrivilegedSpec<'a>> {
        let state = self.state;
        let services =
            state.services().filter(|it| !it.is_finished_run()).flat_map(|it| [&it.spec, it.desired_spec()]);
        let specs = services
            .chain(state.cron_jobs().map(|it| &it.job))
            .map(|it| (it.name.as_str(), &it.task, Some(&it.labels)));
        let mut seen = BTreeSet::new();
        let tasks = state.tasks().filter(|it| it.is_live() && seen.insert((it.service, it.spec_version)));
        specs
            .chain(tasks.map(|it| (it.service_name.as_str(), &it.spec, None)))
            .filter(|(name, ..)| self.caller.role_in(namespace_of(name)).is_some())
            .filter_map(|(name, task, labels)| {
                Some(PrivilegedSpec { name, task, denial: self.check_privileges(name, task, labels).err()? })
            })
            .collect()
    }
}

fn with_service_context(service: &str, denial: Rejection) -> Rejection {
    denial.with_object_prefix(&format!("service {service}"))
}
