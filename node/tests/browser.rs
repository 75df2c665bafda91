//! Tests the web UI in Chromium against a lab. The tests are Playwright scripts in `browser/`.
//!
//! `RSWARM_BROWSER_TOOLS` is the directory in which npm has installed `playwright-core` and `axe-core`.
//! `RSWARM_PICTURES=DIRECTORY` saves the manual's screenshots instead of running the tests.

mod pictures;
mod sandbox;

use sandbox::Sandbox;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const RSWARM: &str = env!("CARGO_BIN_EXE_rswarm");

/// A lab with a manager and two workers, which is removed on drop.
struct Lab {
    name: String,
}

impl Lab {
    fn start() -> Self {
        let lab = Self { name: format!("ui{}", std::process::id()) };
        let output = lab.command("up").args(["--managers", "1"]).output().expect("the binary runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        lab
    }

    fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(RSWARM);
        command.args(["lab", verb, "--name", &self.name]).env("RSWARM_EGRESS_TARGET", "none");
        command.stdin(Stdio::null());
        command
    }

    fn run_script(&self, name: &str, args: &[&Path]) {
        let mut command = Command::new("node");
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/browser").join(name)).args(args);
        command.env("RSWARM", RSWARM).env("RSWARM_BROWSER_LAB", &self.name).stdin(Stdio::null());
        assert!(command.status().expect("Node.js is installed").success(), "{name} failed");
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let _ = self.command("down").output();
    }
}

#[test]
fn the_web_ui_works_in_a_browser() {
    if let Some(reason) = rswarm_bench::browser::missing() {
        rswarm_testing::skip_missing_program!("{reason}");
        return;
    }
    if std::env::var_os("RSWARM_BROWSER_TOOLS").is_none() {
        rswarm_testing::skip_missing_program!("RSWARM_BROWSER_TOOLS is not set; see docs/testing.md");
        return;
    }
    // Chromium aborts its requests whenever a network interface appears, such as that of another lab.
    let Some(sandbox) = Sandbox::open_with_default_periods() else { return };
    sandbox.netns.run(run_in_lab).expect("the scripts succeed");
}

fn run_in_lab() {
    let lab = Lab::start();
    match std::env::var_os("RSWARM_PICTURES").map(PathBuf::from) {
        Some(directory) => save_screenshots(&lab, &directory),
        None => lab.run_script("suite.mjs", &[]),
    }
}

fn save_screenshots(lab: &Lab, directory: &Path) {
    let originals = tempfile::tempdir().expect("a directory");
    lab.run_script("screenshots.mjs", &[originals.path()]);
    fs::create_dir_all(directory).expect("a directory");
    for entry in fs::read_dir(originals.path()).expect("the screenshots") {
        let entry = entry.expect("a screenshot");
        let indexed = pictures::with_palette(&fs::read(entry.path()).expect("a screenshot"));
        fs::write(directory.join(entry.file_name()), indexed).expect("a file");
    }
}
