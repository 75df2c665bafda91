//! A node's identity: its certificate, the cluster's root CA certificate, and the file that stores them.

pub mod ca;
pub mod lock;
pub mod tls;
pub mod token;
mod trust;

use crate::failpoint;
use anyhow::{Context, Result};
use rswarm_containers::disk;
use rswarm_control::ids::{ClusterId, NodeId};
use rswarm_control::model::SecretString;
use rswarm_proto::v1 as pb;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// A manager's address, as a node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerAddr {
    /// The manager's node id.
    pub node: String,
    /// The "ip:port" of the manager's control port.
    pub addr: String,
    /// The manager's id in the Raft group.
    pub raft_id: u64,
}

impl From<&pb::Manager> for ManagerAddr {
    fn from(manager: &pb::Manager) -> Self {
        Self { node: manager.node_id.clone(), addr: manager.addr.clone(), raft_id: manager.raft_id }
    }
}

/// A member's identity, as kept in `identity.json` of the state directory.
#[derive(Clone, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct Identity {
    /// The format version of this file.
    pub format: u32,
    pub node: String,
    pub cluster: String,
    pub cert_pem: String,
    pub key_pem: String,
    /// The cluster's root certificate (PEM), which join tokens pin.
    pub ca_pem: String,
    /// Other trusted roots, during a rotation of the root certificate (PEM).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub also_trusted: Vec<String>,
    /// The cross-signed certificate (PEM) that chains the node's certificate to `ca_pem`, if another root issued it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cross_pem: Option<String>,
    /// The "ip:port" at which other nodes reach this one.
    pub advertise_addr: String,
    /// Whether `advertise_addr` is or was a local address of this machine, rather than a NAT or forwarded address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub advertises_own: bool,
    /// The "ip:port" on which this node listens.
    pub listen_addr: String,
    /// This node's id in the Raft group while it is a manager.
    pub raft_id: Option<u64>,
    pub managers: Vec<ManagerAddr>,
    /// The last cluster epoch in which this node participated.
    #[serde(default = "first_epoch")]
    #[serde(rename = "incarnation")]
    pub epoch: u64,
    /// The later cluster epoch that has superseded this manager's log, if any.
    #[serde(default)]
    pub superseded: Option<u64>,
    /// The keys that encrypt `key_pem` on disk, on a manager with autolock.
    #[serde(skip)]
    pub lock: Option<lock::DiskLock>,
}

fn first_epoch() -> u64 {
    rswarm_raft::ClusterEpoch::FIRST.0
}

const FILE: &str = "identity.json";
const FORMAT: u32 = 1;
/// The format version of an identity file whose `key_pem` is encrypted by autolock.
const LOCKED_FORMAT: u32 = 2;

/// The error of [`Identity::load`] for a manager with autolock.
#[derive(thiserror::Error)]
#[error("this manager is locked")]
pub struct LockedIdentity(Box<Identity>);

impl std::fmt::Debug for LockedIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LockedIdentity")
    }
}

impl LockedIdentity {
    /// The decrypted identity; `None` if the key is wrong.
    pub fn decrypt(&self, key: &SecretString) -> Option<Identity> {
        let (lock, key_pem) = lock::DiskLock::unseal(&self.0.key_pem, key)?;
        Some(Identity { format: FORMAT, key_pem, lock: Some(lock), ..Identity::clone(&self.0) })
    }
}

impl Identity {
    /// The format that this version writes.
    pub const FORMAT: u32 = FORMAT;

    /// Reads the identity; `None` if this machine is not in a cluster.
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(FILE);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        let damaged = || format!("{} is corrupt; restore it or run `rswarm leave --force`", path.display());
        let identity: Self = serde_json::from_slice(&text).with_context(damaged)?;
        if identity.format == LOCKED_FORMAT {
            return Err(LockedIdentity(Box::new(identity)).into());
        }
        anyhow::ensure!(
            identity.format == FORMAT,
            "{} has format {}, but this version of rswarm only supports format {FORMAT}",
            path.display(),
            identity.format
        );
        identity.check().with_context(damaged)?;
        Ok(Some(identity))
    }

    /// Checks that the certificates, key, IDs and addresses can all be parsed.
    pub fn check(&self) -> Result<()> {
        tls::Credentials::from_identity(self)?;
        self.node.parse::<NodeId>().context("invalid node ID")?;
        self.cluster.parse::<ClusterId>().context("invalid cluster ID")?;
        for addr in [&self.advertise_addr, &self.listen_addr] {
            addr.parse::<SocketAddr>().with_context(|| format!("invalid address `{addr}`"))?;
        }
        Ok(())
    }

    /// The key that wraps the Raft log's encryption key; `None` without autolock.
    pub fn disk_key(&self) -> Option<rswarm_raft::WrappingKey> {
        self.lock.as_ref().map(|lock| lock.disk_key.clone())
    }

    /// All trusted roots (PEM). The first is the one that join tokens pin.
    pub fn roots(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.ca_pem).chain(&self.also_trusted).map(String::as_str)
    }

    /// The trusted root that has issued the node's certificate, if there is one.
    pub fn issuer(&self) -> Option<&str> {
        self.roots().find(|root| ca::is_issued_by(&self.cert_pem, root))
    }

    /// Replaces the trusted roots. Returns whether they have changed.
    pub fn set_trusted_roots(&mut self, ca_pem: String, extra_roots: Vec<String>) -> bool {
        let has_changed = self.ca_pem != ca_pem || self.also_trusted != extra_roots;
        self.ca_pem = ca_pem;
        self.also_trusted = extra_roots;
        if ca::is_issued_by(&self.cert_pem, &self.ca_pem) {
            self.cross_pem = None;
        }
        has_changed
    }

    /// Writes the file atomically and durably: after a power cut either the old or the new version exists.
    pub fn save(&self, dir: &Path) -> Result<()> {
        let sealed = self.lock.as_ref().map(|lock| lock.seal(&self.key_pem));
        let locked = sealed.map(|key_pem| Self { format: LOCKED_FORMAT, key_pem, ..self.clone() });
        let json = serde_json::to_vec_pretty(locked.as_ref().unwrap_or(self))?;
        disk::write_with_failpoints(&dir.join(FILE), &json, |step| {
            failpoint::abort_if_armed(&format!("identity.{step}"))
        })
    }

    /// Removes the identity file.
    pub fn remove(dir: &Path) -> Result<()> {
        match fs::remove_file(dir.join(FILE)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove {}", dir.join(FILE).display()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;
    use std::time::{Duration, SystemTime};

    /// The identity of a manager with all optional fields.
    fn identity() -> Identity {
        let now = SystemTime::now();
        let cluster = ClusterId(7).to_string();
        let node = NodeId(9).to_string();
        let root = ca::RootCa::generate(&cluster, now).unwrap();
        let (key_pem, csr) = ca::generate_key_and_csr().unwrap();
        let cert_pem = root.sign(&csr, &node, &cluster, now, Duration::from_secs(3600)).unwrap();
        let addr = "192.0.2.1:2377".to_owned();
        Identity {
            format: FORMAT,
            managers: vec![ManagerAddr { node: node.clone(), addr: addr.clone(), raft_id: 4 }],
            node,
            cluster,
            cert_pem,
            key_pem,
            ca_pem: root.cert_pem,
            also_trusted: Vec::new(),
            cross_pem: None,
            advertise_addr: addr.clone(),
            advertises_own: true,
            listen_addr: addr,
            raft_id: Some(4),
            epoch: 1 << 32 | 7,
            superseded: Some(2 << 32 | 8),
            lock: None,
        }
    }

    /// `daemon/base/tests/data/identity` holds an identity as each version wrote it.
    /// `ADD_FORMS=1 cargo test -p rswarm-base identity` adds a file for the current version if it is missing;
    /// existing files are never rewritten.
    #[test]
    fn identities_of_all_versions_stay_readable() {
        let fixtures = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/identity");
        let today = fixtures.join(env!("CARGO_PKG_VERSION"));
        if std::env::var_os("ADD_FORMS").is_some() && !today.exists() {
            identity().save(&today).unwrap();
        }
        let mut count = 0;
        for version in fs::read_dir(&fixtures).unwrap() {
            let dir = version.unwrap().path();
            let read = Identity::load(&dir).unwrap().expect("it is there");
            let again = serde_json::to_vec_pretty(&read).unwrap();
            assert!(again == fs::read(dir.join(FILE)).unwrap(), "{} no longer round-trips", dir.display());
            count += 1;
        }
        assert!(count > 0);
    }
}
