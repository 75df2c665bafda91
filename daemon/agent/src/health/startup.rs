//! Runs a container's post-start hooks and startup probe, which precede its health and readiness checks. Also enforces
//! the size limits of its scratch volumes.

use super::{HEALTH_LABEL, HealthChecker, decode_label, first_line, resolve_probe};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message as _;
use rswarm_containers::executor::{RunningRecord, Stage};
use rswarm_containers::image::ImageConfig;
use rswarm_control::model::{ContainerSpec, Readiness};
use rswarm_control::worker::Observation;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The label of a container with a startup phase. Its value is the startup probe, if there is one.
pub(super) const STARTUP_LABEL: &str = "rswarm.startup";
const LIVENESS_LABEL: &str = "rswarm.liveness-only";
const READY_DELAY_LABEL: &str = "rswarm.ready-delay-ms";
/// The label of a container whose disk usage is polled. Its value is the limit of the writable layer, if there is one.
const SCRATCH_LIMIT_LABEL: &str = "rswarm.scratch-limit";
const SCRATCH_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed hook or startup probe is reported. If it failed because the container exited, the exit is
/// reported instead during this time.
const FAILURE_REPORT_DELAY: Duration = Duration::from_millis(500);

pub(super) fn labels(spec: &ContainerSpec, config: &ImageConfig) -> impl Iterator<Item = (String, String)> {
    let options = &spec.options;
    let probe = options.startup_probe.clone().map(|startup| {
        let startup = Readiness { probe: resolve_probe(startup.probe, spec, config), ..startup };
        STANDARD_NO_PAD.encode(pb::Readiness::from(&startup).encode_to_vec())
    });
    let has_limit = options.scratch.iter().any(|mount| !mount.in_memory && mount.size_bytes > 0);
    let entries = [
        (STARTUP_LABEL, probe.or((!options.post_start.is_empty()).then(String::new))),
        (LIVENESS_LABEL, options.liveness_only.then(String::new)),
        (
            SCRATCH_LIMIT_LABEL,
            options.ephemeral_bytes.map(|it| it.to_string()).or(has_limit.then(String::new)),
        ),
        (
            READY_DELAY_LABEL,
            (!options.ready_delay.is_zero()).then(|| options.ready_delay.as_millis().to_string()),
        ),
    ];
    entries.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
}

/// The time that remains until a container's first readiness probe.
pub(super) fn ready_delay(labels: &BTreeMap<String, String>, running: &RunningRecord) -> Duration {
    let delay =
        Duration::from_millis(labels.get(READY_DELAY_LABEL).and_then(|it| it.parse().ok()).unwrap_or(0));
    let started = std::time::UNIX_EPOCH + Duration::from_nanos(running.started_unix_ns);
    delay.saturating_sub(rswarm_containers::wall_clock::now().duration_since(started).unwrap_or_default())
}

/// Holds back the other checks until the container has started up.
#[derive(Clone)]
pub(super) struct StartupGate(Option<watch::Receiver<()>>);

impl StartupGate {
    /// Waits until the container has completed startup. Never resolves if startup fails.
    pub(super) async fn wait_for_startup(self) {
        if let Some(mut receiver) = self.0
            && receiver.changed().await.is_err()
        {
            std::future::pending::<()>().await;
        }
    }
}

pub(super) fn spawn(
    labels: &BTreeMap<String, String>,
    checker: impl Fn() -> HealthChecker,
    checkers: &mut JoinSet<()>,
) -> StartupGate {
    if let Some(layer_limit) = labels.get(SCRATCH_LIMIT_LABEL) {
        checkers.spawn(checker().enforce_disk_limits(layer_limit.parse().ok()));
    }
    let has_check = labels.contains_key(HEALTH_LABEL);
    let is_liveness = has_check && labels.contains_key(LIVENESS_LABEL);
    if !is_liveness && !labels.contains_key(STARTUP_LABEL) {
        return StartupGate(None);
    }
    let checker = checker();
    let probe = decode_label::<pb::Readiness, Readiness>(labels, STARTUP_LABEL);
    let (sender, receiver) = watch::channel(());
    checkers.spawn(async move {
        if let Err(message) = checker.start_up(probe).await {
            sleep(FAILURE_REPORT_DELAY).await;
            return checker.send_observation(Observation::Unhealthy(first_line(&message))).await;
        }
        if is_liveness || !has_check {
            checker.send_observation(Observation::Healthy).await;
        }
        sender.send_replace(());
    });
    StartupGate(Some(receiver))
}

impl HealthChecker {
    async fn start_up(&self, probe: Option<Readiness>) -> Result<(), String> {
        self.executor.run_post_start(&self.container).await?;
        let Some(Readiness { probe, interval, timeout, retries }) = probe else { return Ok(()) };
        if self.executor.has_completed_stage(&self.container, Stage::StartupProbe).await {
            return Ok(());
        }
        // The first probe is immediate, and is not one of the retries.
        let mut failures = 0;
        loop {
            match self.run_probe(&probe, timeout).await {
                Some(result) if result.passed => break,
                Some(result) if failures == retries => {
                    return Err(format!("startup probe failed: {}", result.summary));
                }
                Some(result) => {
                    failures += 1;
                    self.send_observation(Observation::StartupProbeFailed(result.summary)).await;
                }
                None => {}
            }
            sleep(interval).await;
        }
        self.executor.complete_stage(&self.container, Stage::StartupProbe).await;
        Ok(())
    }

    async fn enforce_disk_limits(self, layer_limit: Option<u64>) {
        let mut delay = SCRATCH_POLL_INTERVAL;
        loop {
            sleep(delay).await;
            let started_at = Instant::now();
            let executor = self.executor.clone();
            let id = self.container.clone();
            let layer = rswarm_base::background::spawn_blocking(move || {
                let limit = layer_limit?;
                let used = executor.writable_layer_bytes(&id)?;
                (used > limit).then(|| {
                    format!(
                        "the container wrote {used} bytes, more than its ephemeral storage limit of {limit}"
                    )
                })
            });
            let layer = layer.await.ok().flatten();
            if let Some(message) = self.executor.scratch_overflow(&self.container).await.or(layer) {
                return self.send_observation(Observation::Unhealthy(message)).await;
            }
            // Poll less often if scanning is slow, so that a volume with many files uses at most 5% of a CPU.
            delay = SCRATCH_POLL_INTERVAL.max(started_at.elapsed() * 20);
        }
    }
}
