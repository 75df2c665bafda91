//! Supervises the daemon's long-lived components. A component that panics restarts after a delay, without affecting
//! the others. `rswarm status` shows the message of every panic in the process.

use crate::failpoint;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rswarm_control::model::legacy::PANIC_WARNING_PREFIX;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, PanicHookInfo};
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The initial and maximum restart delay for a component that panics shortly after it starts.
const RESTART_DELAY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(10));
/// A component that ran for at least this long before it panicked restarts immediately, and its backoff is reset.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
/// How many panic locations are remembered.
const LOCATIONS_MAX: usize = 32;
/// How many characters of a panic's message are kept.
const MESSAGE_MAX: usize = 300;

/// A source location at which the daemon has panicked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Panic {
    /// The component, or the thread if the panic was outside any component.
    pub component: String,
    /// The source location, such as `daemon/agent/src/session.rs:210`.
    pub location: String,
    /// The last panic's message.
    pub message: String,
    /// The number of panics.
    pub count: u64,
    /// The time of the first panic, in Unix milliseconds.
    pub first_ms: u64,
    /// The time of the last panic, in Unix milliseconds.
    pub last_ms: u64,
}

type PanicRecords = BTreeMap<(String, String), Panic>;

static PANICS: Mutex<PanicRecords> = Mutex::new(PanicRecords::new());

thread_local! {
    /// The component that this thread is currently running.
    static CURRENT_COMPONENT: Cell<&'static str> = const { Cell::new("") };
}

fn records() -> MutexGuard<'static, PanicRecords> {
    PANICS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The panics since the daemon's start.
pub fn panics() -> Vec<Panic> {
    records().values().cloned().collect()
}

/// Summarizes the daemon's panics as a warning to report to the managers, or returns `None` if there were none.
pub fn panic_warning() -> Option<String> {
    let records = records();
    let last = records.values().max_by_key(|panic| panic.last_ms)?;
    let Panic { component: part, location, message, .. } = last;
    let times: u64 = records.values().map(|panic| panic.count).sum();
    let times = if times == 1 { "once".to_owned() } else { format!("{times} times") };
    Some(format!("{PANIC_WARNING_PREFIX} {times} since it started, last in `{part}`: {message} ({location})"))
}

/// Installs a panic hook that records every panic, including those that only fail a single call.
pub fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            record_panic(panic);
            before(panic);
        }));
    });
}

fn record_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let file = panic.location().map_or("", |at| at.file());
    let part = match (CURRENT_COMPONENT.get(), thread.name()) {
        ("", Some("tokio-rt-worker" | "main") | None) => crate_name(file),
        ("", Some(thread)) => thread,
        (part, _) => part,
    };
    let source_location = format!("{file}:{}", panic.location().map_or(0, |at| at.line()));
    let message = panic.payload_as_str().unwrap_or("no message").chars().take(MESSAGE_MAX).collect();
    let now_ms = crate::clock::now().0;
    let mut records = records();
    let key = (part.to_owned(), source_location.clone());
    if records.len() >= LOCATIONS_MAX && !records.contains_key(&key) {
        return;
    }
    let new = || Panic {
        component: key.0.clone(),
        location: source_location,
        message: String::new(),
        count: 0,
        first_ms: now_ms,
        last_ms: now_ms,
    };
    let record = records.entry(key.clone()).or_insert_with(new);
    record.count += 1;
    record.last_ms = now_ms;
    record.message = message;
}

/// The crate that a source file belongs to: `netoverlay`, or `openraft-0.10.0`.
fn crate_name(file: &str) -> &str {
    let (before, _) = file.rsplit_once("/src/").unwrap_or((file, ""));
    before.rsplit('/').next().unwrap_or_default()
}

/// A component that restarts when it panics.
pub struct Supervised {
    name: &'static str,
    stop: CancellationToken,
    pause: Duration,
    has_begun: bool,
}

impl Supervised {
    /// Creates the supervisor for one component, which is no longer restarted once `stop` is canceled.
    pub fn new(name: &'static str, stop: &CancellationToken) -> Self {
        Self { name, stop: stop.clone(), pause: Duration::ZERO, has_begun: false }
    }

    /// Runs the component's work to completion. Returns true if it panicked and should restart, after waiting for a
    /// delay that grows with repeated panics.
    pub async fn run_catching_panic(&mut self, work: impl Future<Output = ()>) -> bool {
        let name = self.name;
        let started_at = Instant::now();
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let work = async {
            if is_first {
                failpoint::panic_if_armed(name);
            }
            work.await;
        };
        let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
        let outcome = poll_fn(|cx| {
            let before = CURRENT_COMPONENT.replace(name);
            let polled = work.as_mut().poll(cx);
            CURRENT_COMPONENT.set(before);
            polled
        });
        if outcome.await.is_ok() || self.stop.is_cancelled() {
            return false;
        }
        let pause = self.next_delay(started_at.elapsed());
        tracing::error!(part = name, ?pause, "a daemon component panicked; restarting it");
        tokio::select! {
            () = self.stop.cancelled() => false,
            () = tokio::time::sleep(pause) => true,
        }
    }

    fn next_delay(&mut self, uptime: Duration) -> Duration {
        if uptime >= BACKOFF_RESET_AFTER {
            self.pause = Duration::ZERO;
        }
        let delay = self.pause;
        self.pause = (delay * 2).clamp(RESTART_DELAY.0, RESTART_DELAY.1);
        delay
    }
}

/// Runs a stateless component: `begin` is called again after each panic.
///
/// The work is boxed, so that the supervision loop and the runtime's task code are compiled once for all components.
pub fn supervise<'a, W: Future<Output = ()> + Send + 'a>(
    name: &'static str,
    stop: CancellationToken,
    begin: impl Fn() -> W + Send + 'a,
) -> BoxFuture<'a, ()> {
    let begin = move || -> BoxFuture<'a, ()> { Box::pin(begin()) };
    Box::pin(supervise_boxed(name, stop, Box::new(begin)))
}

/// Starts the work of a component.
type StartFn<'a> = Box<dyn Fn() -> BoxFuture<'a, ()> + Send + 'a>;

async fn supervise_boxed(name: &'static str, stop: CancellationToken, begin: StartFn<'_>) {
    let mut part = Supervised::new(name, &stop);
    while part.run_catching_panic(begin()).await {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn recorded_panics(part: &str) -> Vec<(u64, String)> {
        let of_part = panics().into_iter().filter(|panic| panic.component == part);
        of_part.map(|panic| (panic.count, panic.message)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_panicking_component_restarts_alone_and_the_panic_is_recorded() {
        install_panic_hook();
        let stop = CancellationToken::new();
        let begun = AtomicU32::new(0);
        let other = tokio::spawn(supervise("other part", stop.clone(), {
            let stop = stop.clone();
            move || stop.clone().cancelled_owned()
        }));
        supervise("tried part", stop.clone(), || async {
            let time = begun.fetch_add(1, Ordering::Relaxed);
            // The work is also supervised across an await point, after which another thread may poll it.
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert!(time >= 3, "attempt {time}");
        })
        .await;
        assert_eq!(begun.into_inner(), 4);
        assert_eq!(recorded_panics("tried part"), [(3, "attempt 2".to_owned())]);
        assert!(!other.is_finished() && recorded_panics("other part").is_empty());
        stop.cancel();
        other.await.expect("it ends when it is told to");
    }

    #[tokio::test(start_paused = true)]
    async fn a_component_that_panics_during_shutdown_is_not_restarted() {
        let stop = CancellationToken::new();
        let begun = AtomicU32::new(0);
        let work = || async {
            begun.fetch_add(1, Ordering::Relaxed);
            stop.cancel();
            panic!("in the end");
        };
        supervise("last part", stop.clone(), work).await;
        assert_eq!(begun.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn the_restart_delay_grows_to_its_limit_and_resets_after_a_long_run() {
        let mut part = Supervised::new("any", &CancellationToken::new());
        let mut after = |ran| part.next_delay(Duration::from_secs(ran)).as_millis();
        assert_eq!([1; 11].map(&mut after), [0, 50, 100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
        assert_eq!([60, 1].map(after), [0, 50]);
    }
}
