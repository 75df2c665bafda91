//! The init process of a VM: sets up the guest, and then acts like the init process of any other node.

use std::{
    fs::{self, File},
    io::Read,
    net::{Ipv4Addr, TcpListener},
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Command, ExitCode, Stdio},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, bail, ensure};
use nix::mount::{MsFlags, mount};
use rswarm_netoverlay::device::{link::Links, netns::Netns};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::inotify,
    system::{RebootCommand, reboot},
    time::{ClockId, clock_settime},
};
use serde::{Deserialize, Serialize};

use super::agent::{AGENT, KEY, PORT};
use crate::{
    lab::{
        NodeConfig,
        machine::{Log, Machine, SOCKET},
        record::Capacity,
    },
    vm::{init, qemu::UP},
};

/// A marker file that tells the init process that it runs in a VM.
pub(super) const MARK: &str = "/rswarm-lab-machine";
/// The path of the program in a machine.
pub(super) const PROGRAM: &str = "/bin/rswarm";
/// `lab-inside`: the init process, after switching to the final root.
pub(in crate::lab) const INSIDE: &str = "lab-inside";
/// The line that signals readiness for control commands.
pub(super) const READY: &str = "rswarm-lab: ready";

const DISK: &str = "vda";
const FACTS: &str = "vdb";
/// The mount point of the disk.
pub(in crate::lab) const DISK_POINT: &str = "/var/lib";
/// The name prefix of the virtio port that carries the daemon's log. The kernel appends a number.
const LOG_PORT: &str = "vport";
/// Time for a device to appear.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings that a VM receives at boot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Facts {
    pub name: String,
    pub address: Ipv4Addr,
    /// All nodes of the lab.
    pub hosts: Vec<(Ipv4Addr, String)>,
    /// The key that clients of its agent must know.
    pub key: String,
    pub capacity: Option<Capacity>,
    /// Its clock offset.
    pub clock_ms: i64,
    /// The command that it runs in place of the daemon.
    pub daemon: Option<Vec<String>>,
    /// Its `rswarm.toml`.
    #[serde(default)]
    pub config: Option<NodeConfig>,
    /// Variables for the daemon and for commands.
    pub environment: Vec<(String, String)>,
}

/// If this is the init process of a lab VM, runs it and never returns.
pub(in crate::lab) fn dispatch() -> Option<ExitCode> {
    (std::process::id() == 1 && Path::new(MARK).exists()).then(|| {
        let is_home = std::env::args_os().nth(1).is_some_and(|word| word == INSIDE);
        let done = if is_home { live() } else { switch_root() };
        if let Err(error) = done {
            eprintln!("the machine cannot be set up: {error:#}");
        }
        nix::unistd::sync();
        // Returns only on failure; the VM also stops when its init process exits.
        let _ = reboot(RebootCommand::PowerOff);
        ExitCode::FAILURE
    })
}

/// Moves to a root on which containers can be made, and starts again from there, which frees the memory of the
/// image.
fn switch_root() -> Result<()> {
    println!("{UP}");
    init::switch_root()?;
    let error = Command::new(PROGRAM).arg(INSIDE).exec();
    Err(error).with_context(|| format!("cannot run {PROGRAM}"))
}

fn live() -> Result<()> {
    init::mount_all()?;
    let console = File::options().read(true).write(true).open("/dev/console").context("no console")?;
    nix::unistd::dup2_stdin(&console)?;
    nix::unistd::dup2_stdout(&console)?;
    nix::unistd::dup2_stderr(&console)?;
    drop(console);
    // A kernel without security modules does not have this file system.
    let _ = init::file_system("securityfs", "/sys/kernel/security", "");
    init::load_modules()?;
    init::delegate()?;
    let facts = facts()?;
    settle(&facts)?;
    for (name, value) in &facts.environment {
        // SAFETY: there is no other thread.
        unsafe { std::env::set_var(name, value) };
    }
    connect(facts.address)?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("cannot listen for commands")?;
    let log = awaited(LOG_PORT)?;
    let log =
        File::options().write(true).open(&log).with_context(|| format!("cannot open {}", log.display()))?;
    let words = facts.daemon.unwrap_or_else(|| {
        let words = [PROGRAM, "daemon", "--socket", SOCKET, "--listen-addr", "0.0.0.0:2377"];
        let pace = is_emulated().then_some("--patient");
        words.into_iter().chain(pace).map(String::from).collect()
    });
    let mut machine = Machine::inside(words, Log::Open(log), facts.capacity)?;
    let mut agent = Command::new(PROGRAM);
    agent.arg(AGENT).env(KEY, &facts.key).stdin(Stdio::from(OwnedFd::from(listener)));
    Machine::without_mask(&mut agent).spawn().context("cannot start the agent")?;
    println!("{READY}");
    machine.run()?;
    bail!("the init process was asked to exit")
}

/// Whether the CPU is emulated by QEMU, and therefore slow, according to the hypervisor signature.
fn is_emulated() -> bool {
    #[cfg(target_arch = "x86_64")]
    {
        let output = std::arch::x86_64::__cpuid(0x4000_0000);
        [output.ebx, output.ecx, output.edx].map(u32::to_le_bytes).concat() == b"TCGTCGTCGTCG"
    }
    #[cfg(not(target_arch = "x86_64"))]
    false
}

pub(super) fn facts() -> Result<Facts> {
    let mut text = String::new();
    File::open(awaited(FACTS)?)?
        .take(1 << 20)
        .read_to_string(&mut text)
        .context("cannot read the VM configuration")?;
    serde_json::from_str(text.trim_end()).context("cannot parse the VM configuration")
}

/// Sets the machine's name, disk and clock.
fn settle(facts: &Facts) -> Result<()> {
    nix::unistd::sethostname(&facts.name).context("cannot set the hostname")?;
    for directory in ["/etc/rswarm", "/root", "/run/lab", "/run/rswarm", "/run/lock", DISK_POINT] {
        fs::create_dir_all(directory).with_context(|| format!("cannot make {directory}"))?;
    }
    let hosts = facts.hosts.iter().map(|(address, name)| format!("{address} {name}\n"));
    let hosts = ["127.0.0.1 localhost\n::1 localhost\n".to_owned()].into_iter().chain(hosts);
    fs::write("/etc/hosts", hosts.collect::<String>()).context("cannot write /etc/hosts")?;
    fs::write("/etc/hostname", format!("{}\n", facts.name)).context("cannot write /etc/hostname")?;
    if let Some(config) = &facts.config {
        fs::write("/etc/rswarm/rswarm.toml", config.text()).context("cannot write rswarm.toml")?;
    }
    let disk = awaited(DISK)?;
    // Otherwise the tables of unused blocks would be written as well, and fill the image.
    mount(Some(&disk), DISK_POINT, Some("ext4"), MsFlags::empty(), Some("noinit_itable"))
        .with_context(|| format!("cannot mount {}", disk.display()))?;
    step_clock(facts.clock_ms)
}

/// Sets the machine's clock ahead by so much, or back.
pub(in crate::lab) fn step_clock(by_ms: i64) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let nanos = i128::try_from(now.as_nanos())? + i128::from(by_ms) * 1_000_000;
    let time = Timespec {
        tv_sec: i64::try_from(nanos.div_euclid(1_000_000_000)).context("the clock offset is too large")?,
        tv_nsec: nanos.rem_euclid(1_000_000_000) as i64,
    };
    clock_settime(ClockId::Realtime, time).context("cannot set the clock")
}

fn connect(address: Ipv4Addr) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let links = Links::open(&Netns::current()?)?;
        links.set_up("lo").await?;
        links.ensure_address("eth0", address.into(), 24).await?;
        links.set_up("eth0").await
    })?;
    Ok(())
}

/// Waits for a device with this prefix, which appears once its driver is ready.
fn awaited(name: &str) -> Result<PathBuf> {
    let find = || {
        let devices = fs::read_dir("/dev").into_iter().flatten().flatten();
        let mut named = devices.filter(|device| device.file_name().as_bytes().starts_with(name.as_bytes()));
        named.next().map(|device| device.path())
    };
    let update = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)
        .context("cannot watch for devices")?;
    inotify::add_watch(&update, c"/dev", inotify::WatchFlags::CREATE).context("cannot watch /dev")?;
    let end = Instant::now() + DEVICE_TIMEOUT;
    loop {
        if let Some(device) = find() {
            return Ok(device);
        }
        let left = end.saturating_duration_since(Instant::now());
        ensure!(!left.is_zero(), "there is no device {name}");
        let left = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: left.subsec_nanos().into() };
        match poll(&mut [PollFd::new(&update, PollFlags::IN)], Some(&left)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for devices"),
        }
        let mut events = [0; 4096];
        while rustix::io::read(&update, &mut events).is_ok_and(|length| length > 0) {}
    }
}
