//! The daemon as a systemd service.
//!
//! Containers must outlive the daemon's unit, so the daemon starts a transient companion unit for them, with
//! `Delegate=yes` (see systemd's `docs/CGROUP_DELEGATION.md`). Being transient, it works with any unit file. At
//! shutdown systemd stops the daemon first, which stops the tasks. The companion's `ExecStop` then stops any containers
//! that a dead daemon left behind, before the network and the file systems are shut down.

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{SigSet, Signal};
use rswarm_base::config::Config;
use rswarm_shim::cgroup::{Cgroup, CgroupLayout};
use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;
use tokio::process::Command;

/// The subcommand that runs as the main process of the containers' companion unit. It only keeps that unit and its
/// cgroup alive.
const HOLD_COMMAND: &str = "hold-cgroup";
/// How long a call to systemd may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to extend systemd's stop timeout during a slow shutdown.
const EXTEND_INTERVAL: Duration = Duration::from_secs(2);

/// The systemd service that runs this daemon as its main process.
pub struct SystemdService {
    /// The name of the transient companion unit, which holds the containers' cgroups.
    companion_unit: String,
    /// The companion unit's cgroup, once the unit is running.
    cgroup: Option<String>,
}

impl SystemdService {
    /// Detects the systemd service. Returns `None` if the daemon was started another way, such as in a lab or by hand.
    pub fn detect() -> Option<Self> {
        let is_main = std::env::var("SYSTEMD_EXEC_PID").ok()? == std::process::id().to_string();
        let companion = companion_unit_name(&own_cgroup()?).filter(|_| is_main)?;
        Some(Self { companion_unit: companion, cgroup: None })
    }

    /// Starts the companion unit if it is not running, and makes its cgroup the default parent of containers.
    pub async fn delegate_cgroup(&mut self, config: &mut Config) -> Result<()> {
        let show = ["show", "--property=ControlGroup", "--value", &self.companion_unit];
        let mut cgroup = command_output(Command::new("systemctl").args(show)).await?;
        let previous_cgroup = format!("system.slice/{}", self.companion_unit);
        if cgroup.is_empty() && is_populated(&previous_cgroup) {
            // Reuse the cgroup without restarting the unit, because systemd cannot start a unit in a cgroup that has
            // controllers enabled for its children.
            tracing::warn!(
                unit = self.companion_unit,
                "the unit has stopped; its containers stay in its cgroup"
            );
            cgroup = previous_cgroup;
        } else if cgroup.is_empty() {
            self.start_companion(config).await?;
            cgroup = command_output(Command::new("systemctl").args(show)).await?;
        }
        let cgroup = cgroup.trim_matches('/');
        ensure!(!cgroup.is_empty(), "{} has no cgroup", self.companion_unit);
        if !config.is_cgroup_parent_explicit {
            config.cgroup_parent = format!("{cgroup}/tasks");
        }
        self.cgroup = Some(cgroup.to_owned());
        Ok(())
    }

    async fn start_companion(&self, config: &Config) -> Result<()> {
        let program = std::env::current_exe().context("cannot find the rswarm binary")?;
        let launcher = rswarm_system::selinux::launcher(&program);
        let unit = own_cgroup().and_then(|path| Some(path.rsplit_once('/')?.1.to_owned()));
        let absolute = |path: &Path| std::path::absolute(path).map(|path| quote(&path.to_string_lossy()));
        let state_dir = absolute(&config.state_dir)?;
        let run_dir = absolute(&config.run_dir)?;
        let properties = [
            "Description=rswarm containers".to_owned(),
            "Type=notify".into(),
            "NotifyAccess=exec".into(),
            "Delegate=yes".into(),
            "TasksMax=infinity".into(),
            "OOMScoreAdjust=-1000".into(),
            // Tools such as needrestart would otherwise restart all containers after an upgrade.
            "RefuseManualStop=yes".into(),
            "IgnoreOnIsolate=yes".into(),
            // Containers are stopped by the daemon or by `ExecStop`, never because the main process has ended.
            "KillMode=process".into(),
            "KillSignal=SIGHUP".into(),
            "After=network-online.target local-fs.target remote-fs.target".into(),
            format!("Before={}", unit.context("cannot read /proc/self/cgroup")?),
            format!("RequiresMountsFor={state_dir}"),
            format!(
                "ExecStop={}{} prepare-shutdown --no-daemon --state-dir {state_dir} --run-dir {run_dir}",
                launcher.map(|launcher| format!("{launcher} ")).unwrap_or_default(),
                absolute(&program)?
            ),
        ];
        let mut command = Command::new("systemd-run");
        command.args(["--quiet", "--collect", "--unit", &self.companion_unit]);
        command.args(properties.iter().flat_map(|property| ["--property", property]));
        command_output(command.args(launcher).arg(program).arg(HOLD_COMMAND)).await.map(drop)
    }

    /// Moves a process that must outlive the daemon out of the daemon's unit, so that systemd does not warn about it.
    pub fn move_to_companion_unit(&self, pid: u32) {
        let Some(cgroup) = self.cgroup.as_deref().and_then(holder_cgroup) else { return };
        if let Err(error) = cgroup.add(pid.cast_signed()) {
            tracing::debug!(%error, pid, "cannot move a process out of the daemon's cgroup");
        }
    }

    /// Whether the whole system is shutting down, and not only this service.
    pub async fn is_system_stopping(&self) -> bool {
        // Check the output rather than the exit code, which is nonzero in every state except "running".
        let state = run(Command::new("systemctl").arg("is-system-running")).await;
        state.is_ok_and(|state| state.stdout.trim_ascii() == b"stopping")
    }
}

/// The name of the daemon's unit, if systemd runs it now but would not start it at boot.
pub async fn disabled_unit() -> Option<String> {
    std::env::var_os("NOTIFY_SOCKET")?;
    let cgroup = own_cgroup().filter(|cgroup| companion_unit_name(cgroup).is_some())?;
    let (_, unit) = cgroup.rsplit_once('/')?;
    let state = run(Command::new("systemctl").args(["is-enabled", unit])).await.ok()?;
    (state.stdout.trim_ascii() == b"disabled").then(|| unit.to_owned())
}

/// Sends an `sd_notify(3)` message, if systemd has provided a notification socket.
pub fn notify(message: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let addr = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&path),
    };
    let sent = addr.and_then(|addr| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &addr));
    if let Err(error) = sent {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Keeps extending the unit's stop timeout during `work`, because grace periods can exceed `TimeoutStopSec`. `work`
/// must have its own timeout.
pub async fn with_extended_timeout<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        notify("EXTEND_TIMEOUT_USEC=60000000");
        if let Ok(result) = tokio::time::timeout(EXTEND_INTERVAL, &mut work).await {
            return result;
        }
    }
}

/// Runs the companion unit's main process, if this process was started for that purpose.
pub fn dispatch() -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|first| first == OsStr::new(HOLD_COMMAND))?;
    // Rename the process, because `killall rswarm` is meant for the daemon.
    let _ = nix::sys::prctl::set_name(c"rswarm-cgroup");
    // Ignore these signals: the unit must survive to stop containers at shutdown. systemd stops it with SIGHUP.
    let _ = [Signal::SIGTERM, Signal::SIGINT].into_iter().collect::<SigSet>().thread_block();
    // A cgroup with processes cannot enable controllers for its children, so this process moves into a leaf first.
    let result =
        own_cgroup().as_deref().and_then(holder_cgroup).context("cgroups are not mounted").and_then(|leaf| {
            // Do not enable controllers in the parent cgroups.
            let cgroup =
                Cgroup { layout: CgroupLayout { unified_controls: false, ..leaf.layout }, path: leaf.path };
            Ok(cgroup.create().and_then(|()| cgroup.add_current_process(false))?)
        });
    if let Err(error) = result {
        eprintln!("Error: cannot use the delegated cgroup: {error:#}");
        return Some(ExitCode::FAILURE);
    }
    notify("READY=1");
    loop {
        std::thread::park();
    }
}

/// The leaf cgroup in the companion unit for helper processes that are not containers.
fn holder_cgroup(unit_cgroup: &str) -> Option<Cgroup> {
    Some(Cgroup {
        layout: CgroupLayout::detect(Path::new("/sys/fs/cgroup"))?,
        path: format!("{unit_cgroup}/holder"),
    })
}

/// This process's cgroup in systemd's hierarchy, without the leading slash.
fn own_cgroup() -> Option<String> {
    let text = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    let find = |prefix: &str| text.lines().find_map(|line| Some(line.split_once(prefix)?.1.to_owned()));
    find(":name=systemd:/").or_else(|| find("0::/"))
}

/// Whether a cgroup of the unified hierarchy has processes.
fn is_populated(cgroup: &str) -> bool {
    let events = std::fs::read_to_string(format!("/sys/fs/cgroup/{cgroup}/cgroup.events"));
    events.is_ok_and(|events| events.lines().any(|line| line == "populated 1"))
}

/// Derives the companion unit's name from the daemon's cgroup path. Returns `None` unless the daemon is a system
/// service.
fn companion_unit_name(cgroup: &str) -> Option<String> {
    let (slices, unit) = cgroup.rsplit_once('/')?;
    let is_system = slices.split('/').all(|slice| slice.ends_with(".slice"));
    let name = unit.strip_suffix(".service").filter(|_| is_system)?;
    Some(format!("{}-containers.service", name.replace('@', "-")))
}

/// Quotes one word of a unit's setting (`systemd.syntax(7)`).
fn quote(word: &str) -> String {
    format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\""))
}

async fn run(command: &mut Command) -> Result<std::process::Output> {
    let program = command.as_std().get_program().display().to_string();
    let running = command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(CALL_TIMEOUT, running).await;
    output.with_context(|| format!("{program} timed out"))?.with_context(|| format!("cannot run {program}"))
}

/// The standard output of a command that must succeed.
async fn command_output(command: &mut Command) -> Result<String> {
    let output = run(command).await?;
    let program = command.as_std().get_program().display();
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_system_service_gets_a_companion() {
        for (cgroup, companion) in [
            ("system.slice/rswarm.service", Some("rswarm-containers.service")),
            ("system.slice/system-rswarm.slice/rswarm@a.service", Some("rswarm-a-containers.service")),
            ("user.slice/user-0.slice/session-1.scope", None),
            ("user.slice/user-7.slice/user@7.service/app.slice/rswarm.service", None),
            ("rswarm-lab/one/n1", None),
            ("", None),
        ] {
            assert_eq!(companion_unit_name(cgroup).as_deref(), companion, "{cgroup}");
        }
    }
}
