//! Connects this terminal to the shell that `--shell` opens in a failed step.

use crate::output::raw_mode::{RawModeGuard, window_size};
use crate::pb;
use pb::build_input::Kind as Input;
use rswarm_deploy::build::DebugShell;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::Sender;
use tokio::task::JoinSet;

/// A debug shell attached to this terminal. Restores the terminal mode on drop.
pub struct Shell {
    has_terminal: bool,
    _raw_mode: Option<RawModeGuard>,
    _tasks: JoinSet<()>,
}

impl Shell {
    pub fn options() -> pb::BuildShell {
        pb::BuildShell { terminal: io::stdin().is_terminal().then(terminal_size) }
    }

    pub fn start(sender: Sender<pb::BuildInput>, has_terminal: bool) -> io::Result<Self> {
        let raw_mode = has_terminal.then(RawModeGuard::enable).flatten();
        let mut tasks = JoinSet::new();
        if has_terminal {
            tasks.spawn(forward_resizes(sender.clone()));
        }
        std::thread::Builder::new().name("stdin".into()).spawn(move || forward_stdin(&sender))?;
        Ok(Self { has_terminal, _raw_mode: raw_mode, _tasks: tasks })
    }
}

impl DebugShell for Shell {
    fn write(&self, bytes: &[u8]) {
        // If stdout is captured, as in `image=$(rswarm build --shell .)`, use stderr so that the interactive shell
        // stays visible.
        let is_captured = self.has_terminal && !io::stdout().is_terminal();
        // Ignore write errors, so that a closed pipe does not hide the build's failure.
        let _ = if is_captured {
            io::stderr().write_all(bytes)
        } else {
            io::stdout().write_all(bytes).and_then(|()| io::stdout().flush())
        };
    }
}

fn terminal_size() -> pb::BuildTerminalSize {
    let pb::WindowSize { rows, columns } = window_size();
    pb::BuildTerminalSize { rows, columns }
}

/// Forwards terminal resizes to the shell. Sends the current size first, because it may have changed during the build.
async fn forward_resizes(sender: Sender<pb::BuildInput>) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    while sender.send(pb::BuildInput { kind: Some(Input::ShellResize(terminal_size())) }).await.is_ok() {
        changes.recv().await;
    }
}

fn forward_stdin(sender: &Sender<pb::BuildInput>) {
    let mut buffer = vec![0; 32 << 10];
    loop {
        let count = io::stdin().read(&mut buffer).unwrap_or(0);
        let input = pb::BuildShellInput { data: buffer[..count].to_vec().into(), end: count == 0 };
        if sender.blocking_send(pb::BuildInput { kind: Some(Input::ShellInput(input)) }).is_err()
            || count == 0
        {
            return;
        }
    }
}
