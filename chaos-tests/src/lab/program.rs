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
    fs::rename(&new, to).with_context(|| format!("cannot make {}", to.display()))
}

/// Whether a gateway runs from this file, among the processes that this one sees.
pub(super) fn has_gateway(program: &Path) -> bool {
    let file = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    let Some(wanted) = file(program) else { return false };
    let is_gateway = |process: PathBuf| {
        let message = fs::read(process.join("cmdline")).unwrap_or_default();
        message.split(|byte| *byte == 0).nth(1) == Some(b"serve-http".as_slice())
            && file(&process.join("exe")) == Some(wanted)
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().any(|process| is_gateway(process.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_copy_is_another_file_and_earlier_ones_go_on() {
        let directory = tempfile::tempdir().expect("a directory");
        let (program, to) = (directory.path().join("rswarm"), directory.path().join(FILE));
        fs::write(&program, "the program").expect("a file");
        copy(&program, &to).expect("there is room");
        let first = fs::File::open(&to).expect("the first copy");
        copy(&to, &to).expect("a copy of the copy");
        let place = |file: fs::Metadata| file.ino();
        assert_ne!(
            place(first.metadata().expect("it is open")),
            place(fs::metadata(&to).expect("the second copy"))
        );
        assert_eq!(fs::read_to_string(&to).expect("a text"), "the program");
        assert!(!has_gateway(&to));
    }
}
