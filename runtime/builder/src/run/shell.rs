//! `--shell`: a shell in a new container, with the files and mounts of a failed step.

use std::io;
use std::os::fd::OwnedFd;

use anyhow::{Context as _, Result};
use pb::build_input::Kind as Input;
use rswarm_containers::executor::ContainerRequest;
use rswarm_dockerfile::Lines;
use rswarm_proto::v1 as pb;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::sync::mpsc;

use super::agent::AgentSocket;
use super::container::Container;
use crate::build::Build;
use crate::session::{Output, diagnostic};

/// Ctrl-D.
const END_OF_FILE: &[u8] = &[4];

/// Opens a debug shell for a failed step, and blocks until the shell exits or the client disconnects.
pub fn open(
    build: &Build,
    failed: Container,
    mut request: ContainerRequest,
    agents: &[AgentSocket],
    options: &pb::BuildShell,
    failure: pb::BuildFailure,
) {
    let session = build.session;
    let run = || -> Result<()> {
        let layer = failed.into_layer()?;
        request.lower_dirs.insert(0, layer.0.clone());
        request.tty = options.terminal.is_some();
        request.options.stdin = true;
        let container = Container::create(build, request)?;
        session.runtime.block_on(container.executor.start(&container.id))?;
        let relay = container.supervise(agents, async {
            let (mut attached, mut output) = container.attach().await?;
            let input = attached.take_input().context("cannot attach to the shell's stdin")?;
            let messages = session.shell_input();
            options.terminal.iter().for_each(|size| resize(&input, size));
            session.send_async(Output::ShellStarted(failure)).await;
            let write = async {
                let _ = forward_input(input, messages, options.terminal.is_some()).await;
                let _ = container.executor.close_stdin(&container.id).await;
                std::future::pending().await
            };
            let read = async {
                let mut buffer = vec![0; 16 << 10];
                while let length @ 1.. = output.read(&mut buffer).await? {
                    session.send_async(Output::ShellOutput(buffer[..length].to_vec().into())).await;
                }
                Ok(())
            };
            tokio::select! {
                result = read => result,
                result = write => result,
            }
        });
        session.runtime.block_on(session.disconnected.run_until_cancelled(relay)).unwrap_or(Ok(()))
    };
    if let Err(error) = run() {
        session
            .send(Output::Warning(diagnostic(Lines::default(), format!("cannot open a shell: {error:#}"))));
    }
}

/// Forwards the client's input and terminal size changes to the shell, until the input is closed.
async fn forward_input(
    input: OwnedFd,
    mut messages: mpsc::Receiver<Input>,
    is_terminal: bool,
) -> io::Result<()> {
    rustix::io::ioctl_fionbio(&input, true)?;
    // SAFETY: the descriptor stays open for as long as this value owns it, and nothing replaces it.
    let input = unsafe { AsyncFd::register_with_interest(input, Interest::WRITABLE) }?;
    while let Some(message) = messages.recv().await {
        match message {
            Input::ShellResize(size) => resize(input.get_ref(), &size),
            Input::ShellInput(message) => {
                write_all(&input, &message.data).await?;
                match message.end {
                    true if is_terminal => write_all(&input, END_OF_FILE).await?,
                    true => break,
                    false => {}
                }
            }
            Input::Start(_) | Input::Reply(_) => {}
        }
    }
    Ok(())
}

async fn write_all(input: &AsyncFd<OwnedFd>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        bytes = &bytes
            [input.async_io(Interest::WRITABLE, |input| Ok(rustix::io::write(input, bytes)?)).await?..];
    }
    Ok(())
}

fn resize(terminal: &OwnedFd, size: &pb::BuildTerminalSize) {
    let [ws_row, ws_col] = [size.rows, size.columns].map(|cells| u16::try_from(cells).unwrap_or(u16::MAX));
    let _ = tcsetwinsize(terminal, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 });
}
