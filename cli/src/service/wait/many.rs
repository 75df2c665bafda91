//! Waits until all of several services run as specified, and shows the progress of those that do not yet.

use super::stream::messages;
use super::{Options, TASKS_SHOWN_MAX, follow, lines, print_log_tail, print_outcome, timed_out, verdict};
use crate::failure::report;
use crate::{Client, Context, Exit, Failure, pb};
use anyhow::Result;
use futures_util::stream::{self, StreamExt};
use pb::service_progress::State;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Instant;

/// The number of services that are watched at the same time: a connection carries at most 200 calls.
const CONCURRENCY: usize = 64;

impl Options {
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
pub struct Awaited {
    name: String,
    request: pb::WatchServiceRequest,
}

impl Awaited {
    /// A service that must converge on this version and revision of its spec. Revision 0 accepts any.
    pub fn changed(name: &str, version: u64, revision: u64) -> Self {
        let request = pb::WatchServiceRequest {
            service: name.into(),
            version,
            revision,
            ignores_pending: true,
            removal: false,
        };
        Self { name: name.into(), request }
    }

    /// A service of a deployment, whose new spec may wait for other services.
    pub fn deployed(name: &str, version: u64, revision: u64) -> Self {
        let mut awaited = Self::changed(name, version, revision);
        awaited.request.ignores_pending = false;
        awaited
    }

    /// A removed service whose tasks must stop.
    pub fn removed(name: &str, id: &str) -> Self {
        let request = pb::WatchServiceRequest { service: id.into(), removal: true, ..Default::default() };
        Self { name: name.into(), request }
    }
}

/// Waits for all services. If one fails, the others are still waited for.
///
/// # Errors
/// If a service cannot converge without another request, the wait times out, or the user interrupts. If there are
/// several errors, the one with the most significant exit code is returned, and the others are printed.
pub async fn all(
    cx: &mut Context,
    client: &mut Client,
    services: Vec<Awaited>,
    options: &Options,
) -> Result<()> {
    if options.detach {
        return Ok(());
    }
    let started = Instant::now();
    let streams: Vec<_> = services
        .iter()
        .enumerate()
        .map(|(at, service)| {
            messages(client.clone(), service.request.clone()).map(move |message| (at, message))
        })
        .collect();
    let mut messages = std::pin::pin!(stream::iter(streams).flatten_unordered(CONCURRENCY));
    let mut waiting: Waiting =
        services.into_iter().map(|service| (service, pb::ServiceProgress::default())).enumerate().collect();
    let (mut progress, mut last_error) = (cx.progress(), None);
    // A terminal shows a limited number of lines; elsewhere each line is printed once.
    let max_lines = if cx.live { TASKS_SHOWN_MAX + 2 } else { usize::MAX };
    let deadline = tokio::time::sleep(options.timeout);
    tokio::pin!(deadline);
    while !waiting.is_empty() {
        let (at, message) = tokio::select! {
            next = messages.next() => match next {
                Some(next) => next,
                None => break,
            },
            () = &mut deadline => {
                for (service, last) in waiting.values() {
                    let late = timed_out(&service.name, last, options.timeout, service.request.removal);
                    keep(cx, &mut last_error, late)?;
                }
                break;
            }
            _ = tokio::signal::ctrl_c() => {
                let failure = Failure::new(Exit::Interrupted, "interrupted; the operation continues in the background");
                let first = waiting.values().next().map(|(it, _)| follow(&it.name, it.request.removal));
                let failure = first.into_iter().fold(failure, Failure::help);
                keep(cx, &mut last_error, failure)?;
                break;
            }
        };
        let Some(waited) = waiting.get_mut(&at) else { continue };
        if let Some(end) = record_progress(waited, message) {
            if cx.live {
                progress.clear(&mut cx.err)?;
            }
            if end.is_err() && !options.quiet {
                // A failure is shown with the tasks that it concerns.
                match waiting.get(&at).filter(|_| cx.live) {
                    Some(failed) => writeln!(cx.err, "{}", about(failed).join("\n"))?,
                    None => progress.show(&mut cx.err, frame(&waiting, max_lines))?,
                }
            }
            let Some((service, last)) = waiting.remove(&at) else { continue };
            match end {
                Ok(detail) if !options.quiet => print_outcome(cx, &service.name, &detail, started)?,
                Ok(_) => {}
                Err(failure) => {
                    print_log_tail(cx, client, &last).await?;
                    keep(cx, &mut last_error, failure)?;
                }
            }
        }
        if !options.quiet {
            progress.show(&mut cx.err, frame(&waiting, max_lines))?;
        }
    }
    last_error.map_or(Ok(()), |failure| Err(failure.into()))
}

/// Keeps the more significant failure, so that the exit code does not depend on the order of events. Prints the other.
fn keep(cx: &mut Context, kept: &mut Option<Failure>, mut failure: Failure) -> Result<()> {
    const ORDER: [Exit; 6] = [
        Exit::TimedOut,
        Exit::Superseded,
        Exit::NotConverged,
        Exit::Paused,
        Exit::RolledBack,
        Exit::Interrupted,
    ];
    let rank = |failure: &Failure| ORDER.iter().position(|exit| *exit == failure.exit);
    let Some(kept) = kept else {
        *kept = Some(failure);
        return Ok(());
    };
    if rank(&failure) >= rank(kept) {
        std::mem::swap(kept, &mut failure);
    }
    Ok(cx.err.write_all(report(&failure.into()).as_bytes())?)
}

/// Records a progress message, and returns the result of the wait if the message is final.
fn record_progress(
    (service, last): &mut (Awaited, pb::ServiceProgress),
    message: Result<pb::ServiceProgress, Failure>,
) -> Option<Result<String, Failure>> {
    match message {
        Ok(message) => *last = message,
        Err(failure) => return Some(Err(failure)),
    }
    verdict(&service.name, last, service.request.removal)
}

/// The services that have not converged, each with its latest progress message.
type Waiting = BTreeMap<usize, (Awaited, pb::ServiceProgress)>;

/// The lines about a service and its tasks.
fn about((service, last): &(Awaited, pb::ServiceProgress)) -> Vec<String> {
    let wanted = if service.request.revision == 0 { "running" } else { "up to date" };
    lines(&service.name, last, service.request.removal, wanted)
}

/// The lines for all services, including their tasks if they fit.
fn frame(waiting: &Waiting, max_lines: usize) -> Vec<String> {
    let reported = waiting.values().filter(|(_, last)| last.state() != State::Unspecified);
    let each: Vec<Vec<String>> = reported.map(about).collect();
    if each.iter().map(Vec::len).sum::<usize>() <= max_lines {
        return each.concat();
    }
    let more = each.len().saturating_sub(max_lines);
    let mut heads: Vec<String> = each.into_iter().filter_map(|lines| lines.into_iter().next()).collect();
    heads.truncate(max_lines);
    if more > 0 {
        heads.push(format!("and {more} more"));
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
        let mut waiting: Waiting = ["db", "web", "api"]
            .iter()
            .map(|name| (Awaited::changed(name, 1, 0), message.clone()))
            .enumerate()
            .collect();
        let heads = ["db: 0 of 1 task running", "web: 0 of 1 task running", "api: 0 of 1 task running"];
        let task = "  x.1  preparing";
        assert_eq!(frame(&waiting, 6), [heads[0], task, heads[1], task, heads[2], task]);
        assert_eq!(frame(&waiting, 5), heads);
        assert_eq!(frame(&waiting, 2), [heads[0], heads[1], "and 1 more"]);
        waiting.insert(0, (Awaited::removed("db", "1"), pb::ServiceProgress::default()));
        assert_eq!(frame(&waiting, 2), heads[1..], "nothing is known of a service before its first message");
    }
}
