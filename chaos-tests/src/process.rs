//! The resources that a process uses, as counted by the kernel in `/proc`.

use anyhow::{Context, Result};
use std::fs;

/// Clock ticks in a second, on every current Linux.
pub const TICKS_PER_SECOND: f64 = 100.0;

/// The resources that a process has used until now.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Usage {
    /// Resident memory, in bytes; pages shared with other processes count in full.
    pub rss_bytes: u64,
    /// Private memory, in bytes.
    pub private_bytes: u64,
    /// Bytes that the process has caused to be written to disk.
    pub written_bytes: u64,
    /// CPU time, in clock ticks.
    pub ticks: u64,
    /// The number of voluntary context switches, and so of wakeups, of its current threads.
    pub wakeups: u64,
}

/// The resources that the process `pid` has used until now.
pub fn usage(pid: i32) -> Result<Usage> {
    let read = |file: &str| {
        let path = format!("/proc/{pid}/{file}");
        fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
    };
    let rollup = read("smaps_rollup")?;
    let kilobytes = |name| field(&rollup, name).with_context(|| format!("process {pid} has no {name}"));
    let io = read("io")?;
    Ok(Usage {
        rss_bytes: kilobytes("Rss")? * 1024,
        private_bytes: (kilobytes("Private_Clean")? + kilobytes("Private_Dirty")?) * 1024,
        written_bytes: field(&io, "write_bytes")
            .with_context(|| format!("process {pid} has no write_bytes counter"))?,
        ticks: ticks(&read("stat")?).with_context(|| format!("process {pid} has no CPU time counters"))?,
        wakeups: wakeups(pid),
    })
}

fn wakeups(pid: i32) -> u64 {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return 0 };
    // A thread may exit during the scan.
    let status = threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    status.filter_map(|status| field(&status, "voluntary_ctxt_switches")).sum()
}

/// The peak resident memory of the process `pid` until now, or since [`forget_peak`], in bytes.
pub fn peak_bytes(pid: i32) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let kilobytes = field(&status, "VmHWM").with_context(|| format!("process {pid} has no VmHWM"))?;
    Ok(kilobytes * 1024)
}

/// Resets the kernel's count for [`peak_bytes`].
pub fn forget_peak(pid: i32) -> Result<()> {
    let path = format!("/proc/{pid}/clear_refs");
    // The meaning of the number is in proc(5).
    fs::write(&path, "5").with_context(|| format!("cannot write {path}"))
}

/// CPU time that kernel threads have spent processing packets outside any process, in clock ticks.
pub fn soft_interrupt_ticks() -> u64 {
    let Ok(processes) = fs::read_dir("/proc") else { return 0 };
    let ticks_of = |entry: fs::DirEntry| {
        let comm = fs::read_to_string(entry.path().join("comm")).ok()?;
        comm.starts_with("ksoftirqd/").then_some(())?;
        ticks(&fs::read_to_string(entry.path().join("stat")).ok()?)
    };
    processes.flatten().filter_map(ticks_of).sum()
}

/// The value of one of the lines `NAME: VALUE [kB]`.
fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    line.trim().trim_end_matches("kB").trim().parse().ok()
}

/// User and system time from `/proc/PID/stat`.
fn ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_their_whole_name() {
        let io = "rchar: 1\nwchar: 2\nread_bytes: 3\nwrite_bytes: 4096\ncancelled_write_bytes: 5\n";
        assert_eq!(field(io, "write_bytes"), Some(4096));
        assert_eq!(field("Rss:      1564 kB\nPss: 2 kB\n", "Rss"), Some(1564));
        assert_eq!(field(io, "write"), None);
    }

    #[test]
    fn a_process_name_may_contain_parentheses() {
        let stat = "12 (a) b) S 1 12 12 0 -1 4194304 100 0 0 0 7 5 0 0 20 0 1 0 100 1 1";
        assert_eq!(ticks(stat), Some(12));
    }

    #[test]
    fn this_process_has_nonzero_memory_usage() {
        let used = usage(std::process::id() as i32).unwrap();
        assert!(used.rss_bytes >= used.private_bytes && used.private_bytes > 0);
    }
}
