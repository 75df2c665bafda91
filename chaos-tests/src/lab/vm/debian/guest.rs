//! The guest agent of a Debian node. systemd runs it from the lab's read-only disk, so it does not depend on the
//! binary that is installed in the node.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::Write,
    net::{Ipv4Addr, TcpListener},
    os::unix::net::{UnixListener, UnixStream},
    process::{Command, ExitCode},
    thread,
};

use anyhow::{Context, Result, anyhow, bail};
use nix::sched::{CloneFlags, unshare};
use rswarm_netoverlay::device::netns::Netns;

use super::{
    network::{AGENT_ADDRESS, AGENT_PREFIX_LEN},
    run,
};
use crate::{
    lab::{
        machine::{CONTROL_SOCKET, SOCKET, SYSTEM_PATH},
        switch::with_netlink,
        vm::{
            agent,
            guest_init::{self, READY_MESSAGE, step_clock},
        },
    },
    vm::qemu::UP_MESSAGE,
};

/// `lab-guest`: runs the guest agent.
pub(in crate::lab) const GUEST_COMMAND: &str = "lab-guest";
/// The device of the agent link.
const DEVICE: &str = "eth2";
/// Exists once the agent has run in this boot.
const RUN_DIRECTORY: &str = "/run/lab";

/// Runs the hidden command [`GUEST_COMMAND`].
pub(in crate::lab) fn serve() -> Result<ExitCode> {
    anyhow::ensure!(
        std::env::current_exe().is_ok_and(|path| path.starts_with("/opt/rswarm-lab")),
        "this command only runs in a Debian node of a lab"
    );
    announce(UP_MESSAGE)?;
    let boot_config = guest_init::read_boot_config()?;
    if fs::create_dir(RUN_DIRECTORY).is_ok() && boot_config.clock_ms != 0 {
        step_clock(boot_config.clock_ms)?;
    }
    // An earlier agent of this boot may have left its socket.
    let _ = fs::remove_file(CONTROL_SOCKET);
    let control_listener =
        UnixListener::bind(CONTROL_SOCKET).with_context(|| format!("cannot listen on {CONTROL_SOCKET}"))?;
    thread::spawn(move || {
        for client in control_listener.incoming().flatten() {
            let result = agent::read_line(&client).and_then(|command| execute(&command));
            let response = result.unwrap_or_else(|error| format!("error: {error:#}"));
            // A client that has disconnected needs no response.
            let _ = writeln!(&client, "{}", response.replace('\n', " "));
        }
    });
    let listener = listen()?;
    let environment: Vec<(OsString, OsString)> = (boot_config.environment.into_iter())
        .map(|(name, value)| (name.into(), value.into()))
        .chain([("PATH".into(), SYSTEM_PATH.into()), ("HOME".into(), "/root".into())])
        .collect();
    announce(READY_MESSAGE)?;
    agent::accept(&listener, &boot_config.key, &environment)
}

/// Writes a line of its own to the console, which systemd writes to as well.
fn announce(line: &str) -> Result<()> {
    let console = File::options().write(true).open("/dev/console");
    console
        .and_then(|mut console| console.write_all(format!("\n{line}\n").as_bytes()))
        .context("cannot write to the console")
}

/// Moves the agent link into a new network namespace, which the returned socket keeps alive.
fn listen() -> Result<TcpListener> {
    let isolated = thread::spawn(|| -> Result<_> {
        unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, agent::PORT)).context("cannot listen")?;
        Ok((Netns::current()?, listener))
    });
    let (namespace, listener) = isolated.join().map_err(|_| anyhow!("the namespace thread panicked"))??;
    with_netlink(&Netns::current()?, async |links| Ok(links.move_to(DEVICE, &namespace).await?))?;
    with_netlink(&namespace, async |links| {
        links.ensure_address(DEVICE, AGENT_ADDRESS.into(), AGENT_PREFIX_LEN).await?;
        Ok(links.set_up(DEVICE).await?)
    })?;
    Ok(listener)
}

fn execute(command: &str) -> Result<String> {
    match command.split_once(' ') {
        None if command == "status" => daemon_status(),
        Some(("clock", by_ms)) => {
            step_clock(by_ms.parse().context("not a number of milliseconds")?).map(|()| "set".into())
        }
        _ => bail!("systemd manages the daemon of a Debian node: run systemctl with `rswarm lab exec`"),
    }
}

fn daemon_status() -> Result<String> {
    let pid = run(Command::new("systemctl").args(["show", "--value", "--property=MainPID", "rswarm"]))?;
    Ok(match pid.trim() {
        "0" if UnixStream::connect(SOCKET).is_ok() => "running, no unit".into(),
        "0" => "not running".into(),
        pid => format!("running {pid}"),
    })
}
