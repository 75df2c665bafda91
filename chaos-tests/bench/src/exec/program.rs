//! The binary whose startup is timed. It first reads the clock, writes the time to a named pipe, and exits, or
//! keeps running if it was given an argument.

use anyhow::{Context, Result, ensure};
use std::fs::{self, OpenOptions};
use std::io::Read;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The path of the program in its container.
pub const PATH: &str = "/first";
/// The directory of the pipe in the container.
pub const STAMP_MOUNT_PATH: &str = "/stamp";
const PIPE: &str = "began";

/// How long a start may take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Machine code, from the first instruction on. The path of the pipe follows it.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const CODE: &[u8] = &[
    0x48, 0x8d, 0x74, 0x24, 0xc0,               //       lea rsi, [rsp-64]
    0xbf, 0x01, 0x00, 0x00, 0x00,               //       mov edi, 1 (the monotonic clock)
    0xb8, 0xe4, 0x00, 0x00, 0x00,               //       mov eax, 228 (clock_gettime)
    0x0f, 0x05,                                 //       syscall
    0x48, 0x8d, 0x3d, 0x3a, 0x00, 0x00, 0x00,   //       lea rdi, [path]
    0xbe, 0x01, 0x00, 0x00, 0x00,               //       mov esi, 1 (for writing)
    0x31, 0xd2,                                 //       xor edx, edx
    0xb8, 0x02, 0x00, 0x00, 0x00,               //       mov eax, 2 (open)
    0x0f, 0x05,                                 //       syscall
    0x89, 0xc7,                                 //       mov edi, eax
    0x48, 0x8d, 0x74, 0x24, 0xc0,               //       lea rsi, [rsp-64]
    0xba, 0x10, 0x00, 0x00, 0x00,               //       mov edx, 16
    0xb8, 0x01, 0x00, 0x00, 0x00,               //       mov eax, 1 (write)
    0x0f, 0x05,                                 //       syscall
    0x48, 0x83, 0x3c, 0x24, 0x01,               //       cmp qword [rsp], 1 (argc)
    0x74, 0x09,                                 //       je end
    0xb8, 0x22, 0x00, 0x00, 0x00,               // stay: mov eax, 34 (pause)
    0x0f, 0x05,                                 //       syscall
    0xeb, 0xf7,                                 //       jmp stay
    0x31, 0xff,                                 // end:  xor edi, edi
    0xb8, 0xe7, 0x00, 0x00, 0x00,               //       mov eax, 231 (exit_group)
    0x0f, 0x05,                                 //       syscall
];

/// The ELF file: a header, one segment, the code and the path.
#[cfg(target_arch = "x86_64")]
fn build_elf() -> Result<Vec<u8>> {
    const BASE: u64 = 0x40_0000;
    const HEADERS: u64 = 64 + 56;
    let path = format!("{STAMP_MOUNT_PATH}/{PIPE}\0");
    let size = HEADERS + CODE.len() as u64 + path.len() as u64;
    let mut file = Vec::new();
    file.extend_from_slice(b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0");
    let short = |value: u16| value.to_le_bytes();
    file.extend([short(2), short(62)].concat());
    file.extend(1_u32.to_le_bytes());
    for value in [BASE + HEADERS, 64, 0] {
        file.extend(value.to_le_bytes());
    }
    file.extend(0_u32.to_le_bytes());
    file.extend([short(64), short(56), short(1), short(0), short(0), short(0)].concat());
    // A segment to load, read and execute.
    file.extend([1_u32.to_le_bytes(), 5_u32.to_le_bytes()].concat());
    for value in [0, BASE, BASE, size, size, 0x1000] {
        file.extend(value.to_le_bytes());
    }
    file.extend_from_slice(CODE);
    file.extend_from_slice(path.as_bytes());
    Ok(file)
}

#[cfg(not(target_arch = "x86_64"))]
fn build_elf() -> Result<Vec<u8>> {
    anyhow::bail!("the timed binary is available only for x86_64")
}

/// Creates a root directory with the program in it.
pub fn create_image(root: &Path) -> Result<()> {
    let create = || -> Result<()> {
        for name in ["dev", "etc", "proc", "sys", "stamp"] {
            fs::create_dir_all(root.join(name))?;
        }
        let program = root.join(PATH.trim_start_matches('/'));
        fs::write(&program, build_elf()?)?;
        Ok(fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?)
    };
    create().with_context(|| format!("cannot create an image in {}", root.display()))
}

/// The named pipe to which a program writes its start time.
pub struct TimestampPipe {
    directory: PathBuf,
}

impl TimestampPipe {
    /// Creates the pipe in a directory that containers see at [`STAMP_MOUNT_PATH`].
    pub fn new(directory: PathBuf) -> Result<Self> {
        let create = || -> Result<()> {
            fs::create_dir_all(&directory)?;
            let mode = nix::sys::stat::Mode::from_bits_truncate(0o666);
            match nix::unistd::mkfifo(&directory.join(PIPE), mode) {
                Err(nix::errno::Errno::EEXIST) | Ok(()) => Ok(()),
                Err(error) => Err(error.into()),
            }
        };
        create().with_context(|| format!("cannot create a pipe in {}", directory.display()))?;
        Ok(Self { directory })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Keeps the reading end of the pipe open, so that a program that nobody times does not block on its
    /// write.
    pub fn hold_open(&self) -> Result<fs::File> {
        let path = self.directory.join(PIPE);
        let file = OpenOptions::new().read(true).write(true).open(&path);
        file.with_context(|| format!("cannot open {}", path.display()))
    }

    /// Waits for the program to begin, and returns that time in nanoseconds of the monotonic clock.
    pub fn read(&self) -> Result<u64> {
        let path = self.directory.join(PIPE);
        // Opening must not wait for the writing end, because only the poll below has a time limit.
        let flags = nix::libc::O_NONBLOCK;
        let mut pipe = OpenOptions::new().read(true).custom_flags(flags).open(&path)?;
        let mut time = [0_u8; 16];
        let timeout = rustix::event::Timespec::try_from(WAIT_TIMEOUT)?;
        let mut watched = [rustix::event::PollFd::new(&pipe, rustix::event::PollFlags::IN)];
        let ready = rustix::event::poll(&mut watched, Some(&timeout))?;
        ensure!(ready > 0, "the container did not start within {} s", WAIT_TIMEOUT.as_secs());
        pipe.read_exact(&mut time).context("the container wrote no timestamp")?;
        let read_u64 =
            |at: usize| time[at..].first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Ok(read_u64(0) * 1_000_000_000 + read_u64(8))
    }
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use super::*;

    #[test]
    fn the_path_offset_points_just_past_the_code() {
        // The offset that is added to the address of the next instruction, the fifth, at byte 24.
        let distance = u32::from_le_bytes(*CODE[20..].first_chunk().unwrap());
        assert_eq!(24 + distance as usize, CODE.len());
    }
}
