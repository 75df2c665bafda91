//! As in Compose, even `up --detach` waits until the conditions in `depends_on` are met.

use super::{WaitOptions, WaitTarget, wait_for_all};
use crate::{Client, Context};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{Condition, Service};
use std::time::{Duration, Instant};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until none of the deployed services waits for another.
///
/// # Errors
/// If a required dependency fails, the wait times out, or the user interrupts.
pub async fn wait_for_dependencies(
    cx: &mut Context,
    client: &mut Client,
    deployed: &[WaitTarget],
    options: &WaitOptions,
) -> Result<()> {
    let started = Instant::now();
    let mut options = WaitOptions { detach: false, ..options.clone() };
    let services = fetch(client, deployed).await?;
    let select = |is_wanted: &dyn Fn(&Service, &str) -> bool| -> Vec<WaitTarget> {
        let wanted =
            deployed.iter().filter(|target| services.iter().any(|service| is_wanted(service, &target.name)));
        wanted.cloned().collect()
    };

    wait_for_all(cx, client, select(&needs_outcome_of), &options).await?;

    let blocked = select(&|service, name| service.spec.name == name && is_blocked(service));
    options.timeout = options.timeout.map(|timeout| timeout.saturating_sub(started.elapsed()));
    let mut poller = client.clone();
    // The first branch reports a dependency's failure and a loss of contact. It would also wait for the new tasks.
    tokio::select! {
        outcome = wait_for_all(cx, client, blocked.clone(), &options) => outcome,
        () = until_unblocked(&mut poller, &blocked) => Ok(()),
    }
}

/// Whether a dependency has to be watched itself. An unchanged service is never blocked, and a failed migration's
/// own outcome comes with its logs.
fn needs_outcome_of(service: &Service, dependency: &str) -> bool {
    let spec = service.desired_spec();
    match spec.depends_on.get(dependency).filter(|_| !spec.optional_dependencies.contains(dependency)) {
        Some(Condition::Completed) => true,
        Some(Condition::Healthy) => !is_blocked(service),
        Some(Condition::Started) | None => false,
    }
}

fn is_blocked(service: &Service) -> bool {
    let spec = service.desired_spec();
    service.is_waiting_for_dependencies() && !spec.depends_on.is_empty() && spec.mode.replicas() != Some(0)
}

async fn until_unblocked(client: &mut Client, targets: &[WaitTarget]) {
    // A pending update also ends when a later change cancels it, which only the full wait can judge.
    let has_proceeded = |service: &Service| {
        let mut own = targets.iter().filter(|target| target.name == service.spec.name);
        !is_blocked(service)
            && own
                .all(|target| target.request.version == 0 || service.rollout.index <= target.request.version)
    };
    while !fetch(client, targets).await.is_ok_and(|services| services.iter().all(has_proceeded)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn fetch(client: &mut Client, targets: &[WaitTarget]) -> Result<Vec<Service>> {
    let names: Vec<String> = targets.iter().map(|target| target.name.clone()).collect();
    // A request without names would match all services in the cluster.
    if names.is_empty() {
        return Ok(Vec::new());
    }
    Ok(decode_all(client.services(&names).await?.services)?)
}
