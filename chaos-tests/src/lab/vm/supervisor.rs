//! The supervisor of a VM: the process that represents it on the host. It owns the emulator and the TAP device,
//! handles the node's control commands, and forwards connections to the node's sockets to the guest agent.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpStream},
    ops::ControlFlow,
    os::{
        fd::OwnedFd,
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, atomic::AtomicI32},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
};
use rswarm_netoverlay::device::{netns::Netns, tun};
use serde_json::json;

use super::{
    GUEST_SOCKET,
    agent::{self, Request},
    debian::network,
    emulator::{BOOT_CONFIG_PATH, DRIVE_ID, EmulatorConfig, MONITOR_SOCKET, kill, set_disk_failing},
    guest_init::{BootConfig, READY_MESSAGE},
    monitor,
};
use crate::{
    lab::{
        cgroup::Cgroups,
        disks,
        machine::{
            CONTROL_SOCKET, DOCKER_SOCKET, SOCKET, announce_ready, detach_from_caller, fork_and_report,
            inherited_environment, read_clock_offset,
        },
        record::{NodeRecord, Record},
    },
    vm::qemu::UP_MESSAGE,
};

/// The timeout for a running machine to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The size of the disk that holds the VM's boot settings, in bytes.
const BOOT_CONFIG_BYTES: usize = 128 << 10;
/// The kernel's last message before a reboot.
const REBOOT_MESSAGE: &str = "reboot: Restarting system";

/// Boots a VM, and supervises it until it powers off.
pub(in crate::lab) fn run(
    directory: &Path,
    record: &Record,
    node: &NodeRecord,
    cgroups: &Cgroups,
) -> Result<ExitCode> {
    let memory_mib = record.backend.memory_mib().context("this lab has no VMs")?;
    let subnet = record.subnet.context("the lab has no network yet")?;
    let switch = record.switch.context("the lab has no switch yet")?;
    let is_debian = record.backend.is_debian();
    let private = is_debian.then(|| network::private_namespace(record)).transpose()?;
    detach_from_caller()?;
    cgroups.enter()?;
    let network = File::open(format!("/proc/{}/ns/net", switch.pid)).context("the switch is gone")?;
    setns(network, CloneFlags::CLONE_NEWNET).context("cannot enter the switch's network")?;
    unshare(CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWIPC).context("cannot create namespaces")?;
    if !fork_and_report()? {
        return Ok(ExitCode::SUCCESS);
    }
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
    let node_dir = directory.join(&node.name);
    set_up_mounts(directory, &node_dir)?;
    let boot_config = BootConfig {
        name: node.name.clone(),
        address: subnet.node(node.number),
        hosts: record.nodes.iter().map(|node| (subnet.node(node.number), node.name.clone())).collect(),
        key: generate_key()?,
        capacity: node.capacity,
        clock_ms: read_clock_offset(&node_dir),
        daemon: record.daemon.clone(),
        config: record.config.clone(),
        environment: inherited_environment(),
    };
    write_boot_config(&boot_config)?;
    let mut taps = vec![open_tap(&Netns::current()?, &node.name)?];
    if let Some(private) = private {
        taps.extend(network::plug(&private, &node.name)?);
    }
    let listen = |path| UnixListener::bind(path).with_context(|| format!("cannot listen on {path}"));
    let listeners = [
        (CONTROL_SOCKET, listen(CONTROL_SOCKET)?),
        (SOCKET, listen(SOCKET)?),
        (DOCKER_SOCKET, listen(DOCKER_SOCKET)?),
        (GUEST_SOCKET, listen(GUEST_SOCKET)?),
    ];
    announce_ready()?;
    let supervisor = Arc::new(Supervisor {
        node_dir: node_dir.clone(),
        agent_address: if is_debian { network::AGENT_ADDRESS } else { boot_config.address },
        is_debian,
        boot_config,
        connections: Mutex::default(),
        state: Mutex::default(),
        changed: Condvar::new(),
        emulator: AtomicI32::new(0),
    });
    for (path, listener) in listeners {
        let supervisor = supervisor.clone();
        thread::spawn(move || supervisor.serve(path, &listener));
    }
    let pid = &supervisor.emulator;
    let emulator_config = EmulatorConfig {
        lab: directory,
        node_dir: &node_dir,
        memory_mib,
        is_debian,
        number: node.number,
        taps,
        pid,
    };
    // Each boot of Debian gets a new emulator. After a reset, QEMU still has translations of the code that was in
    // memory, and writes to those pages are so slow that loading the kernel takes minutes.
    loop {
        let reboots = supervisor.state().reboots;
        emulator_config.run(&mut |line, accelerated| supervisor.handle_console_line(line, accelerated))?;
        if !is_debian || supervisor.state().reboots == reboots {
            break;
        }
    }
    eprintln!("the VM is off");
    Ok(ExitCode::SUCCESS)
}

/// Sets up a mount namespace with a `/run` of its own, where other commands look for the node.
fn set_up_mounts(directory: &Path, node_dir: &Path) -> Result<()> {
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
        .context("cannot make mounts private")?;
    crate::lab::machine::unmount_namespaces()?;
    disks::unmount_other_disks(directory, node_dir)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("tmpfs"), "/run", Some("tmpfs"), flags, Some("mode=700")).context("cannot mount on /run")?;
    for directory in ["/run/lab", "/run/rswarm"] {
        fs::create_dir(directory).with_context(|| format!("cannot create {directory}"))?;
    }
    crate::lab::machine::mark_daemon_as_managed()
}

fn generate_key() -> Result<String> {
    let mut bytes = [0; 32];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .context("cannot generate a key")?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Writes the boot settings, which the VM sees as a disk.
fn write_boot_config(boot_config: &BootConfig) -> Result<()> {
    let mut text = serde_json::to_vec(boot_config)?;
    ensure!(text.len() <= BOOT_CONFIG_BYTES, "the VM configuration exceeds {BOOT_CONFIG_BYTES} bytes");
    text.resize(BOOT_CONFIG_BYTES, b' ');
    fs::write(BOOT_CONFIG_PATH, text).with_context(|| format!("cannot write {BOOT_CONFIG_PATH}"))
}

/// Creates the host's end of one of the VM's network devices.
pub(super) fn open_tap(namespace: &Netns, name: &str) -> Result<OwnedFd> {
    let options = tun::Options { persist: false, offload: false, ethernet: true, ..tun::Options::default() };
    tun::open(namespace, name, options)?.pop().context("the device has no queue")
}

struct Supervisor {
    node_dir: PathBuf,
    boot_config: BootConfig,
    agent_address: Ipv4Addr,
    is_debian: bool,
    /// Open connections to the VM, and the number of the next one.
    connections: Mutex<(u64, BTreeMap<u64, TcpStream>)>,
    state: Mutex<State>,
    changed: Condvar,
    emulator: AtomicI32,
}

struct State {
    started_at: Instant,
    /// Once the VM is up: how long it took to boot, and whether it uses KVM.
    up: Option<(Duration, bool)>,
    is_paused: bool,
    /// How often the VM has rebooted or was reset.
    reboots: u64,
}

impl State {
    fn restart(&mut self) {
        *self = Self { reboots: self.reboots + 1, ..Self::default() };
    }
}

impl Default for State {
    fn default() -> Self {
        Self { started_at: Instant::now(), up: None, is_paused: false, reboots: 0 }
    }
}

impl Supervisor {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a line of the console.
    fn handle_console_line(&self, line: &str, accelerated: bool) -> ControlFlow<()> {
        let mut state = self.state();
        match line {
            UP_MESSAGE => state.up = None,
            READY_MESSAGE => state.up = Some((state.started_at.elapsed(), accelerated)),
            _ if self.is_debian && line.ends_with(REBOOT_MESSAGE) => {
                state.restart();
                self.close_connections();
                if let Err(error) = self.refresh_boot_config() {
                    eprintln!("{error:#}");
                }
                return ControlFlow::Break(());
            }
            // A VM that panics during boot would hang forever. After boot, a panic does leave it hanging, like a
            // real machine.
            _ if state.up.is_none() && line.contains("Kernel panic") => return ControlFlow::Break(()),
            _ => {}
        }
        self.changed.notify_all();
        ControlFlow::Continue(())
    }

    /// Gives the next boot the current clock offset.
    fn refresh_boot_config(&self) -> Result<()> {
        write_boot_config(&BootConfig {
            clock_ms: read_clock_offset(&self.node_dir),
            ..self.boot_config.clone()
        })
    }

    fn serve(self: Arc<Self>, path: &str, listener: &UnixListener) {
        loop {
            let Ok((stream, _)) = listener.accept() else { return };
            let supervisor = self.clone();
            let path = path.to_owned();
            // A client that disconnects or sends an invalid command affects only itself.
            thread::spawn(move || {
                let result = match path.as_str() {
                    CONTROL_SOCKET => supervisor.handle_command(&stream),
                    SOCKET => supervisor.forward(stream, &Request::Daemon),
                    DOCKER_SOCKET => supervisor.forward(stream, &Request::Docker),
                    _ => {
                        agent::read_line(&stream).and_then(|request| supervisor.forward_raw(stream, &request))
                    }
                };
                if let Err(error) = result {
                    eprintln!("{path}: {error:#}");
                }
            });
        }
    }

    fn connect_to_agent(&self, request: &str) -> Result<TcpStream> {
        ensure!(self.state().up.is_some(), "the VM is still booting");
        agent::connect(self.agent_address, &self.boot_config.key, request, CONNECT_TIMEOUT)
            .context("the VM is not responding")
    }

    fn forward(&self, stream: UnixStream, request: &Request) -> Result<()> {
        self.forward_raw(stream, &serde_json::to_string(request)?)
    }

    fn forward_raw(&self, stream: UnixStream, request: &str) -> Result<()> {
        let upstream = self.connect_to_agent(request)?;
        let duplicate = upstream.try_clone().context("cannot duplicate a socket")?;
        let number = {
            let mut connections = self.connections();
            connections.0 += 1;
            let number = connections.0;
            connections.1.insert(number, duplicate);
            number
        };
        let result = agent::relay(stream, upstream);
        self.connections().1.remove(&number);
        result
    }

    /// Closes all connections. A VM that is reset does not close them, so its clients would wait forever.
    fn close_connections(&self) {
        for connection in self.connections().1.values() {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn connections(&self) -> MutexGuard<'_, (u64, BTreeMap<u64, TcpStream>)> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles one control command: one request line, one response line. Unknown commands are forwarded to the VM.
    fn handle_command(&self, stream: &UnixStream) -> Result<()> {
        stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        let command_line = agent::read_line(stream)?;
        let response = self.execute(command_line.trim()).unwrap_or_else(|error| format!("error: {error:#}"));
        let mut stream = stream;
        Ok(writeln!(stream, "{}", response.replace('\n', " "))?)
    }

    fn execute(&self, command_line: &str) -> Result<String> {
        let request =
            |command: &str, arguments| monitor::execute(Path::new(MONITOR_SOCKET), command, &arguments);
        match command_line.split(' ').collect::<Vec<_>>()[..] {
            ["booted"] => Ok(self.wait_until_up()),
            ["reboots"] => Ok(self.state().reboots.to_string()),
            ["power"] => Ok(if self.state().is_paused { "paused" } else { "on" }.into()),
            ["pause"] => {
                request("stop", json!({}))?;
                self.state().is_paused = true;
                Ok("paused".into())
            }
            ["resume"] => {
                request("cont", json!({}))?;
                self.state().is_paused = false;
                Ok("on".into())
            }
            ["reset"] => {
                self.state().restart();
                self.refresh_boot_config()?;
                if self.is_debian {
                    kill(&self.emulator)?;
                    self.close_connections();
                    return Ok("booting".into());
                }
                request("system_reset", json!({}))?;
                self.close_connections();
                request("cont", json!({}))?;
                Ok("booting".into())
            }
            ["throttle", writes] => {
                let writes: u32 = writes.parse().context("invalid number of writes")?;
                let unlimited =
                    ["bps", "bps_rd", "bps_wr", "iops", "iops_rd"].map(|key| (key.to_owned(), json!(0)));
                let mut limits: serde_json::Map<String, serde_json::Value> = unlimited.into_iter().collect();
                limits.insert("iops_wr".into(), json!(writes));
                limits.insert("device".into(), json!(DRIVE_ID));
                request("block_set_io_throttle", limits.into())?;
                Ok("throttled".into())
            }
            ["disk", mode] => {
                set_disk_failing(&self.emulator, mode == "fails")?;
                Ok(mode.into())
            }
            ["status"] if self.state().up.is_none() => Ok("booting".into()),
            _ => self.forward_command(command_line),
        }
    }

    fn wait_until_up(&self) -> String {
        let mut state = self.state();
        loop {
            if let Some((boot_time, accelerated)) = state.up {
                let mode = if accelerated { "KVM" } else { "an emulated CPU" };
                return format!("booted in {:.1}s on {mode}", boot_time.as_secs_f32());
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn forward_command(&self, command_line: &str) -> Result<String> {
        let mut stream = self.connect_to_agent(&serde_json::to_string(&Request::Control)?)?;
        stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        writeln!(stream, "{command_line}")?;
        let mut response = String::new();
        BufReader::new(stream.take(agent::LINE_MAX)).read_line(&mut response)?;
        ensure!(!response.is_empty(), "the VM sent no response");
        Ok(response.trim().to_owned())
    }
}
