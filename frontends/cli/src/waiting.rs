//! Helpers for waiting on work that runs in the cluster independently of the CLI, such as a backup or a cron job run.

use crate::output::units::{format_duration, parse_duration};
use crate::{ExitStatus, Failure};
use anyhow::Result;
use std::time::{Duration, Instant};
use tonic::Code;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long the cluster may be unreachable before a command stops waiting.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

tokio::task_local! {
    /// Set when a command runs inside a server process. It must not install a Ctrl-C handler there, because Ctrl-C
    /// would no longer stop the server.
    pub static EMBEDDED: ();
}

/// Waits for Ctrl-C.
pub async fn interrupted() {
    match EMBEDDED.try_with(|()| ()) {
        Ok(()) => std::future::pending().await,
        Err(_) => drop(tokio::signal::ctrl_c().await),
    }
}

/// Whether and how long a command waits.
#[derive(Debug, clap::Args)]
pub struct Waiting {
    /// Exit immediately instead of waiting
    #[arg(short, long)]
    pub detach: bool,
    /// Maximum time to wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "detach")]
    timeout: Option<Duration>,
}

impl Waiting {
    /// Waits for `work`. Fails with `help` at the timeout or on Ctrl-C.
    pub async fn run_with_timeout<T>(&self, work: impl Future<Output = Result<T>>, help: &str) -> Result<T> {
        self.run_with_timeout_since(Instant::now(), work, help).await
    }

    /// Like [`run_with_timeout`](Self::run_with_timeout), for a command that has been waiting since `started_at`.
    pub async fn run_with_timeout_since<T>(
        &self,
        started_at: Instant,
        work: impl Future<Output = Result<T>>,
        help: &str,
    ) -> Result<T> {
        let timeout = self.timeout.unwrap_or_default();
        let failure = tokio::select! {
            // Other commands treat a broken pipe as success, but here it is a failure because the outcome is still
            // unknown.
            done = work => match done {
                Err(error) if crate::is_broken_pipe(&error) => Failure::general("the output was closed before the result was known"),
                done => return done,
            },
            () = tokio::time::sleep(timeout.saturating_sub(started_at.elapsed())), if self.timeout.is_some() => {
                Failure::new(ExitStatus::TimedOut, format!("timed out with no result after {}", format_duration(timeout)))
            }
            () = interrupted() => Failure::new(ExitStatus::Interrupted, "interrupted"),
        };
        Err(failure.with_help(help).into())
    }
}

/// Tracks how long an RPC has been failing, in order to limit retries.
#[derive(Debug, Default)]
pub struct RetryTimer {
    since: Option<Instant>,
}

impl RetryTimer {
    /// Sleeps before a retry if the error may be due to a leader change or a restart. Fails on other errors, or once
    /// the call has been failing for too long.
    pub async fn wait(&mut self, error: rswarm_client::Error) -> Result<(), Failure> {
        use Code::{Aborted, Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
        if !matches!(error.code, Aborted | Cancelled | DeadlineExceeded | Internal | Unavailable | Unknown) {
            return Err(error.into());
        }
        if self.since.get_or_insert_with(Instant::now).elapsed() > LEADER_TIMEOUT {
            return Err(Failure::new(ExitStatus::TimedOut, error.message).with_help("see `rswarm status`"));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}
