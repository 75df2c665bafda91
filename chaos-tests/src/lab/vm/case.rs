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
    DOOR,
    agent::{self, Request},
    debian::network,
    emulator::{DISK, FACTS, MONITOR, Parts, break_disk, kill},
    inside::{Facts, READY},
    monitor,
};
use crate::{
    lab::{
        cgroup::Groups,
        disks,
        machine::{
            DOCKER_SOCKET, ORDERS, SOCKET, announce_ready, become_child, clock_of, kept_environment,
            leave_caller,
        },
        record::{NodeRecord, Record},
    },
    vm::qemu::UP,
};

/// Time for a running machine to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The size of the disk that holds the VM's boot settings, in bytes.
const FACTS_LEN: usize = 128 << 10;
/// The kernel's last message before a reboot.
const REBOOTING: &str = "reboot: Restarting system";

/// Boots a machine, and stays until it is off.
pub(in crate::lab) fn hold(
    directory: &Path,
    record: &Record,
    node: &NodeRecord,
    groups: &Groups,
) -> Result<ExitCode> {
    let memory_mib = record.backend.memory_mib().context("this lab has no VMs")?;
    let subnet = record.subnet.context("the lab has no network yet")?;
    let switch = record.switch.context("the lab has no switch yet")?;
    let is_debian = record.backend.is_debian();
    let private = is_debian.then(|| network::private_namespace(record)).transpose()?;
    leave_caller()?;
    groups.enter()?;
    let network = File::open(format!("/proc/{}/ns/net", switch.pid)).context("the switch is gone")?;
    setns(network, CloneFlags::CLONE_NEWNET).context("cannot enter the switch's network")?;
    unshare(CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWIPC).context("cannot make namespaces")?;
    if !become_child()? {
        return Ok(ExitCode::SUCCESS);
    }
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
    let own = directory.join(&node.name);
    set_up_mounts(directory, &own)?;
    let facts = Facts {
        name: node.name.clone(),
        address: subnet.node(node.number),
        hosts: record.nodes.iter().map(|node| (subnet.node(node.number), node.name.clone())).collect(),
        key: fresh_key()?,
        capacity: node.capacity,
        clock_ms: clock_of(&own),
        daemon: record.daemon.clone(),
        config: record.config.clone(),
        environment: kept_environment(),
    };
    write_facts(&facts)?;
    let mut cables = vec![open_tap(&Netns::current()?, &node.name)?];
    if let Some(private) = private {
        cables.extend(network::plug(&private, &node.name)?);
    }
    let listen = |path| UnixListener::bind(path).with_context(|| format!("cannot listen on {path}"));
    let doors = [
        (ORDERS, listen(ORDERS)?),
        (SOCKET, listen(SOCKET)?),
        (DOCKER_SOCKET, listen(DOCKER_SOCKET)?),
        (DOOR, listen(DOOR)?),
    ];
    announce_ready()?;
    let case = Arc::new(Supervisor {
        own: own.clone(),
        agent_address: if is_debian { network::AGENT_ADDRESS } else { facts.address },
        is_debian,
        facts,
        calls: Mutex::default(),
        state: Mutex::default(),
        changed: Condvar::new(),
        emulator: AtomicI32::new(0),
    });
    for (path, listener) in doors {
        let case = case.clone();
        thread::spawn(move || case.serve(path, &listener));
    }
    let pid = &case.emulator;
    let parts = Parts { lab: directory, own: &own, memory_mib, is_debian, number: node.number, cables, pid };
    // Each boot of Debian gets a new emulator. After a reset, QEMU still has translations of the code that was in
    // memory, and writes to those pages are so slow that loading the kernel takes minutes.
    loop {
        let reboots = case.state().reboots;
        parts.run(&mut |line, accelerated| case.hear(line, accelerated))?;
        if !is_debian || case.state().reboots == reboots {
            break;
        }
    }
    eprintln!("the machine is off");
    Ok(ExitCode::SUCCESS)
}

/// Makes a mount namespace with a `/run` of its own, where other commands look for the node.
fn set_up_mounts(directory: &Path, own: &Path) -> Result<()> {
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
        .context("cannot make mounts private")?;
    crate::lab::machine::unmount_namespaces()?;
    disks::unmount_other_disks(directory, own)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("tmpfs"), "/run", Some("tmpfs"), flags, Some("mode=700")).context("cannot mount on /run")?;
    for directory in ["/run/lab", "/run/rswarm"] {
        fs::create_dir(directory).with_context(|| format!("cannot make {directory}"))?;
    }
    Ok(())
}

fn fresh_key() -> Result<String> {
    let mut bytes = [0; 32];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .context("cannot generate a key")?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Writes the boot settings, which the VM sees as a disk.
fn write_facts(facts: &Facts) -> Result<()> {
    let mut text = serde_json::to_vec(facts)?;
    ensure!(text.len() <= FACTS_LEN, "the VM configuration exceeds {FACTS_LEN} bytes");
    text.resize(FACTS_LEN, b' ');
    fs::write(FACTS, text).with_context(|| format!("cannot write {FACTS}"))
}

/// Creates the host's end of one of the machine's network devices.
pub(super) fn open_tap(namespace: &Netns, name: &str) -> Result<OwnedFd> {
    let options = tun::Options { persist: false, offload: false, ethernet: true, ..tun::Options::default() };
    tun::open(namespace, name, options)?.pop().context("a device has a queue")
}

struct Supervisor {
    own: PathBuf,
    facts: Facts,
    agent_address: Ipv4Addr,
    is_debian: bool,
    /// Open connections to the machine, and the number of the next one.
    calls: Mutex<(u64, BTreeMap<u64, TcpStream>)>,
    state: Mutex<State>,
    changed: Condvar,
    emulator: AtomicI32,
}

struct State {
    began: Instant,
    /// Once the VM is up: how long it took to boot, and whether it uses KVM.
    up: Option<(Duration, bool)>,
    is_paused: bool,
    /// How often the machine has rebooted or was reset.
    reboots: u64,
}

impl State {
    fn restart(&mut self) {
        *self = Self { reboots: self.reboots + 1, ..Self::default() };
    }
}

impl Default for State {
    fn default() -> Self {
        Self { began: Instant::now(), up: None, is_paused: false, reboots: 0 }
    }
}

impl Supervisor {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a line of the console.
    fn hear(&self, line: &str, accelerated: bool) -> ControlFlow<()> {
        let mut state = self.state();
        match line {
            UP => state.up = None,
            READY => state.up = Some((state.began.elapsed(), accelerated)),
            _ if self.is_debian && line.ends_with(REBOOTING) => {
                state.restart();
                self.hang_up();
                if let Err(error) = self.refresh_facts() {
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
    fn refresh_facts(&self) -> Result<()> {
        write_facts(&Facts { clock_ms: clock_of(&self.own), ..self.facts.clone() })
    }

    fn serve(self: Arc<Self>, path: &str, listener: &UnixListener) {
        loop {
            let Ok((stream, _)) = listener.accept() else { return };
            let (case, path) = (self.clone(), path.to_owned());
            // A client that disconnects or sends an invalid command affects only itself.
            thread::spawn(move || {
                let done = match path.as_str() {
                    ORDERS => case.obey(&stream),
                    SOCKET => case.forward(stream, &Request::Daemon),
                    DOCKER_SOCKET => case.forward(stream, &Request::Docker),
                    _ => agent::line(&stream).and_then(|request| case.lead(stream, &request)),
                };
                if let Err(error) = done {
                    eprintln!("{path}: {error:#}");
                }
            });
        }
    }

    fn call(&self, request: &str) -> Result<TcpStream> {
        ensure!(self.state().up.is_some(), "the machine is still booting");
        agent::call(self.agent_address, &self.facts.key, request, CONNECT_TIMEOUT)
            .context("the VM is not responding")
    }

    fn forward(&self, stream: UnixStream, request: &Request) -> Result<()> {
        self.lead(stream, &serde_json::to_string(request)?)
    }

    fn lead(&self, stream: UnixStream, request: &str) -> Result<()> {
        let there = self.call(request)?;
        let twin = there.try_clone().context("cannot duplicate a socket")?;
        let number = {
            let mut calls = self.calls();
            calls.0 += 1;
            let number = calls.0;
            calls.1.insert(number, twin);
            number
        };
        let done = agent::join(stream, there);
        self.calls().1.remove(&number);
        done
    }

    /// Closes all connections. A VM that is reset does not close them, so its clients would wait forever.
    fn hang_up(&self) {
        for call in self.calls().1.values() {
            let _ = call.shutdown(Shutdown::Both);
        }
    }

    fn calls(&self) -> MutexGuard<'_, (u64, BTreeMap<u64, TcpStream>)> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles one control command: one request line, one response line. Unknown commands are forwarded to the VM.
    fn obey(&self, stream: &UnixStream) -> Result<()> {
        stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        let order = agent::line(stream)?;
        let response = self.execute(order.trim()).unwrap_or_else(|error| format!("error: {error:#}"));
        let mut stream = stream;
        Ok(writeln!(stream, "{}", response.replace('\n', " "))?)
    }

    fn execute(&self, order: &str) -> Result<String> {
        let request = |command: &str, arguments| monitor::ask(Path::new(MONITOR), command, &arguments);
        match order.split(' ').collect::<Vec<_>>()[..] {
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
                self.refresh_facts()?;
                if self.is_debian {
                    kill(&self.emulator)?;
                    self.hang_up();
                    return Ok("booting".into());
                }
                request("system_reset", json!({}))?;
                self.hang_up();
                request("cont", json!({}))?;
                Ok("booting".into())
            }
            ["throttle", writes] => {
                let writes: u32 = writes.parse().context("invalid number of writes")?;
                let none =
                    ["bps", "bps_rd", "bps_wr", "iops", "iops_rd"].map(|key| (key.to_owned(), json!(0)));
                let mut limits: serde_json::Map<String, serde_json::Value> = none.into_iter().collect();
                limits.insert("iops_wr".into(), json!(writes));
                limits.insert("device".into(), json!(DISK));
                request("block_set_io_throttle", limits.into())?;
                Ok("throttled".into())
            }
            ["disk", how] => {
                break_disk(&self.emulator, how == "fails")?;
                Ok(how.into())
            }
            ["status"] if self.state().up.is_none() => Ok("booting".into()),
            _ => self.pass_on(order),
        }
    }

    fn wait_until_up(&self) -> String {
        let mut state = self.state();
        loop {
            if let Some((took, accelerated)) = state.up {
                let how = if accelerated { "KVM" } else { "an emulated processor" };
                return format!("booted in {:.1}s on {how}", took.as_secs_f32());
            }
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn pass_on(&self, order: &str) -> Result<String> {
        let mut stream = self.call(&serde_json::to_string(&Request::Orders)?)?;
        stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        writeln!(stream, "{order}")?;
        let mut response = String::new();
        BufReader::new(stream.take(agent::LINE_MAX)).read_line(&mut response)?;
        ensure!(!response.is_empty(), "the VM sent no response");
        Ok(response.trim().to_owned())
    }
}
