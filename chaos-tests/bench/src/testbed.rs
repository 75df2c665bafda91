//! The lab that is measured, with access to each node's API and to its processes on this machine.

use anyhow::{Context, Result, bail, ensure};
use rswarm_chaos::lab::{Lab, Options};
use rswarm_client::{Client, DEFAULT_SOCKET};
use rswarm_control::model::{Mode, ServiceSpec};
use rswarm_netoverlay::device::netns::Netns;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tonic::Code;

/// How long the cluster may take to recover, a service to run, and the like.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the removal of a service may take, which can have thousands of tasks.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long one status call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two status calls while waiting outside of measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The default number of nodes: three managers and a worker.
pub const NODES: u8 = 4;
/// How many nodes are managers, if there are enough nodes.
const MANAGERS: u8 = 3;

/// A lab of three managers and some workers, or of one node.
pub struct Testbed {
    lab: Arc<Lab>,
    names: Vec<String>,
    managers: usize,
    addresses: BTreeMap<String, Ipv4Addr>,
    /// Node ids, by name.
    ids: BTreeMap<String, String>,
}

impl Testbed {
    /// Creates the lab, which is removed when the last reference to it is dropped.
    ///
    /// # Errors
    /// If there already is a lab of this name, or this process is not root.
    pub async fn up(name: &str, nodes: u8, interrupted: Arc<AtomicBool>) -> Result<Self> {
        let managers = MANAGERS.min(nodes);
        let options = Options {
            name: name.into(),
            nodes,
            managers,
            ..Options::new(std::env::current_exe().context("cannot find the current executable")?)
        };
        let lab = blocking(move || {
            Lab::up_with(
                &options,
                &mut |node, message| super::log_progress(&format!("{node}: {message}")),
                &interrupted,
            )
        });
        let lab = Arc::new(lab.await?);
        let names = lab.names()?;
        let addresses =
            names.iter().map(|name| Ok((name.clone(), lab.node(name).address()?))).collect::<Result<_>>()?;
        let mut testbed = Self { lab, names, managers: managers.into(), addresses, ids: BTreeMap::new() };
        let nodes = testbed.client("n1").await?.nodes().await?.nodes;
        testbed.ids = nodes.into_iter().map(|node| (node.hostname, node.id)).collect();
        testbed.wait_until_healthy().await?;
        Ok(testbed)
    }

    /// The directory of the lab's files.
    pub fn directory(&self) -> &Path {
        self.lab.directory()
    }

    pub fn names(&self) -> &[String] {
        &self.names
    }

    pub fn managers(&self) -> &[String] {
        &self.names[..self.managers]
    }

    /// The name of the first worker.
    pub fn worker(&self) -> &str {
        &self.names[self.managers]
    }

    pub fn address(&self, node: &str) -> Result<Ipv4Addr> {
        self.addresses.get(node).copied().with_context(|| format!("there is no node {node}"))
    }

    pub fn id(&self, node: &str) -> Result<&str> {
        self.ids.get(node).map(String::as_str).with_context(|| format!("there is no node {node}"))
    }

    /// Runs a blocking operation on the lab.
    pub async fn with_lab<T: Send + 'static>(
        &self,
        node: &str,
        action: impl FnOnce(&Lab, &str) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let lab = self.lab.clone();
        let node = node.to_owned();
        blocking(move || action(&lab, &node)).await
    }

    /// The process id of a node's daemon on this machine.
    pub fn daemon_pid(&self, node: &str) -> Result<i32> {
        let state = self.state_dir(node);
        let daemon =
            find_processes(|args| args.windows(2).any(|pair| pair[0] == "--state-dir" && pair[1] == state));
        daemon.first().copied().with_context(|| format!("the daemon of {node} is not running"))
    }

    /// The cgroup of the whole lab, relative to the root of the hierarchies.
    pub fn cgroup(&self) -> Result<String> {
        let cmdline =
            std::fs::read(format!("/proc/{}/cmdline", self.daemon_pid("n1")?)).context("n1 has exited")?;
        let args = split(&cmdline);
        let at = args.iter().position(|arg| arg == "--cgroup-parent").context("n1 has no cgroup")?;
        let node_cgroup = args.get(at + 1).context("n1 has no cgroup")?;
        let (lab, _) =
            node_cgroup.trim_matches('/').rsplit_once('/').context("the cgroup of n1 has no parent")?;
        Ok(lab.to_owned())
    }

    /// The process ids of a node's shims on this machine.
    pub fn shim_pids(&self, node: &str) -> Vec<i32> {
        let containers = format!("{}/containers/", self.state_dir(node));
        find_processes(|args| args.get(1).is_some_and(|arg| arg.starts_with(&containers)))
    }

    /// The directory of a node's state, as text.
    pub fn state_dir(&self, node: &str) -> String {
        self.lab.directory().join(node).join("state").display().to_string()
    }

    /// A client of a node's daemon, which works until the daemon exits.
    pub async fn client(&self, node: &str) -> Result<Client> {
        let socket = PathBuf::from(format!("/proc/{}/root{}", self.daemon_pid(node)?, DEFAULT_SOCKET));
        rswarm_client::connect(&socket, None).await.with_context(|| format!("cannot reach {node}"))
    }

    /// Listens on the loopback of each node at the same port, which is any free one if it is 0. So all nodes use the same
    /// address, and the cluster's own traffic does not interfere.
    pub fn listen(&self, mut port: u16) -> Result<Vec<tokio::net::TcpListener>> {
        let mut listeners = Vec::new();
        for node in &self.names {
            let netns = Netns::open(&PathBuf::from(format!("/proc/{}/ns/net", self.daemon_pid(node)?)))?;
            let listener = netns.run(|| TcpListener::bind((Ipv4Addr::LOCALHOST, port)))?;
            let listener = listener.with_context(|| format!("cannot listen on {node}"))?;
            port = listener.local_addr()?.port();
            listener.set_nonblocking(true)?;
            listeners.push(tokio::net::TcpListener::from_std(listener)?);
        }
        Ok(listeners)
    }

    /// Waits until every node is ready, and every manager votes, follows the same leader and has applied the
    /// same entries. Returns the leader.
    pub async fn wait_until_healthy(&self) -> Result<String> {
        let mut last_error = String::new();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            match self.check_health().await {
                Ok(leader) => return Ok(leader),
                Err(error) => last_error = format!("{error:#}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("the cluster is not healthy after {} s: {last_error}", WAIT_TIMEOUT.as_secs())
    }

    /// The leader of a healthy cluster, or an error that says what is missing.
    async fn check_health(&self) -> Result<String> {
        let mut leader = String::new();
        let mut applied = 0;
        for (number, name) in self.managers().iter().enumerate() {
            let status =
                with_timeout(CALL_TIMEOUT, async { Ok(self.client(name).await?.status().await?) }).await?;
            let voters = status.managers.iter().filter(|manager| manager.voter && manager.reachable).count();
            ensure!(voters == self.managers().len(), "{name} reports {voters} voters");
            if number == 0 {
                leader.clone_from(&status.leader_id);
                applied = status.applied;
            }
            if status.leader_id.is_empty() || status.leader_id != leader {
                bail!("{name} follows another leader");
            }
            ensure!(status.applied >= applied, "{name} has not caught up");
            let ready = pb::NodeStatus::Ready;
            let not_ready = status.nodes.iter().find(|node| node.status() != ready);
            if let Some(not_ready) = not_ready {
                bail!("{name} reports {} as {:?}", not_ready.hostname, not_ready.status());
            }
            ensure!(status.nodes.len() == self.names.len(), "{name} reports {} nodes", status.nodes.len());
        }
        let name = self.ids.iter().find(|(_, id)| **id == leader).map(|(name, _)| name.clone());
        name.context("the leader is not a node of this lab")
    }

    pub async fn create(&self, node: &str, spec: &ServiceSpec) -> Result<()> {
        let create = || async {
            let request = pb::CreateServiceRequest { spec: Some(spec.into()), ..Default::default() };
            match self.client(node).await?.control.create_service(request).await {
                // The response to an earlier attempt was lost.
                Err(status) if status.code() == Code::AlreadyExists => Ok(()),
                created => created.map(drop).context("cannot create a service"),
            }
        };
        retry_while_unavailable(create).await
    }

    /// Removes a service, and waits until all its tasks are gone.
    pub async fn remove(&self, node: &str, service: &str) -> Result<()> {
        let remove = || async {
            let mut client = self.client(node).await?;
            let request = pb::RemoveServiceRequest { service: service.into(), ..Default::default() };
            let removed = match client.control.remove_service(request).await {
                // The response to an earlier attempt was lost, or the subsequent watch failed.
                Err(status) if status.code() == Code::NotFound => return Ok(()),
                removed => removed.context("cannot remove a service")?.into_inner(),
            };
            // The removed service is found only by its id.
            let request =
                pb::WatchServiceRequest { service: removed.id, removal: true, ..Default::default() };
            let mut progress = match client.control.watch_service(request).await {
                // The service was gone before it could be watched.
                Err(status) if status.code() == Code::NotFound => return Ok(()),
                watched => watched.context("cannot watch a service")?.into_inner(),
            };
            while progress.message().await.context("cannot watch a service")?.is_some() {}
            Ok(())
        };
        with_timeout(REMOVAL_TIMEOUT, retry_while_unavailable(remove)).await
    }

    /// Changes a service's replicas, and waits until they run.
    pub async fn scale(&self, node: &str, service: &str, replicas: u32) -> Result<()> {
        self.update(node, service, |spec| spec.mode = Mode::Replicated { replicas }).await?;
        self.wait_for_replicas(node, service, replicas).await
    }

    pub async fn update(&self, node: &str, service: &str, change: impl Fn(&mut ServiceSpec)) -> Result<()> {
        let update = || async {
            let mut client = self.client(node).await?;
            let existing = client.services(&[service.to_owned()]).await?.services;
            let existing =
                existing.into_iter().next().with_context(|| format!("there is no service {service}"))?;
            let mut spec: ServiceSpec =
                rswarm_client::decode_one(existing.spec.context("the service has no spec")?)?;
            change(&mut spec);
            let request = pb::UpdateServiceRequest {
                service: existing.id,
                spec: Some((&spec).into()),
                ..Default::default()
            };
            client.control.update_service(request).await.map(drop).context("cannot update a service")
        };
        retry_while_unavailable(update).await
    }

    /// Waits until the service has `replicas` running tasks, and all its other tasks have stopped.
    pub async fn wait_for_replicas(&self, node: &str, service: &str, replicas: u32) -> Result<()> {
        let mut client = self.client(node).await?;
        let mut states = Vec::new();
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            let request = pb::ListTasksRequest { services: vec![service.into()], ..Default::default() };
            let Ok(list) = with_timeout(CALL_TIMEOUT, async { Ok(client.tasks(request).await?) }).await
            else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let tasks = list.tasks;
            let live: Vec<_> = tasks.iter().filter(|task| task.observed() <= pb::Observed::Running).collect();
            if live.len() == replicas as usize
                && live.iter().all(|task| task.observed() == pb::Observed::Running)
            {
                return Ok(());
            }
            states = live.iter().map(|task| format!("{:?}", task.observed())).collect();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!(
            "{service} does not have {replicas} tasks after {} s: {}",
            WAIT_TIMEOUT.as_secs(),
            states.join(", ")
        )
    }
}

async fn blocking<T: Send + 'static>(action: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(action).await.context("a thread has panicked")?
}

/// Waits for a future with a time limit.
pub async fn with_timeout<T>(timeout: Duration, future: impl Future<Output = Result<T>>) -> Result<T> {
    match tokio::time::timeout(timeout, future).await {
        Ok(result) => result,
        Err(_) => bail!("no response within {} ms", timeout.as_millis()),
    }
}

/// Tries again while there is no leader, or the leader has just changed.
async fn retry_while_unavailable<T, F: Future<Output = Result<T>>>(action: impl Fn() -> F) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let error = match action().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let status = error.chain().find_map(|cause| cause.downcast_ref::<tonic::Status>());
        if Instant::now() > deadline || !status.is_some_and(|status| status.code() == Code::Unavailable) {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The processes whose command line matches.
fn find_processes(predicate: impl Fn(&[String]) -> bool) -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| {
        let cmdline = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        predicate(&split(&cmdline))
    })
    .collect()
}

fn split(cmdline: &[u8]) -> Vec<String> {
    cmdline.split(|byte| *byte == 0).map(|arg| String::from_utf8_lossy(arg).into_owned()).collect()
}
