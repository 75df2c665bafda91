//! A lab's record file, and the paths in its directory.
//!
//! The file is replaced atomically and includes the host's boot ID: after a reboot, the processes that it lists
//! are known to be gone.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    net::Ipv4Addr,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::{
    config::NodeConfig,
    links::Link,
    process::Process,
    vm::{Backend, debian::HostService},
};

/// The format version, incremented when a binary can no longer read older records.
const FORMAT_VERSION: u32 = 1;

/// The maximum number of nodes in a lab: their addresses end in 11 to 210.
pub const NODES_MAX: u8 = 200;

/// The state of a lab, apart from what the kernel can report.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    format: u32,
    pub name: String,
    boot: String,
    /// The binary that nodes run.
    pub program: PathBuf,
    /// The command that nodes run instead of the program's daemon, if any.
    pub daemon: Option<Vec<String>>,
    pub switch: Option<Process>,
    pub subnet: Option<Subnet>,
    /// Whether the lab has no link to the host, because another lab uses its subnet there.
    #[serde(default)]
    pub detached: bool,
    /// Directed links that pass no packets.
    pub cuts: BTreeSet<Cut>,
    /// Directed links with faults.
    #[serde(default)]
    pub links: Vec<DegradedLink>,
    pub nodes: Vec<NodeRecord>,
    /// The node backend.
    #[serde(default)]
    pub backend: Backend,
    /// The process that holds the private network of Debian nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private_network: Option<Process>,
    /// Whether the nodes have Internet access.
    #[serde(default)]
    pub internet: bool,
    /// The `rswarm.toml` of every node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<NodeConfig>,
    /// The stability period of a cluster that one of the nodes creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stability_period: Option<Duration>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    pub name: String,
    /// Numbered from 1.
    pub number: u8,
    pub manager: bool,
    /// The size of its own disk in bytes, if it has one.
    #[serde(default)]
    pub disk: Option<u64>,
    /// The capacity that it reports, if that is not this machine's.
    #[serde(default)]
    pub capacity: Option<Capacity>,
    /// The services that a Debian node enables on its first boot.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<HostService>,
    /// Its init process, while it is powered on.
    pub init: Option<Process>,
    /// The number of times it has booted.
    pub boots: u32,
}

/// The capacity for containers that a node reports to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// CPUs, in units of 10⁻⁹.
    pub nano_cpus: u64,
    /// Bytes of memory.
    pub memory: u64,
}

/// A link from one node to another that passes no packets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cut {
    /// The node whose packets are lost.
    pub from: String,
    /// The node that they do not reach.
    pub to: String,
}

/// A link with faults from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DegradedLink {
    /// The sending node.
    pub from: String,
    /// The receiving node.
    pub to: String,
    /// The faults.
    #[serde(flatten)]
    pub link: Link,
}

/// One of the /24 networks labs take their addresses from, by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet(u16);

/// Private /16 networks that few other networks use.
const POOLS: [[u8; 2]; 4] = [[10, 199], [172, 31], [192, 168], [198, 18]];

impl Subnet {
    pub(super) fn candidates() -> impl Iterator<Item = Self> {
        (0..POOLS.len() as u16 * 256).map(Self)
    }

    fn address(self, last: u8) -> Ipv4Addr {
        let [first, second] = POOLS[usize::from(self.0 / 256) % POOLS.len()];
        Ipv4Addr::new(first, second, (self.0 % 256) as u8, last)
    }

    pub(super) fn network(self) -> Ipv4Addr {
        self.address(0)
    }

    /// This machine's address in it.
    pub fn host(self) -> Ipv4Addr {
        self.address(1)
    }

    pub(super) fn switch(self) -> Ipv4Addr {
        self.address(2)
    }

    pub(super) fn node(self, number: u8) -> Ipv4Addr {
        self.address(10 + number)
    }

    /// The name of the host's end of the veth pair to the switch.
    pub(super) fn host_link(self) -> String {
        format!("rswlab{}", self.0)
    }

    pub(super) fn overlaps(self, (base, length): (Ipv4Addr, u8)) -> bool {
        let mask = u32::MAX.checked_shl(32 - u32::from(length.min(24))).unwrap_or(0);
        u32::from(self.address(0)) & mask == u32::from(base) & mask
    }
}

impl std::fmt::Display for Subnet {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}/24", self.address(0))
    }
}

impl Record {
    pub fn new(name: &str, program: PathBuf, daemon: Option<Vec<String>>) -> Result<Self> {
        let boot = read_boot_id()?;
        Ok(Self { format: FORMAT_VERSION, name: name.to_string(), boot, program, daemon, ..Self::default() })
    }

    /// Reads the record in a lab's directory; `None` if there is none.
    ///
    /// Processes recorded in an earlier boot of this machine are forgotten.
    pub fn read(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join("lab.json");
        let text = match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let mut record: Self = serde_json::from_slice(&text).with_context(|| {
            format!("{} is corrupt; remove the lab with `rswarm lab down`", path.display())
        })?;
        if record.format != FORMAT_VERSION {
            bail!(
                "{} was written by another version of rswarm; use that version to remove the lab",
                path.display()
            );
        }
        if record.boot != read_boot_id()? {
            record.boot = read_boot_id()?;
            record.switch = None;
            record.private_network = None;
            record.nodes.iter_mut().for_each(|node| node.init = None);
        }
        Ok(Some(record))
    }

    /// Replaces the record in a lab's directory.
    pub fn write(&self, directory: &Path) -> Result<()> {
        let path = directory.join("lab.json");
        let temp_path = directory.join("lab.json.new");
        let write = || -> Result<()> {
            let mut file = File::create(&temp_path)?;
            file.write_all(&serde_json::to_vec_pretty(self)?)?;
            file.sync_all()?;
            Ok(fs::rename(&temp_path, &path)?)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    /// Fails if the host has no link to the lab's network.
    pub fn require_attached(&self) -> Result<()> {
        if self.detached {
            bail!(
                "lab \"{}\" shares its subnet with another lab on this machine, so its nodes cannot be reached from \
                 outside: use `rswarm lab exec --name {0}`, or load it after removing the other lab",
                self.name
            );
        }
        Ok(())
    }

    pub fn node(&self, name: &str) -> Result<&NodeRecord> {
        self.nodes.iter().find(|node| node.name == name).with_context(|| self.no_such_node(name))
    }

    pub fn node_mut(&mut self, name: &str) -> Result<&mut NodeRecord> {
        let missing = self.no_such_node(name);
        self.nodes.iter_mut().find(|node| node.name == name).context(missing)
    }

    fn no_such_node(&self, name: &str) -> String {
        let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        format!("the lab \"{}\" has no node \"{name}\"; it has {}", self.name, names.join(", "))
    }
}

/// The directory of all labs: `$RSWARM_LAB_DIR`, or `/var/lib/rswarm-lab`; without root a directory of the
/// user's own, `$XDG_STATE_HOME/rswarm-lab`, `~/.local/state/rswarm-lab`, or `/var/tmp/rswarm-lab-UID`.
pub fn base_directory() -> PathBuf {
    match std::env::var_os("RSWARM_LAB_DIR") {
        Some(directory) => directory.into(),
        None if nix::unistd::geteuid().is_root() => "/var/lib/rswarm-lab".into(),
        None => super::rootless::default_base_directory(),
    }
}

/// Creates a directory that only its owner can read. Does nothing if it exists.
pub(super) fn create_private_directory(path: &Path) -> Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| format!("cannot create directory {}", path.display()))
}

/// Takes the lock that every command needs to change the lab in this directory.
pub(super) fn lock(directory: &Path) -> Result<Flock<File>> {
    let path = directory.join("lock");
    let file = File::options().create(true).append(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusive)
        .map_err(|(_, error)| error)
        .with_context(|| format!("cannot lock {}", path.display()))
}

/// Rejects a directory with files that no lab has created, since removing a lab deletes its whole directory.
pub(super) fn check_directory(directory: &Path) -> Result<()> {
    let has_files = fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
    // A lab creates one of these before any other file.
    let is_lab = ["lab.json", "lock", "door", "door.log"].iter().any(|name| directory.join(name).exists());
    if has_files && !is_lab {
        bail!(
            "{} is not a lab; choose another --name or RSWARM_LAB_DIR, or remove it yourself",
            directory.display()
        );
    }
    Ok(())
}

/// Rejects names that are not valid as a directory name, a cgroup name and part of a hostname.
pub(super) fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name.is_empty() || name.len() > 40 || !name.bytes().all(is_allowed) || name.starts_with('-') {
        bail!(
            "invalid lab name \"{name}\": use up to 40 characters from a-z, 0-9 and -, not starting with -"
        );
    }
    Ok(())
}

fn read_boot_id() -> Result<String> {
    let path = "/proc/sys/kernel/random/boot_id";
    Ok(fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?.trim().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_avoids_existing_routes() {
        let first = Subnet(7);
        assert_eq!(first.node(3), Ipv4Addr::new(10, 199, 7, 13));
        assert!(first.overlaps((Ipv4Addr::new(10, 0, 0, 0), 8)));
        assert!(first.overlaps((Ipv4Addr::new(10, 199, 7, 128), 25)));
        assert!(!first.overlaps((Ipv4Addr::new(10, 199, 8, 0), 24)));
        assert_eq!(Subnet(256 + 4).to_string(), "172.31.4.0/24");
    }

    #[test]
    fn processes_of_an_earlier_boot_are_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let mut record = Record::new("lab", "/bin/true".into(), None).unwrap();
        record.switch = Process::find(std::process::id() as i32);
        record.write(directory.path()).unwrap();
        assert!(Record::read(directory.path()).unwrap().unwrap().switch.is_some());

        record.boot = "another".to_string();
        record.write(directory.path()).unwrap();
        assert!(Record::read(directory.path()).unwrap().unwrap().switch.is_none());
    }

    #[test]
    fn unsafe_lab_names_are_rejected() {
        assert!(check_name("lab-2").is_ok());
        for bad in ["", "..", "a/b", "-x", "Ä"] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
