//! Sends a tree's data to the disk while it is written. One long sync at the end would delay all others on that disk:
//! databases would stall, and a manager would give up its leadership.

use nix::libc;
use rustix::fs::syncfs;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};

/// A large file goes to the disk in batches of this size. The next batch is written while the disk takes the last one.
const BATCH_BYTES: u64 = 8 << 20;
/// Small files, and the ends of large ones, are synced together once they amount to this.
const REMAINDER_BYTES_MAX: u64 = 32 << 20;

/// Limits how much written data is not on the disk yet.
#[derive(Default)]
pub(super) struct Writeback {
    backlog: Backlog,
    /// The file with the batch that the disk is working on.
    in_flight: Option<File>,
}

impl Writeback {
    /// Call this after writing `bytes` to the current file. Waits if the disk is more than a batch behind.
    pub(super) fn after_write(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        if !self.backlog.completes_batch(bytes) {
            return Ok(());
        }
        if let Some(previous) = self.in_flight.replace(file.try_clone()?) {
            sync_file_range(&previous, libc::SYNC_FILE_RANGE_WAIT_BEFORE);
        }
        sync_file_range(file, libc::SYNC_FILE_RANGE_WRITE);
        Ok(())
    }

    /// Call this when the current file is complete.
    pub(super) fn after_file(&mut self, root: impl AsFd) -> io::Result<()> {
        if self.backlog.file_fills_remainder() { self.sync_all(root) } else { Ok(()) }
    }

    /// Waits until everything in the file system of `root` is on the disk.
    pub(super) fn sync_all(&mut self, root: impl AsFd) -> io::Result<()> {
        *self = Self::default();
        Ok(syncfs(root)?)
    }
}

/// Ignores errors, which the next sync of the file system reports.
fn sync_file_range(file: &File, flags: libc::c_uint) {
    // SAFETY: the call takes no pointers, and the descriptor is open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
}

/// The written bytes that have not been sent to the disk.
#[derive(Default)]
struct Backlog {
    current_file: u64,
    earlier_files: u64,
}

impl Backlog {
    /// Records a write, and returns whether the current file is to be sent now.
    fn completes_batch(&mut self, bytes: u64) -> bool {
        self.current_file += bytes;
        let is_complete = self.current_file >= BATCH_BYTES;
        if is_complete {
            self.current_file = 0;
        }
        is_complete
    }

    /// Records the end of the current file, and returns whether the file system is to be synced now.
    fn file_fills_remainder(&mut self) -> bool {
        self.earlier_files += std::mem::take(&mut self.current_file);
        self.earlier_files >= REMAINDER_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_data_waits_for_the_final_sync_whatever_the_sizes_of_files_and_writes() {
        // A backup's chunks have arbitrary sizes, and a database has files of all sizes.
        for (write_bytes, writes_per_file) in
            [(256 << 10, 4_000), (131_071, 4_000), (131_071, 100), (8_000, 1)]
        {
            let mut backlog = Backlog::default();
            let mut unsent = 0;
            let mut unsent_of_file = 0;
            let mut syncs = 0;
            for count in 1..=(1 << 30) / write_bytes {
                unsent += write_bytes;
                unsent_of_file += write_bytes;
                assert!(unsent < 41 << 20, "{unsent} bytes with writes of {write_bytes}");
                if backlog.completes_batch(write_bytes) {
                    unsent -= std::mem::take(&mut unsent_of_file);
                }
                if count % writes_per_file != 0 {
                    continue;
                }
                unsent_of_file = 0;
                if backlog.file_fills_remainder() {
                    backlog = Backlog::default();
                    unsent = 0;
                    syncs += 1;
                }
            }
            assert!(syncs <= 32, "{syncs} syncs with writes of {write_bytes}");
        }
    }
}
