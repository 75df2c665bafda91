//! `rswarm logs -f web`, `rswarm logs --grep timeout --stack shop`

use crate::service::log_stream::{self, Query};
use crate::service::logs::LogOptions;
use crate::stack::short_names;
use crate::{Context, failure_from_status, pb};
use anyhow::{Context as _, Result};
use clap::builder::NonEmptyStringValueParser;
use futures_util::TryStreamExt as _;
use rswarm_control::model::split_container_name;
use std::io::Write as _;

/// Fetch or search the logs of services and tasks
#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Service or task; short names work in a project directory
    #[arg(value_name = "SERVICE|TASK", required_unless_present_any = ["grep", "stack", "label"])]
    of: Option<String>,
    /// Show only lines that match a regular expression; searches all services unless you select some
    #[arg(long, value_name = "PATTERN")]
    grep: Option<String>,
    /// Ignore case in the pattern
    #[arg(short, long, requires = "grep")]
    ignore_case: bool,
    /// Treat the pattern as literal text
    #[arg(short = 'F', long, requires = "grep")]
    fixed_strings: bool,
    /// Select the services and cron jobs of a stack
    #[arg(long, value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    stack: Option<String>,
    /// Select services by a service or container label; repeat to require several
    #[arg(short, long, value_name = "KEY[=VALUE]", value_parser = NonEmptyStringValueParser::new())]
    label: Vec<String>,
    #[command(flatten)]
    options: LogOptions,
}

impl Logs {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let target = match &self.of {
            Some(name) => Some(short_names::expand_name(cx, &mut client, name).await?),
            None => None,
        };
        if self.grep.is_none() && self.stack.is_none() && self.label.is_empty() {
            return self.options.print_all(cx, target.as_slice()).await;
        }
        let response = log_stream::open(client, Query::Search(self.search_request(target.as_deref())?)).await;
        let mut lines =
            response.map_err(|status| failure_from_status(&status)).context("cannot search the logs")?;
        let mut printer = self.options.printer();
        let mut has_matches = false;
        while let Some(line) = lines.try_next().await.map_err(|status| failure_from_status(&status))? {
            has_matches |= line.note.is_empty();
            // Print matches from the container's stderr to stdout too, so that a pipe receives all of them.
            printer.push(cx, pb::LogLine { stderr: false, ..line })?;
        }
        if !has_matches {
            writeln!(cx.err, "No matching lines.")?;
        }
        printer.finish(cx)
    }

    fn search_request(&self, target: Option<&str>) -> Result<pb::SearchLogsRequest> {
        let pb::LogsRequest { follow, tail, since_ms, until_ms, .. } = self.options.request()?;
        let selected = self.options.container.qualify_name(target.unwrap_or_default());
        let (name, container) = split_container_name(&selected);
        Ok(pb::SearchLogsRequest {
            of: Vec::from_iter(target.map(|_| name.to_owned())),
            stack: self.stack.clone().unwrap_or_default(),
            labels: self.label.clone(),
            container: container.unwrap_or_default().to_owned(),
            filter: Some(pb::LogFilter {
                pattern: self.grep.clone().unwrap_or_default(),
                ignore_case: self.ignore_case,
                fixed_string: self.fixed_strings,
                tail: u32::try_from(tail).ok(),
            }),
            since_ms,
            until_ms,
            follow,
        })
    }
}
