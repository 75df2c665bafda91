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

use super::agent::{AGENT_COMMAND, KEY_VARIABLE, PORT};
use crate::{
    lab::{
        NodeConfig,
        machine::{Log, NodeInit, SOCKET},
        record::Capacity,
    },
    vm::{init, qemu::UP_MESSAGE},
};

/// A marker file that tells the init process that it runs in a VM.
pub(super) const MARKER_FILE: &str = "/rswarm-lab-machine";
/// The path of the program in a VM.
pub(super) const PROGRAM: &str = "/bin/rswarm";
/// `lab-inside`: the init process, after switching to the final root.
pub(in crate::lab) const GUEST_INIT_COMMAND: &str = "lab-inside";
/// The line that signals readiness for control commands.
pub(super) const READY_MESSAGE: &str = "rswarm-lab: ready";

const DISK_DEVICE: &str = "vda";
const BOOT_CONFIG_DEVICE: &str = "vdb";
/// The mount point of the disk.
pub(in crate::lab) const DISK_MOUNT_POINT: &str = "/var/lib";
/// The name prefix of the virtio port that carries the daemon's log. The kernel appends a number.
const LOG_PORT: &str = "vport";
/// The timeout for a device to appear.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings that a VM receives at boot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct BootConfig {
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
    (std::process::id() == 1 && Path::new(MARKER_FILE).exists()).then(|| {
        let has_switched_root = std::env::args_os().nth(1).is_some_and(|arg| arg == GUEST_INIT_COMMAND);
        let result = if has_switched_root { run() } else { switch_root() };
        if let Err(error) = result {
            eprintln!("cannot set up the VM: {error:#}");
        }
        nix::unistd::sync();
        // Returns only on failure; the VM also stops when its init process exits.
        let _ = reboot(RebootCommand::PowerOff);
        ExitCode::FAILURE
    })
}

/// Switches to a root file system that supports containers, and re-executes from there to free the memory of the
/// initramfs.
fn switch_root() -> Result<()> {
    println!("{UP_MESSAGE}");
    init::switch_root()?;
    let error = Command::new(PROGRAM).arg(GUEST_INIT_COMMAND).exec();
    Err(error).with_context(|| format!("cannot run {PROGRAM}"))
}

fn run() -> Result<()> {
    init::mount_all()?;
    let console = File::options().read(true).write(true).open("/dev/console").context("no console")?;
    nix::unistd::dup2_stdin(&console)?;
    nix::unistd::dup2_stdout(&console)?;
    nix::unistd::dup2_stderr(&console)?;
    drop(console);
    // A kernel without security modules does not have this file system.
    let _ = init::mount_file_system("securityfs", "/sys/kernel/security", "");
    init::load_modules()?;
    init::delegate()?;
    let boot_config = read_boot_config()?;
    configure_system(&boot_config)?;
    for (name, value) in &boot_config.environment {
        // SAFETY: there is no other thread.
        unsafe { std::env::set_var(name, value) };
    }
    configure_network(boot_config.address)?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("cannot listen for commands")?;
    let log = wait_for_device(LOG_PORT)?;
    let log =
        File::options().write(true).open(&log).with_context(|| format!("cannot open {}", log.display()))?;
    let args = boot_config.daemon.unwrap_or_else(|| {
        let args = [PROGRAM, "daemon", "--socket", SOCKET, "--listen-addr", "0.0.0.0:2377"];
        let timeout_flag = is_emulated().then_some("--patient");
        args.into_iter().chain(timeout_flag).map(String::from).collect()
    });
    let mut node_init = NodeInit::for_vm(args, Log::Open(log), boot_config.capacity)?;
    let mut agent = Command::new(PROGRAM);
    agent.arg(AGENT_COMMAND).env(KEY_VARIABLE, &boot_config.key).stdin(Stdio::from(OwnedFd::from(listener)));
    NodeInit::clear_signal_mask(&mut agent).spawn().context("cannot start the agent")?;
    println!("{READY_MESSAGE}");
    node_init.run()?;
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

pub(super) fn read_boot_config() -> Result<BootConfig> {
    let mut text = String::new();
    File::open(wait_for_device(BOOT_CONFIG_DEVICE)?)?
        .take(1 << 20)
        .read_to_string(&mut text)
        .context("cannot read the VM configuration")?;
    serde_json::from_str(text.trim_end()).context("cannot parse the VM configuration")
}

/// Sets the hostname, writes the configuration files, mounts the disk and sets the clock.
fn configure_system(boot_config: &BootConfig) -> Result<()> {
    nix::unistd::sethostname(&boot_config.name).context("cannot set the hostname")?;
    for directory in ["/etc/rswarm", "/root", "/run/lab", "/run/rswarm", "/run/lock", DISK_MOUNT_POINT] {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {directory}"))?;
    }
    let hosts = boot_config.hosts.iter().map(|(address, name)| format!("{address} {name}\n"));
    let hosts = ["127.0.0.1 localhost\n::1 localhost\n".to_owned()].into_iter().chain(hosts);
    fs::write("/etc/hosts", hosts.collect::<String>()).context("cannot write /etc/hosts")?;
    fs::write("/etc/hostname", format!("{}\n", boot_config.name)).context("cannot write /etc/hostname")?;
    if let Some(config) = &boot_config.config {
        fs::write("/etc/rswarm/rswarm.toml", config.text()).context("cannot write rswarm.toml")?;
    }
    let disk = wait_for_device(DISK_DEVICE)?;
    // Otherwise the tables of unused blocks would be written as well, and fill the image.
    mount(Some(&disk), DISK_MOUNT_POINT, Some("ext4"), MsFlags::empty(), Some("noinit_itable"))
        .with_context(|| format!("cannot mount {}", disk.display()))?;
    step_clock(boot_config.clock_ms)
}

/// Steps the VM's clock by `by_ms`, which may be negative.
pub(in crate::lab) fn step_clock(by_ms: i64) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let nanos = i128::try_from(now.as_nanos())? + i128::from(by_ms) * 1_000_000;
    let time = Timespec {
        tv_sec: i64::try_from(nanos.div_euclid(1_000_000_000)).context("the clock offset is too large")?,
        tv_nsec: nanos.rem_euclid(1_000_000_000) as i64,
    };
    clock_settime(ClockId::Realtime, time).context("cannot set the clock")
}

fn configure_network(address: Ipv4Addr) -> Result<()> {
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
fn wait_for_device(name: &str) -> Result<PathBuf> {
    let find = || {
        let devices = fs::read_dir("/dev").into_iter().flatten().flatten();
        let mut matching =
            devices.filter(|device| device.file_name().as_bytes().starts_with(name.as_bytes()));
        matching.next().map(|device| device.path())
    };
    let watcher = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)
        .context("cannot watch for devices")?;
    inotify::add_watch(&watcher, c"/dev", inotify::WatchFlags::CREATE).context("cannot watch /dev")?;
    let deadline = Instant::now() + DEVICE_TIMEOUT;
    loop {
        if let Some(device) = find() {
            return Ok(device);
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        ensure!(!remaining.is_zero(), "there is no device {name}");
        let remaining =
            Timespec { tv_sec: remaining.as_secs() as i64, tv_nsec: remaining.subsec_nanos().into() };
        match poll(&mut [PollFd::new(&watcher, PollFlags::IN)], Some(&remaining)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for devices"),
        }
        let mut events = [0; 4096];
        while rustix::io::read(&watcher, &mut events).is_ok_and(|length| length > 0) {}
    }
}
