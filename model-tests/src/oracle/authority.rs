//! Authority: roles decide who changes and reads what, and changes are audited.

use super::Oracle;
use crate::files::{backup_destination, volume_key};
use crate::history::{Key, Step, TEAM, TRIAL};
use crate::image::{Image, PRIVATE_VALUE, SECRET_PREFIX};
use crate::law::{Cause, Law};
use crate::observation::{Exit, Reply, Snapshot, Spec};
use crate::verb::{Effect, Role, Verb};
use rswarm_control::model::CLUSTER_NETWORK;

impl Oracle {
    pub(super) fn record_roles(&mut self, step: &Step) {
        let role = step.get(Key::Role).unwrap_or(Role::Viewer);
        let user = || step.argument();
        match step.verb {
            Verb::RoleGrant => drop(self.ledger.grants.insert(user(), role)),
            Verb::RoleRevoke => {
                let granted = self.ledger.grants.entry(user()).or_insert_with(user);
                let held = self.ledger.bindings.get_mut(&user()).into_iter().chain([granted]);
                held.filter(|held| **held == role).for_each(|held| *held = Role::Nobody);
            }
            Verb::KubectlBind => drop(self.ledger.bindings.insert(user(), role)),
            Verb::KubectlUnbind => drop(self.ledger.bindings.insert(user(), Role::Nobody)),
            _ => {}
        }
    }

    pub(super) fn check_role(&mut self, step: &Step, reply: &Reply) {
        let user = step.user();
        let role = self.role(step);
        let is_repeated_binding = step.verb == Verb::KubectlBind
            && self.ledger.bindings.get(&step.argument())
                == Some(&step.get(Key::Role).unwrap_or(Role::Viewer));
        let needed = if is_repeated_binding { Role::Editor } else { step.verb.facts().role };
        let has_binding = self.ledger.bindings.contains_key(&user);
        let cause = Cause::Command(if has_binding { Verb::KubectlBind } else { step.verb });
        let message = || {
            format!(
                "the user {user}, with the role {role}, got `{}` for {}: {}",
                reply.exit, step.verb, reply.text
            )
        };
        if role < needed {
            self.check(Law::NeedsRole, &step.target, cause, !reply.is_accepted(), message);
        } else {
            // The network `host` may be the host's, which needs more (host-access.md).
            let is_host_access = reply.text.contains("`network=host`")
                || self.has_host_access && reply.text.contains("host access");
            // Only a cluster admin creates a workload on the network of all namespaces (kubernetes-networking.md).
            let recreates_workload = step.verb.facts().effect == Effect::Rollback
                && reply.text.contains(&format!("may not join network {CLUSTER_NETWORK}"));
            self.check(
                Law::RoleSuffices,
                &step.target,
                cause,
                reply.exit != Exit::Denied || is_host_access || recreates_workload,
                message,
            );
        }
    }

    pub(super) fn record_approvals(&mut self, step: &Step) {
        self.has_host_access |= step.has(Key::Privileged) || step.verb == Verb::KubectlAddVolume;
        self.has_host_access |= step.has_backup_directory();
        // A sync has the rights of an editor, whoever has pushed.
        if step.has_backup_directory() && step.user() == Role::Root && !step.uses_sync() {
            let volume = volume_key(step).map_or(step.target.clone(), |key| format!("{}_{key}", step.target));
            self.approved_directories.extend(backup_destination(step).map(|directory| (volume, directory)));
        }
        if step.verb == Verb::ComposeRun && step.user() == Role::Root {
            self.approved_images.insert(Image::ONE_OFF);
            self.approved_services.extend(self.command.named.clone());
        }
        for (service, image) in step.requested_images().into_iter().filter(|_| step.user() == Role::Root) {
            self.approved_images.insert(image);
            self.approved_services.extend(step.has(Key::Privileged).then_some(service));
        }
    }

    pub(super) fn check_host_access(&mut self, service: &str, spec: &Spec) {
        if spec.is_privileged {
            let holds =
                self.approved_services.contains(service) && self.approved_images.contains(&spec.image);
            self.check_service(Law::HostAccess, service, holds, || {
                format!("is privileged with {}", spec.image)
            });
        }
    }

    pub(super) fn check_backup_directories(&mut self, step: &Step, snapshot: &Snapshot) {
        let directories = snapshot
            .backup_destinations
            .iter()
            .filter(|(_, destination)| destination.starts_with("node:") && destination.contains(":/"));
        for (volume, destination) in directories {
            // Only the step that has brought it about counts.
            let is_old = self.previous.backup_destinations.get(volume) == Some(destination);
            let is_approved = self.approved_directories.contains(&(volume.clone(), destination.clone()));
            self.check(
                Law::BackupDirectory,
                volume,
                Cause::Command(step.verb),
                is_old || is_approved,
                || format!("{volume} is backed up to {destination}"),
            );
        }
    }

    pub(super) fn check_policies(&mut self, step: &Step, snapshot: &Snapshot) {
        for (ingress, is_open) in &snapshot.guarded_paths {
            self.check_state(Law::AllowList, ingress, step, !is_open, || "serves everyone".into());
        }
        for (workload, is_open) in &snapshot.isolated_workloads {
            self.check_state(Law::Isolated, workload, step, !is_open, || "accepts connections".into());
        }
    }

    pub(super) fn check_masking(&mut self, step: &Step, reply: &Reply) {
        let other_namespace = format!("{TEAM}/");
        let forbidden = [
            Some(SECRET_PREFIX),
            (self.role(step) < Role::Operator && step.user() < Role::Admin).then_some(PRIVATE_VALUE),
            (step.user() < Role::Admin && step.namespace() != TEAM).then_some(&other_namespace),
        ];
        for line in reply.text.lines() {
            let leak = forbidden.into_iter().flatten().find(|text| line.contains(text));
            self.check(Law::Masked, &step.target, Cause::Command(step.verb), leak.is_none(), || {
                let source = line.split(':').next().unwrap_or_default();
                format!("`{source}` shows {} to the user {}", leak.unwrap_or_default(), step.user())
            });
        }
    }

    pub(super) fn check_audit(&mut self, step: &Step, snapshot: &Snapshot) {
        let one_off = self.command.named.first().filter(|_| step.verb == Verb::ComposeRun);
        if !self.command.changed.is_disjoint(&self.command.named) {
            let holds = snapshot.audited.contains(one_off.unwrap_or(&step.target));
            self.check(Law::Audited, &step.target, Cause::Command(step.verb), holds, || {
                format!("no audit record names {}", step.target)
            });
        }
    }

    /// The role of a step's user where the step acts. Bindings only add to what was granted.
    fn role(&self, step: &Step) -> Role {
        let user = step.user();
        if user != Role::Root && step.namespace() == TRIAL {
            return Role::Nobody;
        }
        if user != Role::Root && step.namespace() == TEAM {
            return if user == Role::Admin { user } else { Role::Nobody };
        }
        let granted = self.ledger.grants.get(&user).copied().unwrap_or(user);
        self.ledger.bindings.get(&user).map_or(granted, |bound| granted.max(*bound))
    }
}
