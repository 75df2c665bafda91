//! External OCI runtimes, which create containers instead of the shim: the supported runtimes and their limitations.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rswarm_control::model::Userns;
use rswarm_shim::cgroup::CgroupLayout;
use tokio::process::Command;
use tokio::time::timeout;

use super::request::ContainerRequest;

/// How long a runtime may take to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The supported runtimes, with the oldest suitable version of each.
const SUPPORTED_RUNTIMES: [(&str, [u32; 2]); 3] = [("runc", [1, 1]), ("crun", [1, 0]), ("youki", [0, 3])];
const FIX_HINT: &str = "set `runtime` to the path of runc, crun or youki, or unset it";

/// An installed runtime that can be used.
#[derive(Clone, Debug)]
pub(super) struct OciRuntime {
    pub(super) path: PathBuf,
    /// The runtime's name and version.
    pub(super) name: String,
}

impl OciRuntime {
    /// Checks the binary at `path`.
    ///
    /// # Errors
    /// If it is not a runtime that can be used on this machine; the message suggests the fix.
    pub(super) async fn find(path: &Path, layout: Option<&CgroupLayout>) -> Result<Self, String> {
        let unusable =
            |reason: String| format!("the container runtime {} cannot be used: {reason}", path.display());
        if !path.is_absolute() {
            return Err(unusable(format!("not an absolute path: {FIX_HINT}")));
        }
        let stdout = version(path).await.map_err(|reason| unusable(format!("{reason}: {FIX_HINT}")))?;
        let (name, installed_version) = parse_version(&stdout).ok_or_else(|| {
            let line: String = stdout.lines().next().unwrap_or_default().chars().take(100).collect();
            unusable(format!("unsupported runtime (--version printed {line:?}): {FIX_HINT}"))
        })?;
        let min_version = SUPPORTED_RUNTIMES
            .iter()
            .find(|(known, _)| *known == name)
            .map_or([0, 0], |(_, min_version)| *min_version);
        if installed_version < min_version {
            let [major, minor] = min_version;
            return Err(unusable(format!(
                "{name} {}.{} is too old: install version {major}.{minor} or later",
                installed_version[0], installed_version[1]
            )));
        }
        let Some(layout) = layout else {
            return Err(unusable(
                "the daemon cannot create the cgroups that it needs to track the containers: run it as root \
                on the host, or unset `runtime`"
                    .into(),
            ));
        };
        if name == "crun" && !layout.unified_controls && layout.unified.is_some() {
            return Err(unusable(
                "crun does not support hybrid cgroup v1 and v2 hosts: use runc, or boot with \
                 systemd.unified_cgroup_hierarchy=1"
                    .into(),
            ));
        }
        Ok(Self {
            path: path.into(),
            name: format!("{name} {}.{}", installed_version[0], installed_version[1]),
        })
    }

    /// The reason why this runtime cannot create a container, with the fix; `None` if it can.
    pub(super) fn rejection_reason(&self, request: &ContainerRequest) -> Option<String> {
        let what = if request.options.userns == Userns::Auto {
            "a user namespace (--userns)"
        } else if request.init {
            "the built-in init (--init)"
        } else {
            return None;
        };
        Some(format!(
            "{what} is not supported on this node, which uses {}: remove that option, or place the service on a node \
             without `runtime`",
            self.name
        ))
    }
}

/// The output of the runtime's `--version`.
async fn version(path: &Path) -> Result<String, String> {
    let mut command = Command::new(path);
    command.arg("--version").stdin(Stdio::null()).kill_on_drop(true);
    let to_message = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound => "no such file".to_owned(),
        std::io::ErrorKind::PermissionDenied => "it is not executable".to_owned(),
        _ => error.to_string(),
    };
    let output = match timeout(VERSION_TIMEOUT, command.output()).await {
        Ok(output) => output.map_err(to_message)?,
        Err(_) => return Err(format!("--version timed out after {VERSION_TIMEOUT:?}")),
    };
    if !output.status.success() {
        return Err(format!("--version failed with {}", output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Parses name and version from `runc version 1.1.5+ds1` and the like.
fn parse_version(stdout: &str) -> Option<(&'static str, [u32; 2])> {
    let mut tokens = stdout.split_whitespace();
    let name = tokens.next()?;
    let (runtime_name, _) = SUPPORTED_RUNTIMES.into_iter().find(|(runtime_name, _)| *runtime_name == name)?;
    let number = tokens.find(|token| token.starts_with(|c: char| c.is_ascii_digit()))?;
    let mut parts = number.split(|c: char| !c.is_ascii_digit());
    let mut next = || parts.next()?.parse().ok();
    Some((runtime_name, [next()?, next()?]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtimes_are_recognized_by_their_version_text() {
        assert_eq!(parse_version("runc version 1.1.5+ds1\ncommit: x\n"), Some(("runc", [1, 1])));
        assert_eq!(parse_version("crun version 1.8.1\n"), Some(("crun", [1, 8])));
        assert_eq!(parse_version("youki version: 0.5.7\n"), Some(("youki", [0, 5])));
        for other in ["", "runc", "busybox version 1.36", "runc version unknown"] {
            assert_eq!(parse_version(other), None, "{other}");
        }
    }
}
