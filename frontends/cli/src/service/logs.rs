//! `rswarm service logs -f web`

use super::log_stream::{self, Query};
use crate::context::{Color, Context};
use crate::local_tasks;
use crate::output::units::{format_rfc3339, now_ms, parse_time_ms};
use crate::{failure_from_status, pb};
use anyhow::{Context as _, Result};
use futures_util::stream::{StreamExt as _, select_all};
use std::collections::BTreeMap;
use std::io::Write as _;

/// Fetch the logs of a service or task
#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Service or task
    #[arg(value_name = "SERVICE|TASK")]
    of: String,
    #[command(flatten)]
    options: LogOptions,
}

/// The options for the output of tasks.
#[derive(Debug, Default, clap::Args)]
pub struct LogOptions {
    #[command(flatten)]
    pub(crate) container: crate::container_flag::ContainerFlag,
    /// Follow log output
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines to show from the end of the logs, or `all`
    #[arg(short = 'n', long, value_name = "LINES", default_value = "all", value_parser = parse_tail)]
    tail: i64,
    /// Show logs since a relative time (10m) or timestamp (2026-11-20T23:07:07, local time if no zone is given)
    #[arg(long, value_name = "MOMENT")]
    since: Option<String>,
    /// Show logs until a relative time (10m) or timestamp (2026-11-20T23:07:07, local time if no zone is given)
    #[arg(long, value_name = "MOMENT")]
    until: Option<String>,
    /// Show the task and node as extra details
    #[arg(long)]
    details: bool,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Do not prefix lines with their source
    #[arg(long, alias = "no-log-prefix")]
    raw: bool,
    /// Do not include task IDs
    #[arg(long)]
    no_task_ids: bool,
    /// Accepted for compatibility; IDs are always printed in full
    #[arg(long, hide = true)]
    no_trunc: bool,
    /// Accepted for compatibility; output is never colored
    #[arg(long, hide = true)]
    no_color: bool,
}

fn parse_tail(text: &str) -> Result<i64, String> {
    match text {
        "all" => Ok(-1),
        text => text.parse::<u32>().map(i64::from).map_err(|_| "expected a number of lines, or `all`".into()),
    }
}

impl Logs {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        self.options.print_all(cx, &[self.of]).await
    }
}

impl LogOptions {
    /// Options that print the whole log without line prefixes.
    pub fn raw() -> Self {
        Self { tail: -1, raw: true, ..Self::default() }
    }

    /// Builds a logs request from these options. The caller fills in the service or task.
    pub fn request(&self) -> Result<pb::LogsRequest> {
        let moment = |text: &Option<String>| {
            let moment = text.as_deref().map(|text| parse_time_ms(text, now_ms())).transpose();
            moment.map_err(crate::failure::Failure::usage_error)
        };
        Ok(pb::LogsRequest {
            of: String::new(),
            follow: self.follow,
            tail: self.tail,
            since_ms: moment(&self.since)?.unwrap_or(0),
            until_ms: moment(&self.until)?.unwrap_or(0),
            stdout: true,
            stderr: true,
            ..Default::default()
        })
    }

    pub fn printer(&self) -> LogPrinter<'_> {
        LogPrinter { options: self, width: 0, parts: LineAssembler::default() }
    }

    /// Prints the output of these services and tasks, in the order in which it arrives.
    pub async fn print_all(&self, cx: &mut Context, of: &[String]) -> Result<()> {
        let request = self.request()?;
        let mut client = cx.client().await?;
        let mut streams = Vec::new();
        for of in of {
            let request = pb::LogsRequest { of: self.container.qualify_name(of), ..request.clone() };
            let error_context = move || format!("cannot read the logs of `{of}`");
            let stream = match log_stream::open(client.clone(), Query::Read(request.clone())).await {
                Ok(stream) => stream,
                Err(status) if local_tasks::is_leader_unreachable(&status) => {
                    let lines = local_tasks::logs(&mut client, &request).await.with_context(error_context)?;
                    lines.ok_or_else(|| failure_from_status(&status)).with_context(error_context)?
                }
                Err(status) => return Err(failure_from_status(&status)).with_context(error_context),
            };
            let checked = move |line: Result<pb::LogLine, tonic::Status>| {
                line.map_err(|status| failure_from_status(&status)).with_context(error_context)
            };
            streams.push(stream.map(checked));
        }
        let mut streams = select_all(streams);
        let mut printer = self.printer();
        while let Some(line) = streams.next().await.transpose()? {
            printer.push(cx, line)?;
        }
        printer.finish(cx)
    }

    fn print(&self, cx: &mut Context, line: &pb::LogLine, width: &mut usize) -> Result<()> {
        let text = self.render(line, width);
        if line.stderr {
            // Flush stdout first, so that lines stay in order if stdout and stderr go to the same place.
            cx.out.flush()?;
            cx.err.raw_writer().write_all(&text)?;
        } else {
            cx.out.raw_writer().write_all(&text)?;
            if self.follow {
                cx.out.flush()?;
            }
        }
        Ok(())
    }

    /// Formats a line with its prefix. `width` tracks the widest prefix so far, to keep lines aligned.
    fn render(&self, line: &pb::LogLine, width: &mut usize) -> Vec<u8> {
        let mut text = Vec::new();
        if self.timestamps {
            text.extend(format_rfc3339(line.at_ns).into_bytes());
            text.push(b' ');
        }
        if !self.raw {
            let id = if self.no_task_ids { String::new() } else { format!(".{}", line.task_id) };
            let from = format!("{}{id}@{}", line.task_name, line.node_name);
            *width = from.chars().count().max(*width);
            text.extend(format!("{from:0$}    | ", *width).into_bytes());
        }
        if self.details {
            let node = &line.node_name;
            let task = &line.task_id;
            text.extend(format!("rswarm.node.name={node},rswarm.task.id={task} ").into_bytes());
        }
        text.extend_from_slice(&line.line);
        text.push(b'\n');
        text
    }
}

/// Prints the messages of log streams.
pub struct LogPrinter<'a> {
    options: &'a LogOptions,
    width: usize,
    parts: LineAssembler,
}

impl LogPrinter<'_> {
    /// Prints a status note immediately, or a log line once all its fragments have arrived.
    pub fn push(&mut self, cx: &mut Context, line: pb::LogLine) -> Result<()> {
        if !line.note.is_empty() {
            let note = cx.colorize(Color::Yellow, "Note:", &format!("Note: {}", line.note));
            return Ok(writeln!(cx.err, "{note}")?);
        }
        self.parts.join(line).map_or(Ok(()), |line| self.options.print(cx, &line, &mut self.width))
    }

    /// Prints any incomplete lines that are still buffered.
    pub fn finish(mut self, cx: &mut Context) -> Result<()> {
        self.parts.into_partial_lines().try_for_each(|line| self.options.print(cx, &line, &mut self.width))
    }
}

/// Reassembles long lines that arrive in parts. Parts from different tasks and streams may be interleaved.
#[derive(Default)]
struct LineAssembler {
    /// The first part of each unfinished line, and the text so far.
    partial_lines: BTreeMap<(String, bool), (pb::LogLine, Vec<u8>)>,
}

impl LineAssembler {
    /// The maximum length of a reassembled line, in bytes. Longer lines are split.
    const LINE_MAX: usize = 64 << 20;

    /// Adds a line or a part of one. Returns the whole line once it is complete.
    fn join(&mut self, next: pb::LogLine) -> Option<pb::LogLine> {
        let stream_key = (next.task_id.clone(), next.stderr);
        if !next.partial && !self.partial_lines.contains_key(&stream_key) {
            return Some(next);
        }
        let partial = next.partial;
        let text = next.line.clone();
        let (_, buffer) = self.partial_lines.entry(stream_key.clone()).or_insert_with(|| (next, Vec::new()));
        buffer.extend_from_slice(&text);
        if partial && buffer.len() < Self::LINE_MAX {
            return None;
        }
        self.partial_lines.remove(&stream_key).map(assemble_line)
    }

    /// Returns the incomplete lines that are still buffered.
    fn into_partial_lines(self) -> impl Iterator<Item = pb::LogLine> {
        self.partial_lines.into_values().map(assemble_line)
    }
}

fn assemble_line((line, text): (pb::LogLine, Vec<u8>)) -> pb::LogLine {
    pb::LogLine { line: text.into(), partial: false, ..line }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;
    use expect_test::expect;

    #[test]
    fn the_parts_of_a_long_line_are_joined() {
        let part = |task: &str, text: &str, partial| pb::LogLine {
            task_id: task.into(),
            line: text.to_owned().into(),
            partial,
            ..Default::default()
        };
        let mut parts = LineAssembler::default();
        let all = [
            part("1", "one ", true),
            part("2", "other", false),
            part("1", "and ", true),
            part("3", "cut", true),
            part("1", "two", false),
        ];
        let whole: Vec<_> = all.into_iter().filter_map(|part| parts.join(part)).collect();
        let texts =
            |lines: Vec<pb::LogLine>| lines.into_iter().map(|line| line.line.to_vec()).collect::<Vec<_>>();
        assert_eq!(texts(whole), [&b"other"[..], b"one and two"]);
        assert_eq!(texts(parts.into_partial_lines().collect()), [b"cut"]);
    }

    fn printed(argv: &[&str]) -> String {
        let argv = ["logs"].into_iter().chain(argv.iter().copied()).chain(["web"]);
        let logs: Logs = arguments(argv).expect("it parses");
        let mut width = 0;
        let line = |task: &str, node: &str, text: &str| pb::LogLine {
            task_id: "0000000000001".into(),
            task_name: task.into(),
            node_name: node.into(),
            at_ns: 1_795_216_027_500_000_000,
            line: text.to_owned().into(),
            ..Default::default()
        };
        let lines = [line("web.1", "n10", "hello"), line("web.2", "n1", "world")];
        let lines = lines.iter().flat_map(|line| logs.options.render(line, &mut width)).collect();
        String::from_utf8(lines).expect("it is text")
    }

    #[test]
    fn lines_name_their_task_and_node() {
        expect![[r"
            web.1.0000000000001@n10    | hello
            web.2.0000000000001@n1     | world
        "]]
        .assert_eq(&printed(&[]));
        assert_eq!(printed(&["--raw", "-t"]), "2026-11-20T23:07:07.5Z hello\n2026-11-20T23:07:07.5Z world\n");
        assert_eq!(
            printed(&["--raw", "--details"]),
            "rswarm.node.name=n10,rswarm.task.id=0000000000001 hello\n\
             rswarm.node.name=n1,rswarm.task.id=0000000000001 world\n"
        );
        assert_eq!(printed(&["--no-task-ids"]), "web.1@n10    | hello\nweb.2@n1     | world\n");
    }

    #[test]
    fn tail_values_are_parsed() {
        assert_eq!(parse_tail("all"), Ok(-1));
        assert_eq!(parse_tail("0"), Ok(0));
        assert!(parse_tail("-3").is_err());
    }
}
