//! Decides the replica count of one service from its metrics, applying stabilization, growth limits, schedules and the
//! idle timeout.

use super::metrics::{self, Recommendation};
use super::policy::{conflict, parse_schedule};
use crate::model::{Autoscale, Service, Task};
use crate::reconcile::orchestrator::format_seconds;
use crate::rules::load::{GatewayReports, LoadReports, RequestLoad};
use crate::state::State;
use crate::time::{Timestamp, WallTime};
use crate::util::spelling::sanitize_for_display;
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::time::Duration;

/// Within this period, the replica count may at most double or grow by [`STEP_REPLICAS`], whichever is more.
const STEP_PERIOD: Duration = Duration::from_secs(15);
const STEP_REPLICAS: u32 = 4;
/// A scale-up step is considered harmful if the error rate then rises by at least this many percentage points.
const ERROR_RISE: u32 = 2;
/// How long the error rate of a scale-up step is remembered. Paused scale-ups then resume, in case overload is the
/// cause of the errors.
const ERROR_HISTORY_TTL: Duration = Duration::from_secs(300);
/// The maximum time between evaluations. After a longer gap, the tracker discards its history as incomplete.
const EVALUATION_GAP_MAX: Duration = Duration::from_secs(30);

/// The inputs to one service's scaling decision.
pub(super) struct Inputs<'a> {
    pub(super) state: &'a State,
    pub(super) service: &'a Service,
    pub(super) autoscale: &'a Autoscale,
    pub(super) reports: &'a LoadReports,
    pub(super) now: Timestamp,
    pub(super) wall: WallTime,
    pub(super) gateways: OnceCell<GatewayReports<'a, RequestLoad>>,
}

impl<'a> Inputs<'a> {
    fn gateways(&self) -> &GatewayReports<'a, RequestLoad> {
        self.gateways.get_or_init(|| self.reports.requests(self.state, self.service.id, self.now))
    }

    /// The highest minimum among the active schedules.
    fn scheduled_minimum(&self) -> Option<Recommendation> {
        let active = self.autoscale.policy.schedules.iter().filter_map(|text| {
            let (window, min) = parse_schedule(text).ok()?;
            window.contains(self.wall).then_some((min, text))
        });
        active.max().map(|(replicas, text)| Recommendation { replicas, reason: format!("schedule {text}") })
    }
}

/// The leader's in-memory autoscaling history for one service.
#[derive(Clone, Debug, Default)]
pub(super) struct Tracker {
    since: Timestamp,
    evaluated_at: Timestamp,
    /// A monotonic queue of the recommendations in the stabilization window: each is higher than all later ones, so the
    /// first is the maximum.
    peaks: VecDeque<(Timestamp, u32)>,
    /// The error rate measured before each recent scale-up step.
    steps: Vec<(Timestamp, u32)>,
    /// When a gateway last announced a request, which its reports may not include yet.
    pub(super) requested_at: Timestamp,
    /// The reason for the latest recommendation.
    pub(super) reason: String,
}

impl Tracker {
    /// Returns the replica count that the service should have now.
    pub(super) fn decide(&mut self, inputs: &Inputs<'_>) -> Recommendation {
        let Inputs { state, service, autoscale, now, .. } = *inputs;
        let current = autoscale.replicas;
        if self.peaks.is_empty()
            || now.since(self.evaluated_at).max(self.evaluated_at.since(now)) > EVALUATION_GAP_MAX
        {
            *self = Self { since: now, peaks: [(now, current)].into(), ..Self::default() };
        }
        if let Some(reason) = conflict(state, service) {
            return Recommendation { replicas: current.max(1), reason };
        }
        self.evaluated_at = now;
        let desired =
            if current == 0 { recommend_while_idle(inputs) } else { self.recommend_from_load(inputs) };
        let manual = autoscale.decisions.last().filter(|it| it.author.is_some());
        if let Some(until) =
            manual.map(|it| it.at.after(autoscale.policy.scale_down_delay)).filter(|it| *it > now)
        {
            let reason = format!("the manual count stays for another {} s", until.since(now).as_secs());
            return Recommendation { replicas: current, reason };
        }
        inputs.scheduled_minimum().filter(|it| it.replicas > desired.replicas).unwrap_or(desired)
    }

    fn recommend_from_load(&mut self, inputs: &Inputs<'_>) -> Recommendation {
        let Inputs { state, service, autoscale, reports, now, .. } = *inputs;
        let policy = &autoscale.policy;
        let current = autoscale.replicas;
        let tasks =
            state.tasks_of(service.id).filter(|it| it.is_live() && it.is_wanted() && !state.is_lost(it));
        let tasks: Vec<&Task> = tasks.map(|it| &**it).collect();
        let ready = tasks.iter().filter(|it| it.is_serving()).count();
        let cpu =
            policy.cpu_target().map(|percent| metrics::for_cpu(autoscale, percent, &tasks, reports, now));
        let requests = (policy.rps != 0).then(|| metrics::for_requests(autoscale, ready, inputs.gateways()));
        let memory = (policy.memory_bytes != 0).then(|| metrics::for_memory(autoscale, &tasks, reports, now));
        let largest = cpu.into_iter().chain(memory).chain(requests).max_by_key(|metric| metric.replicas);
        let (needed, mut reason) = largest.map_or((current, String::new()), |it| (it.replicas, it.reason));
        let desired = needed.max(policy.min).max(1).min(policy.max);
        let is_rolling_out = service.held || !service.is_settled() || service.traffic_split().is_some();
        let peak = self.record(
            if is_rolling_out { desired.max(current) } else { desired },
            policy.scale_down_delay,
            now,
        );
        // Do not scale to zero during a restart delay: waking creates a new slot, which would let a crashing task skip
        // the delay.
        let is_restarting = tasks.iter().any(|it| it.start_at > now);
        // Nor without a ready task: a service that cannot start would then count as converged.
        let is_working = ready > 0 && !is_restarting;
        if policy.min == 0 && !is_rolling_out && is_working && self.has_become_idle(inputs) {
            return Recommendation {
                replicas: 0,
                reason: format!("no requests for {}", format_seconds(policy.idle_timeout)),
            };
        }
        let (replicas, limit) = if desired < current && is_rolling_out {
            (current, "scaling down waits for the rollout")
        } else if desired < current {
            (peak.min(current), "the scale-down delay applies")
        } else if desired == current {
            (current, "")
        } else if tasks.iter().any(|it| it.node.is_none() && it.status.pending_reason.is_some()) {
            (current, "growth waits for pending tasks")
        } else if self.growth_raises_errors(inputs, ready) {
            (current, "growth is paused, because each step has raised the error rate")
        } else {
            (desired.min(growth_limit(autoscale, now)), "the growth rate is limited")
        };
        if replicas != desired {
            reason += &format!("; {desired} needed, but {limit}");
        } else if needed > desired {
            reason += &format!("; {needed} needed, but the maximum is {desired}");
        }
        if policy.min == 0 && replicas == current {
            reason += &describe_activity(inputs.gateways()).unwrap_or_default();
        }
        Recommendation { replicas, reason }
    }

    /// Adds a recommendation, and returns the highest one in the window.
    fn record(&mut self, replicas: u32, window: Duration, now: Timestamp) -> u32 {
        self.peaks.retain(|(at, peak)| *peak > replicas && now.since(*at) < window);
        self.peaks.push_back((now, replicas));
        self.peaks[0].1
    }

    fn has_become_idle(&self, inputs: &Inputs<'_>) -> bool {
        let policy = &inputs.autoscale.policy;
        let gateways = inputs.gateways();
        let rise = inputs.autoscale.decisions.iter().rfind(|it| it.to > it.from);
        let active_at =
            rise.map_or(Timestamp(0), |it| it.at).max(inputs.service.version_since).max(self.requested_at);
        inputs.now.since(self.since) >= policy.idle_timeout.min(policy.scale_down_delay)
            && metrics::is_complete(gateways)
            && gateways.current.iter().all(|(at, load)| {
                load.open == 0 && load.idle_for.min(at.since(active_at)) >= policy.idle_timeout
            })
    }

    /// Whether each of the last two scale-up steps raised the error rate, as when tasks overload their database. If
    /// not, records the current rate as the baseline for the next step.
    fn growth_raises_errors(&mut self, inputs: &Inputs<'_>, ready: usize) -> bool {
        self.steps.retain(|(at, _)| inputs.now.since(*at) < ERROR_HISTORY_TTL);
        let Some(errors) = metrics::error_percent(inputs.gateways()) else { return false };
        if matches!(self.steps[..], [.., (_, first), (_, second)] if first + ERROR_RISE <= second && second + ERROR_RISE <= errors)
        {
            return true;
        }
        let scaled_at = inputs.service.last_scale_decision().map(|it| it.at);
        let is_next = self
            .steps
            .last()
            .is_none_or(|(at, _)| Some(*at) <= scaled_at && inputs.now.since(*at) >= STEP_PERIOD);
        if is_next && ready >= inputs.autoscale.replicas as usize {
            self.steps.push((inputs.now, errors));
        }
        false
    }
}

/// The decision to start an idle service.
pub(super) fn wake_recommendation(client: &str) -> Recommendation {
    let client = if client.is_empty() { "an unknown client".into() } else { sanitize_for_display(client) };
    Recommendation { replicas: 1, reason: format!("woken by a request from {client}") }
}

/// The recommendation for a service with zero replicas. Wakes it if a gateway reports open requests, in case the
/// gateway's wake-up call was lost.
fn recommend_while_idle(inputs: &Inputs<'_>) -> Recommendation {
    match inputs.gateways().current.iter().find(|(_, load)| load.open > 0) {
        Some((_, load)) => wake_recommendation(&load.last_client),
        None => Recommendation { replicas: 0, reason: "no requests".into() },
    }
}

/// Describes why a service has not scaled to zero. The text is appended to the recommendation's reason.
fn describe_activity(gateways: &GatewayReports<'_, RequestLoad>) -> Option<String> {
    if !metrics::is_complete(gateways) {
        return Some("; it stays awake until every gateway reports".into());
    }
    let loads = gateways.current.iter().map(|(_, load)| load).filter(|it| !it.last_client.is_empty());
    let last = loads.min_by_key(|it| it.idle_for)?;
    Some(format!(
        "; last request from {}, {} s ago",
        sanitize_for_display(&last.last_client),
        last.idle_for.as_secs()
    ))
}

/// The highest replica count that the scale-up rate limit allows now. It is derived from the stored decisions, so it
/// also holds across a leader change.
fn growth_limit(autoscale: &Autoscale, now: Timestamp) -> u32 {
    let first = autoscale.decisions.iter().find(|it| now.since(it.at) < STEP_PERIOD);
    let base = first.map_or(autoscale.replicas, |it| it.from);
    base.saturating_add(base.max(STEP_REPLICAS)).max(autoscale.replicas)
}
