//! Rootless labs, created and disrupted by the real binary with its privileges dropped.
//!
//! If root runs these tests, they change to another user for the commands; otherwise the commands run as the
//! same user.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::PathBuf,
    process::{Command, Output, Stdio},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use nix::{
    sched::{CloneFlags, unshare},
    unistd::{Gid, Uid, geteuid, setgroups, setresgid, setresuid},
};
use tempfile::TempDir;

/// Allows one test at a time, because a binary cannot be executed while it is being copied and another test
/// forks.
static TEST_LOCK: Mutex<()> = Mutex::new(());

/// A user that owns no files.
const NOBODY: u32 = 65_534;

/// The directory of an ordinary user: the binary, and a directory for labs.
struct User {
    directory: TempDir,
}

impl User {
    fn new() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("rswarm-rootless").tempdir_in("/var/tmp")?;
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))?;
        fs::copy(env!("CARGO_BIN_EXE_rswarm"), directory.path().join("rswarm"))?;
        fs::create_dir(directory.path().join("home"))?;
        if geteuid().is_root() {
            std::os::unix::fs::chown(directory.path().join("home"), Some(NOBODY), Some(NOBODY))?;
        }
        Ok(Self { directory })
    }

    fn labs(&self) -> PathBuf {
        self.directory.path().join("home/labs")
    }

    /// A command that runs as this user. `setup` still runs as the user who runs the test.
    fn command(
        &self,
        args: &[&str],
        setup: impl Fn() -> std::io::Result<()> + Send + Sync + 'static,
    ) -> Command {
        let mut command = Command::new(self.directory.path().join("rswarm"));
        command.args(args).env("RSWARM_LAB_DIR", self.labs()).env_remove("HOME");
        command.current_dir(self.directory.path().join("home"));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let root = geteuid().is_root();
        // SAFETY: the closure makes system calls only.
        unsafe {
            command.pre_exec(move || {
                setup()?;
                if root && geteuid().is_root() {
                    setgroups(&[])?;
                    setresgid(Gid::from_raw(NOBODY), Gid::from_raw(NOBODY), Gid::from_raw(NOBODY))?;
                    setresuid(Uid::from_raw(NOBODY), Uid::from_raw(NOBODY), Uid::from_raw(NOBODY))?;
                }
                Ok(())
            });
        }
        command
    }

    fn run(&self, args: &[&str]) -> Result<Output> {
        self.command(args, || Ok(())).output().with_context(|| format!("cannot run {args:?}"))
    }

    fn ok(&self, args: &[&str]) -> Result<String> {
        let output = self.run(args)?;
        let stdout = text(&output.stdout);
        let stderr = text(&output.stderr);
        ensure!(output.status.success(), "{args:?} exited with {}: {stdout}\n{stderr}", output.status);
        Ok(stdout)
    }

    /// The processes that have this user's directory on their command line.
    fn processes(&self) -> Vec<String> {
        let path = self.directory.path().to_string_lossy().into_owned();
        let lines = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
            entry.file_name().to_str()?.parse::<u32>().ok()?;
            let line = fs::read(entry.path().join("cmdline")).ok()?;
            Some(String::from_utf8_lossy(&line).replace('\0', " "))
        });
        lines.filter(|line| line.contains(&path)).collect()
    }
}

impl Drop for User {
    fn drop(&mut self) {
        for name in ["mine", "short"] {
            if self.labs().join(name).is_dir() {
                let _ = self.run(&["lab", "down", "--name", name]);
            }
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Whether ordinary users may create user namespaces on this machine.
fn has_user_namespaces() -> bool {
    let mut command = Command::new("/proc/self/exe");
    command.arg("--list").stdout(Stdio::null());
    let root = geteuid().is_root();
    // SAFETY: the closure makes system calls only.
    unsafe {
        command.pre_exec(move || {
            if root {
                setresuid(Uid::from_raw(NOBODY), Uid::from_raw(NOBODY), Uid::from_raw(NOBODY))?;
            }
            unshare(CloneFlags::CLONE_NEWUSER)?;
            Ok(unshare(CloneFlags::CLONE_NEWNET)?)
        });
    }
    let spawned = command.spawn().map(|mut child| child.wait());
    if let Err(why) = &spawned {
        rswarm_testing::skip!("this machine gives ordinary users no user namespaces: {why}");
    }
    spawned.is_ok()
}

fn get(url: &str) -> Result<String> {
    let address = url.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    write!(stream, "GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn eventually(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds()? {
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

#[test]
fn a_rootless_lab_is_reachable_from_the_host() -> Result<()> {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if !has_user_namespaces() {
        return Ok(());
    }
    let user = User::new()?;
    let output = user.ok(&["lab", "up", "--demo", "--nodes", "2", "--managers", "1", "--name", "mine"])?;
    ensure!(output.contains("Limitations of a rootless lab:"), "{output}");
    let url = output.split_whitespace().find(|word| word.starts_with("http://127.0.0.1:"));
    let url = url.with_context(|| format!("no address was named: {output}"))?;
    let response = get(url)?;
    ensure!(response.starts_with("HTTP/1.1 200") && response.contains("service: web"), "{response}");

    let run_lab = |args: &[&str]| user.ok(&[&["lab"], args].concat());
    ensure!(run_lab(&["ls"])?.contains("running"), "the lab must be listed");
    let output = run_lab(&["exec", "--name", "mine", "n2", "--", "rswarm", "status"])?;
    ensure!(output.contains("This node   n2"), "{output}");

    let output =
        run_lab(&["exec", "--name", "mine", "n1", "--", "rswarm", "exec", "web", "/rswarm", "version"])?;
    ensure!(output.contains("Client:"), "{output}");

    run_lab(&["pause", "--name", "mine", "n2"])?;
    let status = || run_lab(&["status", "--name", "mine"]);
    ensure!(status()?.contains("paused"), "{}", status()?);
    run_lab(&["resume", "--name", "mine", "n2"])?;
    ensure!(!status()?.contains("paused"), "{}", status()?);

    run_lab(&["kill", "--name", "mine", "n2"])?;
    ensure!(status()?.contains(" off "), "{}", status()?);
    ensure!(get(url)?.contains("node: n1"), "the remaining node serves at the same address");
    run_lab(&["start", "--name", "mine", "n2"])?;
    eventually("the node is back", || {
        let nodes = run_lab(&[
            "exec",
            "--name",
            "mine",
            "n1",
            "--",
            "rswarm",
            "node",
            "ls",
            "--format",
            "{{.Status}}",
        ])?;
        Ok(nodes.lines().filter(|line| line.contains("Ready")).count() == 2)
    })?;

    // Relative paths refer to the directory in which the command is typed.
    run_lab(&["kill", "--name", "mine", "n1", "n2"])?;
    run_lab(&["save", "mine", "mine.tar.zst"])?;
    ensure!(
        user.directory.path().join("home/mine.tar.zst").exists(),
        "the archive is not in the working directory"
    );
    run_lab(&["down", "--name", "mine"])?;
    run_lab(&["load", "mine.tar.zst"])?;
    eventually("the loaded lab runs its service", || {
        let services = user.run(&["lab", "exec", "--name", "mine", "n1", "--", "rswarm", "service", "ls"])?;
        Ok(text(&services.stdout).contains("2/2") || text(&services.stdout).contains("1/1"))
    })?;

    run_lab(&["down", "--name", "mine"])?;
    ensure!(!user.labs().exists(), "the directory of labs is gone");
    ensure!(user.processes().is_empty(), "left: {:?}", user.processes());
    ensure!(get(url).is_err(), "nothing responds any more");
    Ok(())
}

#[test]
fn a_lab_survives_a_closed_stdout() -> Result<()> {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if !has_user_namespaces() {
        return Ok(());
    }
    let user = User::new()?;
    let mut child = user.command(&["lab", "up", "--nodes", "1", "--name", "short"], || Ok(())).spawn()?;
    drop(child.stdout.take());
    let mut stderr = String::new();
    child.stderr.take().context("its errors are piped")?.read_to_string(&mut stderr)?;
    ensure!(child.wait()?.success(), "{stderr}");
    ensure!(user.ok(&["lab", "status", "--name", "short"])?.contains("running"), "the lab must be running");
    user.ok(&["lab", "down", "--name", "short"])?;
    ensure!(user.processes().is_empty(), "left: {:?}", user.processes());
    Ok(())
}

#[test]
fn without_user_namespaces_the_error_suggests_a_fix() -> Result<()> {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if !has_user_namespaces() {
        return Ok(());
    }
    let user = User::new()?;
    // The command runs in a user namespace in which no others can be created, and in which it is not root.
    let uid = geteuid();
    let gid = nix::unistd::getegid();
    let confined = move || {
        unshare(CloneFlags::CLONE_NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("{NOBODY} {uid} 1"))?;
        fs::write("/proc/self/gid_map", format!("{NOBODY} {gid} 1"))?;
        fs::write("/proc/sys/user/max_user_namespaces", "0")
    };
    let labs = user.directory.path().join("labs");
    let mut command = user.command(&["lab", "up", "--name", "mine"], confined);
    let output = command.env("RSWARM_LAB_DIR", &labs).output()?;
    let stderr = text(&output.stderr);
    ensure!(!output.status.success(), "{stderr}");
    ensure!(stderr.contains("/proc/sys/user/max_user_namespaces") && stderr.contains("sudo"), "{stderr}");
    ensure!(stderr.lines().count() == 1, "one clear error: {stderr}");
    ensure!(!labs.exists() && user.processes().is_empty(), "a partial lab was left behind");
    Ok(())
}
