//! Runs the health and readiness checks of this node's containers at the times that `control::health` sets,
//! and reports changes. Checks do not wait for each other, except that only a limited number start at the
//! same time.

mod startup;

use super::health_log::HealthLogs;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message;
use rswarm_containers::executor::{self, Executor, RunningRecord};
use rswarm_containers::image::ImageConfig;
use rswarm_containers::wall_clock;
use rswarm_control::Timestamp;
use rswarm_control::ids::ContainerId;
use rswarm_control::model::{ContainerSpec, HealthCheck, HealthSpec, HealthTest, Probe, Readiness};
use rswarm_control::rules::health::{HealthMonitor, ReadinessMonitor, Status};
use rswarm_control::worker::Observation;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The maximum number of probes that start concurrently; more would delay each other.
const STARTING_PROBES_MAX: usize = 16;
/// After this time, a running probe no longer counts toward [`STARTING_PROBES_MAX`].
const PROBE_START_WINDOW: Duration = Duration::from_secs(1);
/// How much of a probe's output is reported to the managers, in characters.
const MESSAGE_CHARS_MAX: usize = 200;
/// Labels that store a container's checks, so that a restarted daemon can resume checking without the managers.
const HEALTH_LABEL: &str = "rswarm.health";
const READINESS_LABEL: &str = "rswarm.readiness";
/// The maximum size of a command that a container's shim accepts.
const COMMAND_BYTES_MAX: usize = 64 << 10;
/// The shell for `CMD-SHELL` checks, if the image specifies none.
const DEFAULT_SHELL: [&str; 2] = ["/bin/sh", "-c"];

/// Builds the container labels that store its health, readiness and startup checks, from its spec and its image.
pub fn labels(spec: &ContainerSpec, config: &ImageConfig) -> Vec<(String, String)> {
    let encode = |bytes: Vec<u8>| STANDARD_NO_PAD.encode(bytes);
    let health = spec.health.merge_with_image(&image_health_spec(config)).map(|check| {
        let check = HealthCheck {
            probe: resolve_probe(check.probe, spec, config),
            recovers: spec.keeps_unhealthy,
            ..check
        };
        (HEALTH_LABEL.to_owned(), encode(pb::HealthCheck::from(&check).encode_to_vec()))
    });
    let readiness = spec.readiness.clone().map(|readiness| {
        let readiness = Readiness { probe: resolve_probe(readiness.probe, spec, config), ..readiness };
        (READINESS_LABEL.to_owned(), encode(pb::Readiness::from(&readiness).encode_to_vec()))
    });
    health.into_iter().chain(readiness).chain(startup::labels(spec, config)).collect()
}

/// Whether a container has a health check, a startup probe or post-start hooks, by its labels. Such a container counts
/// as running once it is healthy.
pub fn has_health_check(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(HEALTH_LABEL) || labels.contains_key(startup::STARTUP_LABEL)
}

fn decode_label<W: Message + Default, M: TryFrom<W>>(
    labels: &BTreeMap<String, String>,
    name: &str,
) -> Option<M> {
    let bytes = STANDARD_NO_PAD.decode(labels.get(name)?).ok()?;
    M::try_from(W::decode(bytes.as_slice()).ok()?).ok()
}

/// Expands variables in a probe's command, and wraps a shell-form probe in the shell. As in Kubernetes, `$(NAME)`
/// refers only to variables with literal values.
fn resolve_probe(mut probe: Probe, spec: &ContainerSpec, config: &ImageConfig) -> Probe {
    if let (Probe::Command(args), true) = (&mut probe, spec.options.expands_variables) {
        let env = spec.env.iter().map(|it| (it.name.clone(), it.value.clone())).collect();
        let mut remaining = COMMAND_BYTES_MAX;
        for argument in args {
            let Some(expanded) = rswarm_control::rules::template::expand_variables(argument, &env, remaining)
            else {
                break;
            };
            remaining -= expanded.len();
            *argument = expanded;
        }
    }
    wrap_in_shell(probe, config)
}

/// Wraps a shell-form probe in the image's shell, which is known when the container is created.
fn wrap_in_shell(probe: Probe, config: &ImageConfig) -> Probe {
    let Probe::Shell(line) = probe else { return probe };
    let shell = match config.shell.as_slice() {
        [] => DEFAULT_SHELL.map(str::to_owned).to_vec(),
        shell => shell.to_vec(),
    };
    Probe::Command(shell.into_iter().chain([line]).collect())
}

fn image_health_spec(config: &ImageConfig) -> HealthSpec {
    let Some(check) = &config.healthcheck else { return HealthSpec::default() };
    let test = match check.test.as_slice() {
        [kind] if kind == "NONE" => HealthTest::None,
        [kind, args @ ..] if kind == "CMD" && !args.is_empty() => {
            HealthTest::Probe(Probe::Command(args.to_vec()))
        }
        [kind, line] if kind == "CMD-SHELL" => HealthTest::Probe(Probe::Shell(line.clone())),
        other => {
            tracing::warn!(test = ?other, "ignoring the image's health check: unknown test type");
            HealthTest::None
        }
    };
    HealthSpec {
        test,
        interval: check.interval,
        timeout: check.timeout,
        retries: check.retries,
        start_period: check.start_period,
        start_interval: check.start_interval,
    }
}

/// Runs the health and readiness checks of all running containers.
pub struct HealthCheckers {
    executor: Arc<Executor>,
    observation_tx: mpsc::Sender<(ContainerId, Observation)>,
    start_permits: Arc<Semaphore>,
    logs: HealthLogs,
    by_container: BTreeMap<ContainerId, JoinSet<()>>,
}

impl HealthCheckers {
    /// Starts without any checks. Results are sent to `observation_tx`.
    pub fn new(
        executor: Arc<Executor>,
        observation_tx: mpsc::Sender<(ContainerId, Observation)>,
        logs: HealthLogs,
    ) -> Self {
        let start_permits = Arc::new(Semaphore::new(STARTING_PROBES_MAX));
        Self { executor, observation_tx, start_permits, logs, by_container: BTreeMap::new() }
    }

    /// Starts the checks defined in a running container's labels, unless they are already running.
    pub fn begin(&mut self, id: ContainerId, labels: &BTreeMap<String, String>, running: &RunningRecord) {
        if self.by_container.contains_key(&id) {
            return;
        }
        let watch = || HealthChecker {
            id,
            container: id.to_string(),
            executor: self.executor.clone(),
            observation_tx: self.observation_tx.clone(),
            start_permits: self.start_permits.clone(),
            logs: self.logs.clone(),
            clock: MonotonicClock::start(),
        };
        let mut checkers = JoinSet::new();
        let startup = startup::spawn(labels, watch, &mut checkers);
        if let Some(check) = decode_label::<pb::HealthCheck, HealthCheck>(labels, HEALTH_LABEL) {
            let started_at = Timestamp(running.started_unix_ns / 1_000_000);
            self.logs.retain(|container| self.executor.inspect(container).is_ok());
            checkers.spawn(watch().run_health_checks(check, started_at, startup.clone()));
        } else if labels.contains_key(HEALTH_LABEL) {
            // Running without the check is better than never becoming healthy.
            tracing::error!(task = %id, "cannot decode the container's health check; treating the task as healthy");
            let observation_tx = self.observation_tx.clone();
            let healthy = Observation::Healthy;
            checkers.spawn(async move { drop(observation_tx.send((id, healthy)).await) });
        }
        if let Some(readiness) = decode_label::<pb::Readiness, Readiness>(labels, READINESS_LABEL) {
            checkers.spawn(watch().run_readiness_probes(
                readiness,
                startup,
                startup::ready_delay(labels, running),
            ));
        }
        if !checkers.is_empty() {
            self.by_container.insert(id, checkers);
        }
    }

    /// Stops a container's checks. A probe that is still running is killed.
    pub fn stop_checks(&mut self, id: ContainerId) {
        self.by_container.remove(&id);
    }
}

/// Timestamps from a monotonic clock.
#[derive(Clone, Copy)]
struct MonotonicClock {
    started_at: Instant,
    start_timestamp: Timestamp,
}

impl MonotonicClock {
    fn start() -> Self {
        let unix = wall_clock::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            started_at: Instant::now(),
            start_timestamp: Timestamp(u64::try_from(unix.as_millis()).unwrap_or(0)),
        }
    }

    fn now(self) -> Timestamp {
        self.start_timestamp.after(self.started_at.elapsed())
    }

    async fn sleep_until(self, at: Timestamp) {
        tokio::time::sleep_until(self.started_at + at.since(self.start_timestamp)).await;
    }
}

struct HealthChecker {
    id: ContainerId,
    container: String,
    executor: Arc<Executor>,
    observation_tx: mpsc::Sender<(ContainerId, Observation)>,
    start_permits: Arc<Semaphore>,
    logs: HealthLogs,
    clock: MonotonicClock,
}

/// The result of one probe.
struct ProbeResult {
    passed: bool,
    summary: String,
    output: String,
    probed_at: Timestamp,
}

impl HealthChecker {
    async fn run_health_checks(
        self,
        check: HealthCheck,
        started_at: Timestamp,
        startup: startup::StartupGate,
    ) {
        startup.wait_for_startup().await;
        let now = self.clock.now();
        // Clamp the start time, which is in the future if the machine's clock has since been set back.
        let mut monitor = HealthMonitor::new(check.clone(), started_at.min(now), now);
        let mut has_startup_failure = false;
        loop {
            self.clock.sleep_until(monitor.next_at()).await;
            let Some(probed) = self.run_probe(&check.probe, check.timeout).await else {
                monitor.record_resume(self.clock.now());
                continue;
            };
            let before = monitor.status();
            let result = pb::health_log::Result {
                started_at_ms: probed.probed_at.0,
                finished_at_ms: self.clock.now().0,
                healthy: probed.passed,
                output: probed.output,
            };
            let is_starting =
                before == Status::Starting && probed.probed_at < started_at.after(check.start_period);
            self.logs.record(&self.container, result, is_starting);
            let after = monitor.record_probe(probed.passed, probed.probed_at, self.clock.now());
            match after {
                Status::Starting if !has_startup_failure => {
                    has_startup_failure = true;
                    self.send_observation(Observation::StartupProbeFailed(probed.summary)).await;
                }
                Status::Healthy if after != before => {
                    tracing::info!(task = %self.id, "healthy");
                    self.send_observation(Observation::Healthy).await;
                }
                Status::Unhealthy if check.recovers => {
                    if after != before {
                        tracing::warn!(task = %self.id, output = probed.summary, "the container is unhealthy");
                        self.send_observation(Observation::Degraded(probed.summary)).await;
                    }
                }
                Status::Unhealthy => {
                    tracing::warn!(task = %self.id, output = probed.summary, "the container is unhealthy");
                    return self.send_observation(Observation::Unhealthy(probed.summary)).await;
                }
                Status::Starting | Status::Healthy => {}
            }
        }
    }

    async fn run_readiness_probes(
        self,
        readiness: Readiness,
        startup: startup::StartupGate,
        delay: Duration,
    ) {
        tokio::time::sleep(delay).await;
        startup.wait_for_startup().await;
        let mut gate = ReadinessMonitor::new(readiness.clone(), self.clock.now());
        let mut last_ready = None;
        loop {
            self.clock.sleep_until(gate.next_at()).await;
            let Some(probed) = self.run_probe(&readiness.probe, readiness.timeout).await else {
                gate.record_resume(self.clock.now());
                continue;
            };
            let ready = gate.record_probe(probed.passed, self.clock.now());
            if ready != last_ready {
                last_ready = ready;
                tracing::info!(task = %self.id, ?ready, output = probed.summary, "readiness");
                self.send_observation(if probed.passed {
                    Observation::Ready
                } else {
                    Observation::Unready(probed.summary)
                })
                .await;
            }
        }
    }

    /// Runs the probe. Returns `None` if the container is paused.
    async fn run_probe(&self, probe: &Probe, limit: Duration) -> Option<ProbeResult> {
        let mut permit = Some(self.start_permits.acquire().await.ok()?);
        if self.executor.is_paused(&self.container) {
            return None;
        }
        let probed_at = self.clock.now();
        let started_at = std::time::Instant::now();
        let probe = executor::Probe::from(probe);
        let mut probed = std::pin::pin!(self.executor.probe(&self.container, &probe, limit));
        let outcome = tokio::select! {
            outcome = &mut probed => outcome,
            () = tokio::time::sleep(PROBE_START_WINDOW) => {
                permit.take();
                probed.await
            }
        };
        let was_frozen = self.executor.was_frozen_since(&self.container, started_at);
        if !outcome.is_healthy && (was_frozen || self.executor.is_paused(&self.container)) {
            return None;
        }
        Some(ProbeResult {
            passed: outcome.is_healthy,
            summary: first_line(&outcome.output),
            output: outcome.output,
            probed_at,
        })
    }

    async fn send_observation(&self, observation: Observation) {
        // An error means that the agent has stopped.
        let _ = self.observation_tx.send((self.id, observation)).await;
    }
}

/// The first non-empty line of the output, since a status message is a single line.
fn first_line(output: &str) -> String {
    let line = output.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    line.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_containers::image::Healthcheck;

    fn image(test: &[&str]) -> ImageConfig {
        let test = test.iter().map(|word| (*word).to_owned()).collect();
        let interval = Some(Duration::from_secs(7));
        let healthcheck = Some(Healthcheck { test, interval, ..Healthcheck::default() });
        ImageConfig { healthcheck, ..ImageConfig::default() }
    }

    fn check(spec: &ContainerSpec, config: &ImageConfig) -> Option<HealthCheck> {
        let labels = labels(spec, config).into_iter().collect();
        assert_eq!(
            has_health_check(&labels),
            decode_label::<pb::HealthCheck, HealthCheck>(&labels, HEALTH_LABEL).is_some()
        );
        decode_label::<pb::HealthCheck, HealthCheck>(&labels, HEALTH_LABEL)
    }

    #[test]
    fn an_images_health_check_is_used_where_the_service_has_none() {
        let spec = ContainerSpec::new("x");
        let args =
            |summary: &[&str]| Some(Probe::Command(summary.iter().map(|word| (*word).to_owned()).collect()));
        for (test, probe) in [
            (&["CMD", "/x", "a b"][..], args(&["/x", "a b"])),
            (&["CMD-SHELL", "x || exit 1"], args(&["/bin/sh", "-c", "x || exit 1"])),
            (&["NONE"], None),
            (&["CMD"], None),
            (&["GRPC", "x"], None),
        ] {
            let check = check(&spec, &image(test));
            assert_eq!(check.as_ref().map(|check| check.probe.clone()), probe, "{test:?}");
            assert!(check.is_none_or(|check| check.interval.as_secs() == 7 && check.timeout.as_secs() == 30));
        }
        let shell = ["/bin/ash", "-ec"].map(str::to_owned).to_vec();
        let config = ImageConfig { shell, ..image(&["CMD-SHELL", "x"]) };
        assert_eq!(check(&spec, &config).map(|check| check.probe), args(&["/bin/ash", "-ec", "x"]));
        let mut spec = spec;
        spec.health.test = HealthTest::None;
        assert_eq!(check(&spec, &image(&["CMD", "/x"])), None);
        spec.health.test = HealthTest::Probe(Probe::Tcp(80));
        assert_eq!(check(&spec, &image(&["CMD", "/x"])).map(|check| check.probe), Some(Probe::Tcp(80)));
    }

    #[test]
    fn only_the_first_line_of_a_probes_output_is_reported() {
        assert_eq!(first_line("\n  \x1b[31mHTTP 503\x1b[0m \nmore"), "[31mHTTP 503[0m");
        assert_eq!(first_line(&"x".repeat(5000)).len(), MESSAGE_CHARS_MAX);
        assert_eq!(first_line(""), "");
    }
}
