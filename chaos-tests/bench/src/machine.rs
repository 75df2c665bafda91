//! Facts about the machine, without which the figures cannot be compared.

use super::figure::Samples;
use anyhow::{Context, Result};
use std::fs;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The number of writes that are timed.
const SYNCS: usize = 50;

/// The facts about the machine, one per line.
pub fn facts(directory: &Path) -> Result<Vec<String>> {
    let names = nix::sys::utsname::uname().context("cannot get the kernel version")?;
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let model = read_field("/proc/cpuinfo", "model name").unwrap_or_else(|| std::env::consts::ARCH.into());
    let memory = read_field("/proc/meminfo", "MemTotal").unwrap_or_default();
    let sync = sync_ms(directory)?.median().unwrap_or_default();
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: Vec<&str> = load.split(' ').take(3).collect();
    Ok(vec![
        format!(
            "rswarm {}, {}",
            env!("CARGO_PKG_VERSION"),
            if cfg!(debug_assertions) { "debug build" } else { "release build" }
        ),
        format!("{} {}", names.sysname().to_string_lossy(), names.release().to_string_lossy()),
        format!("{cpus} CPUs, {model}; memory {memory}; load {}", load.join(" ")),
        format!(
            "cgroups: {}",
            cgroup_version(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
        ),
        format!("fdatasync of 4 KiB in {}: {sync:.2} ms (median of {SYNCS})", directory.display()),
        "every write to the log is synced before it is acknowledged; all nodes run on this machine".into(),
    ])
}

/// For each of the programs that rswarm is compared with, why this command does not measure it.
pub fn peers() -> Vec<String> {
    ["dockerd", "runc", "crun"]
        .into_iter()
        .map(|peer| match find_binary(peer) {
            None => format!("{peer}: not measured (not installed)"),
            Some(at) => format!("{peer}: not measured by this command (found as {})", at.display()),
        })
        .collect()
}

/// The path of a program, if it is installed.
pub fn find_binary(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|at| at.join(program)).find(|at| at.is_file())
}

/// Milliseconds until a small write is safe on disk.
fn sync_ms(directory: &Path) -> Result<Samples> {
    let path = directory.join("sync");
    let time = || -> std::io::Result<Samples> {
        let mut file = fs::File::create(&path)?;
        let page = [7; 4096];
        let mut samples = Samples::default();
        for _ in 0..SYNCS {
            file.rewind()?;
            let started_at = Instant::now();
            file.write_all(&page)?;
            file.sync_data()?;
            samples.push(started_at.elapsed().as_secs_f64() * 1000.0);
        }
        Ok(samples)
    };
    let samples = time().with_context(|| format!("cannot write {}", path.display()));
    let _ = fs::remove_file(&path);
    samples
}

fn read_field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

/// The mounted cgroup versions, according to `/proc/self/mountinfo`.
fn cgroup_version(mountinfo: &str) -> &'static str {
    let kind =
        |line: &str| line.split_once(" - ").and_then(|(_, right)| right.split(' ').next().map(str::to_owned));
    let is_mounted = |fs_type: &str| mountinfo.lines().any(|line| kind(line).as_deref() == Some(fs_type));
    match (is_mounted("cgroup"), is_mounted("cgroup2")) {
        (false, true) => "v2",
        (true, true) => "hybrid (v1 controllers beside v2)",
        (true, false) => "v1",
        (false, false) => "none",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cgroup_version_is_read_from_the_mounts() {
        let v1 = "30 24 0:26 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n";
        let v2 = "31 24 0:27 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        assert_eq!(cgroup_version(&format!("{v1}{v2}")), "hybrid (v1 controllers beside v2)");
        assert_eq!(cgroup_version(v2), "v2");
        assert_eq!(cgroup_version(v1), "v1");
        assert_eq!(cgroup_version("22 1 0:5 / / rw - ext4 /dev/vda rw\n"), "none");
    }

    #[test]
    fn a_sync_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(sync_ms(directory.path()).unwrap().count(), SYNCS);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
