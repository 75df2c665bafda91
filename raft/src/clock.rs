//! A clock that can be slowed down, and the runtime through which openraft reads it.
//!
//! openraft's heartbeat interval, election timeouts, leases and RPC deadlines are fixed when it starts. Slowing its
//! clock lengthens all of them in proportion.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::stream::{Stream, StreamExt, poll_fn};
use openraft::{AsyncRuntime, Instant as _, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use tokio::time::Instant;

tokio::task_local! {
    /// The clock of the log to which the current task belongs. Other tasks see real time.
    static CLOCK: Clock;
}

/// The monotonic clock of one log; clones share it.
#[derive(Clone)]
pub(crate) struct Clock(Arc<Mutex<Rate>>);

/// The clock's rate since its last change.
struct Rate {
    since: ClockTime,
    /// The real seconds in one second of the clock.
    slowdown: f64,
}

impl Rate {
    fn now(&self) -> ClockTime {
        let real = Instant::now();
        let elapsed = (real - self.since.real).div_f64(self.slowdown);
        ClockTime { slowed: self.since.slowed + elapsed, real }
    }
}

impl Clock {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Rate { since: ClockTime::real_now(), slowdown: 1.0 })))
    }

    /// Runs `future`, and the tasks that openraft spawns from it, on this clock.
    pub(crate) fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CLOCK.scope(self.clone(), future)
    }

    /// Runs `stream` on this clock, whichever task polls it.
    pub(crate) fn scope_stream<S: Stream + Unpin>(
        &self,
        mut stream: S,
    ) -> impl Stream<Item = S::Item> + Unpin + use<S> {
        let clock = self.clone();
        poll_fn(move |context| CLOCK.sync_scope(clock.clone(), || stream.poll_next_unpin(context)))
    }

    /// Changes the rate. Timers that are running keep their deadlines.
    pub(crate) fn set_slowdown(&self, slowdown: f64) {
        let mut rate = self.rate();
        *rate = Rate { since: rate.now(), slowdown };
    }

    /// The real time that this clock currently takes to advance by `duration`.
    pub(crate) fn to_real(&self, duration: Duration) -> Duration {
        duration.mul_f64(self.rate().slowdown)
    }

    fn rate(&self) -> MutexGuard<'_, Rate> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}

/// A time on a [`Clock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClockTime {
    slowed: Instant,
    /// When the clock was read.
    real: Instant,
}

impl ClockTime {
    /// The real time since the clock was read.
    pub(crate) fn real_elapsed(self) -> Duration {
        self.real.elapsed()
    }

    fn real_now() -> Self {
        let now = Instant::now();
        Self { slowed: now, real: now }
    }
}

impl openraft::Instant for ClockTime {
    fn now() -> Self {
        CLOCK.try_with(|clock| clock.rate().now()).unwrap_or_else(|_| Self::real_now())
    }
}

impl Add<Duration> for ClockTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self { slowed: self.slowed + duration, ..self }
    }
}

impl Sub<Duration> for ClockTime {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self { slowed: self.slowed - duration, ..self }
    }
}

impl Sub for ClockTime {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.slowed - earlier.slowed
    }
}

impl AddAssign<Duration> for ClockTime {
    fn add_assign(&mut self, duration: Duration) {
        self.slowed += duration;
    }
}

impl SubAssign<Duration> for ClockTime {
    fn sub_assign(&mut self, duration: Duration) {
        self.slowed -= duration;
    }
}

/// tokio's runtime on the current task's [`Clock`].
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = ClockTime;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;
    #[cfg(not(feature = "sim"))]
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    #[cfg(feature = "sim")]
    type ThreadLocalRng = rand::rngs::StdRng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let clock = CLOCK.try_with(Clock::clone).unwrap_or_else(|_| Clock::new());
        tokio::spawn(clock.scope(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(to_real(duration))
    }

    fn sleep_until(deadline: ClockTime) -> Self::Sleep {
        Self::sleep(deadline - ClockTime::now())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout(to_real(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: ClockTime,
        future: F,
    ) -> Self::Timeout<R, F> {
        Self::timeout(deadline - ClockTime::now(), future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    #[cfg(not(feature = "sim"))]
    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    #[cfg(feature = "sim")]
    fn thread_rng() -> Self::ThreadLocalRng {
        crate::sim::next_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

fn to_real(duration: Duration) -> Duration {
    CLOCK.try_with(|clock| clock.to_real(duration)).unwrap_or(duration)
}
