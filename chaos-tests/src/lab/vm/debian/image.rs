//! The base image of Debian nodes: built once with mmdebstrap from this machine's apt sources, and cached beside
//! the labs. Each lab holds hard links to its files, so that deleting the cache breaks no lab.

use std::{
    collections::{BTreeSet, VecDeque},
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    os::unix::process::CommandExt,
    path::Path,
    process::Command,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc::RecvTimeoutError,
    },
};

use anyhow::{Context, Result, bail, ensure};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    sys::{
        prctl::set_pdeathsig,
        signal::{Signal, killpg},
    },
    unistd::Pid,
};

use super::{POLL_INTERVAL, create_file_system, run, tool};
use crate::{
    lab::{Progress, record},
    vm::qemu,
};

/// The root file system, in the cache and in a lab's directory.
pub(super) const ROOT: &str = "base.img";
/// The kernel, in the same places.
pub(in crate::lab::vm) const KERNEL: &str = "lab-kernel";
/// The initramfs, in the same places.
pub(in crate::lab::vm) const INITRD: &str = "lab-initrd";

/// The cache, in the directory of labs. No lab can have this name.
const CACHE: &str = ".images";
const ROOT_SIZE_BYTES: u64 = 8 << 30;
const CUSTOMIZE: &str = include_str!("image.sh");
/// tiny-initramfs replaces initramfs-tools, whose initramfs takes many seconds to run under emulation.
const PACKAGES: &str = "tiny-initramfs,linux-image-cloud-amd64,systemd-sysv,systemd-resolved,udev,dbus,kmod,\
     apparmor,curl,iproute2,procps,iputils-ping,less,busybox,nftables,iptables,ufw,firewalld,docker.io";
/// The apt settings of this machine that the build needs to use the same sources.
const APT_SETTINGS: [&str; 4] =
    ["Acquire::http", "Acquire::https", "Acquire::Check-Valid-Until", "Acquire::Check-Date"];
/// The number of lines of mmdebstrap's output that an error quotes.
const ERROR_LINES: usize = 15;

/// Links the image into a lab's directory, after building it if the cache has none.
pub(in crate::lab) fn link_into(lab: &Path, progress: Progress<'_>, interrupted: &AtomicBool) -> Result<()> {
    let sources = Sources::of_this_machine()?;
    let cache = lab.with_file_name(CACHE);
    record::create_private_directory(&cache)?;
    let _lock = record::lock(&cache)?;
    let mut hasher = DefaultHasher::new();
    (&sources, PACKAGES, CUSTOMIZE, ROOT_SIZE_BYTES).hash(&mut hasher);
    let image = cache.join(format!("debian-{}-{:016x}", sources.suite, hasher.finish()));
    if !image.exists() {
        remove_directories(&cache)?;
        progress("image", &format!("building {}; this takes a few minutes, once", image.display()));
        let work_dir = tempfile::tempdir_in(&cache).context("cannot create a directory for the image")?;
        build(&sources, work_dir.path(), progress, interrupted).context("cannot build the Debian image")?;
        fs::rename(work_dir.path().join("image"), &image)
            .with_context(|| format!("cannot write {}", image.display()))?;
    }
    for name in [ROOT, KERNEL, INITRD] {
        // An interrupted `lab up` may have left the link.
        let _ = fs::remove_file(lab.join(name));
        fs::hard_link(image.join(name), lab.join(name))
            .with_context(|| format!("cannot link {name} from {}; delete that directory", image.display()))?;
    }
    Ok(())
}

/// Removes outdated images and the remains of interrupted builds.
fn remove_directories(cache: &Path) -> Result<()> {
    let entries = fs::read_dir(cache).with_context(|| format!("cannot read {}", cache.display()))?;
    for path in entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()) {
        fs::remove_dir_all(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

/// The Debian repositories to install from.
#[derive(Debug, Hash, PartialEq, Eq)]
struct Sources {
    suite: String,
    /// In the format of `sources.list`.
    list: String,
}

impl Sources {
    fn of_this_machine() -> Result<Self> {
        let mut command = tool("apt-get")?;
        command.args(["indextargets", "--format", "$(REPO_URI) $(RELEASE)"]);
        command.args(["Origin: Debian", "Identifier: Packages", "Component: main"]);
        Self::parse(&run(&mut command)?).context(
            "apt knows no Debian repository to build the image from: run `apt-get update` on a Debian host",
        )
    }

    /// Reads lines of `URI SUITE`, and keeps the first release together with its updates.
    fn parse(targets: &str) -> Option<Self> {
        let targets: Vec<_> = targets.lines().filter_map(|line| line.split_once(' ')).collect();
        let (_, suite) = targets.iter().find(|(_, suite)| !suite.contains('-'))?;
        let is_wanted = |name: &str| matches!(name.strip_prefix(suite), Some("" | "-updates" | "-security"));
        let selected = targets.iter().filter(|(_, name)| is_wanted(name));
        let lines: BTreeSet<String> =
            selected.map(|(uri, name)| format!("deb {uri} {name} main\n")).collect();
        Some(Self { suite: (*suite).to_owned(), list: lines.into_iter().collect() })
    }
}

/// Builds the image in `work/image`.
fn build(sources: &Sources, work: &Path, progress: Progress<'_>, interrupted: &AtomicBool) -> Result<()> {
    let settings = run(tool("apt-config")?.arg("dump").args(APT_SETTINGS))?;
    for (name, text) in [("sources.list", &*sources.list), ("apt.conf", &settings), ("image.sh", CUSTOMIZE)] {
        fs::write(work.join(name), text).with_context(|| format!("cannot write {name}"))?;
    }
    let mut command = tool("mmdebstrap")?;
    command
        .current_dir(work)
        .args(["--mode=root", "--variant=apt", "--aptopt=./apt.conf", "--dpkgopt=force-unsafe-io"])
        .args(["doc", "man", "locale"].map(|name| format!("--dpkgopt=path-exclude=/usr/share/{name}/*")))
        .arg(format!("--include={PACKAGES}"))
        .arg(r#"--customize-hook=chroot "$1" sh <image.sh"#)
        .args([&sources.suite, "root", "./sources.list"]);
    install(command, progress, interrupted)?;

    progress("image", "writing the disk image");
    let root = work.join("root");
    let image = work.join("image");
    record::create_private_directory(&image)?;
    for name in [KERNEL, INITRD] {
        fs::rename(root.join("boot").join(name), image.join(name))
            .with_context(|| format!("the installed system has no /boot/{name}"))?;
    }
    create_file_system(&image.join(ROOT), ROOT_SIZE_BYTES, &root)?;
    fs::File::open(image.join(ROOT)).and_then(|file| file.sync_all()).context("cannot sync the image")
}

/// Runs mmdebstrap and reports its steps.
fn install(mut command: Command, progress: Progress<'_>, interrupted: &AtomicBool) -> Result<()> {
    // mmdebstrap mounts /dev, /proc and /sys in the new system. In a mount namespace of its own, these are never
    // in the tree that is deleted afterward, even if it is killed.
    let isolate = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        Ok(set_pdeathsig(Signal::SIGTERM)?)
    };
    // SAFETY: the closure only makes system calls and does not allocate.
    unsafe { command.pre_exec(isolate) };
    command.process_group(0);
    let (mut child, lines) = qemu::start(command)?;
    let mut last = VecDeque::new();
    while !interrupted.load(Ordering::Relaxed) {
        let line = match lines.recv_timeout(POLL_INTERVAL) {
            Ok(line) => line,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => {
                let status = child.wait().context("cannot wait for mmdebstrap")?;
                ensure!(status.success(), "mmdebstrap failed ({status}):\n{}", Vec::from(last).join("\n"));
                return Ok(());
            }
        };
        if let Some(step) = line.strip_prefix("I: ").and_then(|step| step.strip_suffix("...")) {
            progress("image", step);
        }
        if last.len() == ERROR_LINES {
            last.pop_front();
        }
        last.push_back(line);
    }
    // The group may have exited already.
    let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
    child.wait().context("cannot wait for mmdebstrap")?;
    bail!("interrupted")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_uses_one_release_with_its_updates() {
        let targets = "http://b.test/ bookworm-security\nhttp://a.test/ bookworm\nhttp://a.test/ bookworm\n\
                       http://a.test/ bookworm-backports\nhttp://a.test/ sid\n";
        let list = "deb http://a.test/ bookworm main\ndeb http://b.test/ bookworm-security main\n";
        assert_eq!(Sources::parse(targets), Some(Sources { suite: "bookworm".into(), list: list.into() }));
        assert_eq!(Sources::parse(""), None);
    }
}
