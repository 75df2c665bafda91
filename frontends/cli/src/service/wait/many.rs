//! Waits for several services to converge, and shows the progress of those still pending.

use super::stream::progress_stream;
use super::{
    SeenCanaries, TASKS_SHOWN_MAX, WaitOptions, final_outcome, follow_up_hint, print_log_tail, print_outcome,
    progress_lines, timeout_failure,
};
use crate::failure::format_error;
use crate::{Client, Context, ExitStatus, Failure, pb};
use anyhow::Result;
use futures_util::stream::{self, StreamExt};
use pb::service_progress::State;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// The maximum number of services watched concurrently. It stays below the limit of 200 concurrent gRPC calls per
/// connection.
const MAX_CONCURRENT_WATCHES: usize = 64;

impl WaitOptions {
    /// Whether output is kept to a minimum.
    pub fn is_quiet(&self) -> bool {
        self.quiet
    }

    /// Whether the command returns without waiting for convergence.
    pub fn is_detached(&self) -> bool {
        self.detach
    }
}

/// A service to wait for.
#[derive(Clone, Debug)]
pub struct WaitTarget {
    pub(super) name: String,
    pub(super) request: pb::WatchServiceRequest,
}

impl WaitTarget {
    /// A service that must converge on this version and revision of its spec. Revision 0 accepts any.
    pub fn for_update(name: &str, version: u64, revision: u64) -> Self {
        let request = pb::WatchServiceRequest {
            service: name.into(),
            version,
            revision,
            ignores_pending: true,
            removal: false,
        };
        Self { name: name.into(), request }
    }

    /// A service to wait for after a stack deployment. Its new spec may be pending until its dependencies are ready.
    pub fn for_deployment(name: &str, version: u64, revision: u64) -> Self {
        let mut awaited = Self::for_update(name, version, revision);
        awaited.request.ignores_pending = false;
        awaited
    }

    /// A removed service whose tasks must stop.
    pub fn for_removal(name: &str, id: &str) -> Self {
        let request = pb::WatchServiceRequest { service: id.into(), removal: true, ..Default::default() };
        Self { name: name.into(), request }
    }
}

/// Waits for all services, and keeps waiting for the rest if one fails.
///
/// # Errors
/// If a service cannot converge without user action, the wait times out, or the user interrupts. If there are several
/// errors, the one with the most significant exit code is returned, and the others are printed.
pub async fn wait_for_all(
    cx: &mut Context,
    client: &mut Client,
    services: Vec<WaitTarget>,
    options: &WaitOptions,
) -> Result<()> {
    wait_for_services(cx, client, services, options).await.map(drop)
}

/// Like [`wait_for_all`], but also returns the canaries observed, which the caller needs to wait for a stack release.
///
/// # Errors
/// As [`wait_for_all`].
pub async fn wait_for_services(
    cx: &mut Context,
    client: &mut Client,
    services: Vec<WaitTarget>,
    options: &WaitOptions,
) -> Result<SeenCanaries> {
    let mut canaries = SeenCanaries::default();
    if options.detach {
        return Ok(canaries);
    }
    let started = Instant::now();
    let has_several = services.len() > 1;
    let undecided = watch_services(cx, client, services, options, started, &mut canaries).await?;
    // A canary is still judged after it is ready, so it may have been rolled back during the wait for the others.
    if has_several && !undecided.is_empty() {
        let options = WaitOptions { quiet: true, ..options.clone() };
        canaries.awaits_promotion = false;
        watch_services(cx, client, undecided, &options, started, &mut canaries).await?;
    }
    Ok(canaries)
}

/// Follows each service until its wait ends. Returns those that ended with a canary that awaits promotion.
async fn watch_services(
    cx: &mut Context,
    client: &mut Client,
    services: Vec<WaitTarget>,
    options: &WaitOptions,
    started: Instant,
    canaries: &mut SeenCanaries,
) -> Result<Vec<WaitTarget>> {
    let mut undecided = Vec::new();
    let streams: Vec<_> = services
        .iter()
        .enumerate()
        .map(|(at, service)| {
            progress_stream(client.clone(), service.request.clone()).map(move |message| (at, message))
        })
        .collect();
    let mut messages = std::pin::pin!(stream::iter(streams).flatten_unordered(MAX_CONCURRENT_WATCHES));
    let mut waiting: PendingServices =
        services.into_iter().map(|service| (service, pb::ServiceProgress::default())).enumerate().collect();
    let mut progress = cx.new_progress();
    let mut last_error = None;
    // Limit the height only on a terminal, where progress is redrawn in place. Other output prints each line once.
    let max_lines = if cx.is_terminal { TASKS_SHOWN_MAX + 2 } else { usize::MAX };
    while !waiting.is_empty() {
        let timeout = options.timeout(*canaries);
        let (at, message) = tokio::select! {
            next = messages.next() => match next {
                Some(next) => next,
                None => break,
            },
            () = tokio::time::sleep(timeout.saturating_sub(started.elapsed())) => {
                for (service, last) in waiting.values() {
                    let late = timeout_failure(&service.name, last, timeout, service.request.removal);
                    keep_worst_failure(cx, &mut last_error, late)?;
                }
                break;
            }
            () = crate::waiting::interrupted() => {
                let failure = Failure::new(ExitStatus::Interrupted, "interrupted; the operation continues in the background");
                let first = waiting.values().next().map(|(it, _)| follow_up_hint(&it.name, it.request.removal));
                let failure = first.into_iter().fold(failure, Failure::with_help);
                keep_worst_failure(cx, &mut last_error, failure)?;
                break;
            }
        };
        let Some(waited) = waiting.get_mut(&at) else { continue };
        if let Ok(next) = &message {
            let added =
                Duration::from_millis(next.canary_duration_ms.saturating_sub(waited.1.canary_duration_ms));
            canaries.duration = canaries.duration.saturating_add(added);
            if next.has_canary && next.state() == State::Settled {
                canaries.awaits_promotion = true;
                undecided.push(waited.0.clone());
            }
        }
        if let Some(end) = record_progress(waited, message) {
            if cx.is_terminal {
                progress.clear(&mut cx.err)?;
            }
            if end.is_err() && !options.quiet {
                // Print the state of the service's tasks before reporting its failure.
                match waiting.get(&at).filter(|_| cx.is_terminal) {
                    Some(failed) => writeln!(cx.err, "{}", service_lines(failed).join("\n"))?,
                    None => progress.redraw(&mut cx.err, render_frame(&waiting, max_lines))?,
                }
            }
            let Some((service, last)) = waiting.remove(&at) else { continue };
            match end {
                Ok(detail) if !options.quiet => print_outcome(cx, &service.name, &detail, started)?,
                Ok(_) => {}
                Err(failure) => {
                    print_log_tail(cx, client, &last).await?;
                    keep_worst_failure(cx, &mut last_error, failure)?;
                }
            }
        }
        if !options.quiet {
            progress.redraw(&mut cx.err, render_frame(&waiting, max_lines))?;
        }
    }
    last_error.map_or(Ok(undecided), |failure| Err(failure.into()))
}

/// Keeps the more significant failure, so that the exit code does not depend on the order of events. Prints the other.
fn keep_worst_failure(cx: &mut Context, worst: &mut Option<Failure>, mut failure: Failure) -> Result<()> {
    const SEVERITY_ORDER: [ExitStatus; 7] = [
        ExitStatus::TimedOut,
        ExitStatus::Inconclusive,
        ExitStatus::Superseded,
        ExitStatus::NotConverged,
        ExitStatus::Paused,
        ExitStatus::RolledBack,
        ExitStatus::Interrupted,
    ];
    let rank = |failure: &Failure| SEVERITY_ORDER.iter().position(|exit| *exit == failure.exit_status);
    let Some(worst) = worst else {
        *worst = Some(failure);
        return Ok(());
    };
    if rank(&failure) >= rank(worst) {
        std::mem::swap(worst, &mut failure);
    }
    Ok(cx.err.write_all(format_error(&failure.into()).as_bytes())?)
}

/// Records a progress message, and returns the result of the wait if the message is final.
fn record_progress(
    (service, last): &mut (WaitTarget, pb::ServiceProgress),
    message: Result<pb::ServiceProgress, Failure>,
) -> Option<Result<String, Failure>> {
    match message {
        Ok(message) => *last = message,
        Err(failure) => return Some(Err(failure)),
    }
    final_outcome(&service.name, last, service.request.removal)
}

/// The services that have not converged, each with its latest progress message.
type PendingServices = BTreeMap<usize, (WaitTarget, pb::ServiceProgress)>;

/// Renders the progress lines for a service and its tasks.
fn service_lines((service, last): &(WaitTarget, pb::ServiceProgress)) -> Vec<String> {
    let state_label = if service.request.revision == 0 { "running" } else { "up to date" };
    progress_lines(&service.name, last, service.request.removal, state_label)
}

/// Renders the progress of all pending services. Task lines are included only if everything fits in `max_lines`.
fn render_frame(waiting: &PendingServices, max_lines: usize) -> Vec<String> {
    let reported = waiting.values().filter(|(_, last)| last.state() != State::Unspecified);
    let blocks: Vec<Vec<String>> = reported.map(service_lines).collect();
    if blocks.iter().map(Vec::len).sum::<usize>() <= max_lines {
        return blocks.concat();
    }
    let omitted = blocks.len().saturating_sub(max_lines);
    let mut heads: Vec<String> = blocks.into_iter().filter_map(|lines| lines.into_iter().next()).collect();
    heads.truncate(max_lines);
    if omitted > 0 {
        heads.push(format!("and {omitted} more"));
    }
    heads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_shown_if_there_is_room_for_all() {
        let task =
            pb::TaskProgress { name: "x.1".into(), observed: "preparing".into(), ..Default::default() };
        let message = pb::ServiceProgress {
            state: State::Converging.into(),
            desired: 1,
            tasks: vec![task],
            ..Default::default()
        };
        let mut waiting: PendingServices = ["db", "web", "api"]
            .iter()
            .map(|name| (WaitTarget::for_update(name, 1, 0), message.clone()))
            .enumerate()
            .collect();
        let heads = ["db: 0 of 1 task running", "web: 0 of 1 task running", "api: 0 of 1 task running"];
        let task = "  x.1  preparing";
        assert_eq!(render_frame(&waiting, 6), [heads[0], task, heads[1], task, heads[2], task]);
        assert_eq!(render_frame(&waiting, 5), heads);
        assert_eq!(render_frame(&waiting, 2), [heads[0], heads[1], "and 1 more"]);
        waiting.insert(0, (WaitTarget::for_removal("db", "1"), pb::ServiceProgress::default()));
        assert_eq!(
            render_frame(&waiting, 2),
            heads[1..],
            "nothing is known of a service before its first message"
        );
    }
}
