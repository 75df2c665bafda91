//! `rswarm bench all`

use crate::{Kind, Options, RepositorySize, Size};
use anyhow::Result;
use rswarm_chaos::drill;
use std::io::Write;
use std::process::ExitCode;

/// Benchmark rswarm on a temporary lab (requires root, except for gateway, raft, join, restart, elections and
/// schedule)
#[derive(Debug, clap::Args)]
pub struct Command {
    /// Benchmark to run
    #[arg(value_enum, default_value = "all")]
    kind: Kind,
    /// Number of trials per benchmark [default: 20; 100 for leader-kill and task-exit, 40 for exec and
    /// observe, 10 for node-loss, 5 for raft, restart, rollout, stack, ports, schedule, log-search, sync and lab, 3 for
    /// volume-move, cluster, build, gateway and page, 1 for join]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    trials: Option<u16>,
    /// Seconds to observe the cluster while it idles, or for elections, the web UI or event streams
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86400))]
    seconds: u64,
    /// Busy threads per CPU during the elections benchmark; use 0 if the CPUs are already loaded
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(0..=64))]
    hogs: u16,
    /// Number of grants to create in the api benchmark, which then also measures the cost of authorization
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=2_000))]
    grants: u16,
    /// Number of nodes in the large cluster
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    nodes: u32,
    /// Number of tasks to start at once on the large cluster [default: 30000; 20000 for page]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    tasks: Option<u32>,
    /// Number of files in the repository of the sync benchmark
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1_000..=1_000_000))]
    files: u32,
    /// Size of each of those files, in bytes
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(16..=100_000))]
    file_bytes: u32,
    /// Print one line of JSON for each result
    #[arg(long)]
    json: bool,
    /// Name of the lab
    #[arg(long, default_value = "bench")]
    name: String,
}

impl Command {
    /// Runs the command. Blocks until everything is measured and the lab is removed.
    ///
    /// # Errors
    /// As [`run`](crate::run).
    pub fn run(self, out: &mut impl Write) -> Result<ExitCode> {
        anyhow::ensure!(
            self.grants == 0 || self.kind == Kind::Api,
            "--grants applies only to `rswarm bench api`"
        );
        let trials = self.trials.map(usize::from);
        let default = if self.kind == Kind::Page { 20_000 } else { 30_000 };
        let size = Size { nodes: self.nodes, tasks: self.tasks.unwrap_or(default) };
        let options = Options {
            kind: self.kind,
            trials,
            seconds: self.seconds,
            hogs: self.hogs.into(),
            grants: self.grants,
            name: self.name,
            size,
            repository: RepositorySize { files: self.files, file_bytes: self.file_bytes },
        };
        // Read before the benchmark, so that the load is not the benchmark's own.
        let commit = drill::commit();
        let machine = drill::machine();
        let mut figures = Vec::new();
        let result = crate::run(&options, &mut figures);
        if self.json {
            for figure in &figures {
                writeln!(out, "{}", figure.json(&commit, &machine))?;
            }
        } else {
            write!(out, "{}", crate::table(&figures))?;
        }
        out.flush()?;
        result.map(|()| ExitCode::SUCCESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct CommandLine {
        #[command(flatten)]
        bench: Command,
    }

    fn parse(line: &str) -> Result<Command, clap::Error> {
        CommandLine::try_parse_from(line.split(' ')).map(|line| line.bench)
    }

    #[test]
    fn everything_is_measured_by_default() {
        let all = parse("bench").unwrap();
        assert_eq!((all.kind, all.trials, all.seconds, all.name.as_str()), (Kind::All, None, 60, "bench"));
        let one = parse("bench node-loss --trials 3 --json").unwrap();
        assert_eq!((one.kind, one.trials, one.json), (Kind::NodeLoss, Some(3), true));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in ["bench everything", "bench idle --seconds 0", "bench start --trials 0"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
