//! How the build script finds the commit in each kind of source tree.

#[path = "../../build/commit.rs"]
mod commit;

use std::fs;
use std::path::Path;
use std::process::Command;

fn git(directory: &Path, args: &[&str]) -> String {
    let mut git = Command::new("git");
    git.current_dir(directory).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
    let output =
        git.args(["-c", "user.name=test", "-c", "user.email=test@localhost"]).args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().into()
}

#[test]
fn checkouts_and_archives_have_a_commit_and_other_trees_have_none() {
    if Command::new("git").arg("--version").output().is_err() {
        return rswarm_testing::skip_missing_program!("git is not installed");
    }
    let repository = tempfile::tempdir().unwrap();
    let root = repository.path();
    fs::create_dir(root.join("node")).unwrap();
    fs::write(root.join("node/commit.txt"), "$Format:%H$\n").unwrap();
    fs::write(root.join(".gitattributes"), include_str!("../../../.gitattributes")).unwrap();
    git(root, &["init"]);
    git(root, &["add", "."]);
    git(root, &["commit", "--message", "first"]);
    let head = git(root, &["rev-parse", "--short=12", "HEAD"]);
    assert_eq!(commit::find(root).as_ref(), Some(&head));
    assert!(commit::watched_paths(root).contains(&root.join(".git/refs/heads")));

    git(root, &["worktree", "add", "worktree"]);
    assert_eq!(commit::find(&root.join("worktree")).as_ref(), Some(&head));

    // The archive keeps its commit inside a repository that has moved on.
    git(root, &["archive", "--prefix=archive/", "--output=source.tar", "HEAD"]);
    tar::Archive::new(fs::File::open(root.join("source.tar")).unwrap()).unpack(root).unwrap();
    git(root, &["commit", "--allow-empty", "--message", "second"]);
    assert_eq!(commit::find(&root.join("archive")), Some(head));

    let copy = root.join("0a1b2c3");
    fs::create_dir(&copy).unwrap();
    assert_eq!(commit::find(&copy), None);
    fs::write(copy.join(".cargo-ok"), "").unwrap();
    assert_eq!(commit::find(&copy).as_deref(), Some("0a1b2c3"));
}
