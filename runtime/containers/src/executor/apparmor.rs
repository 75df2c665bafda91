//! Chooses a container's AppArmor profile, and loads the default one with the host's `apparmor_parser`.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use rswarm_control::model::RuntimeOptions;

const DEFAULT_PROFILE: &str = "rswarm-default";
const DEFAULT_PROFILE_TEXT: &str = include_str!("apparmor.profile");
/// The loaded profiles, one per line: `NAME (MODE)`.
const LOADED_PROFILES_PATH: &str = "/sys/kernel/security/apparmor/profiles";
const PARSER_PATHS: [&str; 3] =
    ["/usr/sbin/apparmor_parser", "/sbin/apparmor_parser", "/usr/bin/apparmor_parser"];

/// AppArmor on this machine. All methods but [`Self::load_error`] block.
pub(super) struct AppArmor {
    /// Whether the kernel enforces profiles, and this process may choose them.
    is_enabled: bool,
    /// The reason why the default profile is not loaded.
    load_error: Mutex<Option<String>>,
}

impl AppArmor {
    /// Loads the default profile, replacing the profile loaded by an earlier rswarm version.
    pub(super) fn open() -> Self {
        let is_enabled = fs::read("/sys/module/apparmor/parameters/enabled")
            .is_ok_and(|text| text.starts_with(b"Y"))
            && !rswarm_shim::in_user_namespace();
        let this = Self { is_enabled, load_error: Mutex::default() };
        if is_enabled {
            this.load_default();
        }
        this
    }

    /// Resolves the `requested` AppArmor profile to the one to apply; an empty result means unconfined. Fails if a
    /// named profile is unavailable.
    pub(super) fn select_profile(&self, requested: &str) -> Result<String, String> {
        match requested {
            RuntimeOptions::UNCONFINED => Ok(String::new()),
            "" if self.is_enabled && (is_loaded(DEFAULT_PROFILE) || self.load_default()) => {
                Ok(DEFAULT_PROFILE.into())
            }
            "" => Ok(String::new()),
            name if !self.is_enabled => {
                Err(format!("AppArmor profile {name} is required, but AppArmor is disabled on this node"))
            }
            name if is_loaded(name) => Ok(name.into()),
            name => Err(format!(
                "AppArmor profile {name} is not loaded on this node: load it with apparmor_parser"
            )),
        }
    }

    pub(super) fn load_error(&self) -> Option<String> {
        self.load_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn load_default(&self) -> bool {
        let problem = load(DEFAULT_PROFILE_TEXT).err();
        let is_loaded = problem.is_none();
        *self.load_error.lock().unwrap_or_else(PoisonError::into_inner) = problem;
        is_loaded
    }
}

fn is_loaded(name: &str) -> bool {
    let loaded = fs::read_to_string(LOADED_PROFILES_PATH).unwrap_or_default();
    loaded.lines().any(|line| line.rsplit_once(" (").is_some_and(|(its, _)| its == name))
}

fn load(text: &str) -> Result<(), String> {
    let parser = PARSER_PATHS.into_iter().find(|path| Path::new(path).exists());
    let parser = parser.ok_or("apparmor_parser is not installed")?;
    let run = || {
        let mut command = Command::new(parser);
        command.args(["--replace", "--skip-cache"]).stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        // The write cannot block, because the profile fits in the pipe buffer. Ignore write errors: if the parser exits
        // early, its stderr says why.
        let _ = child.stdin.take().map(|mut input| input.write_all(text.as_bytes()));
        child.wait_with_output()
    };
    let output = run().map_err(|error| format!("cannot run {parser}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{parser} failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_apparmor_only_a_named_profile_keeps_a_container_from_starting() {
        let off = AppArmor { is_enabled: false, load_error: Mutex::default() };
        assert_eq!(
            [off.select_profile(""), off.select_profile("unconfined")],
            [Ok(String::new()), Ok(String::new())]
        );
        assert!(off.select_profile("mine").is_err_and(|reason| reason.contains("AppArmor is disabled")));
    }
}
