//! The limit for a container's own files on XFS, which the kernel of this machine may not support.

use crate::power::{self, rswarm};
use std::error::Error;
use std::fs;

/// The name of this program's command inside the machine.
pub const INSIDE: &str = "fill-a-layer";
const LIMIT: usize = 16 << 20;

pub fn on_xfs() -> Result<(), String> {
    let place = tempfile::tempdir().map_err(|error| error.to_string())?;
    let disk = place.path().join("disk");
    if !rswarm_chaos::vm::disk::format_xfs(&disk, 2 << 30).map_err(super::message)? {
        rswarm_testing::skip_optional!("mkfs.xfs is not installed (Debian's package is xfsprogs)");
        return Ok(());
    }
    let mut machine = super::machine(&["/bin/story", INSIDE])?;
    machine.programs.push((super::this()?, "story".into()));
    machine.modules.push("xfs".into());
    machine.disk = Some(disk);
    let ran = machine.run(super::TIMEOUT, |line| println!("  {line}")).map_err(super::message)?;
    if ran.code == 0 { Ok(()) } else { Err(format!("the story ended with {}", ran.code)) }
}

/// The command that runs inside the machine: it copies a file into a container that fits within its limit, and one that does not.
pub fn inside() -> Result<(), Box<dyn Error>> {
    power::begin()?;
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
