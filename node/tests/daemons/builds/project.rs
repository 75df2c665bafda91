//! A user's directory, and the commands that they run in it.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::image::Image;
use crate::sandbox::{CommandOutput, Node};

/// A build context, with `HOME` as its parent.
pub struct Project<'a> {
    pub node: &'a Node<'a>,
    pub home: PathBuf,
    /// How long a script may run.
    pub timeout_seconds: u32,
}

impl<'a> Project<'a> {
    pub fn new(node: &'a Node<'a>) -> Self {
        let home = tempfile::tempdir_in(&node.sandbox.directory).unwrap().keep();
        fs::create_dir(home.join("shop")).unwrap();
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rswarm"), home.join("rswarm")).unwrap();
        Self { node, home, timeout_seconds: 60 }
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.home.join("shop").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Compiles `probe.c` into the context.
    pub fn add_probe(&self) {
        self.write("../probe.c", include_str!("probe.c"));
        self.sh("cc -o probe ../probe.c").success();
    }

    /// Runs a script in the sandbox's network.
    pub fn sh(&self, script: &str) -> CommandOutput {
        let mut shell = Command::new("timeout");
        shell.args(["-k5", &self.timeout_seconds.to_string(), "sh", "-ec", &format!("umask 022; {script}")]);
        shell.current_dir(self.home.join("shop")).stdin(Stdio::null()).env_clear();
        shell.env("HOME", &self.home).env("TMPDIR", &self.home).env("RSWARM_SOCKET", self.node.socket());
        shell.env("PATH", format!("{}:{}", self.home.display(), std::env::var("PATH").unwrap()));
        let output = self.node.sandbox.netns.run(|| shell.output()).unwrap().expect("a shell");
        CommandOutput {
            argv: vec![format!("in `{script}`")],
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Builds the image `app`.
    pub fn try_build(&self, flags: &str, dockerfile: &str) -> CommandOutput {
        self.write("Dockerfile", dockerfile);
        self.sh(&format!("rswarm build {flags} -t app ."))
    }

    /// Builds the image `app`, which must succeed.
    #[track_caller]
    pub fn build(&self, flags: &str, dockerfile: &str) -> Built {
        let output = self.try_build(flags, dockerfile);
        assert!(output.code == 0 && output.out.starts_with("app:latest@sha256:"), "{dockerfile}\n{output}");
        Built { reference: output.out.trim().to_owned(), progress: output.err }
    }

    /// Creates a service and waits for its task.
    #[track_caller]
    pub fn create_service(&self, name: &str, arguments: &str) {
        self.sh(&format!("rswarm service create --detach --name {name} {arguments}")).success();
        self.wait_for_tasks(name, 1);
    }

    /// Waits until tasks run. Commands without `--detach` would watch them for another five seconds.
    #[track_caller]
    pub fn wait_for_tasks(&self, service: &str, count: usize) {
        self.node.until(&format!("{service} runs {count} tasks"), |node| {
            let states = node.rswarm(&["service", "ps", service, "--format", "{{.CurrentState}}"]).out;
            states.matches("Running").count() >= count
        });
    }

    /// The contents of the image `app`.
    #[track_caller]
    pub fn image(&self) -> Image {
        self.sh("rswarm image save app >../app.tar").success();
        Image::read(&self.home.join("app.tar"))
    }
}

/// The output of a successful build.
pub struct Built {
    pub reference: String,
    pub progress: String,
}

impl Built {
    /// Asserts which steps came from the cache and which ran. Steps are given by a part of their name.
    #[track_caller]
    pub fn assert_steps(&self, cached: &[&str], ran: &[&str]) {
        for (names, state) in [(cached, "CACHED"), (ran, "DONE")] {
            for name in names {
                let header = self.progress.lines().find(|line| line.starts_with('#') && line.contains(name));
                let id = header.and_then(|line| line.split(' ').next());
                let has_state = id.is_some_and(|id| self.progress.contains(&format!("{id} {state}")));
                assert!(has_state, "`{name}` is not {state}:\n{}", self.progress);
            }
        }
    }
}

/// Asserts that a command failed by itself, with all of these texts on standard error.
#[track_caller]
pub fn assert_failed(output: &CommandOutput, expected: &[&str]) {
    assert!(matches!(output.code, 1 | 2), "{output}");
    for part in expected {
        assert!(output.err.contains(part), "`{part}` is missing from {output}");
    }
}
