//! `rswarm prepare-shutdown`. It belongs to this crate because it also works when the daemon is dead.

use anyhow::{Context as _, Result, anyhow, ensure};
use rswarm_base::config::{Config, Flags};
use rswarm_client::lab;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;

/// Stop this machine's tasks gracefully before it shuts down
///
/// Under systemd this happens by itself. With another init system, run this command before the daemon and the network
/// stop. The node takes tasks again when its daemon next starts.
#[derive(Debug, clap::Args)]
pub struct PrepareShutdown {
    /// Fail instead of asking a running daemon
    #[arg(long, hide = true)]
    no_daemon: bool,
    /// State directory of the daemon, in case it is not running
    #[arg(long, env = "RSWARM_STATE_DIR", value_name = "PATH")]
    state_dir: Option<PathBuf>,
    /// Run directory of the daemon, in case it is not running
    #[arg(long, env = "RSWARM_RUN_DIR", value_name = "PATH")]
    run_dir: Option<PathBuf>,
    /// Configuration file of the daemon, in case it is not running
    #[arg(long, default_value = "/etc/rswarm/rswarm.toml", value_name = "PATH")]
    config: PathBuf,
}

impl PrepareShutdown {
    pub fn run(self, socket: PathBuf, out: &mut impl Write) -> Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let stopped = if !self.no_daemon && UnixStream::connect(&socket).is_ok() {
            runtime.block_on(async {
                let mut client = rswarm_client::connect(&socket, None).await?;
                let response =
                    client.local.prepare_shutdown(rswarm::shutdown::PrepareShutdownRequest {}).await;
                let response = response.map_err(|status| anyhow!("{}", status.message()));
                anyhow::Ok(
                    response.context("the daemon cannot stop its tasks")?.into_inner().stopped as usize,
                )
            })?
        } else {
            ensure!(
                !lab::manages_daemon(&socket),
                "the lab node's daemon is not running; {}",
                lab::START_HELP
            );
            let Self { state_dir, run_dir, config, .. } = self;
            // With both directories given, a broken configuration file must not keep containers from stopping.
            let config = if state_dir.is_some() && run_dir.is_some() { PathBuf::new() } else { config };
            let config = Config::new(Flags { state_dir, run_dir, config, ..Flags::default() }, Some(socket))?;
            runtime.block_on(rswarm::daemon::shut_down_offline(config))?
        };
        writeln!(out, "Stopped {stopped} {}.", if stopped == 1 { "task" } else { "tasks" })?;
        Ok(ExitCode::SUCCESS)
    }
}
