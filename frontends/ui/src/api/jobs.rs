//! Runs CLI commands for the web UI. Each command gets its own thread, because its future is not `Send`.

use super::Result;
use crate::error::HttpError;
use rswarm_cli::embedded::Job;
use rswarm_client::Connection;
use std::io::{self, Write};
use tokio::sync::{mpsc, oneshot};

/// The stack size of a job's thread. CLI commands expect as much stack as a main thread has.
const STACK_BYTES: usize = 8 << 20;
/// The maximum size of a command's output. The rest is omitted.
const OUTPUT_BYTES_MAX: usize = 8 << 20;

/// Runs a job, and sends its output to `lines`. Dropping the future cancels the job.
pub(super) async fn run(
    connection: Connection,
    job: Job,
    lines: mpsc::UnboundedSender<String>,
    with_progress: bool,
) -> Result<()> {
    let runtime = tokio::runtime::Handle::current();
    let (mut sender, result) = oneshot::channel();
    let work = move || {
        let writer = || Box::new(LineSender { lines: lines.clone(), line: Vec::new(), written: 0 });
        let err: Box<dyn Write> = if with_progress { writer() } else { Box::new(io::sink()) };
        runtime.block_on(async {
            tokio::select! {
                done = job.run(connection, writer(), err) => drop(sender.send(done)),
                () = sender.closed() => {}
            }
        });
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(work).map_err(anyhow::Error::from)?;
    Ok(result.await.map_err(|_| HttpError::rejected("the command crashed, so its outcome is unknown"))??)
}

/// Runs a job and returns the lines of its standard output.
pub(super) async fn output(connection: Connection, job: Job) -> Result<Vec<String>> {
    let (sender, mut lines) = mpsc::unbounded_channel();
    run(connection, job, sender, false).await?;
    Ok(std::iter::from_fn(|| lines.try_recv().ok()).collect())
}

/// Builds the arguments of a CLI command. `operand` comes from the browser, so it is never allowed to be parsed as an
/// option.
pub(super) fn arguments(command: &str, operand: &str) -> Vec<String> {
    let separator = operand.starts_with('-').then_some("--");
    command
        .split(' ')
        .chain(separator)
        .chain(Some(operand).filter(|it| !it.is_empty()))
        .map(str::to_owned)
        .collect()
}

/// A command line as a user would type it in a shell.
pub(super) fn format_command(args: &[String]) -> String {
    let quote = |arg: &String| {
        if arg.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=:@".contains(c)) {
            format!(" {arg}")
        } else {
            format!(" '{}'", arg.replace('\'', r"'\''"))
        }
    };
    format!("rswarm{}", String::from_iter(args.iter().map(quote)))
}

struct LineSender {
    lines: mpsc::UnboundedSender<String>,
    line: Vec<u8>,
    written: usize,
}

impl LineSender {
    fn send_line(&mut self) {
        // Ignore a closed channel: the command keeps running even if nobody reads its output.
        let _ =
            self.lines.send(String::from_utf8_lossy(&std::mem::take(&mut self.line)).trim_end().to_owned());
    }
}

impl Write for LineSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.written > OUTPUT_BYTES_MAX {
                break;
            }
            // Count each line's `String` overhead in the channel toward the output limit too.
            self.written += part.len() + size_of::<String>();
            let part = if self.written > OUTPUT_BYTES_MAX { b"(further output is omitted)\n" } else { part };
            self.line.extend(part);
            if part.ends_with(b"\n") {
                self.send_line();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for LineSender {
    fn drop(&mut self) {
        if !self.line.is_empty() {
            self.send_line();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_neither_an_option_nor_shell_syntax() {
        for (name, typed) in
            [("shop/web", "shop/web"), ("--detach", "-- --detach"), ("*.a b'", r"'*.a b'\'''")]
        {
            assert_eq!(format_command(&arguments("http renew", name)), format!("rswarm http renew {typed}"));
        }
    }
}
