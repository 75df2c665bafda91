//! Finds the commit of a source tree: a Git checkout, a checkout of `cargo install --git`, or a source archive.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// `git archive` writes the commit into this file; see `.gitattributes`.
const ARCHIVE_STAMP: &str = "node/commit.txt";
const HASH_DIGITS_MAX: usize = 12;

/// The abbreviated commit, if the tree records one.
pub fn find(workspace: &Path) -> Option<String> {
    let stamp = fs::read_to_string(workspace.join(ARCHIVE_STAMP)).ok();
    // `cargo install --git` works without a `git` binary, so fall back to the checkout's directory name, which is the
    // commit.
    let checkout = workspace.file_name().filter(|_| workspace.join(".cargo-ok").exists());
    let checkout = checkout.map(|name| name.to_string_lossy().into_owned());
    [stamp, rev_parse(workspace, &["HEAD"]), checkout].into_iter().flatten().find_map(|text| {
        let text = text.trim();
        let is_hash = text.len() >= 7 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_hash.then(|| text.chars().take(HASH_DIGITS_MAX).collect())
    })
}

/// Returns the paths that change when the commit changes. Missing paths are omitted, because Cargo treats them as
/// always changed.
pub fn watched_paths(workspace: &Path) -> Vec<PathBuf> {
    let git = ["HEAD", "refs/heads", "reftable"].map(|name| rev_parse(workspace, &["--git-path", name]));
    let paths = git.into_iter().flatten().chain([ARCHIVE_STAMP.into()]);
    paths.map(|path| workspace.join(path)).filter(|path| path.exists()).collect()
}

fn rev_parse(workspace: &Path, args: &[&str]) -> Option<String> {
    // Without `--git-dir`, Git would find an unrelated repository around an unpacked archive.
    let mut git = Command::new("git");
    let output = git.current_dir(workspace).args(["--git-dir=.git", "rev-parse"]).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
