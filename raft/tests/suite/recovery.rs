//! Recovery of managers that have lost their quorum, their disk, or their cluster membership.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::TIMEOUT;
use super::journal::{FrozenJournal, Journal, member};
use bytes::Bytes;
use rswarm_raft::memory::Network;
use rswarm_raft::{
    ChangeError, ClusterEpoch, ClusterTag, Config, Log, MemberRole, OpenError, RaftId, Status,
    create_from_backup, force_new_cluster, wipe,
};

/// The managers' directories, and the network between them.
struct Site {
    root: tempfile::TempDir,
    network: Network,
}

struct Manager {
    log: Log,
    journal: Journal,
}

impl Site {
    fn new() -> Self {
        Self { root: tempfile::tempdir().unwrap(), network: Network::new() }
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn config(&self, id: u64) -> Config {
        let mut config = Config::new(self.dir(id), RaftId(id), ClusterTag(7));
        config.segment_bytes = 256 << 10;
        config
    }

    async fn open_with(&self, config: Config) -> Result<Manager, OpenError> {
        let id = config.id;
        let journal = Journal::default();
        let log = Log::open(config, journal.clone(), self.network.transport(id)).await?;
        self.network.plug(id, log.clone());
        Ok(Manager { log, journal })
    }

    async fn open(&self, id: u64) -> Manager {
        self.open_with(self.config(id)).await.unwrap()
    }

    async fn close(&self, manager: Manager) {
        self.network.disconnect(manager.log.status().id);
        manager.log.shutdown().await;
    }

    /// Managers 1 to `count`, with the first as leader.
    async fn cluster(&self, count: u64) -> Vec<Manager> {
        let mut managers = vec![self.open(1).await];
        managers[0].log.bootstrap(member(1)).await.unwrap();
        for id in 2..=count {
            managers.push(self.open(id).await);
            managers[0].log.add(member(id), MemberRole::Voter, TIMEOUT).await.unwrap();
        }
        managers
    }

    async fn force(&self, id: u64) -> ClusterEpoch {
        let config = self.config(id);
        tokio::task::spawn_blocking(move || force_new_cluster(&config, &member(id), 99))
            .await
            .unwrap()
            .unwrap()
    }
}

async fn propose(manager: &Manager, line: &'static str) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = manager.log.propose(Bytes::from_static(line.as_bytes())).await {
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn until(manager: &Manager, what: &str, wanted: impl FnMut(&Status) -> bool) -> Status {
    let found = manager.log.wait(TIMEOUT, wanted).await;
    found.unwrap_or_else(|| panic!("{what}: {:?}", manager.log.status()))
}

async fn has(manager: &Manager, line: &str) {
    let deadline = Instant::now() + TIMEOUT;
    while !manager.journal.has(line) {
        assert!(Instant::now() < deadline, "manager {} lacks {line}", manager.log.status().id);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_continues_alone_and_old_managers_cannot_cause_split_brain() {
    let site = Site::new();
    let mut managers = site.cluster(3).await;
    propose(&managers[0], "before").await;
    for manager in managers.drain(..) {
        site.close(manager).await;
    }
    let second = site.force(1).await;
    assert_eq!(second.number(), 2);
    let survivor = site.open(1).await;
    propose(&survivor, "after").await;
    assert!(survivor.journal.has("before"), "nothing was lost");
    let status = survivor.log.status();
    assert_eq!((status.epoch, status.voters.len()), (second, 1));

    // The two old managers are a majority of the membership that they know.
    let old = [site.open(2).await, site.open(3).await];
    for manager in &old {
        until(manager, "it learns that it is superseded", |status| status.superseded == Some(second)).await;
        assert!(manager.log.propose(Bytes::from_static(b"stale")).await.is_err());
    }
    for manager in old {
        assert!(!manager.journal.has("after"));
        site.close(manager).await;
    }
    propose(&survivor, "later").await;
    assert!(!survivor.journal.has("stale"));

    // A machine that knows of the new epoch does not open the old log, and joins under a new ID.
    let known = Config { epoch: second, ..site.config(2) };
    let again = site.open_with(known.clone()).await.map(drop);
    assert!(matches!(again, Err(OpenError::Outdated { found: ClusterEpoch::FIRST, .. })), "{again:?}");
    wipe(&site.dir(2)).unwrap();
    let newcomer = site.open_with(Config { id: RaftId(4), ..known }).await.unwrap();
    survivor.log.add(member(4), MemberRole::Voter, TIMEOUT).await.unwrap();
    has(&newcomer, "before").await;
    has(&newcomer, "later").await;
    assert_eq!(newcomer.log.status().epoch, second);
    for manager in [survivor, newcomer] {
        site.close(manager).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_epoch_survives_restarts_and_compaction() {
    let site = Site::new();
    let managers = site.cluster(2).await;
    propose(&managers[0], "before").await;
    for manager in managers {
        site.close(manager).await;
    }
    let forced = site.force(2).await;
    for round in 0..2 {
        let survivor = site.open(2).await;
        propose(&survivor, "after").await;
        assert_eq!(survivor.log.status().epoch, forced, "in round {round}");
        survivor.log.snapshot().await.unwrap();
        until(&survivor, "a snapshot is made", |status| status.snapshot > 0).await;
        assert!(survivor.journal.has("before"));
        site.close(survivor).await;
    }
    // A second recovery starts a third epoch.
    assert_eq!(site.force(2).await.number(), 3);
}

#[tokio::test]
async fn force_new_cluster_fails_without_existing_state() {
    let site = Site::new();
    let config = site.config(1);
    let forced =
        tokio::task::spawn_blocking(move || force_new_cluster(&config, &member(1), 1)).await.unwrap();
    assert!(matches!(forced, Err(OpenError::Empty { .. })), "{forced:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_lost_in_the_midst_of_a_change_leaves_none_half_done() {
    for pause in [0, 2, 5, 12] {
        let site = Site::new();
        let mut managers = site.cluster(3).await;
        managers.push(site.open(4).await);
        let leader = managers.remove(0);
        assert!(leader.log.status().is_leader());

        let changing = leader.log.clone();
        let change = tokio::spawn(async move { changing.add(member(4), MemberRole::Voter, TIMEOUT).await });
        tokio::time::sleep(Duration::from_millis(pause)).await;
        site.network.disconnect(RaftId(1));
        change.abort();
        drop(leader);

        // The current leader accepts writes, and the same change can be made again.
        let settled =
            |status: &Status| status.leader.as_ref().is_some_and(|by| by.id.0 != 1) && !status.joint;
        until(&managers[0], "another leads, and nothing is half done", settled).await;
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = managers[0].log.add(member(4), MemberRole::Voter, TIMEOUT).await {
            assert!(Instant::now() < deadline, "after {pause} ms: {error}");
        }
        let all = |status: &Status| status.voters.len() == 4 && !status.joint;
        for manager in &managers {
            until(manager, "all know of the change", all).await;
        }
        // The lost manager can also be removed, as soon as the others respond in time.
        let deadline = Instant::now() + TIMEOUT;
        while let Err(error) = managers[0].log.remove(RaftId(1)).await {
            assert!(
                error == ChangeError::WouldLoseQuorum && Instant::now() < deadline,
                "after {pause} ms: {error}"
            );
        }
        for manager in managers {
            site.close(manager).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_restored_from_a_backup_continues_and_accepts_new_members() {
    const INDEX: u64 = 1 << 30;
    let site = Site::new();
    let epoch = ClusterEpoch::FIRST.next(5);
    let config = || Config { epoch, ..site.config(1001) };
    let begin = |lines: &[&'static str]| {
        let config = config();
        let lines = lines.iter().map(|line| (INDEX, Bytes::from_static(line.as_bytes())));
        let state = Box::new(FrozenJournal(lines.collect()));
        tokio::task::spawn_blocking(move || create_from_backup(&config, &member(1001), INDEX, state))
    };
    begin(&["a", "b"]).await.unwrap().unwrap();
    let again = begin(&["c"]).await.unwrap();
    assert!(matches!(again, Err(OpenError::Start { .. })), "{again:?}");

    let one = site.open_with(config()).await.unwrap();
    one.log.wait(TIMEOUT, Status::is_leader).await.expect("it is alone");
    assert_eq!(one.log.status().epoch, epoch);
    let proposed = one.log.propose(Bytes::from_static(b"c")).await.unwrap();
    assert!(proposed.index > INDEX);
    assert!(["a", "b", "c"].iter().all(|line| one.journal.has(line)));

    // The initial state is still there after a restart, and reaches new members.
    site.close(one).await;
    let one = site.open_with(config()).await.unwrap();
    one.log.wait(TIMEOUT, Status::is_leader).await.expect("it is alone");
    let two = site.open_with(Config { epoch, ..site.config(1002) }).await.unwrap();
    one.log.add(member(1002), MemberRole::Voter, TIMEOUT).await.unwrap();
    two.log.read_index().await.unwrap();
    for manager in [&one, &two] {
        assert!(["a", "b", "c"].iter().all(|line| manager.journal.has(line)));
    }
    site.close(two).await;
    site.close(one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_survives_a_crash_at_every_step_of_replacing_its_key() {
    use rswarm_raft::{WrappingKey, is_key_wrapped, unwrap_key, wrap_new_key};
    type Files = std::collections::BTreeMap<String, Vec<u8>>;
    let site = Site::new();
    let key = WrappingKey([1; 32]);
    let dir = site.dir(1);
    let config = Config { wrapping_key: Some(key.clone()), ..site.config(1) };
    let read = || -> Files {
        let files = std::fs::read_dir(&dir).unwrap().flatten();
        files
            .map(|file| (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap()))
            .collect()
    };
    let write = |files: &Files| {
        wipe(&dir).unwrap();
        files.iter().for_each(|(name, bytes)| std::fs::write(dir.join(name), bytes).unwrap());
    };
    let append = async |manager: &Manager, command: &'static str| {
        manager.log.wait(TIMEOUT, Status::is_leader).await.unwrap();
        manager.log.propose(Bytes::from(command)).await.unwrap();
    };
    let check = async |config: Config| {
        let manager = site.open_with(config).await.unwrap();
        append(&manager, "later").await;
        assert!(manager.journal.has("first") && manager.journal.has("second"));
        site.close(manager).await;
    };
    let manager = site.cluster(1).await.remove(0);
    append(&manager, "first").await;
    manager.log.snapshot().await.unwrap();
    append(&manager, "second").await;
    site.close(manager).await;
    let before = read();
    wrap_new_key(&config).unwrap();
    let after = read();

    let names = || after.keys().filter(|name| name.ends_with(".wal") || name.ends_with(".snapshot"));
    let staged = names().map(|name| (format!("{name}.rekeyed"), &after[name]));
    let renamed = std::iter::once("raft.key".to_owned()).chain(names().cloned());
    let mut files = before.clone();
    for (name, bytes) in staged.chain(renamed.map(|name| (name.clone(), &after[&name]))) {
        files.remove(&format!("{name}.rekeyed"));
        files.insert(name, bytes.clone());
        write(&files);
        check(config.clone()).await;
    }

    assert!(is_key_wrapped(&dir));
    for wrapping_key in [None, Some(WrappingKey([2; 32]))] {
        let opened = site.open_with(Config { wrapping_key, ..site.config(1) }).await;
        assert!(matches!(opened, Err(OpenError::Locked { .. })));
    }
    unwrap_key(&dir, &key).unwrap();
    check(site.config(1)).await;
    files.insert("raft.key".into(), before["raft.key"].clone());
    write(&files);
    assert!(site.open_with(site.config(1)).await.is_err(), "the old key is useless");
}
