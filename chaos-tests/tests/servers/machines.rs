//! Three Debian machines, and the commands that an administrator runs on them.

use std::{
    fs::{self, File},
    io::{Seek, Write},
    path::{Path, PathBuf},
    sync::atomic::AtomicBool,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rswarm_chaos::lab::{Backend, HostService, Lab, Options, vm::debian};

/// The machines, with the software that manages the packet filter of each.
pub const NODES: [(&str, HostService); 3] =
    [("n1", HostService::Ufw), ("n2", HostService::Firewalld), ("n3", HostService::Docker)];

/// The time allowed for a command or a condition on emulated CPUs.
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const LAB: &str = "servers";

/// The settings of a lab of Debian nodes. Removes what an earlier run has left of it.
pub fn options(name: &str) -> Result<Options> {
    let program = std::env::var_os("RSWARM_BINARY").map_or_else(crate::cluster::binary, PathBuf::from);
    let base = Path::new(env!("CARGO_TARGET_TMPDIR")).join("labs");
    Lab::down(&base, name)?;
    let backend = Backend::Debian { memory_mib: debian::DEFAULT_MEMORY_MIB };
    Ok(Options { name: name.into(), base, backend, ..Options::new(program) })
}

pub struct Machines {
    pub lab: Lab,
    pub started: Instant,
}

impl Machines {
    /// Boots the machines with the binary in `/usr/local/bin`, and without a cluster.
    pub fn boot() -> Result<Self> {
        let services = NODES.map(|(node, service)| (Some(node.into()), service)).into();
        let options = Options { services, forms_cluster: false, ..options(LAB)? };
        let started = Instant::now();
        let mut progress = |subject: &str, message: &str| log(started, &format!("{subject}: {message}"));
        Ok(Self { lab: Lab::up_with(&options, &mut progress, &AtomicBool::new(false))?, started })
    }

    pub fn log(&self, message: &str) {
        log(self.started, message);
    }

    /// Runs a shell command on a machine and returns its standard output.
    pub fn shell(&self, node: &str, command: &str) -> Result<String> {
        let result = self.lab.node(node).exec_within(&["sh", "-ec", command], TIMEOUT)?;
        // Warnings of `init` and `join` help to explain later failures.
        if result.code == 0 && !result.stderr.is_empty() {
            self.log(&format!("{node}: {}", result.stderr.trim()));
        }
        result.ok()
    }

    /// Runs `rswarm` against a machine's daemon. The client runs on the host, which spares the emulated CPU.
    pub fn rswarm(&self, node: &str, arguments: &[&str]) -> Result<String> {
        self.lab.node(node).call(arguments, TIMEOUT)?.ok()
    }

    pub fn upload(&self, node: &str, path: &str, bytes: &[u8]) -> Result<()> {
        let mut file: File = tempfile::tempfile()?;
        file.write_all(bytes)?;
        file.rewind()?;
        let status =
            self.lab.node(node).command(&["sh", "-c", &format!("cat >{path}")])?.stdin(file).status()?;
        ensure!(status.success(), "cannot write {path} on {node}: {status}");
        Ok(())
    }

    /// Repeats `check` until it succeeds.
    pub fn wait_until<T>(&self, what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match check() {
                Err(_) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                result => {
                    let result = result.with_context(|| format!("waited {TIMEOUT:?} until {what}"));
                    return result.inspect(|_| self.log(what));
                }
            }
        }
    }

    /// Writes the state and the journal of each machine to a file, which outlives the lab.
    pub fn save_diagnostics(&self) {
        let script = "exec 2>&1; rswarm status; rswarm stack ps --no-trunc shop; nft list ruleset; \
                      journalctl --output=short-precise";
        for (node, _) in NODES {
            let result = self.lab.node(node).exec_within(&["sh", "-c", script], TIMEOUT);
            let text = result.map_or_else(|error| format!("{error:#}"), |result| result.stdout);
            let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{LAB}-{node}.log"));
            match fs::write(&path, text) {
                Ok(()) => self.log(&format!("the journal of {node} is in {}", path.display())),
                Err(error) => self.log(&format!("cannot write {}: {error}", path.display())),
            }
        }
    }
}

fn log(started: Instant, message: &str) {
    eprintln!("{:6.1}s  {message}", started.elapsed().as_secs_f32());
}
