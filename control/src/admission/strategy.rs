//! Checks the settings and the updates of services with a canary or ordered slots.

use super::validate::invalid;
use super::{AdmissionResult, Rejection, RequestResult, VolumeAction, find_service, volume};
use crate::model::{
    CanaryConfig, CanaryPhase, DeclaredSet, EndpointMode, Mode, PortMode, Reversal, RolloutStrategy, Service,
    ServiceSpec, Slot, SlotOrdering, UpdateOptions, UpdateOrder,
};
use crate::reconcile::orchestrator::canary::{phase_change, promotion};
use crate::reconcile::orchestrator::desired_task_count;
use crate::rules::http::HttpSource;
use crate::rules::volume_use::{self, VolumeIndex};
use crate::state::{Change, State, Transaction};
use crate::time::Timestamp;
use crate::{level, rules::support, rules::writers};
use std::sync::Arc;
use std::time::Duration;

const CANARY_DURATION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// Maximum number of replicas that one request can add with empty volumes (`--fresh`).
const FRESH_SLOTS_MAX: usize = 100;
/// The default hostname in an ordered service.
const SLOT_HOSTNAME: &str = "{{.Service.Name}}-{{.Task.Slot}}";

/// Validates a spec's strategy, and fills in its defaults. `before` is the spec that it replaces.
pub(super) fn validate_with_defaults(
    state: &State,
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    spec.strategy.take_if(|it| *it == RolloutStrategy::default());
    let first_slot = |spec: &ServiceSpec| spec.ordering().map(|it| it.first_slot);
    if before.is_some_and(|before| first_slot(before) != first_slot(spec)) {
        return invalid(format!(
            "the ordering and first slot of service {} cannot change; remove it and create it again",
            spec.name
        ));
    }
    let Some(strategy) = spec.strategy else { return Ok(()) };
    if !matches!(spec.mode, Mode::Replicated { .. }) {
        let name = &spec.name;
        let mode = spec.mode.name();
        return invalid(format!(
            "{name} is {mode}, but canaries, --order and --fresh need a replicated service"
        ));
    }
    if before.is_none() && strategy.once != UpdateOptions::default() {
        return invalid("--canary, --no-canary and --fresh only apply to updates");
    }
    for config in strategy.canary.into_iter().chain(strategy.once.canary) {
        check_config(config)?;
        check_canary_eligible(spec)?;
    }
    if let Some(ordering) = strategy.ordering {
        check_ordering(spec, ordering)?;
        if before.is_none() {
            support::require_on_all_nodes(state, level::ROLLOUTS, "support ordered services")?;
        }
        if let Some(main) =
            Arc::make_mut(&mut spec.task).containers.first_mut().filter(|it| !it.options.host_network)
        {
            main.hostname.get_or_insert_with(|| SLOT_HOSTNAME.into());
        }
    }
    Ok(())
}

/// Checks the service updates in `changes` against their rollout strategies. Returns the volume resets that `--fresh`
/// requires.
pub(super) fn check_updates(
    state: &State,
    changes: &[Change],
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let mut added = Vec::new();
    for change in changes {
        let (id, spec, is_rollback) = match change {
            Change::UpdateService { service, spec, rollback, reversal, .. } => {
                (service, &**spec, Reversal::skips_strategy(*reversal, rollback.is_some()))
            }
            Change::SetPending { service, pending: Some(pending), .. } => {
                (service, &pending.spec, Reversal::skips_strategy(pending.reversal, false))
            }
            _ => continue,
        };
        let Some(service) = state.service(*id).filter(|it| spec.strategy.is_some() || it.stable().is_some())
        else {
            continue;
        };
        check_update(state, service, spec, is_rollback)?;
        if spec.strategy.is_some_and(|it| it.once.resets_volumes)
            && matches!(change, Change::UpdateService { .. })
        {
            added.extend(reset_volumes(state, service, spec, now)?);
        }
    }
    Ok(added)
}

/// Rejects `--no-canary` while a canary runs. The new spec builds on the canary's, which would get all traffic untested.
pub(super) fn check_no_canary(service: &Service, spec: &ServiceSpec) -> Result<(), Rejection> {
    if service.active_canary().is_some() && spec.strategy.is_some_and(|it| it.once.skips_canary) {
        reject_during_canary(service)
    } else {
        Ok(())
    }
}

/// Promotes each running canary that the apply set no longer declares, so that it continues as a normal rolling update.
pub(super) fn end_undeclared_canaries(
    before: &State,
    changes: &[Change],
    set: &DeclaredSet,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let is_declared = |service: &Service| service.spec.strategy.is_some_and(|it| it.canary.is_some());
    let existing = set.services.iter().filter_map(|declared| before.service_by_name(&declared.spec.name));
    let had_canary: Vec<_> =
        existing.filter(|service| is_declared(service)).map(|service| service.id).collect();
    if had_canary.is_empty() {
        return Ok(Vec::new());
    }
    let mut after = Transaction::new(before.clone(), before.applied_index() + 1, now);
    changes
        .iter()
        .try_for_each(|change| after.apply(change))
        .map_err(|stale| Rejection::Conflict(stale.to_string()))?;

    let services = had_canary.into_iter().filter_map(|id| after.state.service(id));
    let undeclared = services.filter(|service| !is_declared(service) && service.active_canary().is_some());
    let message = "x-canary was removed; update in progress";
    Ok(undeclared
        .filter_map(|service| phase_change(service, CanaryPhase::Promoted, message.into(), now))
        .collect())
}

pub(super) fn promote(state: &State, text: &str, now: Timestamp) -> AdmissionResult {
    let service = find_service(state, text)?;
    let name = &service.spec.name;
    if service.active_canary().is_some_and(|it| it.phase == CanaryPhase::Starting) {
        return reject(format!(
            "the canary of service {name} is not ready yet\nhelp: see `rswarm why {name}`"
        ));
    }
    match promotion(&service, now) {
        Some(change) => Ok((vec![change], RequestResult::Service(service.id))),
        None => reject(format!("service {name} has no canary to promote\nhelp: see `rswarm why {name}`")),
    }
}

/// Rejects a request that must wait until the service's canary is promoted or rolled back.
pub(super) fn reject_during_canary<T>(service: &Service) -> Result<T, Rejection> {
    reject(format!(
        "service {0} has a canary\nhelp: end it with `rswarm service promote {0}` or `rswarm service rollback {0}`",
        service.spec.name
    ))
}

fn check_config(config: CanaryConfig) -> Result<(), Rejection> {
    if config.weight > CanaryConfig::WEIGHT_MAX {
        invalid(format!("a canary's weight must be at most {}%", CanaryConfig::WEIGHT_MAX))
    } else if config.duration > CANARY_DURATION_MAX {
        invalid("a canary's duration must be at most 30 days")
    } else if config.blue_green && config.replicas != 0 {
        invalid("a blue/green rollout has one task for each replica, and takes no replica count")
    } else {
        Ok(())
    }
}

/// Checks that a service can have a canary: two of its tasks must be able to share a slot, and its traffic must support
/// weighting.
fn check_canary_eligible(spec: &ServiceSpec) -> Result<(), Rejection> {
    let task = &spec.task;
    let endpoint = &spec.endpoint;
    let obstacles = [
        (spec.ordering().is_some(), "it is ordered; use --update-from-slot instead"),
        (task.is_fenced(), "its tasks are fenced, and never run twice"),
        (task.uses_host_network(), "traffic on the host network cannot be weighted"),
        (!task.addresses.is_empty(), "two tasks cannot share its static address"),
        (endpoint.mode == EndpointMode::Dnsrr, "traffic in the endpoint mode dnsrr cannot be weighted"),
        (
            endpoint.ports.iter().any(|it| it.mode == PortMode::Host),
            "traffic to host-mode ports cannot be weighted",
        ),
    ];
    if let Some(volume) = writers::persistent_volume(task) {
        return reject_canary(
            spec,
            &format!("it writes to volume {volume}, which two revisions cannot share"),
        );
    }
    obstacles.iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| reject_canary(spec, why))
}

fn check_ordering(spec: &ServiceSpec, ordering: SlotOrdering) -> Result<(), Rejection> {
    if ordering.first_slot > SlotOrdering::FIRST_SLOT_MAX {
        return invalid(format!("--slots-from must be at most {}", SlotOrdering::FIRST_SLOT_MAX));
    }
    for (name, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        if config.order == UpdateOrder::StartFirst || config.parallelism != 1 {
            return invalid(format!(
                "service {} is ordered, so it needs the {name} order stop-first and the {name} parallelism 1",
                spec.name
            ));
        }
    }
    Ok(())
}

fn check_update(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    is_rollback: bool,
) -> Result<(), Rejection> {
    let name = &spec.name;
    let one_time_options = spec.strategy.unwrap_or_default().once;
    let stable = service.next_stable_spec(state.feature_level());
    if spec.is_partitioned() && spec.task.networks != stable.task.networks {
        return reject(format!(
            "the networks of service {name} cannot change while --update-from-slot leaves out slots"
        ));
    }
    if service.next_canary(spec, is_rollback, state.feature_level()).is_none() {
        return one_time_options
            .canary
            .map_or(Ok(()), |_| reject_canary(spec, "this update has no new task spec to try"));
    }
    if one_time_options.skips_canary {
        return reject_during_canary(service);
    }
    check_canary_eligible(spec).and_then(|()| check_canary_eligible(stable))?;
    if state.tasks_of(service.id).any(|task| volume_use::has_anonymous_volumes(state, task)) {
        return reject_canary(spec, "it writes to an anonymous volume, which two revisions cannot share");
    }
    let routes = |spec: &ServiceSpec| {
        HttpSource::from_service(
            state,
            &state.cluster()?.settings,
            &Service { spec: spec.clone(), ..service.clone() },
        )
    };
    let current = &service.spec;
    let differences = [
        (
            spec.task.networks != stable.task.networks || spec.task.networks != current.task.networks,
            "networks",
        ),
        (
            spec.endpoint.ports != current.endpoint.ports
                || spec.endpoint.named != current.endpoint.named
                || spec.endpoint.subsets != current.endpoint.subsets,
            "ports",
        ),
        (routes(spec) != routes(current), "HTTP routes"),
    ];
    if let Some((_, what)) = differences.iter().find(|(differs, _)| *differs) {
        return reject(format!(
            "the {what} of service {name} cannot change with a canary, since both revisions share them\nhelp: change \
             them in a separate update, before or after the canary"
        ));
    }
    if spec.task == current.task {
        Ok(())
    } else {
        support::require_on_all_nodes(state, level::ROLLOUTS, "support canaries")
    }
}

/// Resets the volumes that belong to the slots which `spec` adds.
fn reset_volumes(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    let end = |count| spec.slot_numbers(count).end;
    let added = end(desired_task_count(state, service))..end(spec.mode.replicas().unwrap_or(0));
    if spec.ordering().is_none() || !(1..=FRESH_SLOTS_MAX).contains(&added.len()) {
        return reject(format!(
            "--fresh only applies when adding 1 to {FRESH_SLOTS_MAX} slots to an ordered service"
        ));
    }
    if let Some(task) = state
        .tasks_of(service.id)
        .find(|it| it.slot >= Slot::Replica(added.start) && it.is_live() && !state.is_lost(it))
    {
        return reject(format!("task {} has not stopped yet; try again once it has", task.name()));
    }
    let index = VolumeIndex::new(state);
    let volume_uses =
        |number| volume_use::slot_volume_uses(state, service, &service.spec.task, Slot::Replica(number));
    let shared = volume_uses(added.end);
    let mut changes = Vec::new();
    for used in added.flat_map(volume_uses).filter(|it| it.is_writable && it.kind.is_managed()) {
        let name = &used.name;
        if shared.iter().any(|it| it.name == *name)
            || state.volume(name).is_none() && index.copies(name).is_empty()
        {
            continue;
        }
        if let Some(other) = index.services(name).into_iter().find(|it| *it != spec.name) {
            return reject(format!("--fresh would reset volume {name}, which service {other} also uses"));
        }
        changes.extend(volume::apply_action(state, name, &VolumeAction::Reset, now)?.0);
    }
    Ok(changes)
}

fn reject_canary(spec: &ServiceSpec, reason: &str) -> Result<(), Rejection> {
    reject(format!("service {} cannot have a canary: {reason}", spec.name))
}

fn reject<T>(message: String) -> Result<T, Rejection> {
    Err(Rejection::FailedPrecondition(message))
}
