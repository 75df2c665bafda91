//! How long the tasks of a node that lost power are missing, and the effect on the service's clients.

use super::figure::{Figure, Samples, Stat};
use super::load::RequestStream;
use super::{demo_service, log_progress, testbed::Testbed};
use anyhow::{Context, Result, bail};
use rswarm_chaos::lab::Lab;
use rswarm_proto::v1 as pb;
use std::time::{Duration, Instant};

const SERVICE: &str = "bench-loss";
/// The port at which the service is published on every node.
const PORT: u16 = 8081;
/// Two tasks for each node.
const REPLICAS: u32 = 8;
/// How long replacement may take before the benchmark gives up.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for one API call.
const CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// How often the API is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Requests are counted until this long after the last task was replaced.
const POST_RECOVERY_PERIOD: Duration = Duration::from_millis(500);
/// A request that takes at least this long counts as slow.
const SLOW_THRESHOLD: Duration = Duration::from_millis(250);

/// Measures the loss of a worker `trials` times, and that of the leader half as often.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let mut spec = demo_service(SERVICE, REPLICAS);
    spec.endpoint.ports = vec![super::ingress_port(PORT, 80)];
    let leader = testbed.wait_until_healthy().await?;
    testbed.create(&leader, &spec).await?;
    testbed.wait_for_replicas(&leader, SERVICE, REPLICAS).await?;

    let mut workers = Samples::default();
    let mut leaders = Samples::default();
    let mut sent = 0;
    let mut failed = Samples::default();
    let mut slow = Samples::default();
    let leader_trials = trials.div_ceil(2);
    for number in 1..=trials + leader_trials {
        let is_leader_trial = number > trials;
        let leader = testbed.wait_until_healthy().await?;
        testbed.scale(&leader, SERVICE, 0).await?;
        testbed.scale(&leader, SERVICE, REPLICAS).await?;
        let victim = if is_leader_trial { leader.clone() } else { testbed.worker().to_owned() };
        let description = if is_leader_trial { "the leader's node" } else { "a worker" };
        let trial = trial(testbed, &victim)
            .await
            .with_context(|| format!("loss of {description}, trial {number}"))?;
        let (of, total) = if is_leader_trial { (number - trials, leader_trials) } else { (number, trials) };
        log_progress(&format!(
            "loss of {description}, {of} of {total}: replaced after {:.0} ms; of {} requests {} failed, {} slow",
            trial.replaced, trial.sent, trial.failed, trial.slow
        ));
        if is_leader_trial {
            leaders.push(trial.replaced)
        } else {
            workers.push(trial.replaced)
        }
        sent += trial.sent;
        failed.push(trial.failed as f64);
        slow.push(trial.slow as f64);
    }
    testbed.remove(&testbed.wait_until_healthy().await?, SERVICE).await?;
    log_progress(&format!("{sent} requests to the published port in all trials together"));

    let ms = |metric, description, of, samples: &Samples| Figure::new(metric, description, of, samples, "ms");
    let count = |metric, description, samples: &Samples| {
        Figure::new(metric, description, Stat::Sum, samples, "count")
    };
    let figures = [
        ms("node.loss.p50_ms", "worker powered off: until its tasks run elsewhere", Stat::Median, &workers)
            .map(|figure| figure.target("<=3000")),
        ms("node.loss.p99_ms", "the same, the slowest", Stat::P99, &workers),
        ms("node.loss.leader.p50_ms", "the leader's node powered off: the same", Stat::Median, &leaders)
            .map(|figure| figure.target("<=4000")),
        ms("node.loss.leader.p99_ms", "the same, the slowest", Stat::P99, &leaders),
        count("published.failed_on_node_loss", "requests to the survivors that failed, all trials", &failed),
        count("published.slow_on_node_loss", "requests that took over 250 ms, all trials", &slow),
    ];
    Ok(figures.into_iter().flatten().collect())
}

struct Trial {
    /// Milliseconds from the power loss until as many tasks as wanted run on other nodes.
    replaced: f64,
    sent: usize,
    failed: usize,
    slow: usize,
}

async fn trial(testbed: &Testbed, victim: &str) -> Result<Trial> {
    let survivors: Vec<&String> = testbed.names().iter().filter(|name| *name != victim).collect();
    let addresses = survivors.iter().map(|name| testbed.address(name)).collect::<Result<_>>()?;
    let mut clients = Vec::new();
    for name in survivors.iter().filter(|name| testbed.managers().contains(name)) {
        clients.push(testbed.client(name).await?);
    }
    let lost = testbed.id(victim)?.to_owned();
    let request = pb::ListTasksRequest { services: vec![SERVICE.into()], ..Default::default() };
    let tasks = clients[0].tasks(request.clone()).await?.tasks;
    if !tasks.iter().any(|task| task.node == lost && task.observed() == pb::Observed::Running) {
        bail!("no task runs on {victim}");
    }
    let stream = RequestStream::requests(addresses, PORT);
    stream.wait_for_successes(Instant::now(), 10, WAIT_TIMEOUT).await.context("before the failure")?;

    let mut replaced = tokio::task::JoinSet::new();
    let failed_at = Instant::now();
    for mut client in clients {
        let request = request.clone();
        let lost = lost.clone();
        replaced.spawn(async move {
            loop {
                if let Ok(Ok(list)) = tokio::time::timeout(CALL_TIMEOUT, client.tasks(request.clone())).await
                {
                    let is_running =
                        |task: &&pb::Task| task.observed() == pb::Observed::Running && task.node != lost;
                    if list.tasks.iter().filter(is_running).count() >= REPLICAS as usize {
                        return Instant::now();
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
    testbed.with_lab(victim, Lab::kill).await?;
    let first = tokio::time::timeout(WAIT_TIMEOUT, replaced.join_next()).await;
    let first = first
        .ok()
        .flatten()
        .with_context(|| format!("the tasks were not replaced within {} s", WAIT_TIMEOUT.as_secs()))?;
    let replaced_at = first.context("a poller has panicked")?;
    drop(replaced);

    tokio::time::sleep(POST_RECOVERY_PERIOD).await;
    let end = Instant::now();
    // Requests in flight get time to finish.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let records = stream.records();
    for (message, count) in stream.errors() {
        log_progress(&format!("failed {count} times: {message}"));
    }
    drop(stream);
    testbed.with_lab(victim, Lab::start).await?;
    let records_in_window = || records.iter().filter(|record| record.done >= failed_at && record.sent <= end);
    Ok(Trial {
        replaced: replaced_at.duration_since(failed_at).as_secs_f64() * 1000.0,
        sent: records_in_window().count(),
        failed: records_in_window().filter(|record| !record.ok).count(),
        slow: records_in_window()
            .filter(|record| record.ok && record.done - record.sent > SLOW_THRESHOLD)
            .count(),
    })
}
