//! `rswarm lab ui|env`: connects clients on this machine to a lab.

use std::{io::Write, os::unix::process::CommandExt, process::Command};

use anyhow::{Context, Result};
use clap::Args;

use super::{LabName, own_program};
use crate::lab::{self, Lab, Sockets, shell_quote};

/// Open the lab's web UI on this machine
#[derive(Debug, Args)]
pub struct Ui {
    #[command(flatten)]
    target: Target,
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long)]
    port: Option<u16>,
    /// Print the URL without opening a browser
    #[arg(long)]
    no_open: bool,
}

/// Print shell commands that point rswarm and docker at the lab
///
/// Run `eval "$(rswarm lab env)"` to set RSWARM_SOCKET and DOCKER_HOST in your shell, and
/// `eval "$(rswarm lab env --unset)"` to remove them.
#[derive(Debug, Args)]
pub struct Env {
    #[command(flatten)]
    target: Target,
    /// Print the commands that disconnect the shell from the lab
    #[arg(long, short, conflicts_with = "node")]
    unset: bool,
}

#[derive(Debug, Args)]
struct Target {
    #[command(flatten)]
    lab: LabName,
    /// Node to connect to [default: the first running manager]
    #[arg(long)]
    node: Option<String>,
}

impl Target {
    fn sockets(&self) -> Result<Sockets> {
        Lab::sockets(&lab::base_directory(), &self.lab.name, self.node.as_deref())
    }
}

impl Ui {
    /// Replaces this process with `rswarm ui`. Returns only on failure.
    pub fn run(&self) -> Result<()> {
        let mut command = Command::new(own_program()?);
        command.arg("--socket").arg(self.target.sockets()?.rswarm).arg("ui");
        command.args(self.port.map(|port| format!("--port={port}")));
        command.args(self.no_open.then_some("--no-open"));
        Err(command.exec()).context("cannot run `rswarm ui`")
    }
}

impl Env {
    pub fn run(&self, out: &mut impl Write) -> Result<()> {
        if self.unset {
            return Ok(writeln!(out, "unset RSWARM_SOCKET DOCKER_HOST")?);
        }
        let Sockets { node, rswarm, docker } = self.target.sockets()?;
        let (rswarm, docker) = rswarm.to_str().zip(docker.to_str()).context("the lab's path is not UTF-8")?;
        writeln!(out, "export RSWARM_SOCKET={}", shell_quote(rswarm))?;
        writeln!(out, "export DOCKER_HOST={}", shell_quote(&format!("unix://{docker}")))?;
        // These would send Docker clients elsewhere, or make them expect TLS.
        writeln!(out, "unset DOCKER_CONTEXT DOCKER_TLS_VERIFY")?;
        let flag = self.target.lab.flag();
        Ok(writeln!(
            out,
            "# To apply this to your shell, run: eval \"$(rswarm lab env{flag} --node {node})\""
        )?)
    }
}
