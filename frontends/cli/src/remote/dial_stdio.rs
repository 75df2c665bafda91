//! The node's end of an SSH connection: relays standard input and output to one of the daemon's sockets.

use crate::run_without_daemon;
use anyhow::{Result, bail};
use rswarm_client::{DEFAULT_SOCKET, daemon_unreachable_error, ssh::GREETING};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;

const BUFFER_BYTES: usize = 64 << 10;

/// `rswarm dial-stdio`, which `rswarm -H ssh://…` runs.
pub fn run(socket: &Path) -> ExitCode {
    run_without_daemon(|_| relay(socket, GREETING))
}

/// If this binary was started through a link named `docker`, serves `docker system dial-stdio`, which Docker's clients
/// run for an `ssh://` host. Returns `None` for any other name.
pub fn run_if_named_docker() -> Option<ExitCode> {
    let mut args = std::env::args_os();
    if Path::new(&args.next()?).file_name()? != "docker" {
        return None;
    }
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    // Leave every other command to rswarm's regular parser.
    let options = args.strip_suffix(&["system", "dial-stdio"])?;
    Some(run_without_daemon(|_| match options.join("=").strip_prefix("--host=unix://") {
        Some(socket) => relay(Path::new(socket), b""),
        None if options.is_empty() => relay(&Path::new(DEFAULT_SOCKET).with_file_name("docker.sock"), b""),
        None => bail!("usage: docker [--host=unix://PATH] system dial-stdio"),
    }))
}

fn relay(socket: &Path, greeting: &[u8]) -> Result<ExitCode> {
    let daemon = UnixStream::connect(socket).map_err(|error| {
        let error = daemon_unreachable_error(socket, &error);
        let help = match error.code {
            tonic::Code::PermissionDenied => "log in as root, or as a member of the socket's group",
            _ => "on the node, run `rswarm init`, `rswarm join` or `systemctl start rswarm`",
        };
        anyhow::anyhow!("{error}\n  help: {help}")
    })?;
    // Write to the file descriptor directly, because `io::stdout` is line-buffered.
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    output.write_all(greeting)?;
    let requests = daemon.try_clone()?;
    std::thread::spawn(move || {
        // On EOF or an error, close only the write half, because the daemon may still have output to deliver.
        let _ = copy(io::stdin(), &requests);
        let _ = requests.shutdown(Shutdown::Write);
    });
    copy(&daemon, output)?;
    Ok(ExitCode::SUCCESS)
}

/// Copies until EOF. `io::copy` would use splice(2), which keeps a pipe locked while it waits for the socket.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            count => to.write_all(&buffer[..count])?,
        }
    }
}
