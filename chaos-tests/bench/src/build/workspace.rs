//! A build context in the lab's directory, and timed commands in it.

use crate::figure::Samples;
use crate::{host_image, log_progress, machine, testbed::Testbed};
use anyhow::{Context, Result, ensure};
use rswarm_chaos::process;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;

/// How often a command's peak memory is read. `ru_maxrss` would include the memory of this process.
const MEMORY_INTERVAL: Duration = Duration::from_millis(10);
/// Without `skip_mount_home`, buildah could leave a mount in the lab's directory.
const BUILDAH_STORAGE: &str =
    "--root ../root --runroot ../run --storage-driver overlay --storage-opt overlay.skip_mount_home=true";

pub struct Workspace {
    /// The daemon that builds.
    pub daemon_pid: i32,
    home: PathBuf,
    context: PathBuf,
    buildah: Option<PathBuf>,
}

/// The measurements of a command that succeeded.
pub struct Outcome {
    pub elapsed_ms: f64,
    pub peak_bytes: u64,
    pub stdout: Vec<u8>,
}

impl Workspace {
    /// Creates an empty context, and gives both builders the image `base`.
    pub async fn create(testbed: &Testbed) -> Result<Self> {
        let home = testbed.directory().join("build");
        let context = home.join("context");
        let buildah = machine::find_binary("buildah");
        fs::create_dir_all(context.join("data")).context("cannot create the build context")?;
        fs::write(home.join("base.tar"), host_image::archive("base:latest", "sh")?)?;
        let workspace = Self { daemon_pid: testbed.daemon_pid("n1")?, home, context, buildah };
        workspace.rswarm("image load --input ../base.tar").await?;
        if let Some(buildah) = &workspace.buildah {
            log_progress(String::from_utf8_lossy(&workspace.run(buildah, "--version").await?.stdout).trim());
            workspace.run(buildah, &format!("{BUILDAH_STORAGE} pull -q docker-archive:../base.tar")).await?;
        } else {
            log_progress("buildah: not measured (it is not installed)");
        }
        Ok(workspace)
    }

    pub fn write(&self, name: &str, text: &str) -> Result<()> {
        fs::write(self.context.join(name), text).with_context(|| format!("cannot write {name}"))
    }

    /// Fills the directory `data` with new random files.
    pub async fn replace_data(&self, files: usize, bytes_each: u64) -> Result<()> {
        let data = self.context.join("data");
        let write = move || {
            fs::remove_dir_all(&data)?;
            fs::create_dir(&data)?;
            let random = File::open("/dev/urandom")?;
            for number in 0..files {
                let directory = data.join((number / 50).to_string());
                fs::create_dir_all(&directory)?;
                io::copy(
                    &mut (&random).take(bytes_each),
                    &mut File::create(directory.join(number.to_string()))?,
                )?;
            }
            io::Result::Ok(())
        };
        spawn_blocking(write).await?.context("cannot write the build context")
    }

    pub async fn build(&self) -> Result<Outcome> {
        self.rswarm("build --progress plain -t app .").await
    }

    /// Adds the milliseconds of a build to `samples`, if buildah is installed.
    pub async fn build_with_buildah(&self, samples: &mut Samples) -> Result<()> {
        if let Some(buildah) = &self.buildah {
            let args =
                format!("{BUILDAH_STORAGE} build -q --layers --isolation chroot --pull-never -t app .");
            samples.push(self.run(buildah, &args).await?.elapsed_ms);
        }
        Ok(())
    }

    pub async fn rswarm(&self, args: &str) -> Result<Outcome> {
        self.run(std::env::current_exe().context("cannot find the current executable")?, args).await
    }

    /// Runs a program. `args` are separated by spaces.
    pub async fn run(&self, program: impl AsRef<OsStr>, args: &str) -> Result<Outcome> {
        let description = format!("{} {args}", program.as_ref().display());
        let mut command = Command::new(program);
        command.args(args.split(' ')).current_dir(&self.context).env("XDG_CACHE_HOME", &self.home);
        command
            .env("RSWARM_SOCKET", format!("/proc/{}/root{}", self.daemon_pid, rswarm_client::DEFAULT_SOCKET));
        command.env("TMPDIR", &self.home).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // No command pays for writing back the files of an earlier one.
        let home = File::open(&self.home)?;
        spawn_blocking(move || rustix::fs::syncfs(home)).await??;
        measure(command).await.with_context(|| format!("cannot run `{description}`"))
    }
}

async fn measure(mut command: Command) -> Result<Outcome> {
    let started_at = Instant::now();
    let child = command.spawn()?;
    let pid = i32::try_from(child.id())?;

    let mut finished =
        spawn_blocking(move || child.wait_with_output().map(|output| (output, started_at.elapsed())));
    let mut peak_bytes = 0;
    let (output, elapsed) = loop {
        match tokio::time::timeout(MEMORY_INTERVAL, &mut finished).await {
            Ok(result) => break result??,
            Err(_) => peak_bytes = process::peak_bytes(pid).unwrap_or(peak_bytes),
        }
    };

    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(Outcome { elapsed_ms: elapsed.as_secs_f64() * 1e3, peak_bytes, stdout: output.stdout })
}
