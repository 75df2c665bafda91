//! The cgroups of a lab: one for the lab, a child for each node, and below that a leaf for the node's own
//! processes, so that container cgroups can be created as its siblings.
//!
//! With cgroup v1, the same path exists under each controller. If the unified hierarchy is also mounted (hybrid
//! mode), nodes are frozen there, because a process frozen by cgroup v2 can still be killed.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};

/// The parent directory of all labs' cgroups, under each hierarchy's root.
const ROOT: &str = "rswarm-lab";

/// The leaf that holds a node's own processes.
const LEAF: &str = "machine";

/// The cgroup v1 controllers for a node's processes. `cpuset` is omitted because a new cpuset cgroup accepts no
/// process until it is configured.
const CONTROLLERS: [&str; 7] = ["freezer", "pids", "memory", "cpu", "cpuacct", "blkio", "devices"];

/// The CFS bandwidth period, in µs. A process that has used its quota is throttled for less than this.
const PERIOD_US: u32 = 20_000;

/// The timeout for freezing, thawing or removing a cgroup.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The cgroups with one path, in every hierarchy of the host.
#[derive(Debug, Clone)]
pub struct Cgroups {
    /// The path below each hierarchy's root, with a leading slash.
    path: String,
    hierarchies: Hierarchies,
}

#[derive(Debug, Clone, Default)]
struct Hierarchies {
    /// The cgroup v1 mount points of [`CONTROLLERS`].
    v1: Vec<PathBuf>,
    /// The mount point of the cgroup v1 freezer.
    freezer: Option<PathBuf>,
    /// The mount point of the unified hierarchy.
    unified: Option<PathBuf>,
}

impl Cgroups {
    pub fn of_lab(lab: &str) -> Self {
        Self { path: format!("/{ROOT}/{lab}"), hierarchies: Hierarchies::mounted() }
    }

    pub fn node(&self, node: &str) -> Self {
        Self { path: format!("{}/{node}", self.path), hierarchies: self.hierarchies.clone() }
    }

    /// The path below each hierarchy's root, which the node's daemon gets as `--cgroup-parent`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Whether cgroups are available. In a user namespace they are not: see [`super::freeze`].
    pub fn exist(&self) -> bool {
        self.hierarchies.roots().next().is_some()
    }

    /// Creates the cgroups, with a leaf for the node's own processes. Existing cgroups are left unchanged.
    pub fn create(&self) -> Result<()> {
        for directory in self.directories() {
            let leaf = directory.join(LEAF);
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(&leaf)
                .with_context(|| format!("cannot create cgroup {}", leaf.display()))?;
        }
        if let Some(unified) = &self.hierarchies.unified {
            delegate(unified, &self.path);
        }
        Ok(())
    }

    /// Moves the calling process into the leaf, and so all its future descendants.
    pub fn enter(&self) -> Result<()> {
        for directory in self.directories() {
            let procs_file = directory.join(LEAF).join("cgroup.procs");
            // Failing to enter the hierarchy of a single controller only loses a limit; the one that freezes
            // and counts processes is needed.
            match fs::write(&procs_file, "0") {
                Err(error) if Some(&directory) == self.freezer_directory().as_ref() => {
                    return Err(error).with_context(|| format!("cannot enter {}", procs_file.display()));
                }
                Err(error) => tracing::debug!(list = %procs_file.display(), %error, "cannot join cgroup"),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Limits the write IOPS of the node's own processes. `disk` is a device number, such as `254:0`.
    pub fn throttle(&self, disk: &str, writes: u32) -> Result<()> {
        let (v1, v2) = self.io_limit_files();
        let (file, line) = match (v1, v2) {
            (Some(v1), _) => (v1, format!("{disk} {writes}")),
            (None, Some(v2)) => (v2, format!("{disk} wiops={writes}")),
            (None, None) => {
                bail!("cannot throttle the disk: neither the blkio nor the io cgroup controller is available")
            }
        };
        fs::write(&file, line).with_context(|| format!("cannot write {}", file.display()))
    }

    /// Removes the write IOPS limit.
    pub fn unthrottle(&self) -> Result<()> {
        let (v1, v2) = self.io_limit_files();
        for (file, unlimited) in [(v1, "0"), (v2, "wiops=max")] {
            let Some(file) = file else { continue };
            let limits =
                fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
            for disk in limits.lines().filter_map(|line| line.split(' ').next()) {
                fs::write(&file, format!("{disk} {unlimited}"))
                    .with_context(|| format!("cannot write {}", file.display()))?;
            }
        }
        Ok(())
    }

    /// Limits the node's own processes to `percent` of one CPU in total; `None` removes the limit.
    pub fn limit_cpu(&self, percent: Option<u32>) -> Result<()> {
        let quota = percent.map(|percent| u64::from(percent) * u64::from(PERIOD_US) / 100);
        let leaf = |root: &PathBuf| join_under(root, &self.path).join(LEAF);
        if let Some(cgroup) =
            self.hierarchies.v1.iter().map(leaf).find(|cgroup| cgroup.join("cpu.cfs_quota_us").exists())
        {
            write_value(&cgroup.join("cpu.cfs_period_us"), &PERIOD_US.to_string())?;
            return write_value(
                &cgroup.join("cpu.cfs_quota_us"),
                &quota.map_or("-1".into(), |quota| quota.to_string()),
            );
        }
        let file = self.hierarchies.unified.iter().map(|root| leaf(root).join("cpu.max"));
        let file = file.into_iter().find(|file| file.exists());
        let file = file.context("cannot limit the CPU: the cpu cgroup controller is not available")?;
        let quota = quota.map_or("max".into(), |quota| quota.to_string());
        write_value(&file, &format!("{quota} {PERIOD_US}"))
    }

    /// The I/O limit files of cgroup v1 and v2, if they exist.
    fn io_limit_files(&self) -> (Option<PathBuf>, Option<PathBuf>) {
        let leaf = |root: &PathBuf| join_under(root, &self.path).join(LEAF);
        let mut v1 =
            self.hierarchies.v1.iter().map(|root| leaf(root).join("blkio.throttle.write_iops_device"));
        let mut v2 = self.hierarchies.unified.iter().map(|root| leaf(root).join("io.max"));
        (v1.find(|file| file.exists()), v2.find(|file| file.exists()))
    }

    /// Freezes all processes in the cgroup, and waits until they are frozen.
    pub fn freeze(&self) -> Result<()> {
        self.set_frozen(true)
    }

    /// Resumes the frozen processes.
    pub fn thaw(&self) -> Result<()> {
        self.set_frozen(false)
    }

    pub fn is_frozen(&self) -> bool {
        let Some(directory) = self.freezer_directory() else { return false };
        if self.hierarchies.unified.is_some() {
            fs::read_to_string(directory.join("cgroup.freeze")).is_ok_and(|text| text.trim() == "1")
        } else {
            fs::read_to_string(directory.join("freezer.state")).is_ok_and(|text| text.trim() != "THAWED")
        }
    }

    /// The processes in the cgroup and the cgroups below it.
    pub fn processes(&self) -> Vec<i32> {
        let mut pids = Vec::new();
        for directory in self.freezer_directory().into_iter().chain(self.directories()) {
            walk(&directory, &mut |cgroup| {
                let text = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
                pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
            });
        }
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    /// Kills all processes in the cgroup and below, and returns once none is left.
    pub fn kill(&self) -> Result<()> {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        loop {
            if let Some(unified) = &self.hierarchies.unified {
                let _ = fs::write(join_under(unified, &self.path).join("cgroup.kill"), "1");
            }
            let pids = self.processes();
            for process in pids.iter().filter_map(|pid| super::process::Process::find(*pid)) {
                let _ = process.signal(rustix::process::Signal::KILL);
            }
            let _ = self.thaw_everything();
            if pids.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!(
                    "processes {pids:?} in {} did not exit after SIGKILL; check their state in /proc",
                    self.path
                );
            }
            thread::sleep(Duration::from_millis(2));
        }
    }

    /// Removes the cgroup and all below it. All processes in them must have exited.
    pub fn remove(&self) -> Result<()> {
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        for directory in self.directories() {
            while let Err(error) = remove_tree(&directory) {
                if Instant::now() > deadline {
                    return Err(error)
                        .with_context(|| format!("cannot remove cgroup {}", directory.display()));
                }
                thread::sleep(Duration::from_millis(2));
            }
        }
        Ok(())
    }

    /// Removes the parent cgroup of all labs if it is empty.
    pub fn remove_root(&self) {
        for root in self.hierarchies.roots() {
            let _ = fs::remove_dir(root.join(ROOT));
        }
    }

    pub(super) fn directories(&self) -> Vec<PathBuf> {
        self.hierarchies.roots().map(|root| join_under(root, &self.path)).collect()
    }

    /// The one directory through which the cgroup is frozen and its processes are counted.
    fn freezer_directory(&self) -> Option<PathBuf> {
        let root = self.hierarchies.unified.as_ref().or(self.hierarchies.freezer.as_ref())?;
        Some(join_under(root, &self.path))
    }

    fn set_frozen(&self, frozen: bool) -> Result<()> {
        let directory = self.freezer_directory().context("this machine has no cgroup freezer")?;
        let unified = self.hierarchies.unified.is_some();
        let (file, value) = match (unified, frozen) {
            (true, true) => ("cgroup.freeze", "1"),
            (true, false) => ("cgroup.freeze", "0"),
            (false, true) => ("freezer.state", "FROZEN"),
            (false, false) => ("freezer.state", "THAWED"),
        };
        let deadline = Instant::now() + OPERATION_TIMEOUT;
        loop {
            let file = directory.join(file);
            fs::write(&file, value).with_context(|| format!("cannot write {value} to {}", file.display()))?;
            let settled = if unified {
                let events = fs::read_to_string(directory.join("cgroup.events")).unwrap_or_default();
                events.lines().any(|line| line == if frozen { "frozen 1" } else { "frozen 0" })
            } else {
                fs::read_to_string(&file).is_ok_and(|state| state.trim() == value)
            };
            if settled {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("{} did not become {value} within {OPERATION_TIMEOUT:?}", directory.display());
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Thaws this cgroup and its descendants, whoever froze them: a process frozen by cgroup v1 cannot be killed.
    fn thaw_everything(&self) -> io::Result<()> {
        for root in self.hierarchies.freezer.iter() {
            walk(&join_under(root, &self.path), &mut |cgroup| {
                let _ = fs::write(cgroup.join("freezer.state"), "THAWED");
            });
        }
        Ok(())
    }
}

impl Hierarchies {
    fn mounted() -> Self {
        if super::rootless::is_in_user_namespace() {
            // The hierarchies are visible, but are owned by the host's root user.
            return Self::default();
        }
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let mut mounts = Self::default();
        for line in table.lines() {
            let Some((left, right)) = line.split_once(" - ") else { continue };
            let Some(mount_point) = left.split(' ').nth(4).map(PathBuf::from) else { continue };
            let mut right = right.split(' ');
            match right.next() {
                Some("cgroup2") if mounts.unified.is_none() => mounts.unified = Some(mount_point),
                Some("cgroup") => {
                    let controllers = right.nth(1).unwrap_or_default();
                    if controllers.split(',').any(|name| name == "freezer") {
                        mounts.freezer = Some(mount_point.clone());
                    }
                    if controllers.split(',').any(|name| CONTROLLERS.contains(&name)) {
                        mounts.v1.push(mount_point);
                    }
                }
                _ => {}
            }
        }
        mounts
    }

    fn roots(&self) -> impl Iterator<Item = &PathBuf> {
        self.v1.iter().chain(&self.unified)
    }
}

/// Enables every available controller for the children of each cgroup on the path. A controller that cannot be
/// delegated is skipped: its limits are then not enforced, which the node's executor reports.
fn delegate(root: &Path, path: &str) {
    let mut cgroup = root.to_path_buf();
    for component in path.trim_matches('/').split('/').map(Some).chain([None]) {
        let controllers = fs::read_to_string(cgroup.join("cgroup.controllers")).unwrap_or_default();
        for controller in controllers.split_whitespace() {
            let _ = fs::write(cgroup.join("cgroup.subtree_control"), format!("+{controller}"));
        }
        if let Some(component) = component {
            cgroup.push(component);
        }
    }
}

fn write_value(file: &Path, value: &str) -> Result<()> {
    fs::write(file, value).with_context(|| format!("cannot write {value} to {}", file.display()))
}

fn join_under(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

fn walk(cgroup: &Path, visit: &mut dyn FnMut(&Path)) {
    if !cgroup.is_dir() {
        return;
    }
    visit(cgroup);
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            walk(&entry.path(), visit);
        }
    }
}

fn remove_tree(cgroup: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(cgroup) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path())?;
        }
    }
    match fs::remove_dir(cgroup) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
