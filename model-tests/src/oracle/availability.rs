//! Availability: what served keeps serving, within its update policy, until its replacement does.

use super::Oracle;
use super::ledger::Served;
use crate::history::{Key, Step};
use crate::image::{Behavior, Image};
use crate::law::{Cause, Law};
use crate::meetings::object_of;
use crate::observation::{Container, Snapshot, Spec};
use crate::verb::Verb;
use rswarm_control::model::{DEFAULT_NAMESPACE, namespace_of, qualify};
use std::collections::BTreeSet;

/// The word for a service that a commit has moved to another stack.
const MOVED: &str = "moved";

/// Whether a service's policy lets its last container stop before another one answers.
pub(super) fn allows_gap(spec: &Spec) -> bool {
    let has_spare = spec.starts_first || spec.replicas.is_none_or(|replicas| replicas > 1);
    !has_spare
        || spec.volume.is_some()
        || spec.replicas == Some(0)
        || spec.image.version.behavior == Behavior::Late
}

/// Whether a file may need a port or a volume of a service that it replaces.
fn may_take_over(file: &Step) -> bool {
    [Key::Port, Key::ApiPort, Key::Volume].into_iter().any(|key| file.has(key))
}

impl Oracle {
    pub(super) fn record_allowed_gaps(&mut self, step: &Step) {
        let has_fault = self.has_fault();
        for (name, record) in &mut self.ledger.services {
            let is_named = self.command.named.iter().any(|named| object_of(named) == object_of(name))
                && step.verb != Verb::Read;
            if is_named || matches!(step.verb, Verb::PowerOn | Verb::NodeActivate) {
                // It gets time to start its containers.
                record.silent_since = self.now;
            }
            let can_move =
                record.spec.as_ref().is_some_and(|spec| spec.starts_first && spec.replicas.is_some());
            record.may_have_gap |= has_fault
                || match step.verb {
                    Verb::NodeDrain => !can_move,
                    // Resuming a failed update gives it another slot.
                    Verb::KubectlDeletePod | Verb::ServiceResume => *name == step.target,
                    _ => false,
                };
        }
    }

    pub(super) fn record_policy(&mut self, service: &str, old: Option<&Spec>, new: &Spec) {
        let now = self.now;
        let is_draining = |container: &Container| {
            container.service == service && self.ledger.drained.contains(&container.node)
        };
        let must_move = self.previous.containers.iter().any(is_draining);
        let record = self.record(service);
        // A drain that is under way continues in the new order.
        record.may_have_gap |= must_move && !new.starts_first;
        record.has_old_replica_set &=
            new.image.fails_at_once() && new.replicas != Some(0) && new.volume.is_none();
        record.is_restarting |= new.is_stopped;
        record.was_stopped |= new.replicas == Some(0) && !new.is_autoscaled;
        // A change of mode recreates the service.
        let is_update = old.is_some_and(|old| old.replicas.is_some() == new.replicas.is_some());
        record.may_have_gap |= allows_gap(new) || !is_update;
        record.is_recreated = !is_update;
        record.silent_since = now;
        if new.image.version.behavior == Behavior::Missing && !record.answers.is_empty() {
            *self.verdicts.applied.entry(Law::PullsFirst).or_default() += 1;
        }
    }

    /// Judges a service that has not answered for a long time.
    pub(super) fn check_recovery(&mut self, service: &str, spec: &Spec) {
        let has_machines =
            self.machines.off.is_empty() && self.now > self.machines.recovered_at && self.has_all_nodes();
        // As in Compose, a new or stopped service starts only once its dependency is healthy.
        let web = self.ledger.services.get(&format!("{}_{}", object_of(service), Key::Web.word()));
        let is_new = !self.ledger.services[service].has_answered;
        let awaits_dependency = service.ends_with(Key::Api.word())
            && (is_new || self.has_met(service, Verb::ComposeStop))
            && self.meetings.words_of(service).contains(Key::ApiAfterWeb.word())
            && web.is_some_and(|web| {
                web.spec.as_ref().map_or(is_new, |spec| {
                    web.answers.is_empty()
                        || !spec.image.is_good()
                        || spec.has_canary && web.stable != Some(spec.image)
                        || is_new && web.has_left_its_release
                })
            });
        let awaits_update = spec.pending.is_some() && self.ledger.services[service].is_restarting;
        let may_start = self.has_data(spec) && !awaits_dependency && !awaits_update;
        // A service that has never started keeps waiting, whatever image it is given.
        let record = &self.ledger.services[service];
        let awaits_migration = record
            .versions
            .iter()
            .filter(|(image, _)| **image == spec.image || !record.has_answered)
            .filter_map(|(_, version)| version.migration.as_ref())
            .any(|migration| {
                let has_failed = self.ledger.services.get(&migration.0).is_some_and(|run| run.has_failed_run);
                !self.ever_completed.contains(migration) || has_failed && !record.has_answered
            });
        // All workloads of a commit wait for its earlier waves.
        let is_in_wave =
            object_of(service) == service && self.meetings.words_of(service).contains(Key::Manifests.word());
        let migrate = if is_in_wave {
            qualify(namespace_of(service), Key::Migrate.word())
        } else {
            format!("{}_{}", object_of(service), Key::Migrate.word())
        };
        let migrate = self.ledger.services.get(&migrate);
        let is_declared_with_migration = is_in_wave || record.is_declared_with_migration;
        let awaits_migration = awaits_migration
            || is_new && is_declared_with_migration && migrate.is_some_and(|migrate| migrate.has_failed_run);
        let record = self.record(service);
        // Kubernetes keeps the old ReplicaSet of a rollout that does not progress.
        let keeps_old = spec.volume.is_none() && spec.replicas.is_some() && record.has_old_replica_set;
        let has_served = record.version(spec.image).served > Served::No && !awaits_migration;
        let has_version = spec.image.is_good() && has_served || spec.image.fails_at_once() && keeps_old;
        // The stable version keeps the traffic until a canary is promoted.
        let may_fail_late = record.versions.keys().any(|image| image.version.behavior == Behavior::Late);
        let has_never_worked =
            !record.has_answered && record.before_canary.is_some_and(|stable| !stable.is_good());
        let has_bad_stable = spec.has_canary && (may_fail_late || has_never_worked);
        let can_recover = has_machines && may_start && has_version && !has_bad_stable;
        self.check_service(Law::Recovers, service, !can_recover, || {
            format!("stays down with {}", spec.image)
        });
    }

    /// Judges a removal that no command has asked for.
    pub(super) fn check_removal(&mut self, service: &str, old: &Spec) {
        let file = old.stack.as_ref().and_then(|stack| self.repository.get(stack));
        let Some(file) = file.cloned().filter(|_| old.image.is_server()) else { return };
        let is_declared = file.requested_images().iter().any(|(name, _)| name == service);
        let web = self.record(&file.service(Key::Web));
        let is_failing =
            file.image(Key::Web).is_some_and(|image| image.fails_at_once() && web.image() == Some(image));
        // A port or a volume that the commit needs is given up at once (git.md).
        let has_tasks =
            !web.answers.is_empty() && web.spec.as_ref().is_some_and(|spec| spec.replicas != Some(0));
        let is_early = is_failing && has_tasks && old.ports.is_empty() && old.volume.is_none();
        let is_pruned_by_hand = self.meetings.words_of(service).contains(Key::Prune.word());
        // An earlier commit may still take over its port, if the newest could not be deployed.
        let was_dropped = !old.ports.is_empty()
            && self.previous.problems.iter().any(|problem| problem.contains("already in use"));
        // The commit without it stays in force until one that declares it again is deployed.
        let is_back = file.requested_images().contains(&(service.to_owned(), old.image));
        let has_left = self.record(service).has_left_repository && !is_back;
        let may_go = !self.record(service).is_handmade || is_pruned_by_hand || was_dropped || has_left;
        let holds = if is_declared { may_go } else { !is_early };
        let declared = self.repository.values().flat_map(Step::requested_images).map(|(name, _)| name);
        let holds = holds || self.may_free_quota(file.namespace(), &Vec::from_iter(declared));
        let note = if is_declared { ", although git declares it" } else { "" };
        self.check(Law::RemovesLast, service, Cause::Sync, holds, || format!("{service} is removed{note}"));
    }

    /// A deployment that is going to fail prunes nothing, unless it needs what the old service has (stacks.md).
    pub(super) fn check_pruning(&mut self, step: &Step, service: &str, old: &Spec) {
        self.check_renaming(step, service, old);
        let is_needed = !old.ports.is_empty() || old.volume.is_some() || self.ledger.quota.is_some();
        if matches!(step.verb, Verb::Up | Verb::StackDeploy)
            && old.image.is_server()
            && !is_needed
            && !self.has_met(&step.target, Verb::Apply)
            && !self.meetings.words_of(&step.target).contains(Key::Manifests.word())
        {
            let web = self.record(&step.service(Key::Web));
            let fails = !web.answers.is_empty()
                && !step.has(Key::OnlyMigrate)
                && step.image(Key::Web).is_some_and(Image::fails_at_once);
            self.check(Law::RemovesLast, service, Cause::Command(step.verb), !fails, || {
                format!("{service} is pruned at once")
            });
        }
    }

    /// A service keeps its port from a new one that cannot run.
    fn check_renaming(&mut self, step: &Step, service: &str, old: &Spec) {
        let takes_port = |port: Key| step.get::<u16>(port).is_some_and(|port| old.ports.contains(&port));
        let (successor, port) =
            if service == step.service(Key::Web) { (Key::Api, Key::ApiPort) } else { (Key::Web, Key::Port) };
        let has_answered = self.record(&step.service(successor)).has_answered;
        if matches!(step.verb, Verb::Up | Verb::StackDeploy)
            && takes_port(port)
            && self.command.created.contains(&step.service(successor))
            && old.volume.is_none()
            && self.ledger.quota.is_none()
            && step.get(Key::Replicas) != Some(0)
            && !self.has_met(&step.target, Verb::Apply)
            && !self.meetings.words_of(&step.target).contains(Key::Manifests.word())
        {
            let fails = !has_answered && step.image(successor).is_some_and(Image::fails_at_once);
            self.check(Law::RemovesLast, service, Cause::Command(step.verb), !fails, || {
                format!("{service} has lost its port to a service that cannot run")
            });
        }
    }

    pub(super) fn record_move(&mut self, step: &Step) {
        match step.verb {
            Verb::Quota => self.ledger.quota = Some(step.argument()),
            Verb::SyncAdd | Verb::SyncConfirm => self.is_commit_confirmed = true,
            Verb::Push | Verb::PushRemoval | Verb::PushReadme => self.is_commit_confirmed = false,
            _ => {}
        }
        let source = step.source_stack().and_then(|stack| self.repository.get(&stack));
        let Some(source) = source.filter(|file| file.has(Key::Web)) else { return };
        let service = source.service(Key::Web);
        self.meetings.mark(&service, MOVED);
        let may_hand_over = source.has(Key::ApiPort) || may_take_over(step);
        let fails = step.image(Key::Web).is_some_and(Image::fails_at_once)
            && step.get(Key::Replicas) != Some(0)
            && self.has_all_nodes()
            && !self.has_fault();
        let is_new = self.record(&step.service(Key::Web)).spec.is_none();
        if fails && is_new && !may_hand_over && self.command.resting.contains(&service) {
            self.command.failed_move = Some(service);
        }
    }

    pub(super) fn check_move(&mut self, step: &Step) {
        let has_successor = self.command.created.contains(&step.service(Key::Web));
        let moved_now = self.command.failed_move.take().filter(|_| has_successor);
        let moved_before = self.kept_service.take().filter(|service| match step.verb {
            Verb::Push => *service == step.service(Key::Web) && !step.has(Key::Web) && !may_take_over(step),
            verb => matches!(verb, Verb::PushReadme | Verb::Wait),
        });
        let Some(service) = moved_now.or(moved_before) else { return };

        let is_kept = self.record(&service).spec.is_some();
        let holds = is_kept || self.may_free_quota(step.namespace(), &[]);
        self.check_service(Law::RemovesLast, &service, holds, || {
            "is removed before its successor runs".into()
        });
        self.kept_service = is_kept.then_some(service);
    }

    /// Whether a user has confirmed a commit, and its namespace's quota has no room for both the services that the
    /// current step has removed and the `planned` ones.
    fn may_free_quota(&self, namespace: &str, planned: &[String]) -> bool {
        let names: BTreeSet<_> =
            self.services().map(|(name, _)| name).chain(&self.command.touched).chain(planned).collect();
        let count = names.iter().filter(|name| namespace_of(name) == namespace).count();
        self.is_commit_confirmed
            && namespace != DEFAULT_NAMESPACE
            && self.ledger.quota.is_some_and(|quota| count > quota)
    }

    pub(super) fn check_routes(&mut self, step: &Step, snapshot: &Snapshot) {
        for (name, front) in &snapshot.fronts {
            let expected: BTreeSet<_> =
                front.workloads.iter().flat_map(|workload| self.record(workload).answers.clone()).collect();
            let wrong = front.answers.iter().find(|images| **images != expected);
            // A Service may keep its former pods while its commit has not succeeded (git-manifests.md).
            let has_expected = front.answers.iter().all(|images| images.is_superset(&expected));
            if wrong.is_some() && has_expected && front.awaits_commit {
                continue;
            }
            self.check_state(Law::Routes, name, step, wrong.is_none(), || {
                let list =
                    |images: &BTreeSet<Image>| Vec::from_iter(images.iter().map(Image::to_string)).join(" ");
                format!("leads to [{}] instead of [{}]", wrong.map(list).unwrap_or_default(), list(&expected))
            });
        }
    }

    /// Judges the last container that answered, once it has stopped.
    fn check_pulls_first(&mut self, service: &str, last: Image) {
        let record = &self.ledger.services[service];
        let Some(spec) = &record.spec else { return };
        let has_other_reason = spec.replicas == Some(0)
            || spec.is_autoscaled
            || self.has_met(service, Verb::VolumeMove)
            || !last.is_good()
            || record.is_recreated
            || self.has_met(service, Verb::KubectlDeletePod)
            || record.versions.get(&last).is_some_and(|version| version.is_aborted_canary)
            || self.previous.workloads.contains_key(service)
            || self.is_crowded
            || self.has_fault()
            || !self.ledger.drained.is_empty();
        if spec.image.version.behavior == Behavior::Missing && !has_other_reason {
            self.check_service(Law::PullsFirst, service, false, || {
                format!("has stopped answering with {last}")
            });
        }
    }

    pub(super) fn check_keeps_answering(&mut self, service: &str, images: Vec<Image>) {
        let now = self.now;
        let record = self.record(service);
        record.has_answered |= !images.is_empty();
        record.is_restarting &= images.len() <= record.answers.len();
        let before = std::mem::replace(&mut record.answers, images);
        if before.is_empty() {
            return;
        }
        record.silent_since = now;
        if record.answers.is_empty() {
            self.check_pulls_first(service, before[0]);
        }
        let record = self.record(service);
        if record.spec.is_some() && !record.may_have_gap {
            let holds = !record.answers.is_empty();
            self.check_service(Law::KeepsAnswering, service, holds, || {
                format!("has stopped answering with {}", before[0])
            });
        }
    }
}
