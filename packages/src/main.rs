//! Builds and packages a release of rswarm. The `.ci/release` script runs this binary.

use anyhow::Result;
use clap::Parser;
use rswarm_packages::{Release, Target, Toolchain, target_directory};
use std::path::PathBuf;

/// Build rswarm for distribution, package it, and print the paths of the release's files
#[derive(Parser)]
#[command(bin_name = ".ci/release")]
struct Args {
    /// CPU architecture [default: this machine's]
    #[arg(long)]
    target: Option<Target>,
    /// Package this binary instead of building one. It must come from this checkout and toolchain, which the
    /// license notices and the SBOM describe
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Directory for the files [default: target/packages]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let toolchain = Toolchain::detect(args.target.map_or_else(Target::host, Ok)?)?;
    let target_directory = target_directory()?;
    let binary = args.binary.map_or_else(|| toolchain.build(&target_directory), Ok)?;
    let output = args.output.unwrap_or_else(|| target_directory.join("packages"));
    let Release { deb, rpm, tarball, sbom, installer, checksums } =
        rswarm_packages::build_release(&binary, &toolchain, &output)?;
    for path in [deb, rpm, tarball, sbom, installer, checksums] {
        println!("{}", path.display());
    }
    Ok(())
}
