//! Random histories of deployments, rollbacks, removals, moves and faults, in which no task may start on a stale or
//! empty copy unless a user has asked for that or `rswarm status` reports it.
//!
//! `RSWARM_HISTORIES=10000` runs more of them, and `RSWARM_HISTORY=N` prints the one with that seed.

use crate::scenarios::command;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rswarm_control::model::{VolumeOrigin, VolumeScope, VolumeState};
use rswarm_control::reconcile::convergence;
use rswarm_control::rules::volume_copies::active_copy;
use rswarm_model_tests::world::disk::Disk;
use rswarm_model_tests::world::{BOOTSTRAP_NODE, World};
use rswarm_testing::run_seeds;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

const HISTORIES: u64 = 40;
const EVENTS: usize = 40;
const VOLUMES: [&str; 3] = ["data", "logs", "mail"];

#[test]
#[allow(clippy::disallowed_methods, reason = "the test, not the crate, reads its settings")]
fn no_task_starts_on_a_stale_or_empty_copy_unreported() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let only = number("RSWARM_HISTORY");
    let seeds = only.map_or(0..number("RSWARM_HISTORIES").unwrap_or(HISTORIES), |seed| seed..seed + 1);
    let results = run_seeds(seeds.clone(), |seed| {
        let mut history = History::new(seed, only.is_some());
        let played = catch_unwind(AssertUnwindSafe(|| history.play()));
        played.ok().map(|()| history.homes.len())
    });
    let failed: Vec<u64> =
        results.iter().filter(|(_, moves)| moves.is_none()).map(|(seed, _)| *seed).collect();
    assert_eq!(failed, [0_u64; 0], "the seeds of the histories that failed");
    let moves: usize = results.iter().filter_map(|(_, moves)| *moves).sum();
    assert!(moves > 3 * seeds.count(), "the histories have only {moves} generations of volumes");
}

struct History {
    world: World,
    random: StdRng,
    is_verbose: bool,
    nodes_joined: usize,
    /// The volumes for which the user has requested a different copy, until the cluster has settled on one.
    excused: BTreeSet<&'static str>,
    /// The volumes that have lost rows through a user action or a fault.
    damaged: BTreeSet<&'static str>,
    /// The volumes whose current copy has changed since the backup, other than by a move.
    replaced: BTreeSet<String>,
    /// Each volume's generations so far.
    homes: BTreeSet<(String, u64)>,
}

impl History {
    fn new(seed: u64, is_verbose: bool) -> Self {
        Self {
            world: World::new(),
            random: StdRng::seed_from_u64(seed),
            is_verbose,
            nodes_joined: 0,
            excused: BTreeSet::new(),
            damaged: BTreeSet::new(),
            replaced: BTreeSet::new(),
            homes: BTreeSet::new(),
        }
    }

    fn play(&mut self) {
        (0..3).for_each(|_| self.join());
        self.deploy();
        self.run("backup");
        for _ in 0..EVENTS {
            self.event();
            let pause = *[0, 0, 250, 250, 500, 1000, 4000].choose(&mut self.random).expect("a pause");
            self.run(&format!("wait {pause}ms"));
        }
        self.heal();
    }

    fn event(&mut self) {
        let node = self.node();
        let volume = *VOLUMES.choose(&mut self.random).expect("a volume");
        let service = *["db", "app", "log"].choose(&mut self.random).expect("a service");
        let line = match self.random.random_range(0..100) {
            0..14 => return self.deploy(),
            14..18 => "stack-rollback shop".into(),
            18..21 => "stack-rm shop".into(),
            21..24 => format!("service log volume=mail {}", self.placement()),
            24..27 => format!("update log force unconstrained {}", self.placement()),
            27..28 => "rollback log".into(),
            28..30 => format!("rm {service}"),
            30..32 => format!("scale {service} {}", self.random.random_range(0..2)),
            32..46 => format!("move {volume} to={node}"),
            46..48 => format!("cancel-move {volume}"),
            48..52 => format!("silence {node}"),
            52..55 => format!("power-off {node}"),
            55..68 => format!("power-on {node}"),
            68..71 => "new-leader".into(),
            71..74 => format!("exit {service}.1 1"),
            74..76 => format!("node-update {node} availability=drain"),
            76..80 => format!("node-update {node} availability=active"),
            80..82 => "wait 20s".into(),
            82..84 => "backup".into(),
            84..86 => "restore".into(),
            86..87 => format!("disk-full {node}"),
            87..88 => format!("node-rm {node}"),
            88..89 => format!("node-rm {node} force"),
            89..90 => format!("node-rm-keep {node}"),
            90..92 if self.removed_machines() > 0 => format!("rejoin {}", self.next_name()),
            90..93 => return self.join(),
            93..94 => format!("adopt {volume} {node}"),
            94..95 => format!("reset {volume}"),
            95..96 => format!("dismiss {volume}"),
            96..97 => format!("rm-stale {volume}"),
            97..98 => format!("volume {node} {volume}"),
            _ if self.is_in_use(&node, volume) => return,
            98..99 => format!("volume-rm {node} {volume}"),
            _ => format!("volume-lose {node} {volume}"),
        };
        self.run(&line);
    }

    /// Deploys a database with two volumes, and perhaps a service that shares one.
    fn deploy(&mut self) {
        let name = if self.random.random_ratio(1, 8) { "db2" } else { "db" };
        let image = *["v1", "v2", "lingers", "slow"].choose(&mut self.random).expect("an image");
        let app = *["", "; app reads=data", "; app volume=logs"].choose(&mut self.random).expect("a service");
        let placement = self.placement();
        self.run(&format!("stack shop ; {name} image={image} volume=data volume=logs {placement} {app}"));
    }

    fn placement(&mut self) -> String {
        let node = self.node();
        match self.random.random_range(0..10) {
            0..3 => format!("constraint:node.hostname=={node}"),
            3..5 => format!("constraint:node.hostname!={node}"),
            5 => "loss=replace".into(),
            6 => "update-order=start-first".into(),
            _ => String::new(),
        }
    }

    fn join(&mut self) {
        let name = self.next_name();
        self.run(&format!("node {name}"));
    }

    fn next_name(&mut self) -> String {
        self.nodes_joined += 1;
        format!("n{}", self.nodes_joined)
    }

    fn node(&mut self) -> String {
        if self.workers().is_empty() {
            self.join();
        }
        self.workers().choose(&mut self.random).expect("a worker").clone()
    }

    fn workers(&self) -> Vec<String> {
        let members = self.world.state.nodes().filter(|node| self.world.machines.contains_key(&node.id));
        members.map(|node| node.hostname.clone()).filter(|name| name != BOOTSTRAP_NODE).collect()
    }

    fn removed_machines(&self) -> usize {
        self.world.machines.keys().filter(|id| self.world.state.node(**id).is_none()).count()
    }

    fn is_in_use(&self, node: &str, volume: &str) -> bool {
        self.world.machines[&self.world.node_named(node)].volumes_in_use().contains(volume)
    }

    fn run(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let named = VOLUMES.into_iter().filter(|volume| words[1..].contains(volume));
        let mut out = String::new();
        // `status` has reported what `dismiss` accepts.
        let accepted: Vec<_> =
            named.clone().filter(|it| words[0] == "dismiss" && self.world.has_problem(it)).collect();
        let is_on_node = |name: &&str| {
            let home = self.world.state.volume(name).and_then(|it| self.world.state.node(it.home?));
            home.is_some_and(|home| words.contains(&home.hostname.as_str()))
        };
        let on_node: Vec<_> = VOLUMES.into_iter().filter(is_on_node).collect();
        let result = command(&mut self.world, &words, &mut out);
        if result.is_ok() {
            self.excused.extend(accepted);
            match words[0] {
                "adopt" | "reset" | "volume-rm" => self.excused.extend(named),
                "backup" => self.replaced.clear(),
                "restore" => self.excused.extend(self.forgotten()),
                "volume-lose" => self.damaged.extend(named),
                "node-rm" if words.contains(&"force") => self.excused.extend(on_node),
                _ => {}
            }
        }
        if self.is_verbose {
            for query in ["copies", "tasks"] {
                command(&mut self.world, &[query], &mut out).expect("a query");
            }
            println!("{line} {}\n{out}", result.err().unwrap_or_default());
        }
        self.check();
    }

    /// The volumes whose current copy a restored cluster cannot know of, unless that copy's node reports in time.
    fn forgotten(&self) -> Vec<&'static str> {
        let is_known = |name: &str| {
            self.world.backup.volume(name).is_some_and(|volume| volume.origin == VolumeOrigin::Stored)
        };
        VOLUMES.into_iter().filter(|name| !is_known(name) || self.replaced.contains(*name)).collect()
    }

    fn check(&mut self) {
        for loss in std::mem::take(&mut self.world.contents.losses) {
            let is_known = loss.is_reported || self.excused.contains(loss.volume.as_str());
            assert!(is_known, "{loss:?}");
            self.replaced.insert(loss.volume);
        }
        self.replaced.extend(self.excused.iter().map(|name| (*name).to_owned()));
        for name in VOLUMES {
            let Some(volume) = self.world.state.volume(name).cloned() else { continue };
            self.homes.insert((name.into(), volume.generation));
            let machine = volume.single_scope_home_node().and_then(|home| self.world.machines.get(&home));
            let is_current =
                |copies: &[_]| active_copy(copies).is_some_and(|it| it.generation == volume.generation);
            let users = self.world.machines.iter().filter(|(_, it)| it.volumes_in_use().contains(name));
            let is_settled = volume.origin == VolumeOrigin::Stored
                && users.map(|(id, _)| *id).all(|id| Some(id) == volume.home)
                && machine.is_some_and(|it| it.heartbeats && is_current(&it.disk.copies_of(name)));
            let rows = machine.and_then(|machine| machine.disk.rows(name)).filter(|_| is_settled).cloned();
            if let Some(rows) = rows.filter(|rows| !rows.is_empty() && self.excused.remove(name)) {
                self.world.contents.acknowledged.insert(name.into(), rows);
            }
            assert!(volume.scope == VolumeScope::Single || volume.generation == 0, "{volume:?}");
            // The cluster never deletes the only copy of a row by itself.
            let rows = self.world.contents.acknowledged.get(name).cloned().unwrap_or_default();
            let mut copies = self.world.machines.values().flat_map(|machine| machine.disk.all_rows(name));
            let is_kept = rows.is_empty() || copies.any(|copy| copy.is_superset(&rows));
            let is_exempt = self.excused.contains(name) || self.damaged.contains(name);
            assert!(is_kept || is_exempt || self.world.has_problem(name), "no copy of {name} has its rows");
        }
    }

    /// Repairs the machines. Every service must then run, if necessary after the user has abandoned its volume.
    fn heal(&mut self) {
        self.join();
        // A restore brings back nodes whose machines have joined under another name since.
        let replaced = self.world.state.nodes().filter(|node| !self.world.machines.contains_key(&node.id));
        for node in replaced.map(|node| node.hostname.clone()).collect::<Vec<_>>() {
            self.run(&format!("node-rm-keep {node}"));
        }
        for node in self.workers() {
            self.world.machine(self.world.node_named(&node)).disk.is_full = false;
            self.run(&format!("power-on {node}"));
            self.run(&format!("node-update {node} availability=active"));
        }
        self.run("wait 20s");
        self.run("stack shop ; db image=last volume=data volume=logs ; app image=last reads=data");
        self.run("update log image=last unconstrained");
        self.run("wait 5s");
        for name in VOLUMES {
            let Some(volume) = self.world.state.volume(name) else { continue };
            let home = volume.home.map(|home| &self.world.machines[&home].disk);
            let generation = |disk: &Disk| active_copy(&disk.copies_of(name)).map(|copy| copy.generation);
            let is_missing = home.is_some_and(|disk| generation(disk) != Some(volume.generation));
            if is_missing || !matches!(volume.state, VolumeState::Placed | VolumeState::Unplaced) {
                self.run(&format!("reset {name}"));
            }
        }
        self.run("stack shop ; db image=final volume=data volume=logs ; app image=final reads=data");
        self.run("update log image=final");
        self.world.run_coarsely(Duration::from_secs(60));
        self.run("tasks");
        for service in self.world.state.services() {
            let progress = convergence::service_progress(&self.world.state, service.id).expect("it exists");
            assert!(progress.is_settled(), "{}: {progress:?}", service.spec.name);
        }
    }
}
