//! The limit for a container's own files on XFS, which the kernel of this machine may not support.

use crate::power::{self, rswarm};
use std::error::Error;
use std::fs;

/// The subcommand of this test binary that runs in the guest.
pub const GUEST_COMMAND: &str = "fill-a-layer";
const LIMIT: usize = 16 << 20;

pub fn on_xfs() -> Result<(), String> {
    let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
    let disk = scratch.path().join("disk");
    if !rswarm_chaos::vm::disk::format_xfs(&disk, 2 << 30).map_err(super::format_error)? {
        rswarm_testing::skip_missing_program!("mkfs.xfs is not installed (Debian's package is xfsprogs)");
        return Ok(());
    }
    let mut machine = super::machine(&["/bin/story", GUEST_COMMAND])?;
    machine.programs.push((super::test_binary()?, "story".into()));
    machine.modules.push("xfs".into());
    machine.disk = Some(disk);
    let result = machine.run(super::TIMEOUT, |line| println!("  {line}")).map_err(super::format_error)?;
    if result.code == 0 { Ok(()) } else { Err(format!("the guest exited with {}", result.code)) }
}

/// The command that runs inside the machine: it copies a file into a container that fits within its limit, and one that does not.
pub fn guest_main() -> Result<(), Box<dyn Error>> {
    power::init_cluster()?;
    let limit = format!("size={LIMIT}");
    let deadline_flags = ["--update-progress-deadline", "200s", "rswarm/demo"];
    rswarm(
        &[&["service", "create", "--name", "web", "--storage-opt", &limit][..], &deadline_flags].concat(),
    )?;
    for (name, bytes, fits) in [("half", LIMIT / 2, true), ("much", LIMIT, false)] {
        fs::write(format!("/tmp/{name}"), vec![b'x'; bytes])?;
        let copied = rswarm(&["cp", &format!("/tmp/{name}"), &format!("web.1:/{name}")]);
        println!("{name}: {copied:?}");
        if copied.is_ok() != fits {
            return Err(format!("{bytes} bytes of {LIMIT}: {copied:?}").into());
        }
    }
    Ok(())
}
