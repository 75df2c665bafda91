//! System-wide resource usage, read from the kernel.

use std::fs;

/// The total time of all CPUs, in kernel ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTicks {
    busy: u64,
    total: u64,
}

impl CpuTicks {
    /// Reads the current counters.
    pub fn now() -> Self {
        Self::read(&fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    fn read(text: &str) -> Self {
        let line = text.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
        let ticks: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        // user, nice, system, idle, iowait, irq, softirq, steal; guest time is included in the first two.
        let sum_columns = |columns: &[usize]| columns.iter().filter_map(|column| ticks.get(*column)).sum();
        Self { busy: sum_columns(&[0, 1, 2, 5, 6]), total: sum_columns(&[0, 1, 2, 3, 4, 5, 6, 7]) }
    }

    /// Returns the mean CPU usage since `earlier`, in nano-CPUs. `nano_cpus` is the machine's total capacity.
    pub fn used_since(self, earlier: Self, nano_cpus: u64) -> u64 {
        let busy = self.busy.saturating_sub(earlier.busy);
        let total = self.total.saturating_sub(earlier.total);
        match total {
            0 => 0,
            total => (u128::from(nano_cpus) * u128::from(busy.min(total)) / u128::from(total)) as u64,
        }
    }
}

/// The machine's memory, and how much of it is in use, in bytes.
pub fn memory_total_and_used() -> (u64, u64) {
    read_memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default())
}

fn read_memory(text: &str) -> (u64, u64) {
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
    };
    let total = field("MemTotal:").unwrap_or(0);
    (total, total.saturating_sub(field("MemAvailable:").unwrap_or(total)))
}

/// The limit on processes and threads, and their current number.
pub fn process_limit_and_count() -> (u64, u64) {
    let number = |path| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"].map(number);
    let max = limits.into_iter().flatten().min().unwrap_or(0);
    (max, read_processes(&fs::read_to_string("/proc/loadavg").unwrap_or_default()).unwrap_or(0))
}

fn read_processes(text: &str) -> Option<u64> {
    text.split_whitespace().nth(3)?.split_once('/')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_usage_excludes_idle_and_iowait() {
        let then = CpuTicks::read("cpu  100 10 50 800 40 0 0 0 30 0\ncpu0 1 2 3 4\n");
        assert_eq!(then, CpuTicks { busy: 160, total: 1000 });
        let now = CpuTicks::read("cpu  120 10 60 850 55 3 2 0 30 0\n");
        assert_eq!(now, CpuTicks { busy: 195, total: 1100 });
        assert_eq!(now.used_since(then, 2_000_000_000), 700_000_000);
        assert_eq!(then.used_since(now, 2_000_000_000), 0, "it never runs backwards");
        assert_eq!(CpuTicks::read("nothing"), CpuTicks::default());
    }

    #[test]
    fn memory_usage_excludes_reclaimable_memory() {
        let text = "MemTotal:        8000 kB\nMemFree:          100 kB\nMemAvailable:    5000 kB\n";
        assert_eq!(read_memory(text), (8000 * 1024, 3000 * 1024));
        assert_eq!(read_memory(""), (0, 0));
        assert_eq!(read_processes("0.20 0.18 0.12 2/345 11206\n"), Some(345));
        assert_eq!(read_processes("0.20"), None);
    }

    #[test]
    fn this_machine_reports_nonzero_usage() {
        assert!(CpuTicks::now().total > 0);
        let (total, used) = memory_total_and_used();
        assert!(0 < used && used < total, "{used} of {total}");
        let (max, there) = process_limit_and_count();
        assert!(0 < there && there < max, "{there} of {max}");
    }
}
