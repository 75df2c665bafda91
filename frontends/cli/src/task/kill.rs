//! `rswarm kill web.1`

use super::send;
use crate::stack::edits::warn_about_edits_in_task;
use crate::stack::short_names::{expand_container_name, find_container};
use crate::stack::stop::stop_container;
use crate::{Context, pb};
use anyhow::Result;
use rswarm_control::model::signal_number;
use rswarm_proto::v1::task_action_request::What;
use std::io::Write as _;

/// Send a signal to the main process of tasks
#[derive(Debug, clap::Args)]
pub struct Kill {
    /// Signal: a name such as HUP or SIGRTMIN+3, or a number
    #[arg(short, long, default_value = "KILL", value_parser = parse_signal)]
    signal: i32,
    /// Task names (such as `web.1`), IDs or ID prefixes
    #[arg(required = true, value_name = "TASK")]
    tasks: Vec<String>,
}

impl Kill {
    /// Runs the command. The cluster treats a killed task like any other that exits, but as in Docker, a container that
    /// is killed by its `container_name` stays stopped.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.tasks, async |cx, task| {
            if Some(self.signal) == signal_number("KILL")
                && let Some(container) = find_container(&mut client, task).await
            {
                stop_container(cx, &mut client, &container, Some(0)).await?;
                return Ok(writeln!(cx.out, "{task}")?);
            }
            let expanded = expand_container_name(&mut client, task).await?;
            if Some(self.signal) == signal_number("HUP") {
                // Servers reload their configuration on this signal.
                warn_about_edits_in_task(cx, &mut client, &expanded).await?;
            }
            let request = pb::TaskActionRequest {
                task: expanded,
                what: What::Kill.into(),
                signal: self.signal,
                ..Default::default()
            };
            send(&mut client, request).await?;
            Ok(writeln!(cx.out, "{task}")?)
        })
        .await
    }
}

fn parse_signal(text: &str) -> Result<i32, String> {
    signal_number(text).ok_or_else(|| "invalid signal".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(clap::Parser)]
    struct Program {
        #[command(flatten)]
        kill: Kill,
    }

    #[test]
    fn signals_are_named_as_for_the_stop_signal() {
        let signal = |options: &str| {
            let line = format!("kill {options} web.1");
            Program::try_parse_from(line.split_whitespace()).map(|program| program.kill.signal).ok()
        };
        for (options, number) in [
            ("", Some(9)),
            ("-s HUP", Some(1)),
            ("--signal SIGRTMIN+3", Some(37)),
            ("--signal=15", Some(15)),
            ("-s 0", None),
            ("-s SIGNOTHING", None),
        ] {
            assert_eq!(signal(options), number, "{options}");
        }
    }
}
