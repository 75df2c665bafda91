//! Counts the instructions and allocated bytes of the hot operations, at two sizes, and compares them with
//! `baseline.txt`. Unlike times, these counts do not depend on the machine's load.
//!
//! The program runs itself under Valgrind's Callgrind, once for each size. A daemon cannot run there, so the operations
//! call the libraries as the daemon does, and leave out its authentication, forwarding and Raft log.

mod callgrind;
mod cluster;
mod meter;
mod operations;
mod ratchet;
mod stacks;
mod table;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use meter::Meter;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use table::{Costs, Row, Table};

/// The number of services at the small size. The large one has [`table::SCALE`] times as many.
const SMALL_SERVICES: usize = 100;

#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Keep Callgrind's profiles in this directory
    #[arg(long, global = true)]
    profiles: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Fail if the counts differ from the baseline, or grow faster than the cluster
    Check { baseline: PathBuf },
    /// Write the counts to the baseline
    Update { baseline: PathBuf },
    /// Run the operations, and print the allocated bytes of each sample
    #[command(hide = true)]
    Run { services: usize },
}

fn main() -> Result<ExitCode> {
    let Arguments { command, profiles } = Arguments::parse();
    match command {
        Command::Check { baseline } => return check(&baseline, profiles.as_deref()),
        Command::Update { baseline } => {
            let measured = measure(profiles.as_deref())?;
            std::fs::write(&baseline, measured.to_string())
                .with_context(|| format!("cannot write {}", baseline.display()))?;
        }
        Command::Run { services } => {
            let mut meter = Meter::default();
            operations::run_all(services, &mut meter)?;
            for sample in meter.samples() {
                writeln!(std::io::stdout(), "{} {}", sample.operation, sample.bytes)?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn check(path: &Path, profiles: Option<&Path>) -> Result<ExitCode> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let baseline: Table = text.parse().with_context(|| format!("cannot parse {}", path.display()))?;
    let measured = measure(profiles)?;
    println!("{measured}");

    let failures = ratchet::compare(&baseline, &measured);
    if failures.is_empty() {
        println!("The counts of all {} operations match the baseline.", measured.0.len());
        return Ok(ExitCode::SUCCESS);
    }
    failures.iter().for_each(|failure| println!("{failure}"));
    println!(
        "If a change is intended, or the compiler is new, run `.ci/jobs/costs update` and commit the result."
    );
    Ok(ExitCode::FAILURE)
}

fn measure(profiles: Option<&Path>) -> Result<Table> {
    let temporary = tempfile::tempdir().context("cannot create a temporary directory")?;
    let directory = profiles.unwrap_or(temporary.path());
    let count = |name: &str, services: usize| -> Result<Costs> {
        eprintln!("Counting with {services} services");
        callgrind::count(services, &directory.join(name))
    };
    let small = count("small", SMALL_SERVICES)?;
    let large = count("large", SMALL_SERVICES * table::SCALE)?;

    let rows = small.into_iter().map(|(operation, small)| {
        let large = *large.get(&operation).with_context(|| format!("{operation} ran at only one size"))?;
        Ok((operation, Row { small, large }))
    });
    rows.collect::<Result<_>>().map(Table)
}
