//! Runs the same bundle with an OCI runtime's `run` command, until the process exits. The runtime has no shim and
//! keeps no log, so it does less than rswarm's executor.

use super::program::{self, TimestampPipe};
use crate::machine::find_binary;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// An installed runtime.
pub struct OciRuntime {
    name: &'static str,
    path: PathBuf,
    /// The runtime's state directory, and the directory of the bundles.
    state: PathBuf,
    bundles: PathBuf,
    /// The specification, without the parts that differ from container to container.
    template: Value,
}

/// A container that is ready to be run by a command.
pub struct Bundle {
    command: Command,
    stderr_path: PathBuf,
}

pub struct RunningContainer {
    child: Child,
    stderr_path: PathBuf,
}

impl OciRuntime {
    /// Finds a runtime by its name. `spec` is a specification of this executor; the runtime keeps its state
    /// below `run`.
    pub fn find(name: &'static str, base: &Path, run: &Path, spec: &Value) -> Result<Option<Self>> {
        let Some(path) = find_binary(name) else { return Ok(None) };
        let home = base.join(name);
        let state = run.join(name);
        let bundles = home.join("bundles");
        let root = home.join("rootfs");
        for directory in [&state, &bundles] {
            fs::create_dir_all(directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        program::create_image(&root)?;
        Ok(Some(Self { name, path, state, bundles, template: adapt_spec(spec.clone(), &root) }))
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The first line of the runtime's `--version`.
    pub fn version(&self) -> String {
        let output = Command::new(&self.path).arg("--version").output();
        let text =
            output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
        text.lines().next().unwrap_or("of unknown version").to_owned()
    }

    /// Creates the bundle of a container.
    pub fn bundle(&self, id: &str, timestamp_pipe: &TimestampPipe) -> Result<Bundle> {
        let directory = self.bundles.join(id);
        let mut spec = self.template.clone();
        if let Value::Array(mounts) = &mut spec["mounts"] {
            mounts.push(
                json!({"destination": program::STAMP_MOUNT_PATH, "type": "bind", "source": timestamp_pipe.directory(),
                "options": ["rbind", "nosuid", "nodev", "rw"]}),
            );
        }
        spec["linux"]["cgroupsPath"] = json!(format!("/rswarm-bench-{}/{id}", self.name));
        let write = || -> Result<()> {
            fs::create_dir(&directory)?;
            Ok(fs::write(directory.join("config.json"), serde_json::to_vec(&spec)?)?)
        };
        write().with_context(|| format!("cannot write a bundle in {}", directory.display()))?;
        let mut command = Command::new(&self.path);
        command.arg("--root").arg(&self.state).arg("run").arg("--bundle").arg(&directory).arg(id);
        Bundle::new(command, directory.join("errors"))
    }

    /// Checks that the runtime can run a container on this machine. If it only fails to load a device filter,
    /// it is measured without one.
    ///
    /// # Errors
    /// If it cannot run a container, with its error output.
    pub fn probe(&mut self, timestamp_pipe: &TimestampPipe) -> Result<()> {
        let _reader = timestamp_pipe.hold_open()?;
        let Err(rejected) = self.bundle("fits", timestamp_pipe)?.run()?.finish() else { return Ok(()) };
        if let Value::Object(resources) = &mut self.template["linux"]["resources"] {
            resources.remove("devices");
        }
        if self.bundle("fits-bare", timestamp_pipe)?.run()?.finish().is_err() {
            return Err(rejected);
        }
        super::log_progress(&format!("{}: measured without a device filter: {rejected}", self.name));
        Ok(())
    }

    /// Removes the runtime's cgroups.
    pub fn clean_up(&self) {
        let group = Path::new("/sys/fs/cgroup").join(format!("rswarm-bench-{}", self.name));
        let children = fs::read_dir(&group).into_iter().flatten().flatten().map(|entry| entry.path());
        // A runtime that failed to start a container may have left that container's cgroup behind.
        for cgroup in children.filter(|path| path.is_dir()).chain([group.clone()]) {
            let _ = fs::remove_dir(cgroup);
        }
    }
}

/// Removes what the other runtimes cannot apply here: limits that this cgroup view lacks, and rlimits that may not
/// be raised. The specification has no seccomp filter.
fn adapt_spec(mut spec: Value, root: &Path) -> Value {
    spec["root"]["path"] = json!(root);
    spec["process"]["rlimits"] = json!([]);
    if let Value::Object(resources) = &mut spec["linux"]["resources"] {
        resources.retain(|name, _| name == "devices");
    }
    if let Value::Array(mounts) = &mut spec["mounts"] {
        mounts.retain(|mount| mount["destination"] != program::STAMP_MOUNT_PATH);
    }
    spec
}

impl Bundle {
    /// A container that `command` runs to completion. The command's error output goes to the file `stderr_path`.
    pub fn new(mut command: Command, stderr_path: PathBuf) -> Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(
            File::create(&stderr_path).with_context(|| format!("cannot create {}", stderr_path.display()))?,
        );
        Ok(Self { command, stderr_path })
    }

    /// Starts the command.
    pub fn run(mut self) -> Result<RunningContainer> {
        let child = self.command.spawn().context("cannot start the runtime")?;
        Ok(RunningContainer { child, stderr_path: self.stderr_path })
    }
}

impl RunningContainer {
    /// Waits until the container has exited.
    pub fn finish(mut self) -> Result<()> {
        let status = self.child.wait().context("cannot wait for the runtime")?;
        let mut message = String::new();
        if let Ok(mut file) = File::open(&self.stderr_path) {
            let _ = file.read_to_string(&mut message);
        }
        ensure!(status.success(), "{status}: {}", message.trim());
        Ok(())
    }
}
