//! Installs, enables and starts the daemon's systemd unit. A unit that exists is never changed.

use crate::Failure;
use anyhow::{Context as _, Result, bail, ensure};
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

const NAME: &str = "rswarm.service";
const PATH: &str = "/etc/systemd/system/rswarm.service";
const TEMPLATE: &str = include_str!("../../../node/systemd/rswarm.service");
/// The binary's path in the template.
const TEMPLATE_BINARY: &str = "/usr/local/bin/rswarm";

/// Whether systemd manages this machine and this process may control it. In a lab's namespaces, the systemd of
/// the host must be left alone.
pub fn is_systemd_usable() -> bool {
    let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    rustix::process::geteuid().is_root()
        && Path::new("/run/systemd/system").is_dir()
        && fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim() == "systemd")
        && network("1") == network("self")
}

/// Enables the unit of a daemon that is running, or warns that it has none.
pub fn enable_running(err: &mut dyn Write) -> Result<()> {
    if property("ActiveState")? != "active" {
        let warning =
            "Warning: the daemon was not started by rswarm.service, so it may not start after a reboot";
        return Ok(writeln!(err, "{warning}; see \"Daemon\" in docs/install.md")?);
    }
    enable().map(drop)
}

/// The changes that were made to start the daemon.
#[derive(Debug)]
pub struct Setup {
    installed: bool,
    enabled: bool,
}

impl Setup {
    /// Installs the unit if there is none, enables it and starts it. `None`, with a warning, if it cannot be
    /// installed. A failure leaves nothing behind.
    pub fn run(err: &mut dyn Write) -> Result<Option<Self>> {
        let mut setup = Self { installed: property("LoadState")? == "not-found", enabled: false };
        if setup.installed {
            if let Err(error) = install() {
                writeln!(err, "Warning: cannot install a systemd unit: {error:#}")?;
                return Ok(None);
            }
            writeln!(err, "Installed {PATH}")?;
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
        if self.installed {
            systemctl(&["daemon-reload"])?;
        }
        self.enabled = enable()?;
        writeln!(err, "Starting the daemon (systemd unit rswarm)")?;
        systemctl(&["start", NAME]).map(drop).map_err(|_| {
            let help = "check its log with `journalctl -u rswarm`";
            Failure::failed("systemd could not start the daemon").help(help).into()
        })
    }

    /// Stops the daemon and reverts the changes. Errors are ignored, because another one is being reported.
    pub fn undo(self) {
        let _ = systemctl(&["stop", NAME]);
        if self.enabled {
            let _ = systemctl(&["disable", NAME]);
        }
        if self.installed {
            let _ = fs::remove_file(PATH);
            let _ = systemctl(&["daemon-reload"]);
        }
    }
}

fn install() -> Result<()> {
    let binary = std::env::current_exe().context("cannot find the rswarm binary")?;
    let text = render(&binary)?;
    let mut file = fs::File::create_new(PATH).with_context(|| format!("cannot create {PATH}"))?;
    if let Err(error) = file.write_all(text.as_bytes()).and_then(|()| file.sync_all()) {
        // systemd would treat an empty file as a masked unit.
        let _ = fs::remove_file(PATH);
        return Err(error).with_context(|| format!("cannot write {PATH}"));
    }
    restore_selinux_label(&binary);
    Ok(())
}

/// Enables the unit, and returns whether it was disabled.
fn enable() -> Result<bool> {
    let is_disabled = property("UnitFileState")? == "disabled";
    if is_disabled {
        systemctl(&["enable", NAME])?;
    }
    Ok(is_disabled)
}

/// The unit for a binary.
fn render(binary: &Path) -> Result<String> {
    let path = binary.to_string_lossy();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+@".contains(c);
    let is_temporary = ["/tmp", "/var/tmp", "/run", "/dev/shm"].iter().any(|dir| binary.starts_with(dir));
    let reason = match (is_temporary, path.chars().all(is_plain)) {
        (true, _) => "is in a temporary directory",
        (_, false) => "has special characters in its path",
        (false, true) => return Ok(TEMPLATE.replace(TEMPLATE_BINARY, &path)),
    };
    bail!("the binary {path} {reason}; install it as {TEMPLATE_BINARY}")
}

/// A binary moved from a home directory keeps its SELinux label, which may prevent systemd from executing it.
fn restore_selinux_label(binary: &Path) {
    if Path::new("/sys/fs/selinux/enforce").exists() {
        // If this fails, the journal shows the denial.
        let _ = Command::new("restorecon").arg(binary).stdin(Stdio::null()).output();
    }
}

fn property(name: &str) -> Result<String> {
    systemctl(&["show", "--value", "--property", name, NAME])
}

fn systemctl(args: &[&str]) -> Result<String> {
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
        let unit = render(Path::new("/opt/rswarm-1.0/rswarm")).expect("a unit");
        assert!(unit.contains("\nExecStart=/opt/rswarm-1.0/rswarm daemon\n"), "{unit}");
    }

    #[test]
    fn a_binary_that_a_unit_could_not_start_after_a_reboot_is_rejected() {
        for (path, reason) in [("/tmp/rswarm", "temporary"), ("/opt/100% mine/rswarm", "special characters")]
        {
            let error = render(Path::new(path)).expect_err(path).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
