//! Waits for a run and prints its logs, across leader changes.
//!
//! The log stream of a service does not end with its tasks, so the log is read once more when the run has finished.

use crate::service::logs::{LogOptions, LogPrinter};
use crate::waiting::RetryTimer;
use crate::{Client, Context, pb};
use anyhow::{Context as _, Result};
use rswarm_client::Error;
use rswarm_control::model::CronRun;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints the logs of a run of the cron job `name`, and returns the run once it has finished.
pub async fn follow(
    cx: &mut Context,
    client: &mut Client,
    name: &str,
    mut run: CronRun,
    options: &LogOptions,
) -> Result<CronRun> {
    // Every run is queued briefly, so poll once before reporting that it is waiting.
    if run.service.is_none() {
        run = poll(client, name, &run).await?;
    }
    let mut progress = cx.new_progress();
    while run.is_active()
        && let Some(reasons) = wait_reasons(client, &run).await
    {
        progress.redraw(&mut cx.err, reasons)?;
        run = poll(client, name, &run).await?;
    }
    progress.clear(&mut cx.err)?;
    let Some(service) = run.service else {
        if run.started_at.is_some() {
            cx.print_warnings(&[format!("the logs of {} were not kept", run.name)])?;
        }
        return Ok(run);
    };
    let mut reader = LogReader {
        client: client.clone(),
        request: pb::LogsRequest {
            of: options.container.qualify_name(&service.to_string()),
            ..options.request()?
        },
        printer: options.printer(),
        printed: LogPositions::default(),
    };
    let finished = async {
        while run.is_active() {
            run = poll(client, name, &run).await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        biased;
        finished = finished => finished?,
        error = reader.follow(cx) => return Err(error),
    }
    if let Err(error) = reader.read(cx, false).await {
        cx.print_warnings(&[format!("the end of the log may be missing: {}", error.downcast::<Error>()?)])?;
    }
    reader.printer.finish(cx)?;
    cx.out.flush()?;
    Ok(run)
}

/// What a run is waiting for; `None` once a task has started.
async fn wait_reasons(client: &mut Client, run: &CronRun) -> Option<Vec<String>> {
    let Some(service) = run.service else { return Some(vec!["waiting for the previous run".into()]) };
    let request = pb::ListTasksRequest { services: vec![service.to_string()], ..Default::default() };
    let tasks = client.tasks(request).await.ok()?.tasks;
    let notes = tasks.iter().filter(|task| !task.note.is_empty()).take(1);
    let is_waiting = tasks.iter().all(|task| task.observed() <= pb::Observed::Pending);
    is_waiting.then(|| notes.map(|task| format!("{} is pending: {}", run.name, task.note)).collect())
}

/// Sleeps for `POLL_INTERVAL`, then fetches the current state of the run.
async fn poll(client: &mut Client, name: &str, run: &CronRun) -> Result<CronRun> {
    sleep(POLL_INTERVAL).await;
    let mut retries = RetryTimer::default();
    let job = loop {
        match client.cron_job(name).await {
            Ok(job) => break job,
            Err(error) => retries.wait(error).await.context("the result of the run is unknown")?,
        }
    };
    job.history
        .into_iter()
        .rfind(|other| other.name == run.name)
        .with_context(|| format!("the run is no longer in the history of `{name}`"))
}

struct LogReader<'a> {
    client: Client,
    request: pb::LogsRequest,
    printer: LogPrinter<'a>,
    printed: LogPositions,
}

impl LogReader<'_> {
    /// Follows the log, reconnecting as needed. Returns only if writing the output fails.
    async fn follow(&mut self, cx: &mut Context) -> anyhow::Error {
        loop {
            match self.read(cx, true).await {
                Err(error) if !error.is::<Error>() => return error,
                // The caller may not read logs. Stop retrying, because each attempt would be audited; the final read
                // reports the error.
                Err(error)
                    if error
                        .downcast_ref::<Error>()
                        .is_some_and(|it| it.code == tonic::Code::PermissionDenied) =>
                {
                    std::future::pending().await
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Prints the lines that earlier calls have not printed.
    async fn read(&mut self, cx: &mut Context, follow: bool) -> Result<()> {
        let request = pb::LogsRequest { follow, ..self.request.clone() };
        let mut lines = self.client.control.logs(request).await.map_err(Error::from)?.into_inner();
        let mut repeated = self.printed.clone();
        while let Some(line) = lines.message().await.map_err(Error::from)? {
            if line.note.is_empty() {
                if repeated.skip(&line) {
                    continue;
                }
                self.printed.advance(&line);
                // Replace `--tail` with the timestamp of the first printed line, so that a reconnect starts there
                // however many lines follow.
                if self.request.tail >= 0 {
                    self.request.tail = -1;
                    self.request.since_ms = line.at_ns / 1_000_000;
                }
            }
            self.printer.push(cx, line)?;
            cx.out.flush()?;
        }
        Ok(())
    }
}

/// For each task, the timestamp of its last line, and the number of lines with that timestamp.
#[derive(Clone, Default)]
struct LogPositions(BTreeMap<String, (u64, u64)>);

impl LogPositions {
    fn advance(&mut self, line: &pb::LogLine) {
        let (at_ns, count) = self.0.entry(line.task_id.clone()).or_default();
        *count = if *at_ns == line.at_ns { *count + 1 } else { 1 };
        *at_ns = line.at_ns;
    }

    /// Returns whether `line` was already printed. Call it for each line, in order, when rereading the log.
    fn skip(&mut self, line: &pb::LogLine) -> bool {
        match self.0.get_mut(&line.task_id) {
            Some((at_ns, count)) if *count > 0 && line.at_ns <= *at_ns => {
                *count -= u64::from(line.at_ns == *at_ns);
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_resumes_after_any_line_even_if_timestamps_repeat() {
        let log = [("a", 1), ("a", 2), ("b", 1), ("a", 2), ("a", 2), ("b", 3), ("a", 4)]
            .map(|(task, at_ns)| pb::LogLine { task_id: task.into(), at_ns, ..Default::default() });
        for printed in 0..=log.len() {
            let mut positions = LogPositions::default();
            log[..printed].iter().for_each(|line| positions.advance(line));
            assert!(log.iter().filter(|line| !positions.skip(line)).eq(&log[printed..]), "{printed}");
        }
    }
}
