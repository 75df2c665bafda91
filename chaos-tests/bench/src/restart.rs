//! The time from a manager's start until it is the leader again, with a large state in its snapshot and many entries
//! after it in the log.

use super::figure::{Figure, Samples, Stat};
use super::log_progress;
use super::raft::ScratchDir;
use super::schedule::{self, NOW};
use anyhow::{Context, Result, ensure};
use rswarm_base::identity::ca::{self, RootCa};
use rswarm_base::identity::tls::Credentials;
use rswarm_base::rpc::dial::Dialer;
use rswarm_control::model::Role;
use rswarm_control::{Proposal, State};
use rswarm_manager::cluster::{Fsm, freeze_state};
use rswarm_manager::transport::GrpcTransport;
use rswarm_manager::{LogLocation, Manager, log_identity};
use rswarm_proto::store;
use rswarm_raft::{ClusterEpoch, Log, Member, RaftId, create_from_backup};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::task::JoinSet;

/// The objects of the state: with the network and the manager itself, a little more than 100,000.
const NODES: usize = 1_000;
const SERVICES: usize = 100;
const REPLICAS: u32 = 990;
/// Entries after the snapshot: half the threshold for the next snapshot.
const ENTRIES: usize = 25_000;
/// How many entries are proposed at the same time.
const CONCURRENCY: usize = 256;
/// How long a start may take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a manager `trials` times.
///
/// # Errors
/// If the log cannot be created, or does not have the same state after the start.
pub async fn run(trials: usize) -> Result<Vec<Figure>> {
    let scratch = ScratchDir::new()?;
    let built = tokio::task::spawn_blocking(|| schedule::large_cluster(NODES, SERVICES, REPLICAS));
    let state = built.await.context("cannot build the state")??;
    let objects = count_objects(&state);
    let (location, member) = raft_member_of(&state, &scratch.0)?;
    let dialer = dialer(&member.node)?;
    prepare(&location, &member, &state, &dialer).await?;
    let bytes = directory_size(&rswarm_manager::raft_dir(&location.state_dir))?;
    log_progress(&format!(
        "{objects} objects and {ENTRIES} log entries after the snapshot, {:.0} MB on disk",
        bytes as f64 / 1e6
    ));

    let mut durations = Samples::default();
    for number in 1..=trials {
        let started_at = Instant::now();
        let manager = Manager::start(location.clone(), dialer.clone(), None).await?;
        let opened = started_at.elapsed();
        let mut leadership = manager.watch_leadership();
        let elected = tokio::time::timeout(WAIT_TIMEOUT, leadership.wait_for(Option::is_some)).await;
        elected.context("the manager did not become leader")?.context("the manager has stopped")?;
        let state = manager.cluster().read_linearizable().await?;
        let ready = started_at.elapsed();
        let object_count = count_objects(&state);
        manager.stop().await;
        ensure!(object_count == objects, "{object_count} of {objects} objects were restored");
        log_progress(&format!(
            "start {number} of {trials}: ready after {:.0} ms, of these {:.0} ms until the log was open",
            ready.as_secs_f64() * 1000.0,
            opened.as_secs_f64() * 1000.0
        ));
        durations.push(ready.as_secs_f64() * 1000.0);
    }
    let description = "a manager with 100,000 objects: from its start until it is the leader";
    let figure = Figure::new("raft.restart100k_ms", description, Stat::Median, &durations, "ms");
    let worst = Figure::new("raft.restart100k.max_ms", "the slowest", Stat::Max, &durations, "ms");
    Ok(figure.map(|figure| figure.target("<=2000")).into_iter().chain(worst).collect())
}

fn count_objects(state: &State) -> usize {
    state.nodes().count() + state.services().count() + state.networks().count() + state.tasks().count()
}

/// The only manager of this state, with its directory below `base`.
fn raft_member_of(state: &State, base: &Path) -> Result<(LogLocation, Member)> {
    let cluster = state.cluster().context("the state has no cluster")?;
    let manager =
        state.nodes().find(|node| node.role == Role::Manager).context("the state has no manager")?;
    let member_id = manager.raft.context("the manager has no Raft member ID")?.0;
    let state_dir = base.join("restart");
    std::fs::create_dir_all(&state_dir).with_context(|| format!("cannot create {}", state_dir.display()))?;
    let epoch = ClusterEpoch::FIRST;
    let location = LogLocation {
        state_dir,
        member_id,
        cluster: cluster.id,
        epoch,
        uses_wan_timeouts: false,
        disk_key: None,
    };
    let member = Member { id: RaftId(member_id), addr: manager.addr.clone(), node: manager.id.to_string() };
    Ok((location, member))
}

/// A dialer for other managers, of which there are none.
fn dialer(node: &str) -> Result<Arc<Dialer>> {
    let now = SystemTime::now();
    let root = RootCa::generate("bench", now)?;
    let (key, request) = ca::generate_key_and_csr()?;
    let cert = root.sign(&request, node, "bench", now, Duration::from_secs(3600))?;
    let credentials = Credentials::new(&cert, &root.cert_pem, &key)?;
    Ok(Arc::new(Dialer::new(credentials, "bench".into())?))
}

/// Writes the files of a stopped manager: a snapshot of `state`, and reports of its tasks in the log.
async fn prepare(location: &LogLocation, member: &Member, state: &State, dialer: &Arc<Dialer>) -> Result<()> {
    log_identity::claim_directory(&location.state_dir, location.member_id)?;
    let config = location.config();
    let local_member = member.clone();
    let initial = state.clone();
    let begin =
        move || create_from_backup(&config, &local_member, initial.applied_index(), freeze_state(initial));
    tokio::task::spawn_blocking(begin).await.context("cannot initialize the log")??;
    let (fsm, _) = Fsm::new();
    let log = Log::open(location.config(), fsm, Arc::new(GrpcTransport::new(dialer.clone()))).await?;
    log.wait(WAIT_TIMEOUT, |status| status.is_leader()).await.context("the manager did not become leader")?;
    let mut changes = state
        .tasks()
        .take(ENTRIES)
        .filter_map(|task| schedule::running_report(task, "it has been seen to run"))
        .map(|change| store::encode_proposal(&Proposal { changes: vec![change], proposed_at: NOW }));
    let mut in_flight = JoinSet::new();
    loop {
        while in_flight.len() < CONCURRENCY
            && let Some(bytes) = changes.next()
        {
            let log = log.clone();
            in_flight.spawn(async move { log.propose(bytes).await });
        }
        let Some(result) = in_flight.join_next().await else { break };
        result.context("a writer task failed")?.context("an entry was rejected")?;
    }
    log.shutdown().await;
    Ok(())
}

fn directory_size(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for file in std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        bytes += file?.metadata()?.len();
    }
    Ok(bytes)
}
