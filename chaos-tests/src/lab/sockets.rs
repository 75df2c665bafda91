//! Paths on the host to the API sockets of nodes, which stay the same when a node boots again.
//!
//! `LAB/sockets/NODE` is a symlink into the node's private `/run`, through `/proc/PID/root` of its init process.

use std::{
    fs, io,
    os::unix::{fs::symlink, net::SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use super::{
    Lab, freeze,
    process::Process,
    record::{self, NodeRecord},
    running_init,
};

/// The API sockets of a node, for clients on the host.
#[derive(Debug, Clone)]
pub struct Sockets {
    /// The name of the node.
    pub node: String,
    /// The socket of rswarm's API.
    pub rswarm: PathBuf,
    /// The socket of the Docker API.
    pub docker: PathBuf,
}

impl Lab {
    /// The sockets of a node, by default of the first running manager. The owner of a rootless lab can call this
    /// outside of its namespaces.
    pub fn sockets(base: &Path, name: &str, node: Option<&str>) -> Result<Sockets> {
        let lab = Self::find(base, name)?;
        let record = lab.record()?;
        let usable = |node: &NodeRecord| -> Result<Process> {
            let init = running_init(node)?;
            // Outside of a rootless lab's user namespace, `is_paused` would look at the host's cgroups.
            let is_paused = freeze::is_stopped(init) || lab.is_paused(record.backend, node, init);
            ensure!(!is_paused, "{0} is paused; resume it with `rswarm lab resume {0}`", node.name);
            Ok(init)
        };
        let node = match node {
            Some(name) => record.node(name)?,
            None => {
                record.nodes.iter().find(|node| node.manager && usable(node).is_ok()).with_context(|| {
                    format!("no manager of lab \"{name}\" is running; see `rswarm lab status --name {name}`")
                })?
            }
        };
        let init = usable(node)?;
        let link = lab.socket_link(&node.name);
        if !link.exists() {
            // An earlier version has booted the node.
            lab.link_sockets(&node.name, init)?;
        }
        let rswarm = link.join("rswarm.sock");
        let docker = link.join("docker.sock");
        ensure!(
            SocketAddr::from_pathname(&rswarm).is_ok(),
            "{} is too long for a socket address; create the lab with a shorter name or RSWARM_LAB_DIR",
            rswarm.display()
        );
        Ok(Sockets { node: node.name.clone(), rswarm, docker })
    }

    /// Points a node's symlink to its new init process.
    pub(super) fn link_sockets(&self, node: &str, init: Process) -> Result<()> {
        // The PID may be reused after the node is off. This second symlink exists only in the node, so that the first
        // can never lead to a daemon of the host.
        let inner_link = PathBuf::from(format!("/proc/{}/root/run/lab/{}-{node}", init.pid, self.name));
        replace_symlink(Path::new("../rswarm"), &inner_link)?;
        record::create_private_directory(&self.directory.join("sockets"))?;
        replace_symlink(&inner_link, &self.socket_link(node))
    }

    fn socket_link(&self, node: &str) -> PathBuf {
        self.directory.join("sockets").join(node)
    }
}

fn replace_symlink(target: &Path, link: &Path) -> Result<()> {
    let created = match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => symlink(target, link),
    };
    created.with_context(|| format!("cannot create {}", link.display()))
}
