//! The binary of a node's daemon, which an upgrade replaces.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

/// The name of the file in a node's directory.
pub(super) const FILE: &str = "program";

/// Copies a binary to a new file, so that it is treated as another build. Running processes keep their old copy.
pub(super) fn copy(program: &Path, to: &Path) -> Result<()> {
    let new = to.with_extension("new");
    fs::copy(program, &new).with_context(|| format!("cannot copy {}", program.display()))?;
    fs::rename(&new, to).with_context(|| format!("cannot create {}", to.display()))
}

/// Whether a gateway runs from this file, among the processes that this one sees.
pub(super) fn has_gateway(program: &Path) -> bool {
    let file = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    let Some(wanted) = file(program) else { return false };
    let is_gateway = |process: PathBuf| {
        let command_line = fs::read(process.join("cmdline")).unwrap_or_default();
        command_line.split(|byte| *byte == 0).nth(1) == Some(b"serve-http".as_slice())
            && file(&process.join("exe")) == Some(wanted)
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().any(|process| is_gateway(process.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_copy_gets_a_new_inode() {
        let directory = tempfile::tempdir().expect("a directory");
        let program = directory.path().join("rswarm");
        let to = directory.path().join(FILE);
        fs::write(&program, "the program").expect("a file");
        copy(&program, &to).expect("the copy succeeds");
        let first = fs::File::open(&to).expect("the first copy");
        copy(&to, &to).expect("a copy of the copy");
        let inode = |file: fs::Metadata| file.ino();
        assert_ne!(
            inode(first.metadata().expect("it is open")),
            inode(fs::metadata(&to).expect("the second copy"))
        );
        assert_eq!(fs::read_to_string(&to).expect("a text"), "the program");
        assert!(!has_gateway(&to));
    }
}
