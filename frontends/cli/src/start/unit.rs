//! Installs, enables and starts the daemon's systemd unit. A unit that exists is never changed.

use crate::Failure;
use anyhow::{Context as _, Result, bail, ensure};
use rswarm_system::selinux;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

const UNIT_NAME: &str = "rswarm.service";
const UNIT_PATH: &str = "/etc/systemd/system/rswarm.service";
const UNIT_TEMPLATE: &str = include_str!("../../../../node/systemd/rswarm.service");
/// The binary's path in the template.
const TEMPLATE_BINARY: &str = "/usr/local/bin/rswarm";

/// Whether systemd manages this machine and this process may control it. This is false inside the network namespaces of
/// `rswarm lab`, which must not touch the host's systemd.
pub fn is_systemd_usable() -> bool {
    let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    rustix::process::geteuid().is_root()
        && Path::new("/run/systemd/system").is_dir()
        && fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim() == "systemd")
        && network("1") == network("self")
}

/// Enables the systemd unit of an already running daemon, or warns that there is no unit.
pub fn enable_for_running_daemon(err: &mut dyn Write) -> Result<()> {
    if read_unit_property("ActiveState")? != "active" {
        let warning =
            "Warning: the daemon was not started by rswarm.service, so it may not start after a reboot";
        return Ok(writeln!(
            err,
            "{warning}; see \"Start the daemon and containers on boot\" in docs/install.md"
        )?);
    }
    enable_unit().map(drop)
}

/// Records the systemd changes made to start the daemon, so that they can be undone.
#[derive(Debug)]
pub struct UnitSetup {
    newly_installed: bool,
    newly_enabled: bool,
}

impl UnitSetup {
    /// Installs the systemd unit if needed, then enables and starts it. Warns and returns `None` if it cannot be
    /// installed. On failure, all changes are undone.
    pub fn run(err: &mut dyn Write) -> Result<Option<Self>> {
        let mut setup =
            Self { newly_installed: read_unit_property("LoadState")? == "not-found", newly_enabled: false };
        if setup.newly_installed {
            if let Err(error) = install() {
                writeln!(err, "Warning: cannot install a systemd unit: {error:#}")?;
                return Ok(None);
            }
            writeln!(err, "Installed {UNIT_PATH}")?;
        }
        match setup.start(err) {
            Ok(()) => Ok(Some(setup)),
            Err(error) => {
                setup.undo();
                Err(error)
            }
        }
    }

    fn start(&mut self, err: &mut dyn Write) -> Result<()> {
        if self.newly_installed {
            run_systemctl(&["daemon-reload"])?;
        }
        self.newly_enabled = enable_unit()?;
        writeln!(err, "Starting the daemon (systemd unit rswarm)")?;
        run_systemctl(&["start", UNIT_NAME]).map(drop).map_err(|_| {
            let help = "check its log with `journalctl -u rswarm`";
            Failure::general("systemd could not start the daemon").with_help(help).into()
        })
    }

    /// Stops the daemon and reverts the changes. Errors are ignored, because the caller is already reporting an error.
    pub fn undo(self) {
        let _ = run_systemctl(&["stop", UNIT_NAME]);
        if self.newly_enabled {
            let _ = run_systemctl(&["disable", UNIT_NAME]);
        }
        if self.newly_installed {
            let _ = fs::remove_file(UNIT_PATH);
            let _ = run_systemctl(&["daemon-reload"]);
        }
    }
}

fn install() -> Result<()> {
    let binary = std::env::current_exe().context("cannot find the rswarm binary")?;
    restore_selinux_label(&binary);
    let text = render(&binary, selinux::launcher(&binary))?;
    let mut file = fs::File::create_new(UNIT_PATH).with_context(|| format!("cannot create {UNIT_PATH}"))?;
    if let Err(error) = file.write_all(text.as_bytes()).and_then(|()| file.sync_all()) {
        // Remove the incomplete file, because systemd would treat an empty one as a masked unit.
        let _ = fs::remove_file(UNIT_PATH);
        return Err(error).with_context(|| format!("cannot write {UNIT_PATH}"));
    }
    Ok(())
}

/// Enables the unit. Returns `true` if it was previously disabled.
fn enable_unit() -> Result<bool> {
    let is_disabled = read_unit_property("UnitFileState")? == "disabled";
    if is_disabled {
        run_systemctl(&["enable", UNIT_NAME])?;
    }
    Ok(is_disabled)
}

/// Renders the unit file for the given binary path.
fn render(binary: &Path, launcher: Option<&str>) -> Result<String> {
    let path = binary.to_string_lossy();
    let command = launcher.map_or_else(|| path.to_string(), |launcher| format!("{launcher} {path}"));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+@".contains(c);
    let is_temporary = ["/tmp", "/var/tmp", "/run", "/dev/shm"].iter().any(|dir| binary.starts_with(dir));
    let reason = match (is_temporary, path.chars().all(is_plain)) {
        (true, _) => "is in a temporary directory",
        (_, false) => "has special characters in its path",
        (false, true) => return Ok(UNIT_TEMPLATE.replace(TEMPLATE_BINARY, &command)),
    };
    bail!("the binary {path} {reason}; install it as {TEMPLATE_BINARY}")
}

/// Resets the binary's SELinux label. A binary moved from a home directory keeps its old label, which may prevent
/// systemd from executing it.
fn restore_selinux_label(binary: &Path) {
    if Path::new("/sys/fs/selinux/enforce").exists() {
        // Best effort: if relabeling fails, any resulting SELinux denial appears in the journal.
        let _ = Command::new("restorecon").arg(binary).stdin(Stdio::null()).output();
    }
}

fn read_unit_property(name: &str) -> Result<String> {
    run_systemctl(&["show", "--value", "--property", name, UNIT_NAME])
}

fn run_systemctl(args: &[&str]) -> Result<String> {
    let output = Command::new("systemctl").args(args).stdin(Stdio::null()).output();
    let output = output.context("cannot run systemctl")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`systemctl {}` failed: {}", args.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_runs_the_real_binary() {
        let unit = render(Path::new("/opt/rswarm-1.0/rswarm"), None).expect("a unit");
        assert!(unit.contains("\nExecStart=/opt/rswarm-1.0/rswarm daemon\n"), "{unit}");
        let unit = render(Path::new("/root/.cargo/bin/rswarm"), Some("/usr/bin/env")).expect("a unit");
        assert!(unit.contains("\nExecStart=/usr/bin/env /root/.cargo/bin/rswarm daemon\n"), "{unit}");
    }

    #[test]
    fn a_binary_that_a_unit_could_not_start_after_a_reboot_is_rejected() {
        for (path, reason) in [("/tmp/rswarm", "temporary"), ("/opt/100% mine/rswarm", "special characters")]
        {
            let error = render(Path::new(path), None).expect_err(path).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
