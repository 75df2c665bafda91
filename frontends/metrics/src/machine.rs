//! The host metrics that common dashboards use, with the names and labels of `node_exporter`. The parsers take the
//! contents of the kernel's files, so they do not depend on the host.

use super::text::{Kind, Labels, TextEncoder};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::fs::read_to_string;

/// The kernel counts CPU time in hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;
/// The sector size in the kernel's disk statistics, regardless of the disk's real sector size.
const SECTOR_BYTES: u64 = 512;
/// CPU modes, in the kernel's order. Guest time is included in the first two.
const CPU_MODES: [&str; 8] = ["user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal"];
/// The `/proc/meminfo` fields that are exported.
const MEMINFO_FIELDS: [&str; 9] = [
    "MemTotal",
    "MemFree",
    "MemAvailable",
    "Buffers",
    "Cached",
    "SReclaimable",
    "Slab",
    "SwapTotal",
    "SwapFree",
];
/// A network device's counters, in the order that the kernel uses for both directions.
const NETDEV_COUNTERS: [(&str, &str); 4] =
    [("bytes", "Bytes"), ("packets", "Packets"), ("errs", "Errors"), ("drop", "Dropped packets")];
/// The index of the byte counter in `NETDEV_COUNTERS`.
pub(super) const BYTES_COLUMN: usize = 0;

/// A snapshot of the host's statistics.
#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    /// The name of each CPU, and its ticks in each mode.
    cpus: Vec<(String, Vec<u64>)>,
    pub(super) boot_seconds: u64,
    load: Vec<f64>,
    /// Sizes in bytes, by `/proc/meminfo` field name.
    memory: BTreeMap<String, u64>,
    pub(super) devices: Vec<Device>,
    disks: Vec<Disk>,
    pub(super) filesystems: Vec<Filesystem>,
    pub(super) kernel: String,
    kernel_version: String,
    /// The name and the version of the distribution.
    pub(super) distribution: String,
    interrupts: u64,
    /// The numbers of running processes and of processes blocked on I/O.
    processes: [u64; 2],
}

/// A network device with its traffic.
#[derive(Clone, Debug)]
pub(super) struct Device {
    pub(super) name: String,
    pub(super) received: [u64; 4],
    pub(super) sent: [u64; 4],
}

/// A disk with its `/proc/diskstats` counters.
#[derive(Clone, Debug)]
struct Disk {
    name: String,
    counts: Vec<u64>,
}

/// A mounted file system.
#[derive(Clone, Debug)]
pub(super) struct Filesystem {
    pub(super) device: String,
    pub(super) path: String,
    pub(super) kind: String,
    pub(super) size_bytes: u64,
    pub(super) free_bytes: u64,
    pub(super) available_bytes: u64,
}

/// The contents of the files in `/proc`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProcFiles<'a> {
    pub(super) stat: &'a str,
    pub(super) loadavg: &'a str,
    pub(super) meminfo: &'a str,
    pub(super) net_dev: &'a str,
    pub(super) diskstats: &'a str,
}

impl Machine {
    /// Reads the host's statistics from `/proc` and the mounted file systems.
    pub(super) fn measure() -> Self {
        let [stat, loadavg, meminfo, net_dev, diskstats, mounts, kernel, kernel_version] = [
            "stat",
            "loadavg",
            "meminfo",
            "net/dev",
            "diskstats",
            "mounts",
            "sys/kernel/osrelease",
            "sys/kernel/version",
        ]
        .map(|name| read_to_string(format!("/proc/{name}")).unwrap_or_default());
        let files = ProcFiles {
            stat: &stat,
            loadavg: &loadavg,
            meminfo: &meminfo,
            net_dev: &net_dev,
            diskstats: &diskstats,
        };
        Self {
            filesystems: parse_mounts(&mounts).into_iter().filter_map(measure_filesystem).collect(),
            kernel: kernel.trim().to_owned(),
            kernel_version: kernel_version.trim().to_owned(),
            distribution: rswarm_system::os_release::distribution(),
            ..Self::read(files)
        }
    }

    pub(super) fn read(files: ProcFiles<'_>) -> Self {
        let mut machine = Self::default();
        for line in files.stat.lines() {
            let mut fields = line.split_whitespace();
            let name = fields.next().unwrap_or_default();
            let mut first = || fields.next().and_then(|field| field.parse::<u64>().ok()).unwrap_or_default();
            match name {
                "btime" => machine.boot_seconds = first(),
                "intr" => machine.interrupts = first(),
                "procs_running" => machine.processes[0] = first(),
                "procs_blocked" => machine.processes[1] = first(),
                name => {
                    // Skip the unnumbered `cpu` line, which is the total for all CPUs.
                    let number = name.strip_prefix("cpu").filter(|number| !number.is_empty());
                    machine.cpus.extend(number.map(|number| (number.to_owned(), parse_numbers(fields))));
                }
            }
        }
        let load = files.loadavg.split_whitespace().take(3);
        machine.load = load.filter_map(|field| field.parse().ok()).collect();
        let memory = files.meminfo.lines().filter_map(|line| {
            let (name, amount) = line.split_once(':')?;
            let kib: u64 = amount.trim().strip_suffix("kB")?.trim().parse().ok()?;
            Some((name.to_owned(), kib.saturating_mul(1024)))
        });
        machine.memory = memory.collect();
        let devices = files.net_dev.lines().filter_map(|line| {
            let (name, counts) = line.split_once(':')?;
            let counts = parse_numbers(counts.split_whitespace());
            let counters_at =
                |from: usize| -> Option<[u64; 4]> { counts.get(from..from + 4)?.try_into().ok() };
            Some(Device { name: name.trim().to_owned(), received: counters_at(0)?, sent: counters_at(8)? })
        });
        machine.devices = devices.collect();
        machine.disks = parse_diskstats(files.diskstats);
        machine
    }

    fn meminfo_value(&self, name: &str) -> u64 {
        self.memory.get(name).copied().unwrap_or_default()
    }

    /// The resource usage of the whole machine, as if it were a container; 0 if unknown.
    pub(super) fn usage(&self) -> pb::TaskUsage {
        let time_ns = |modes: &[usize]| {
            let cpus = self.cpus.iter();
            let ticks =
                cpus.flat_map(move |(_, ticks)| modes.iter().filter_map(move |mode| ticks.get(*mode)));
            ticks.sum::<u64>().saturating_mul(10_000_000)
        };
        let sum_over_disks = |column: usize| self.disks.iter().map(|disk| disk.count(column)).sum::<u64>();
        pb::TaskUsage {
            cpu_ns: time_ns(&[0, 1, 2, 5, 6]),
            user_cpu_ns: time_ns(&[0, 1]),
            system_cpu_ns: time_ns(&[2, 5, 6]),
            memory_bytes: self.meminfo_value("MemTotal").saturating_sub(self.meminfo_value("MemAvailable")),
            charged_bytes: self.meminfo_value("MemTotal").saturating_sub(self.meminfo_value("MemFree")),
            anonymous_bytes: self.meminfo_value("AnonPages"),
            cache_bytes: self.meminfo_value("Cached"),
            swap_bytes: self.meminfo_value("SwapTotal").saturating_sub(self.meminfo_value("SwapFree")),
            reads: sum_over_disks(0),
            read_bytes: sum_over_disks(2).saturating_mul(SECTOR_BYTES),
            writes: sum_over_disks(4),
            written_bytes: sum_over_disks(6).saturating_mul(SECTOR_BYTES),
            ..Default::default()
        }
    }

    /// Adds the metrics of the machine named `hostname`.
    pub(super) fn add(&self, text: &mut TextEncoder, hostname: &str, now_ms: u64) {
        let cpus = self.cpus.len() as f64;
        let memory = self.meminfo_value("MemTotal") as f64;
        for (name, help, value) in [
            ("machine_cpu_cores", "Number of logical CPUs.", cpus),
            ("engine_daemon_engine_cpus_cpus", "Number of logical CPUs.", cpus),
            ("machine_memory_bytes", "Memory.", memory),
            ("engine_daemon_engine_memory_bytes", "Memory.", memory),
        ] {
            text.add_one(Kind::Gauge, name, help, value);
        }
        let times = self.cpus.iter().flat_map(|(number, ticks)| {
            let labels = Labels::single("cpu", number);
            let times = CPU_MODES.into_iter().zip(ticks);
            times.map(move |(mode, ticks)| {
                (labels.clone().with("mode", mode), *ticks as f64 / TICKS_PER_SECOND)
            })
        });
        text.add(Kind::Counter, "node_cpu_seconds_total", "Seconds each CPU spent in each mode.", times);
        for (minutes, load) in [1, 5, 15].into_iter().zip(&self.load) {
            let help = format!("{minutes}m load average.");
            text.add_one(Kind::Gauge, &format!("node_load{minutes}"), &help, *load);
        }
        let [running, blocked] = self.processes.map(|count| count as f64);
        text.add_one(Kind::Gauge, "node_procs_running", "Runnable processes.", running);
        text.add_one(Kind::Gauge, "node_procs_blocked", "Processes blocked on I/O.", blocked);
        text.add_one(Kind::Counter, "node_intr_total", "Interrupts.", self.interrupts as f64);
        let boot = self.boot_seconds as f64;
        text.add_one(Kind::Gauge, "node_boot_time_seconds", "Start time since the Unix epoch.", boot);
        text.add_one(Kind::Gauge, "node_time_seconds", "Time since the Unix epoch.", now_ms as f64 / 1e3);
        for name in MEMINFO_FIELDS {
            let amount = self.memory.get(name).map(|bytes| (Labels::default(), *bytes as f64));
            let help = format!("{name} of /proc/meminfo.");
            text.add(Kind::Gauge, &format!("node_memory_{name}_bytes"), &help, amount);
        }
        self.add_filesystems(text);
        self.add_disks(text);
        self.add_devices(text);
        let labels = Labels::single("sysname", "Linux")
            .with("nodename", hostname)
            .with("release", &self.kernel)
            .with("version", &self.kernel_version)
            .with("machine", std::env::consts::ARCH);
        text.add(Kind::Gauge, "node_uname_info", "The kernel, as uname shows it.", [(labels, 1.0)]);
    }

    fn add_filesystems(&self, text: &mut TextEncoder) {
        type ByteGetter = fn(&Filesystem) -> u64;
        let amounts: [(&str, &str, ByteGetter); 3] = [
            ("node_filesystem_size_bytes", "Size of each file system.", |system| system.size_bytes),
            ("node_filesystem_free_bytes", "Free space.", |system| system.free_bytes),
            ("node_filesystem_avail_bytes", "Space available to non-root users.", |system| {
                system.available_bytes
            }),
        ];
        for (name, help, amount) in amounts {
            let samples = self.filesystems.iter().flat_map(|system| {
                // Also report `/` as `/rootfs`, the path that containerized exporters use and that dashboards expect.
                let alias = (system.path == "/").then_some("/rootfs");
                let paths = [system.path.as_str()].into_iter().chain(alias);
                paths.map(move |path| {
                    let labels = Labels::single("device", &system.device).with("fstype", &system.kind);
                    (labels.with("mountpoint", path), amount(system) as f64)
                })
            });
            text.add(Kind::Gauge, name, help, samples);
        }
    }

    fn add_disks(&self, text: &mut TextEncoder) {
        // Each entry has the column index and the unit conversion factor.
        for (name, help, column, factor) in [
            ("node_disk_reads_completed_total", "Reads.", 0, 1.0),
            ("node_disk_read_bytes_total", "Bytes read.", 2, SECTOR_BYTES as f64),
            ("node_disk_writes_completed_total", "Writes.", 4, 1.0),
            ("node_disk_written_bytes_total", "Bytes written.", 6, SECTOR_BYTES as f64),
            ("node_disk_io_time_seconds_total", "Seconds spent doing I/O.", 9, 1e-3),
        ] {
            let samples = self
                .disks
                .iter()
                .map(|disk| (Labels::single("device", &disk.name), disk.count(column) as f64 * factor));
            text.add(Kind::Counter, name, help, samples);
        }
    }

    fn add_devices(&self, text: &mut TextEncoder) {
        type Counts = fn(&Device) -> &[u64; 4];
        let directions: [(&str, &str, Counts); 2] = [
            ("receive", "incoming", |device| &device.received),
            ("transmit", "outgoing", |device| &device.sent),
        ];
        for (direction, word, counts) in directions {
            for (index, (count, description)) in NETDEV_COUNTERS.into_iter().enumerate() {
                let samples = self
                    .devices
                    .iter()
                    .map(|device| (Labels::single("device", &device.name), counts(device)[index] as f64));
                let name = format!("node_network_{direction}_{count}_total");
                text.add(Kind::Counter, &name, &format!("{description}, {word}."), samples);
            }
        }
    }
}

impl Disk {
    fn count(&self, column: usize) -> u64 {
        self.counts.get(column).copied().unwrap_or_default()
    }
}

fn parse_numbers<'a>(fields: impl Iterator<Item = &'a str>) -> Vec<u64> {
    fields.map_while(|field| field.parse().ok()).collect()
}

/// The disks that have had I/O, excluding partitions, RAM disks and loop devices.
fn parse_diskstats(diskstats: &str) -> Vec<Disk> {
    let mut disks: Vec<Disk> = Vec::new();
    for line in diskstats.lines() {
        let mut fields = line.split_whitespace().skip(2);
        let Some(name) = fields.next() else { continue };
        let counts = parse_numbers(fields);
        let is_used = counts.iter().any(|count| *count > 0);
        let is_real = !["loop", "ram", "zram"].iter().any(|begin| name.starts_with(begin));
        // The kernel lists a disk before its partitions, so a partition's disk is already in `disks`.
        if is_used && is_real && !disks.iter().any(|disk| is_partition(name, &disk.name)) {
            disks.push(Disk { name: name.to_owned(), counts });
        }
    }
    disks
}

/// Whether `name` is a partition of `disk`: `sda1` of `sda`, `nvme0n1p1` of `nvme0n1`.
fn is_partition(name: &str, disk: &str) -> bool {
    let Some(rest) = name.strip_prefix(disk) else { return false };
    let number =
        if disk.ends_with(|c: char| c.is_ascii_digit()) { rest.strip_prefix('p') } else { Some(rest) };
    number.is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()))
}

/// The root file system and all disk-backed file systems, as `(device, first mount path, type)`.
fn parse_mounts(mounts: &str) -> Vec<[&str; 3]> {
    let mut found: Vec<[&str; 3]> = Vec::new();
    for line in mounts.lines() {
        let mut fields = line.split(' ');
        let (Some(device), Some(path), Some(kind)) = (fields.next(), fields.next(), fields.next()) else {
            continue;
        };
        let is_new = found.iter().all(|[known, at, _]| *known != device && *at != path);
        // Skip other mounts: they might be network file systems, which hang while the network is down.
        if is_new && (path == "/" || device.starts_with("/dev/")) {
            found.push([device, path, kind]);
        }
    }
    found
}

fn measure_filesystem([device, path, kind]: [&str; 3]) -> Option<Filesystem> {
    let space = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    Some(Filesystem {
        device: device.to_owned(),
        path: path.to_owned(),
        kind: kind.to_owned(),
        size_bytes: bytes(space.f_blocks),
        free_bytes: bytes(space.f_bfree),
        available_bytes: bytes(space.f_bavail),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_disks_in_memory_are_omitted() {
        let line = |name: &str| format!("   8       0 {name} 10 0 80 5 20 0 160 7 0 12 12\n");
        let names = ["loop0", "sda", "sda1", "nvme0n1", "nvme0n1p1", "dm-1", "dm-10"];
        let found = parse_diskstats(&(names.map(line).concat() + "   8      16 sdb 0 0 0 0 0 0 0 0 0 0 0\n"));
        let names: Vec<&str> = found.iter().map(|disk| disk.name.as_str()).collect();
        assert_eq!(names, ["sda", "nvme0n1", "dm-1", "dm-10"]);
        assert_eq!((found[0].count(2), found[0].count(6), found[0].count(9)), (80, 160, 12));
    }

    #[test]
    fn a_file_system_is_shown_once() {
        let mounts = "overlay / overlay rw 0 0\nproc /proc proc rw 0 0\n/dev/sda1 /data ext4 rw 0 0\n\
                      /dev/sda1 /etc/hosts ext4 rw 0 0\nnas:/x /mnt nfs rw 0 0\n";
        assert_eq!(parse_mounts(mounts), [["overlay", "/", "overlay"], ["/dev/sda1", "/data", "ext4"]]);
    }

    #[test]
    fn this_machine_has_cpus_memory_and_a_root() {
        let machine = Machine::measure();
        assert!(!machine.cpus.is_empty() && machine.boot_seconds > 0 && machine.load.len() == 3);
        assert!(machine.usage().cpu_ns > 0 && machine.usage().memory_bytes > 0);
        assert_eq!(machine.filesystems.iter().filter(|system| system.path == "/").count(), 1);
    }
}
