//! The resource usage and freezer state of a cgroup, read from the kernel's files.
//! Opening such a file takes several times as long as reading it, so a caller can keep them open.

use std::fs::File;
use std::io;

use serde::{Deserialize, Serialize};

use super::{Cgroup, FREEZER_CONTROLLER, parse_number};
use crate::reread_file;

/// The unit in which the kernel reports CPU times (`USER_HZ`), regardless of its internal tick rate.
const CLOCK_TICK_NS: u64 = 10_000_000;

/// The resources that a container uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// CPU time, in nanoseconds.
    pub cpu_ns: u64,
    /// Periods in which the CPU limit throttled the container.
    pub throttled_periods: u64,
    /// Memory usage, excluding immediately reclaimable page cache.
    pub memory_bytes: u64,
    /// The memory limit, if there is one.
    pub memory_limit_bytes: Option<u64>,
    /// The number of processes and threads.
    pub pids: u64,
    /// The number of OOM-killed processes.
    pub oom_kills: u64,
    /// Bytes read from block devices.
    #[serde(default)]
    pub read_bytes: u64,
    /// Bytes written to block devices.
    #[serde(default)]
    pub written_bytes: u64,
    /// Pressure stall information (PSI); `None` if the kernel does not report it.
    #[serde(default)]
    pub pressure: Option<Pressure>,
    /// CPU time in user mode, in nanoseconds.
    #[serde(default)]
    pub user_cpu_ns: u64,
    /// CPU time in kernel mode, in nanoseconds.
    #[serde(default)]
    pub system_cpu_ns: u64,
    /// The number of CPU quota periods in which the container ran.
    #[serde(default)]
    pub periods: u64,
    /// The time for which the CPU limit throttled the container, in nanoseconds.
    #[serde(default)]
    pub throttled_ns: u64,
    /// Memory usage including the whole page cache.
    #[serde(default)]
    pub charged_bytes: u64,
    /// Anonymous memory, which is not backed by a file.
    #[serde(default)]
    pub anonymous_bytes: u64,
    /// The page cache.
    #[serde(default)]
    pub cache_bytes: u64,
    /// Swap usage.
    #[serde(default)]
    pub swap_bytes: u64,
    /// Read operations on block devices.
    #[serde(default)]
    pub reads: u64,
    /// Write operations on block devices.
    #[serde(default)]
    pub writes: u64,
}

/// Pressure stall information (PSI): `some avg10` for each resource, in hundredths of a percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pressure {
    /// CPU pressure.
    pub cpu: u32,
    /// Memory pressure.
    pub memory: u32,
    /// I/O pressure.
    pub io: u32,
}

/// A cgroup's open control files. They do not prevent the cgroup's removal, after which all values read as zero.
#[derive(Debug, Default)]
pub struct OpenFiles(Vec<OpenFile>);

#[derive(Debug)]
struct OpenFile {
    controller: &'static str,
    name: &'static str,
    /// `None` if the file does not exist on this host.
    file: Option<File>,
}

impl OpenFiles {
    /// Returns a control file of `group`, opening it on first use.
    fn get(&mut self, group: &Cgroup, controller: &'static str, name: &'static str) -> Option<&File> {
        let cached_index = self.0.iter().position(|open| (open.controller, open.name) == (controller, name));
        let index = match cached_index {
            Some(index) => index,
            None => {
                let file = match File::open(group.controller_dir(controller)?.join(name)) {
                    Ok(file) => Some(file),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                    // Do not cache the failure, because it may be transient, such as EMFILE.
                    Err(_) => return None,
                };
                self.0.push(OpenFile { controller, name, file });
                self.0.len() - 1
            }
        };
        self.0[index].file.as_ref()
    }
}

/// Reads the usage of one cgroup.
#[derive(Debug)]
pub struct UsageReader<'a> {
    cgroup: &'a Cgroup,
    open: &'a mut OpenFiles,
    text: Vec<u8>,
}

impl Cgroup {
    /// Creates a reader for this cgroup's usage. The control files are cached in `open`.
    pub fn usage_reader<'a>(&'a self, open: &'a mut OpenFiles) -> UsageReader<'a> {
        UsageReader { cgroup: self, open, text: Vec::new() }
    }

    /// The resources in use now; zero where the kernel does not report them.
    pub fn usage(&self) -> Usage {
        let mut open = OpenFiles::default();
        let mut usage_reader = self.usage_reader(&mut open);
        Usage { pressure: usage_reader.pressure(), ..usage_reader.usage() }
    }

    /// Whether all processes in the cgroup are frozen.
    pub fn is_frozen(&self) -> bool {
        self.usage_reader(&mut OpenFiles::default()).is_frozen()
    }

    /// The number of OOM-killed processes in this cgroup.
    pub fn oom_kill_count(&self) -> u64 {
        self.usage_reader(&mut OpenFiles::default()).oom_kill_count()
    }

    /// The number of forks that failed because of a PID limit, and this cgroup's limit (`u64::MAX` if unlimited).
    /// Returns `None` without the `pids` controller.
    pub fn pid_limit_hits(&self) -> Option<(u64, u64)> {
        let controller = if self.layout.unified_controls { "" } else { "pids" };
        let [hits] = parse_stat_fields(&self.read(controller, "pids.events"), ["max"]);
        let limit = self.read(controller, "pids.max");
        (!limit.is_empty()).then(|| (hits, parse_number(&limit).unwrap_or(u64::MAX)))
    }
}

impl UsageReader<'_> {
    /// Reads only CPU time, memory usage and the process count, which takes fewer files than [`usage`](Self::usage).
    pub fn basic_usage(&mut self) -> Usage {
        if self.cgroup.layout.unified_controls {
            let names =
                ["usage_usec", "user_usec", "system_usec", "nr_periods", "nr_throttled", "throttled_usec"];
            let [cpu_us, user_us, system_us, periods, throttled_periods, throttled_us] =
                parse_stat_fields(self.read("", "cpu.stat"), names);
            let charged_bytes = parse_number(self.read("", "memory.current")).unwrap_or(0);
            let [unused_bytes, anonymous_bytes, cache_bytes] =
                parse_stat_fields(self.read("", "memory.stat"), ["inactive_file", "anon", "file"]);
            return Usage {
                cpu_ns: cpu_us * 1_000,
                user_cpu_ns: user_us * 1_000,
                system_cpu_ns: system_us * 1_000,
                periods,
                throttled_periods,
                throttled_ns: throttled_us * 1_000,
                memory_bytes: charged_bytes.saturating_sub(unused_bytes),
                charged_bytes,
                anonymous_bytes,
                cache_bytes,
                pids: parse_number(self.read("", "pids.current")).unwrap_or(0),
                ..Usage::default()
            };
        }
        let charged_bytes = parse_number(self.read("memory", "memory.usage_in_bytes")).unwrap_or(0);
        let names = ["total_inactive_file", "total_rss", "total_cache", "total_swap"];
        let [unused_bytes, anonymous_bytes, cache_bytes, swap_bytes] =
            parse_stat_fields(self.read("memory", "memory.stat"), names);
        Usage {
            cpu_ns: parse_number(self.read("cpuacct", "cpuacct.usage")).unwrap_or(0),
            memory_bytes: charged_bytes.saturating_sub(unused_bytes),
            charged_bytes,
            anonymous_bytes,
            cache_bytes,
            swap_bytes,
            pids: parse_number(self.read("pids", "pids.current")).unwrap_or(0),
            ..Usage::default()
        }
    }

    /// The current resource usage, excluding pressure stall information. Values that the kernel does not report are
    /// zero.
    pub fn usage(&mut self) -> Usage {
        let mut usage = Usage { oom_kills: self.oom_kill_count(), ..self.basic_usage() };
        if self.cgroup.layout.unified_controls {
            usage.memory_limit_bytes = parse_number(self.read("", "memory.max"));
            usage.swap_bytes = parse_number(self.read("", "memory.swap.current")).unwrap_or(0);
            let disks = self.read("", "io.stat");
            usage.read_bytes = sum_by_key(disks, "rbytes=");
            usage.written_bytes = sum_by_key(disks, "wbytes=");
            usage.reads = sum_by_key(disks, "rios=");
            usage.writes = sum_by_key(disks, "wios=");
            return usage;
        }
        // Treat a huge value as unlimited: without a limit, the kernel reports the largest page-aligned number.
        usage.memory_limit_bytes = parse_number(self.read("memory", "memory.limit_in_bytes"))
            .filter(|limit| *limit < i64::MAX as u64 / 2);
        let names = ["nr_periods", "nr_throttled", "throttled_time"];
        [usage.periods, usage.throttled_periods, usage.throttled_ns] =
            parse_stat_fields(self.read("cpu", "cpu.stat"), names);
        let [user, system] = parse_stat_fields(self.read("cpuacct", "cpuacct.stat"), ["user", "system"]);
        usage.user_cpu_ns = user * CLOCK_TICK_NS;
        usage.system_cpu_ns = system * CLOCK_TICK_NS;
        let bytes = self.read("blkio", "blkio.throttle.io_service_bytes");
        usage.read_bytes = sum_by_key(bytes, "Read ");
        usage.written_bytes = sum_by_key(bytes, "Write ");
        let operations = self.read("blkio", "blkio.throttle.io_serviced");
        usage.reads = sum_by_key(operations, "Read ");
        usage.writes = sum_by_key(operations, "Write ");
        usage
    }

    /// Pressure stall information (PSI); `None` if the kernel does not report it.
    pub fn pressure(&mut self) -> Option<Pressure> {
        let mut read_pressure = |file| {
            let text = self.read("", file);
            let average =
                text.lines().find_map(|line| line.strip_prefix("some avg10="))?.split(' ').next()?;
            // The value always has two decimal places, so removing the dot yields hundredths of a percent.
            average.replace('.', "").parse().ok()
        };
        Some(Pressure {
            cpu: read_pressure("cpu.pressure")?,
            memory: read_pressure("memory.pressure")?,
            io: read_pressure("io.pressure")?,
        })
    }

    /// Whether all processes in the cgroup are frozen.
    pub fn is_frozen(&mut self) -> bool {
        match self.cgroup.layout.unified {
            Some(_) => {
                let [frozen] = parse_stat_fields(self.read("", "cgroup.events"), ["frozen"]);
                frozen == 1
            }
            None => self.read(FREEZER_CONTROLLER, "freezer.state").trim() == "FROZEN",
        }
    }

    /// The number of OOM-killed processes in this cgroup.
    pub fn oom_kill_count(&mut self) -> u64 {
        let text = if self.cgroup.layout.unified_controls {
            self.read("", "memory.events")
        } else {
            self.read("memory", "memory.oom_control")
        };
        let [kills] = parse_stat_fields(text, ["oom_kill"]);
        kills
    }

    /// The contents of a control file; empty if it does not exist.
    fn read(&mut self, controller: &'static str, name: &'static str) -> &str {
        let file = self.open.get(self.cgroup, controller, name);
        // Treat a read error as an empty file, because reads fail once the cgroup has been removed.
        if file.is_none_or(|file| reread_file(file, &mut self.text).is_err()) {
            self.text.clear();
        }
        std::str::from_utf8(&self.text).unwrap_or_default()
    }
}

/// Parses the values of the given keys from `name value` lines. A missing key yields 0.
fn parse_stat_fields<const N: usize>(text: &str, names: [&str; N]) -> [u64; N] {
    let mut values = [0; N];
    for (name, value) in text.lines().filter_map(|line| line.split_once(' ')) {
        if let Some(index) = names.iter().position(|candidate| *candidate == name) {
            values[index] = parse_number(value).unwrap_or(0);
        }
    }
    values
}

/// The sum, over all disks, of the number that follows `key` on each line.
fn sum_by_key(text: &str, key: &str) -> u64 {
    let value = |line: &str| parse_number(line.split_once(key)?.1.split(' ').next()?);
    text.lines().filter_map(value).sum()
}
