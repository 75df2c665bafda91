//! Log files with size-based rotation and compression: `log` is the current file, followed by `log.1`, `log.2.gz`
//! and so on. When the disk is full, lines are dropped and counted.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flate2::{Compression, GzBuilder};
use rswarm_shim::protocol::{COMPRESSED_SUFFIX, LogOptions};

use crate::sys;

pub struct LogFile {
    path: PathBuf,
    options: LogOptions,
    file: Option<File>,
    size: u64,
    dropped_bytes: u64,
    compressor: Option<Compressor>,
}

/// A process that compresses one file of the log, so that the shim does not wait for it.
struct Compressor {
    pid: i32,
    /// The `N` in the name of the file being compressed (`log.N`). Each rotation increments it.
    index: u32,
}

impl LogFile {
    pub fn open(path: PathBuf, options: LogOptions) -> Self {
        let mut log = Self { path, options, file: None, size: 0, dropped_bytes: 0, compressor: None };
        let _ = fs::remove_file(log.temp_archive_path());
        log.reopen();
        log
    }

    pub fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }

    /// Appends complete lines to the log.
    pub fn write(&mut self, lines: &[u8]) {
        if lines.is_empty() {
            return;
        }
        let length = lines.len() as u64;
        if self.size > 0 && self.size + length > self.options.file_bytes_max {
            self.rotate();
        }
        let Some(file) = &mut self.file else {
            self.dropped_bytes += length;
            self.reopen();
            return;
        };
        if file.write_all(lines).is_ok() {
            self.size += length;
            return;
        }
        self.dropped_bytes += length;
        // Truncate a partial write, so that it does not run into the next line.
        let _ = file.set_len(self.size);
    }

    /// Closes the log, and aborts any compression in progress.
    pub fn finish(&mut self) {
        if let Some(Compressor { pid, .. }) = self.compressor.take() {
            // SAFETY: `pid` is our own child and has not been reaped yet, so the PID cannot have been reused.
            unsafe {
                libc::kill(pid, libc::SIGKILL);
                libc::waitpid(pid, std::ptr::null_mut(), 0);
            }
            let _ = fs::remove_file(self.temp_archive_path());
        }
    }

    /// Replaces a log file with its compressed version, if the compressor succeeded.
    pub fn handle_compressor_exit(&mut self, pid: i32, status: i32) {
        let Some(Compressor { index, .. }) = self.compressor.take_if(|compressor| compressor.pid == pid)
        else {
            return;
        };
        let unfinished = self.temp_archive_path();
        let is_retained = index < self.options.files_max;
        if status != 0 || !is_retained || fs::rename(&unfinished, compressed_path(&self.path, index)).is_err()
        {
            let _ = fs::remove_file(unfinished);
            return;
        }
        let _ = fs::remove_file(rotated_path(&self.path, index));
    }

    fn rotate(&mut self) {
        for index in (1..self.options.files_max).rev() {
            let from = if index == 1 { self.path.clone() } else { rotated_path(&self.path, index - 1) };
            let _ = fs::remove_file(compressed_path(&self.path, index));
            let _ = fs::remove_file(rotated_path(&self.path, index));
            let _ = fs::rename(from, rotated_path(&self.path, index));
            if index > 1 {
                let _ =
                    fs::rename(compressed_path(&self.path, index - 1), compressed_path(&self.path, index));
            }
        }
        if self.options.files_max < 2 {
            let _ = fs::remove_file(&self.path);
        }
        match &mut self.compressor {
            // Only one compressor runs at a time. If the log rotates faster than that, some files stay uncompressed.
            Some(compressor) => compressor.index += 1,
            None if self.options.compress && self.options.files_max > 1 => {
                self.compressor = self.compress().ok();
            }
            None => {}
        }
        self.reopen();
    }

    fn compress(&self) -> io::Result<Compressor> {
        let mut from = File::open(rotated_path(&self.path, 1))?;
        let to = OpenOptions::new().create(true).write(true).truncate(true).open(self.temp_archive_path())?;
        // Log followers identify files by inode, so the gzip comment records the original file's inode. It also
        // records the mtime, in case the inode is reused.
        let data = from.metadata()?;
        let source_identity = format!("{} {} {}", data.ino(), data.mtime(), data.mtime_nsec());
        // SAFETY: the shim is single-threaded, so the child may keep using the allocator; the calls affect only
        // the child.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                let compress = || -> io::Result<()> {
                    sys::tie_to_parent_and_close_all_but(&[from.as_raw_fd(), to.as_raw_fd()]);
                    // SAFETY: `nice` affects only this process. It gives compression the lowest priority.
                    let _ = unsafe { libc::nice(19) };
                    let mut out = GzBuilder::new().comment(source_identity).write(&to, Compression::fast());
                    io::copy(&mut from, &mut out)?;
                    out.finish()?;
                    Ok(())
                };
                let failed = compress().is_err();
                // SAFETY: exits without running the shim's exit handlers or destructors.
                unsafe { libc::_exit(i32::from(failed)) }
            }
            pid => Ok(Compressor { pid, index: 1 }),
        }
    }

    fn temp_archive_path(&self) -> PathBuf {
        let mut name = OsString::from(&self.path);
        name.push(".tmp");
        name.into()
    }

    fn reopen(&mut self) {
        self.file = OpenOptions::new().create(true).append(true).open(&self.path).ok();
        self.size = self.file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |data| data.len());
    }
}

fn rotated_path(path: &Path, index: u32) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(format!(".{index}"));
    name.into()
}

fn compressed_path(path: &Path, index: u32) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(format!(".{index}{COMPRESSED_SUFFIX}"));
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(files_max: u32, compress: bool) -> LogOptions {
        LogOptions { file_bytes_max: 100, files_max, compress, ..LogOptions::default() }
    }

    fn line(index: usize) -> String {
        format!("line {index} {}\n", "x".repeat(60))
    }

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_deleted() {
        let directory = std::env::temp_dir().join(format!("rswarm-shim-log-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join("log");
        let mut log = LogFile::open(path.clone(), options(2, false));
        for index in 0..5 {
            log.write(line(index).as_bytes());
        }
        assert!(fs::read_to_string(&path).unwrap().contains("line 4"));
        assert!(fs::read_to_string(rotated_path(&path, 1)).unwrap().contains("line 3"));
        assert!(!rotated_path(&path, 2).exists());
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn a_compressed_file_gets_the_current_rotation_index_of_its_original() {
        let directory = std::env::temp_dir().join(format!("rswarm-shim-gz-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join("log");
        let mut log = LogFile::open(path.clone(), options(4, true));
        let wait = |log: &mut LogFile| {
            let pid = log.compressor.as_ref().unwrap().pid;
            let mut status = 0;
            // SAFETY: the status is valid for writing.
            assert_eq!(unsafe { libc::waitpid(pid, &raw mut status, 0) }, pid);
            (pid, status)
        };
        log.write(line(0).as_bytes());
        log.write(line(1).as_bytes());
        let (pid, status) = wait(&mut log);
        log.write(line(2).as_bytes());
        log.handle_compressor_exit(pid, status);
        assert!(compressed_path(&path, 2).exists() && !rotated_path(&path, 2).exists());
        assert!(rotated_path(&path, 1).exists(), "it was not its turn");
        log.write(line(3).as_bytes());
        let (pid, status) = wait(&mut log);
        log.handle_compressor_exit(pid, status);
        assert!(
            compressed_path(&path, 3).exists()
                && rotated_path(&path, 2).exists()
                && compressed_path(&path, 1).exists()
        );
        let read = |index| {
            let mut text = String::new();
            let file = File::open(compressed_path(&path, index)).unwrap();
            io::Read::read_to_string(&mut flate2::read::GzDecoder::new(file), &mut text).unwrap();
            text
        };
        assert_eq!((read(3), read(1)), (line(0), line(2)));
        log.write(line(4).as_bytes());
        log.finish();
        assert!(!log.temp_archive_path().exists());
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn output_is_dropped_and_counted_when_the_disk_is_full() {
        if !Path::new("/dev/full").exists() {
            return rswarm_testing::skip!("no /dev/full");
        }
        let mut log = LogFile::open("/dev/full".into(), LogOptions::default());
        log.write(b"lost\n");
        assert!(log.dropped_bytes() > 0);
    }
}
