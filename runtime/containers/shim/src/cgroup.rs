//! Cgroups: one never-reused path per container, in the unified hierarchy (v2), in the v1 hierarchies, or in both,
//! depending on the machine.

mod usage;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::mem;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::device_filter;
pub use crate::device_filter::DeviceRule;
pub use usage::{OpenFiles, Pressure, Usage, UsageReader};

/// The v1 controllers we use, where they exist.
const V1_CONTROLLERS: [&str; 7] = ["memory", "cpu", "cpuacct", "pids", "devices", "blkio", "hugetlb"];
/// The additional v1 controller that freezes processes where there is no unified hierarchy.
const FREEZER_CONTROLLER: &str = "freezer";
/// The cgroup v2 (unified hierarchy) controllers we use.
const UNIFIED_CONTROLLERS: [&str; 4] = ["cpu", "memory", "pids", "io"];
const CGROUP2_MAGIC: i64 = 0x6367_7270;
const CGROUP1_MAGIC: i64 = 0x0027_e0eb;
/// The period of the CPU quota, in microseconds.
const CPU_PERIOD_US: u64 = 100_000;
/// How long the kernel may take to freeze all processes.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(2);
/// The kernel's default weight for a cgroup's share of a disk.
const IO_WEIGHT_DEFAULT: u16 = 100;
/// The kernel's default CPU weight in cgroup v2, and its equivalent in cgroup v1.
const CPU_WEIGHT_DEFAULT: u64 = 100;
const CPU_SHARES_DEFAULT: u64 = 1024;
const CPU_WEIGHT_MAX: u16 = 10_000;
/// The kernel rejects quotas below this.
const QUOTA_MIN_US: u64 = 1_000;

/// The cgroup hierarchies of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CgroupLayout {
    /// The directory of the unified hierarchy.
    pub unified: Option<PathBuf>,
    /// Whether the controllers are attached to the unified hierarchy.
    pub unified_controls: bool,
    /// The directories of the v1 controllers in use, by name.
    pub controllers: Vec<(String, PathBuf)>,
}

impl CgroupLayout {
    /// Whether cgroups restrict which devices their processes can open.
    pub fn restricts_devices(&self) -> bool {
        self.unified_controls || self.controllers.iter().any(|(name, _)| name == "devices")
    }

    /// Detects the hierarchies mounted at `mount`, usually `/sys/fs/cgroup`. Returns `None` if there are none.
    pub fn detect(mount: &Path) -> Option<Self> {
        if filesystem_magic(mount) == Some(CGROUP2_MAGIC) {
            return Some(Self {
                unified: Some(mount.into()),
                unified_controls: true,
                controllers: Vec::new(),
            });
        }
        let unified = Some(mount.join("unified"))
            .filter(|directory| filesystem_magic(directory) == Some(CGROUP2_MAGIC));
        let controllers: Vec<_> = V1_CONTROLLERS
            .into_iter()
            .chain(Some(FREEZER_CONTROLLER).filter(|_| unified.is_none()))
            .map(|name| (name.to_owned(), mount.join(name)))
            .filter(|(_, directory)| filesystem_magic(directory) == Some(CGROUP1_MAGIC))
            .collect();
        if controllers.is_empty() && unified.is_none() {
            return None;
        }
        Some(Self { unified, unified_controls: false, controllers })
    }

    fn hierarchy_roots(&self) -> impl Iterator<Item = &PathBuf> {
        self.controllers.iter().map(|(_, root)| root).chain(&self.unified)
    }
}

fn filesystem_magic(path: &Path) -> Option<i64> {
    let name = std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).ok()?;
    // SAFETY: `name` is NUL-terminated, and an all-zero statfs is a valid buffer.
    unsafe {
        let mut buffer: libc::statfs = mem::zeroed();
        (libc::statfs(name.as_ptr(), &raw mut buffer) == 0).then_some(buffer.f_type as i64)
    }
}

/// The resource limits of a container; `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The CPU limit, in billionths of one CPU.
    pub nano_cpus: Option<u64>,
    /// The share of the CPUs under contention, from 1 to 10,000 as in cgroup v2; `None` means 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_weight: Option<u16>,
    /// The memory limit, in bytes.
    pub memory_bytes: Option<u64>,
    /// The maximum number of processes and threads.
    pub pids: Option<u64>,
    /// Swap space in addition to the memory limit, in bytes. `u64::MAX` means unlimited.
    #[serde(default)]
    pub swap_bytes: u64,
    /// The block I/O weight, from 10 to 1000. It applies only if the disk's I/O scheduler supports weights.
    #[serde(default)]
    pub io_weight: Option<u16>,
    /// Read and write limits by device.
    #[serde(default)]
    pub io: Vec<IoLimit>,
    /// Huge page limits in bytes, keyed by page size in bytes. A size without an entry is unlimited.
    #[serde(default)]
    pub huge_pages: BTreeMap<u64, u64>,
}

/// How fast a container may read from and write to a block device, in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoLimit {
    /// The device's major number.
    pub major: u32,
    /// The device's minor number.
    pub minor: u32,
    /// The read limit; `None` means unlimited.
    pub read_bps: Option<u64>,
    /// The write limit; `None` means unlimited.
    pub write_bps: Option<u64>,
}

/// A limit that a machine cannot enforce, because it lacks the cgroup controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingController {
    /// The memory limit.
    Memory,
    /// The CPU limit.
    Cpu,
    /// The PID limit.
    Pids,
}

impl Limits {
    /// The CPU weight on the scale of cgroup v1 and of the OCI specification.
    pub fn cpu_shares(&self) -> Option<u64> {
        let weight = self.cpu_weight?.clamp(1, CPU_WEIGHT_MAX);
        Some(u64::from(weight) * CPU_SHARES_DEFAULT / CPU_WEIGHT_DEFAULT)
    }

    /// The inverse of [`Self::cpu_shares`].
    pub fn cpu_weight_from_shares(shares: u64) -> u16 {
        let weight = shares.saturating_mul(CPU_WEIGHT_DEFAULT).div_ceil(CPU_SHARES_DEFAULT);
        weight.clamp(1, CPU_WEIGHT_MAX.into()) as u16
    }

    /// Returns these limits, minus any that the machine cannot enforce.
    pub fn without_unsupported(mut self, unsupported: &[MissingController]) -> Self {
        for missing_controller in unsupported {
            match missing_controller {
                MissingController::Memory => self.memory_bytes = None,
                MissingController::Cpu => (self.nano_cpus, self.cpu_weight) = (None, None),
                MissingController::Pids => self.pids = None,
            }
        }
        self
    }
}

/// One cgroup: the same relative path in each hierarchy of a layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cgroup {
    /// The machine's hierarchies.
    pub layout: CgroupLayout,
    /// The cgroup's path, relative to the root of each hierarchy.
    pub path: String,
}

impl Cgroup {
    /// Creates the cgroup and its missing ancestors.
    pub fn create(&self) -> io::Result<()> {
        for root in self.layout.hierarchy_roots() {
            let directory = root.join(&self.path);
            // A cgroup gets a controller only if every ancestor enables it in `cgroup.subtree_control`.
            if self.layout.unified_controls {
                let mut at = root.clone();
                let names: Vec<_> = Path::new(&self.path).components().collect();
                for name in &names {
                    enable_controllers(&at, &UNIFIED_CONTROLLERS);
                    at.push(name);
                    make_directory(&at)?;
                }
            } else {
                fs::create_dir_all(&directory)
                    .map_err(|error| with_path_context(&directory, "cannot create cgroup", error))?;
            }
        }
        Ok(())
    }

    /// The limits that this cgroup cannot enforce because their controllers are missing.
    pub fn missing_controllers(&self) -> Vec<MissingController> {
        let files: [(MissingController, &str, &str); 3] = if self.layout.unified_controls {
            [
                (MissingController::Memory, "", "memory.max"),
                (MissingController::Cpu, "", "cpu.max"),
                (MissingController::Pids, "", "pids.max"),
            ]
        } else {
            [
                (MissingController::Memory, "memory", "memory.limit_in_bytes"),
                (MissingController::Cpu, "cpu", "cpu.cfs_quota_us"),
                (MissingController::Pids, "pids", "pids.max"),
            ]
        };
        let missing = |controller: &str, file: &str| {
            self.controller_dir(controller).is_none_or(|directory| !directory.join(file).exists())
        };
        files
            .into_iter()
            .filter(|(_, controller, file)| missing(controller, file))
            .map(|(missing_controller, ..)| missing_controller)
            .collect()
    }

    /// Opens the cgroup's directory for `CLONE_INTO_CGROUP`, if there is a unified hierarchy.
    pub fn open_unified(&self) -> Option<OwnedFd> {
        let directory = self.layout.unified.as_ref()?.join(&self.path);
        fs::File::open(directory).ok().map(OwnedFd::from)
    }

    /// Moves the calling process, which must be single-threaded, into the cgroup. `cloned` means that it was already
    /// cloned into the unified hierarchy.
    ///
    /// When one process moves another, the kernel waits until no process on the machine is starting or
    /// exiting, which takes some milliseconds. A thread that moves itself, which cgroup v1 allows,
    /// does not wait.
    pub fn add_current_process(&self, cloned: bool) -> io::Result<()> {
        let old = self.layout.controllers.iter().map(|(_, root)| (root, "tasks"));
        let unified = self.layout.unified.iter().filter(|_| !cloned).map(|root| (root, "cgroup.procs"));
        old.chain(unified).try_for_each(|(root, list)| self.join(root, list, 0))
    }

    /// Moves another process into the cgroup.
    pub fn add(&self, pid: i32) -> io::Result<()> {
        self.layout.hierarchy_roots().try_for_each(|root| self.join(root, "cgroup.procs", pid))
    }

    fn join(&self, root: &Path, list: &str, pid: i32) -> io::Result<()> {
        let file = root.join(&self.path).join(list);
        fs::write(&file, pid.to_string())
            .map_err(|error| with_path_context(&file, "cannot join cgroup", error))
    }

    /// Moves a process into the unified hierarchy on a hybrid host, where that hierarchy has no controllers.
    pub fn add_to_unified_if_hybrid(&self, pid: i32) -> io::Result<()> {
        match &self.layout.unified {
            Some(root) if !self.layout.unified_controls => self.join(root, "cgroup.procs", pid),
            _ => Ok(()),
        }
    }

    /// Applies the limits, and removes those that are `None`. If the memory limit is below the unreclaimable usage,
    /// fails before changing anything, because the kernel would OOM-kill processes. Reclaim may take a while.
    pub fn apply_limits(&self, limits: &Limits) -> io::Result<()> {
        self.limit_memory(limits)?;
        self.limit_huge_pages(limits)?;
        self.limit_io(limits)?;
        self.set_cpu_weight(limits)?;
        let or_max = |value: Option<u64>| value.map_or("max".to_owned(), |value| value.to_string());
        let quota_us =
            limits.nano_cpus.map(|nano| (nano / (1_000_000_000 / CPU_PERIOD_US)).max(QUOTA_MIN_US));
        if self.layout.unified_controls {
            let cpu = format!("{} {CPU_PERIOD_US}", or_max(quota_us));
            self.set("", "cpu.max", &cpu, quota_us.is_some())?;
            return self.set("", "pids.max", &or_max(limits.pids), limits.pids.is_some());
        }
        if quota_us.is_some() {
            self.set("cpu", "cpu.cfs_period_us", &CPU_PERIOD_US.to_string(), true)?;
        }
        let quota = quota_us.map_or("-1".to_owned(), |quota| quota.to_string());
        self.set("cpu", "cpu.cfs_quota_us", &quota, quota_us.is_some())?;
        self.set("pids", "pids.max", &or_max(limits.pids), limits.pids.is_some())
    }

    fn set_cpu_weight(&self, limits: &Limits) -> io::Result<()> {
        let shares = limits.cpu_shares().unwrap_or(CPU_SHARES_DEFAULT);
        let needed = limits.cpu_weight.is_some();
        if self.layout.unified_controls {
            self.set("", "cpu.weight", &Limits::cpu_weight_from_shares(shares).to_string(), needed)
        } else {
            self.set("cpu", "cpu.shares", &shares.to_string(), needed)
        }
    }

    fn limit_memory(&self, limits: &Limits) -> io::Result<()> {
        let limited = limits.memory_bytes.is_some();
        let total = limits.memory_bytes.and_then(|bytes| bytes.checked_add(limits.swap_bytes));
        if !self.layout.unified_controls {
            let or_negative = |value: Option<u64>| value.map_or("-1".to_owned(), |value| value.to_string());
            let memory = or_negative(limits.memory_bytes);
            let total = or_negative(total);
            // The memory limit must not exceed the memory+swap limit. So set the memory limit first when lowering
            // them, and the memory+swap limit first when raising them.
            if self.set("memory", "memory.limit_in_bytes", &memory, true).is_err() {
                let _ = self.set("memory", "memory.memsw.limit_in_bytes", &total, false);
                let set = self.set("memory", "memory.limit_in_bytes", &memory, limited);
                set.map_err(|error| explain_memory_error(error, limits))?;
            }
            let _ = self.set("memory", "memory.memsw.limit_in_bytes", &total, false);
            return Ok(());
        }
        let or_max = |value: Option<u64>| value.map_or("max".to_owned(), |value| value.to_string());
        let used = || parse_number(&self.read("", "memory.current")).unwrap_or(0);
        let too_much = |bytes: u64| used() > bytes;
        // If usage is above the new limit, lower `memory.high` first: that only triggers reclaim, synchronously during
        // the write, whereas exceeding `memory.max` triggers the OOM killer.
        let reclaim_target = limits.memory_bytes.filter(|bytes| too_much(*bytes));
        if let Some(bytes) = reclaim_target {
            self.set("", "memory.high", &bytes.to_string(), false)?;
        }
        let set = if reclaim_target.is_some_and(too_much) {
            Err(explain_memory_error(io::ErrorKind::ResourceBusy.into(), limits))
        } else {
            self.set("", "memory.max", &or_max(limits.memory_bytes), limited)
        };
        if reclaim_target.is_some() {
            let _ = self.set("", "memory.high", "max", false);
        }
        set?;
        // Limit swap too, so that the container cannot exceed its memory limit by swapping. Ignore errors, because not
        // every kernel has swap accounting.
        let swap = total.map(|_| limits.swap_bytes);
        let _ = self.set("", "memory.swap.max", &or_max(swap), false);
        Ok(())
    }

    /// Applies the block I/O limits, and removes those that no longer apply.
    fn limit_io(&self, limits: &Limits) -> io::Result<()> {
        // Weights have an effect only if the disk's scheduler supports them. All of these control files have the same
        // default weight.
        let weight = limits.io_weight.unwrap_or(IO_WEIGHT_DEFAULT).to_string();
        let weights = if self.layout.unified_controls {
            [("", "io.weight"), ("", "io.bfq.weight")]
        } else {
            [("blkio", "blkio.weight"), ("blkio", "blkio.bfq.weight")]
        };
        for (controller, file) in weights {
            let _ = self.set(controller, file, &weight, false);
        }
        if self.layout.unified_controls {
            let or_max = |value: Option<u64>| value.map_or("max".to_owned(), |value| value.to_string());
            for device in self.stale_device_limits("", "io.max", &limits.io) {
                self.set("", "io.max", &format!("{device} rbps=max wbps=max"), false)?;
            }
            for IoLimit { major, minor, read_bps, write_bps } in &limits.io {
                let line = format!("{major}:{minor} rbps={} wbps={}", or_max(*read_bps), or_max(*write_bps));
                self.set("", "io.max", &line, true)?;
            }
            return Ok(());
        }
        type Rate = fn(&IoLimit) -> Option<u64>;
        let rates = [
            ("blkio.throttle.read_bps_device", (|limit| limit.read_bps) as Rate),
            ("blkio.throttle.write_bps_device", |limit| limit.write_bps),
        ];
        for (file, rate) in rates {
            for device in self.stale_device_limits("blkio", file, &limits.io) {
                self.set("blkio", file, &format!("{device} 0"), false)?;
            }
            for limit in &limits.io {
                let line = format!("{}:{} {}", limit.major, limit.minor, rate(limit).unwrap_or(0));
                self.set("blkio", file, &line, true)?;
            }
        }
        Ok(())
    }

    /// The devices that still have a limit in the control file but no longer appear in `limits`.
    fn stale_device_limits(&self, controller: &str, file: &str, limits: &[IoLimit]) -> Vec<String> {
        let text = self.read(controller, file);
        let devices = text.lines().filter_map(|line| line.split(' ').next());
        let is_limited =
            |device: &&str| limits.iter().any(|at| format!("{}:{}", at.major, at.minor) == **device);
        devices.filter(|device| device.contains(':') && !is_limited(device)).map(str::to_owned).collect()
    }

    /// Restricts device access to the `allowed` rules.
    pub fn restrict_devices(&self, allowed: &[DeviceRule]) -> io::Result<()> {
        if self.layout.unified_controls {
            let Some(directory) = self.open_unified() else {
                return Err(io::Error::other(format!("cgroup {} no longer exists", self.path)));
            };
            return device_filter::attach_filter(directory.as_fd(), allowed);
        }
        if self.controller_dir("devices").is_none() {
            return Ok(());
        }
        self.set("devices", "devices.deny", "a", true)?;
        for DeviceRule { is_block: block, major, minor, access } in allowed {
            let number = |number: &Option<u32>| number.map_or("*".to_owned(), |number| number.to_string());
            let kind = if *block { 'b' } else { 'c' };
            let rule = format!("{kind} {}:{} {access}", number(major), number(minor));
            self.set("devices", "devices.allow", &rule, true)?;
        }
        // Allow `mknod` for all devices: `CAP_MKNOD` already controls creating device nodes, so the cgroup only
        // restricts opening them.
        self.set("devices", "devices.allow", "c *:* m", true)?;
        self.set("devices", "devices.allow", "b *:* m", true)
    }

    /// Freezes or thaws all processes in the cgroup, and waits for completion.
    pub fn set_frozen(&self, frozen: bool) -> io::Result<()> {
        if frozen {
            self.freeze()?
        } else {
            self.thaw()?
        }
        let deadline = Instant::now() + FREEZE_TIMEOUT;
        while self.is_frozen() != frozen {
            if Instant::now() >= deadline {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "a process is stuck in uninterruptible sleep",
                ));
            }
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Freezes all processes in the cgroup without waiting for completion.
    pub fn freeze(&self) -> io::Result<()> {
        match &self.layout.unified {
            Some(_) => self.set("", "cgroup.freeze", "1", true),
            None => self.set(FREEZER_CONTROLLER, "freezer.state", "FROZEN", true),
        }
    }

    /// Thaws all processes in the cgroup without waiting for completion.
    pub fn thaw(&self) -> io::Result<()> {
        match &self.layout.unified {
            Some(_) => self.set("", "cgroup.freeze", "0", true),
            None => self.set(FREEZER_CONTROLLER, "freezer.state", "THAWED", true),
        }
    }

    /// Kills every process in the cgroup.
    pub fn kill(&self) {
        if let Some(root) = &self.layout.unified
            && fs::write(root.join(&self.path).join("cgroup.kill"), "1").is_ok()
        {
            return;
        }
        for pid in self.pids() {
            // SAFETY: signals a process of this cgroup; at worst, a race hits a zombie's PID.
            unsafe { libc::kill(pid, libc::SIGKILL) };
        }
    }

    /// The PIDs of the processes in the cgroup.
    pub fn pids(&self) -> Vec<i32> {
        self.layout
            .hierarchy_roots()
            .last()
            .map(|root| read_pids_recursive(&root.join(&self.path)))
            .unwrap_or_default()
    }

    /// Creates a child cgroup in a single hierarchy, to track and kill a subset of the processes. This cgroup's limits
    /// still apply to them. Returns `None` if there is no suitable hierarchy.
    pub fn create_child(&self, name: &str) -> io::Result<Option<Self>> {
        let controllers = &self.layout.controllers;
        let (unified, controllers) = match &self.layout.unified {
            Some(root) => (Some(root.clone()), Vec::new()),
            None => {
                let pids = controllers.iter().find(|(name, _)| name == "pids").or(controllers.first());
                (None, pids.into_iter().cloned().collect())
            }
        };
        let layout = CgroupLayout { unified, unified_controls: self.layout.unified_controls, controllers };
        let child = Self { layout, path: format!("{}/{name}", self.path) };
        let Some(directory) = child.layout.hierarchy_roots().next().map(|root| root.join(&child.path)) else {
            return Ok(None);
        };
        make_directory(&directory)?;
        Ok(Some(child))
    }

    /// Removes the cgroup, waiting up to `timeout` for its processes to exit. Succeeds if it does not exist.
    pub fn remove(&self, timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        for root in self.layout.hierarchy_roots() {
            let directory = root.join(&self.path);
            loop {
                match fs::remove_dir(&directory) {
                    Ok(()) => break,
                    Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                    Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                        let children_removed = remove_children(&directory);
                        if !children_removed && Instant::now() >= deadline {
                            return Err(with_path_context(&directory, "cannot remove cgroup", error));
                        }
                        if !children_removed {
                            thread::sleep(Duration::from_millis(1));
                        }
                    }
                    Err(error) => return Err(with_path_context(&directory, "cannot remove cgroup", error)),
                }
            }
        }
        Ok(())
    }

    /// Removes this path from the hierarchies that the shim does not use, but other software may. Cgroups that are in
    /// use are skipped.
    pub fn remove_from_other_hierarchies(&self) {
        let managed_roots: Vec<&PathBuf> = self.layout.hierarchy_roots().collect();
        let Some(mount) =
            managed_roots.first().filter(|_| !self.layout.unified_controls).and_then(|root| root.parent())
        else {
            return;
        };
        let hierarchies = fs::read_dir(mount).into_iter().flatten().flatten().map(|entry| entry.path());
        for root in hierarchies
            .filter(|root| !managed_roots.contains(&root) && filesystem_magic(root) == Some(CGROUP1_MAGIC))
        {
            let directory = root.join(&self.path);
            remove_children(&directory);
            let _ = fs::remove_dir(directory);
        }
    }

    fn controller_dir(&self, controller: &str) -> Option<PathBuf> {
        let root = if controller.is_empty() {
            self.layout.unified.as_ref()
        } else {
            self.layout.controllers.iter().find(|(name, _)| name == controller).map(|(_, root)| root)
        };
        root.map(|root| root.join(&self.path))
    }

    /// Writes a control file. A missing file is an error only if `needed` is set.
    pub(crate) fn set(&self, controller: &str, file: &str, value: &str, needed: bool) -> io::Result<()> {
        let missing =
            || io::Error::other(format!("cannot set {file}: this machine has no such cgroup controller"));
        let Some(directory) = self.controller_dir(controller) else {
            return if needed { Err(missing()) } else { Ok(()) };
        };
        let path = directory.join(file);
        // Not `fs::write`: its attempt to create a control file fails with a misleading permission error.
        let write = || fs::OpenOptions::new().write(true).open(&path)?.write_all(value.as_bytes());
        match write() {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !needed => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing()),
            Err(error) => Err(with_path_context(&path, &format!("cannot write {value:?} to"), error)),
            Ok(()) => Ok(()),
        }
    }

    fn read(&self, controller: &str, file: &str) -> String {
        self.controller_dir(controller)
            .and_then(|path| fs::read_to_string(path.join(file)).ok())
            .unwrap_or_default()
    }
}

/// Enables the available `controllers` for the children of `directory`. Those that are already enabled are
/// skipped, because the write would block on every concurrent cgroup creation and removal.
pub(crate) fn enable_controllers(directory: &Path, controllers: &[&str]) {
    let read_list = |file: &str| fs::read_to_string(directory.join(file)).unwrap_or_default();
    let available = read_list("cgroup.controllers");
    let enabled = read_list("cgroup.subtree_control");
    let contains = |list: &str, controller: &str| list.split_whitespace().any(|name| name == controller);
    for controller in controllers {
        if contains(&available, controller) && !contains(&enabled, controller) {
            // Ignore errors: if the controller cannot be enabled, setting a limit reports the failure later.
            let _ = fs::write(directory.join("cgroup.subtree_control"), format!("+{controller}"));
        }
    }
}

/// The processes of a cgroup and its descendants.
fn read_pids_recursive(directory: &Path) -> Vec<i32> {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    // Skip PID 0, which is how the kernel lists processes of other PID namespaces.
    let direct_pids = text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0);
    direct_pids.chain(child_cgroups(directory).iter().flat_map(|child| read_pids_recursive(child))).collect()
}

/// The child cgroups of a cgroup.
fn child_cgroups(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// Removes the child cgroups. Returns `true` if there were any and all were removed.
fn remove_children(directory: &Path) -> bool {
    let children = child_cgroups(directory);
    let mut all_removed = !children.is_empty();
    for child in children {
        remove_children(&child);
        all_removed &= fs::remove_dir(&child).is_ok();
    }
    all_removed
}

fn make_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(with_path_context(path, "cannot create cgroup", error))
        }
        _ => Ok(()),
    }
}

/// Explains why the kernel rejected a lower memory limit.
fn explain_memory_error(error: io::Error, limits: &Limits) -> io::Error {
    match (error.kind(), limits.memory_bytes) {
        (io::ErrorKind::ResourceBusy, Some(bytes)) => io::Error::new(
            error.kind(),
            format!("memory usage exceeds {} MiB and cannot be reclaimed", bytes.div_ceil(1 << 20)),
        ),
        _ => error,
    }
}

fn with_path_context(path: &Path, action: &str, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{action} {}: {error}", path.display()))
}

fn parse_number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}
