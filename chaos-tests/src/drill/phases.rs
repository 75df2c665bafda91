//! The phases of every drill: load, baseline, fault, repair, recovery and checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rswarm_netoverlay::device::{conntrack::Conntrack, netns::Netns};

use super::history::History;
use super::lasting_connections::{self, LastingConnections};
use super::load::{self, Shot, Stream, held};
use super::requests::{RequestPlan, SourceNetwork, Targets};
use super::result::{self, Line, Mark, Report, Sample, Verdict, millis};
use super::site::{Ground, Site, Task};
use super::{Drill, Load};
use crate::lab::Caller;

/// The service that every drill's load goes to, and its port.
pub const SERVICE: &str = "drill-web";
/// The name prefix of the probe services, whose containers send requests to virtual IPs. The node name follows.
const PROBE: &str = "drill-probe-";
/// The network of these services.
pub const NETWORK: &str = "drill-net";
/// The published port of the service.
const PORT: u16 = 8090;
/// The port of the nodes' gateways.
const GATEWAY: u16 = 80;
/// The prefix of the names that are written.
const WRITES: &str = "drill-kept-";

/// The number of successes that prove that load flows.
const SUCCESSES_MIN: usize = 10;
/// The timeout for reaching [`SUCCESSES_MIN`].
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a repaired cluster to recover completely.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the load runs undisturbed before the fault and after the repair.
const BASELINE_DURATION: Duration = Duration::from_secs(2);
/// Writes are monitored for at least this long after the fault.
const POST_FAULT_PERIOD: Duration = Duration::from_secs(4);
/// No round begins later than this: written names stay, so each read is more work than the last.
const LONG: Duration = Duration::from_secs(300);
/// The timeout for a write or a read.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two reads.
const READ_PAUSE: Duration = Duration::from_millis(150);
/// The interval between samples of the cluster.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// The state of a drill, on which its steps act.
pub struct Scene<'a> {
    /// The cluster.
    pub site: Site<'a>,
    /// The nodes to inject faults into.
    pub victims: Vec<String>,
    /// The nodes that receive queries and load during the fault.
    pub steady: Vec<String>,
    /// The managers among the steady nodes; all managers, if none is left.
    pub askable: Vec<String>,
    /// Acknowledged writes, and reads.
    pub history: Arc<History>,
    /// The load on the cluster.
    pub load: Load,
    drill: &'static str,
    seed: u64,
    chance: u64,
    commit: String,
    machine: String,
    zero: Instant,
    report: &'a mut dyn FnMut(Duration, &str),
    timeline: Vec<Mark>,
    lines: Vec<Line>,
    wrong: Vec<String>,
    streams: BTreeMap<&'static str, Stream>,
    connections: Option<LastingConnections>,
    /// The service's containers before the fault: the init process of each task.
    before: BTreeMap<String, i32>,
    aims: LoadTargets,
    round: u32,
}

/// The targets of the load. They change with the victims in each round.
#[derive(Clone, Default)]
struct LoadTargets {
    published: Targets,
    gateways: Targets,
    writers: Arc<Mutex<Vec<Caller>>>,
    askable: Arc<Mutex<Vec<String>>>,
    /// The network of the container from which requests to virtual IPs are made.
    probe: SourceNetwork,
}

/// A stop flag that is never set, so that cleanup completes even after an interrupt.
static NEVER: AtomicBool = AtomicBool::new(false);

pub(super) fn run(
    drill: &Drill,
    ground: Ground<'_>,
    seed: u64,
    rounds: u32,
    stop: &AtomicBool,
    report: &mut dyn FnMut(Duration, &str),
) -> Report {
    // A missing lab is noticed at the first request.
    let (pace, machine) = match ground {
        Ground::Lab(lab) => (lab.pace().unwrap_or(1), result::machine_of(lab)),
        Ground::Cluster(_) => (1, format!("a cluster, seen from: {}", result::machine())),
    };
    let mut scene = Scene {
        site: Site { ground, pace, stop },
        victims: Vec::new(),
        steady: Vec::new(),
        askable: Vec::new(),
        history: Arc::default(),
        load: drill.load,
        drill: drill.name,
        seed,
        chance: seed,
        commit: result::commit(),
        machine,
        zero: Instant::now(),
        report,
        timeline: Vec::new(),
        lines: Vec::new(),
        wrong: Vec::new(),
        streams: BTreeMap::new(),
        connections: None,
        before: BTreeMap::new(),
        aims: LoadTargets::default(),
        round: 0,
    };
    let samples = Arc::new(Mutex::new(Vec::new()));
    if let Err(error) = scene.play(drill, rounds, &samples) {
        scene.wrong.push(format!("{error:#}"));
    }
    // If the drill has started, clean up even after an error, so that the next drill finds a clean cluster.
    scene.site.stop = &NEVER;
    scene.end_load();
    if !scene.askable.is_empty()
        && let Err(error) = scene.clean_up()
    {
        scene.wrong.push(format!("cannot clean up: {error:#}"));
    }
    let samples = std::mem::take(&mut *held(&samples));
    scene.report(drill, samples)
}

impl Scene<'_> {
    fn play(&mut self, drill: &Drill, rounds: u32, samples: &Arc<Mutex<Vec<Sample>>>) -> Result<()> {
        let seen_into = match self.site.ground {
            Ground::Lab(lab) => !lab.backend()?.is_vm(),
            Ground::Cluster(_) if !drill.for_clusters => {
                bail!("this drill disrupts nodes, so it runs only on labs")
            }
            Ground::Cluster(_) => false,
        };
        if let Some(why) = drill.needs_namespaces.filter(|_| !seen_into) {
            bail!("this drill cannot run on VM nodes: {why}");
        }
        self.site.whole(RECOVERY_TIMEOUT).context("before the drill")?;
        let (nodes, managers) = (self.site.nodes()?.len(), self.site.managers()?.len());
        ensure!(
            !seen_into || (nodes >= usize::from(drill.nodes) && managers >= usize::from(drill.managers)),
            "the drill needs {} nodes with {} managers, but the lab has {nodes} with {managers}",
            drill.nodes,
            drill.managers,
        );
        self.choose(drill)?;
        self.set_up(seen_into)?;
        let stop = Arc::new(AtomicBool::new(false));
        thread::scope(|scope| {
            let (site, askable, zero) = (self.site, self.aims.askable.clone(), self.zero);
            let (kept, ended) = (samples.clone(), stop.clone());
            scope.spawn(move || watch(site, &askable, zero, &kept, &ended));
            let done = self.inject_and_repair(drill, rounds);
            stop.store(true, Ordering::Relaxed);
            done
        })?;
        self.judge()
    }

    /// Chooses the victims, and directs the load to the other nodes.
    fn choose(&mut self, drill: &Drill) -> Result<()> {
        let (site, nodes, managers) = (self.site, self.site.nodes()?, self.site.managers()?);
        self.askable = managers.clone();
        self.victims = (drill.victims)(self)?;
        self.steady = nodes.iter().filter(|node| !self.victims.contains(node)).cloned().collect();
        if self.steady.is_empty() {
            self.steady.clone_from(&nodes);
        }
        let left: Vec<String> = managers.iter().filter(|node| self.steady.contains(node)).cloned().collect();
        if !left.is_empty() {
            self.askable = left;
        }
        let at = |port: u16| {
            let of = |node: &String| Ok(SocketAddr::new(site.address(node)?.into(), port));
            self.steady.iter().map(of).collect::<Result<Vec<SocketAddr>>>()
        };
        *held(&self.aims.published) = at(PORT)?;
        *held(&self.aims.gateways) = at(GATEWAY)?;
        let caller = |node: &String| site.caller(node);
        *held(&self.aims.writers) = self.askable.iter().map(caller).collect::<Result<_>>()?;
        held(&self.aims.askable).clone_from(&self.askable);
        Ok(())
    }

    /// Makes the services, and starts the load. Without access to containers, there are no requests from
    /// inside.
    fn set_up(&mut self, inside: bool) -> Result<()> {
        let manager = self.manager()?;
        let site = self.site;
        let Load { replicas, options, network, .. } = self.load;
        site.act_line(&manager, &format!("network create --driver overlay {network} {NETWORK}"))?;
        let options = format!("--replicas {replicas} --publish {PORT}:80 --network {NETWORK} {options}");
        site.act_line(&manager, &format!("service create --detach --name {SERVICE} {options} rswarm/demo"))?;
        let tasks = site.runs(&self.askable, SERVICE, self.load.replicas, RECOVERY_TIMEOUT)?;
        self.before = self.containers_of(&tasks)?;

        let (zero, timeout) = (self.zero, load::REQUEST * site.pace);
        let rate = |default: u32| (default / site.pace).max(1);
        let (targets, published) = (self.aims.published.clone(), rate(self.load.published));
        let published = Stream::requests(
            zero,
            RequestPlan { targets, place: None, rate: published, time_limit: timeout },
        );
        self.streams.insert("published port", published);
        if self.load.gateways > 0 {
            let (targets, rate) = (self.aims.gateways.clone(), rate(self.load.gateways));
            let gateways =
                Stream::requests(zero, RequestPlan { targets, place: None, rate, time_limit: timeout });
            self.streams.insert("gateways", gateways);
        }
        if inside {
            self.find_probe()?;
            let target = SocketAddr::new(self.virtual_ip(&manager)?, 80);
            self.connections = Some(LastingConnections::start(zero, &self.aims.probe, target));
            let targets = Arc::new(Mutex::new(vec![target]));
            let (place, rate) = (Some(self.aims.probe.clone()), rate(self.load.virtual_ip));
            let virtual_ip =
                Stream::requests(zero, RequestPlan { targets, place, rate, time_limit: timeout });
            self.streams.insert("virtual IP", virtual_ip);
        }
        self.write_and_read()
    }

    /// Finds the network namespace of the probe container on an unaffected node.
    fn find_probe(&self) -> Result<()> {
        let (site, node) = (self.site, &self.steady[0]);
        let (name, place) = (format!("{PROBE}{node}"), format!("node.hostname=={node}"));
        let there = site.run_on_any(&self.askable, &["service", "ls", "--format", "{{.Name}}"])?;
        if there.lines().all(|line| line != name) {
            let words = ["service", "create", "--detach", "--name", &name, "--constraint", &place];
            let rest = ["--network", NETWORK, "rswarm/demo"];
            site.act(&self.manager()?, &[&words[..], &rest].concat())?;
        }
        let tasks = site.runs(&self.askable, &name, 1, RECOVERY_TIMEOUT)?;
        let process = self.containers_of(&tasks)?.into_values().next().context("the probe has no process")?;
        let inside = Netns::open(Path::new(&format!("/proc/{process}/ns/net")))?;
        *held(&self.aims.probe) = Some(inside);
        Ok(())
    }

    /// Writes through every manager that is not a victim, and reads through all of them.
    fn write_and_read(&mut self) -> Result<()> {
        let (site, writers) = (self.site, self.aims.writers.clone());
        let all = site.managers()?;
        let readers = all.iter().map(|node| site.caller(node)).collect::<Result<Vec<Caller>>>()?;
        let (history, run) = (self.history.clone(), millis(self.zero.elapsed()));
        let (timeout, pause) = (CALL_TIMEOUT * site.pace, self.load.write_pause * site.pace);
        let writes = Stream::start(self.zero, 2, pause, move |number| {
            let name = format!("{WRITES}{run}-{number}");
            let words = ["service", "create", "--detach", "--name", &name, "--replicas", "0", "rswarm/demo"];
            let caller = {
                let writers = held(&writers);
                writers[number as usize % writers.len()].clone()
            };
            history.write(&name, || caller.call(&words, timeout)?.ok().map(drop))
        });
        let history = self.history.clone();
        let reads = Stream::start(self.zero, 1, READ_PAUSE * site.pace, move |number| {
            let caller = &readers[number as usize % readers.len()];
            let words = ["service", "ls", "--format", "{{.Name}}"];
            history.read(|| written(&caller.call(&words, timeout)?.ok()?))
        });
        self.streams.insert("write", writes);
        self.streams.insert("read", reads);
        Ok(())
    }

    fn inject_and_repair(&mut self, drill: &Drill, rounds: u32) -> Result<()> {
        self.all_flow("before the fault")?;
        self.note("load flows");
        while self.round < rounds && (self.round == 0 || self.now() < LONG * self.site.pace) {
            ensure!(!self.site.stop.load(Ordering::Relaxed), "interrupted");
            if self.round > 0 {
                self.remove(|name| name.starts_with(WRITES) || name.starts_with(PROBE) || name == SERVICE)?;
                self.choose(drill)?;
                if self.streams.contains_key("virtual IP") {
                    self.find_probe()?;
                }
            }
            self.round += 1;
            thread::sleep(BASELINE_DURATION);
            self.one_round(drill).with_context(|| format!("round {}", self.round))?;
        }
        thread::sleep(BASELINE_DURATION);
        self.end_load();
        Ok(())
    }

    fn end_load(&mut self) {
        self.connections = None;
        self.streams.values_mut().for_each(Stream::end);
    }

    fn all_flow(&self, when: &str) -> Result<()> {
        let bound = LOAD_TIMEOUT * self.site.pace;
        let each = |(name, stream): (&&str, &Stream)| {
            stream.flows(SUCCESSES_MIN, bound).with_context(|| format!("{name}, {when}"))
        };
        self.streams.iter().try_for_each(each)
    }

    fn one_round(&mut self, drill: &Drill) -> Result<()> {
        let since = self.now();
        let harmed = (drill.act)(self);
        self.note("mending");
        self.site.repair().context("cannot repair the lab")?;
        harmed?;
        let started_at = Instant::now();
        self.site.whole(RECOVERY_TIMEOUT).context("after the repair")?;
        self.site.is_not_updated(&self.askable, SERVICE, RECOVERY_TIMEOUT).context("after the repair")?;
        let tasks = self.site.runs(&self.askable, SERVICE, self.load.replicas, RECOVERY_TIMEOUT);
        let tasks = tasks.context("after the repair")?;
        let now = self.containers_of(&tasks)?;
        let before = std::mem::replace(&mut self.before, now);
        if self.streams.contains_key("virtual IP") {
            self.find_probe()?;
        }
        self.measure("whole_again", started_at.elapsed().as_secs_f64() * 1e3, "ms", None, None);
        self.note("whole again");
        self.all_flow("after the repair")?;
        // An unresponsive node is soon marked down, so that clients reach other tasks.
        let spared = tasks.iter().filter(|task| !self.victims.contains(&task.node)).map(|task| &task.id);
        let spared: BTreeSet<&String> = spared
            .filter(|task| before.get(*task).is_some_and(|pid| self.before.get(*task) == Some(pid)))
            .collect();
        self.count_cuts(since, &spared)
    }

    /// Counts the long-lived connections that closed although their tasks were unaffected.
    fn count_cuts(&mut self, since: Duration, spared: &BTreeSet<&String>) -> Result<()> {
        let Some(talks) = &self.connections else { return Ok(()) };
        // Packets sent while a link was cut are retransmitted with exponential backoff.
        let repaired = self.now();
        self.site.until(
            "all long-lived connections resume or reconnect",
            lasting_connections::TIMEOUT * 2,
            || {
                ensure!(talks.all_responded(repaired), "some have received no response");
                Ok(())
            },
        )?;
        let cuts: Vec<_> = talks.cuts(since).into_iter().filter(|cut| spared.contains(&cut.task)).collect();
        self.measure("conversations_cut", cuts.len() as f64, "count", Some(0.0), None);
        for cut in cuts {
            let at = cut.at.as_secs_f64();
            self.note(&format!("a long-lived connection to {} closed at {at:.1} s: {}", cut.task, cut.why));
        }
        Ok(())
    }

    /// Checks that no write is lost, no task runs twice, and nothing has leaked.
    fn judge(&mut self) -> Result<()> {
        let last =
            written(&self.site.run_on_any(&self.askable, &["service", "ls", "--format", "{{.Name}}"])?)?;
        let lost = self.history.lost(&last);
        let (acknowledged, reads) = self.history.counts();
        self.measure("writes_acknowledged", acknowledged as f64, "count", None, None);
        self.measure("reads", reads as f64, "count", None, None);
        self.measure("writes_lost", lost.len() as f64, "count", Some(0.0), Some(0.0));
        let violations = self.history.violations();
        self.measure("not_linearizable", violations.len() as f64, "count", Some(0.0), Some(0.0));
        if let Some(first) = violations.into_iter().next() {
            self.wrong.push(first);
        }
        let listed = self.site.run_on_any(&self.askable, &["service", "ls", "--format", "{{.Name}}"])?;
        let (site, askable) = (self.site, self.askable.clone());
        let services: Vec<&str> = listed.lines().filter(|name| !name.starts_with(WRITES)).collect();
        let left = site.until("no orphaned containers remain", Duration::from_secs(20), || {
            let there: BTreeSet<String> = site.containers()?.into_keys().collect();
            let mut wanted = BTreeSet::new();
            for service in &services {
                let tasks = site.tasks(&askable, service)?;
                wanted.extend(tasks.into_iter().filter(Task::is_wanted).map(|task| task.id));
            }
            let left: Vec<&String> = there.difference(&wanted).collect();
            ensure!(left.is_empty(), "containers of {left:?}");
            Ok(())
        });
        left.map_err(|error| anyhow!("left over: {error:#}"))
    }

    fn clean_up(&mut self) -> Result<()> {
        self.site.repair()?;
        self.site.whole(RECOVERY_TIMEOUT)?;
        self.remove(|_| false)?;
        let (site, manager) = (self.site, self.manager()?);
        let networks = site.ask(&manager, &["network", "ls", "--format", "{{.Name}}"])?;
        if networks.lines().any(|name| name == NETWORK) {
            site.until("the network is removed", RECOVERY_TIMEOUT, || {
                site.act(&manager, &["network", "rm", NETWORK]).map(drop)
            })?;
        }
        Ok(())
    }

    /// Removes the drill's services, except those for which `but` holds.
    fn remove(&self, but: impl Fn(&str) -> bool) -> Result<()> {
        let manager = self.manager()?;
        let names = self.site.ask(&manager, &["service", "ls", "--format", "{{.Name}}"])?;
        let own: Vec<&str> = names.lines().filter(|name| name.starts_with("drill-") && !but(name)).collect();
        for some in own.chunks(100) {
            self.site.act(&manager, &[&["service", "rm"], some].concat())?;
        }
        Ok(())
    }

    fn report(self, drill: &Drill, samples: Vec<Sample>) -> Report {
        let Self { mut wrong, lines, timeline, streams, machine, round, .. } = self;
        for line in &lines {
            if line.limit.is_some_and(|limit| line.value > limit) {
                let limit = line.limit.unwrap_or_default();
                wrong.push(format!("{} is {:.1} {}, more than {limit}", line.goal, line.value, line.unit));
            }
        }
        let mut errors = BTreeMap::new();
        for (name, stream) in &streams {
            errors.extend(
                stream.errors().into_iter().map(|(message, count)| (format!("{name}: {message}"), count)),
            );
        }
        Report {
            drill: drill.name,
            promise: drill.promise,
            rounds: round,
            machine,
            verdict: if wrong.is_empty() { Verdict::Passed } else { Verdict::Failed(wrong) },
            lines,
            timeline,
            samples,
            requests: streams.iter().map(|(name, stream)| (*name, result::plain(&stream.shots()))).collect(),
            errors,
        }
    }
}

/// The steps that drills are made of.
impl Scene<'_> {
    /// The time since the drill began.
    pub fn now(&self) -> Duration {
        self.zero.elapsed()
    }

    /// Records an event.
    pub fn note(&mut self, message: &str) {
        self.mark(message, false);
    }

    /// Records that a fault is injected now, and returns the time.
    pub fn harm(&mut self, message: &str) -> Duration {
        self.mark(message, true);
        self.now()
    }

    fn mark(&mut self, message: &str, harm: bool) {
        let now = self.now();
        (self.report)(now, message);
        self.timeline.push(Mark { at_ms: millis(now), message: message.to_owned(), harm });
    }

    /// Records a result, with the value that it should not exceed, and the value above which the drill has
    /// failed.
    pub fn measure(
        &mut self,
        what: &str,
        value: f64,
        unit: &'static str,
        target: Option<f64>,
        limit: Option<f64>,
    ) {
        self.measure_as(format!("{}.{what}", self.drill), value, unit, target, limit);
    }

    /// Records a result that has the same name in several drills.
    pub fn measure_as(
        &mut self,
        goal: String,
        value: f64,
        unit: &'static str,
        target: Option<f64>,
        limit: Option<f64>,
    ) {
        let (seed, commit) = (self.seed, self.commit.clone());
        self.lines.push(Line { goal, value, unit, target, limit, seed, commit });
    }

    /// Records a duration, in milliseconds. Slow nodes may take longer.
    pub fn measure_time(&mut self, what: &str, time: Duration, target: f64, limit: f64) {
        let pace = f64::from(self.site.pace);
        self.measure(what, time.as_secs_f64() * 1e3, "ms", Some(target * pace), Some(limit * pace));
    }

    /// Records a failure if `holds` is false.
    pub fn expect(&mut self, holds: bool, message: impl Into<String>) {
        if !holds {
            self.wrong.push(message.into());
        }
    }

    /// A number below `end`, determined by the seed.
    pub fn chance(&mut self, end: usize) -> usize {
        self.chance =
            self.chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.chance >> 33) as usize % end.max(1)
    }

    /// The nodes on which tasks of the service run; none before there is one.
    pub fn busy_nodes(&self) -> BTreeSet<String> {
        let tasks = self.site.tasks(&self.askable, SERVICE).unwrap_or_default();
        tasks.into_iter().filter(Task::runs).map(|task| task.node).collect()
    }

    /// A manager that can be queried.
    pub fn manager(&self) -> Result<String> {
        self.askable.first().cloned().context("the lab has no manager")
    }

    /// The leader.
    pub fn leader(&self) -> Result<String> {
        self.site.leader(&self.askable)
    }

    /// The requests sent over the path `way`.
    pub fn shots(&self, way: &str) -> Vec<Shot> {
        self.streams.get(way).map(Stream::shots).unwrap_or_default()
    }

    /// Waits until a write that began after `since` was acknowledged, and measures the longest time without
    /// one.
    pub fn writable(&mut self, since: Duration, target: f64, limit: f64) -> Result<()> {
        let stream = self.streams.get("write").context("there are no writes")?;
        self.site.until("a write is acknowledged", Duration::from_secs(30), || {
            ensure!(stream.shots().iter().any(|shot| shot.ok && shot.at > since), "{:?}", stream.errors());
            Ok(())
        })?;
        // A fault may take a moment to show, and there may be a second pause.
        thread::sleep((POST_FAULT_PERIOD * self.site.pace).saturating_sub(self.zero.elapsed() - since));
        stream.flows(SUCCESSES_MIN, LOAD_TIMEOUT * self.site.pace)?;
        let gap = load::gap(&stream.shots(), since);
        self.measure_time("writable_after", gap, target, limit);
        self.note(&format!("writable again after {gap:.2?}"));
        Ok(())
    }

    /// Waits until the service has all its tasks on nodes other than these, and measures how long that took.
    pub fn replaced(&mut self, lost: &[String], since: Duration, target: f64, limit: f64) -> Result<()> {
        let (site, askable, replicas) = (self.site, self.askable.clone(), self.load.replicas);
        site.until("the lost tasks run elsewhere", Duration::from_secs(60), || {
            let tasks = site.tasks(&askable, SERVICE)?;
            let running = tasks.iter().filter(|task| task.runs() && !lost.contains(&task.node)).count();
            ensure!(running >= replicas, "{running} of {replicas}");
            Ok(())
        })?;
        let took = self.now() - since;
        self.measure_time("replaced_after", took, target, limit);
        self.note(&format!("all tasks run on the other nodes after {took:.2?}"));
        Ok(())
    }

    /// Waits until every request sent so far has succeeded or failed.
    pub fn settle(&mut self) {
        let bound = load::SETTLE * self.site.pace;
        let left =
            self.streams.iter().filter_map(|(name, stream)| Some((*name, stream.settled(bound).err()?)));
        let left: Vec<String> = left.map(|(name, error)| format!("{name}: {error:#}")).collect();
        self.wrong.extend(left);
    }

    /// Waits until `count` requests sent from now on have succeeded on each path.
    pub fn flows(&self, count: usize) -> Result<()> {
        for (name, stream) in &self.streams {
            let flows = stream.flows(count, LOAD_TIMEOUT * self.site.pace);
            flows.with_context(|| format!("{name}, during the fault"))?;
        }
        Ok(())
    }

    /// Measures the p99 response latency from `since` on.
    pub fn answer_times(&mut self, since: Duration) {
        for (way, name) in [("published port", "published_p99"), ("virtual IP", "vip_p99")] {
            self.slowest(way, name, since, 500.0, 3_000.0);
        }
    }

    /// Measures the p99 latency of writes started from `since` on.
    pub fn write_times(&mut self, since: Duration, target: f64, limit: f64) {
        self.slowest("write", "write_p99", since, target, limit);
    }

    fn slowest(&mut self, way: &str, name: &str, since: Duration, target: f64, limit: f64) {
        let shots = self.shots(way).into_iter().filter(|shot| shot.ok && shot.at >= since);
        let mut times: Vec<Duration> = shots.map(|shot| shot.took).collect();
        times.sort();
        if let Some(last) = times.len().checked_sub(1) {
            self.measure_time(name, times[last * 99 / 100], target, limit);
        }
    }

    /// Reads all written names from a manager, and records the result for the consistency check.
    pub fn read_through(&self, node: &str) -> Result<()> {
        let words = ["service", "ls", "--format", "{{.Name}}"];
        self.history.read(|| written(&self.site.ask(node, &words)?))
    }

    /// Checks that a link is really cut: the first node gets no response from the second.
    pub fn expect_cut(&mut self, from: &str, to: &str) -> Result<()> {
        let heard = self.site.lab()?.node(from).reaches(to, Duration::from_millis(300) * self.site.pace)?;
        self.expect(!heard, format!("{from} reaches {to} across the cut: the fault was not injected"));
        Ok(())
    }

    /// Measures the requests that were open after `since` and failed, in percent of all.
    pub fn failures(&mut self, since: Duration, target: f64, limit: f64) {
        self.failures_outside(since, target, limit);
        self.failures_inside(since, target, limit);
    }

    /// Like [`Scene::failures`], for a fault that takes nodes down between `since` and `until`. Requests in flight
    /// to those nodes are lost too, and are counted separately.
    pub fn failures_beside_loss(&mut self, since: Duration, until: Duration) {
        self.settle();
        let mut cut = 0;
        for (way, name) in [("published port", "published_failed"), ("virtual IP", "vip_failed")] {
            let inside = |shot: &Shot| !shot.ok && shot.was_open(since, until);
            cut += self.shots(way).iter().filter(|shot| inside(shot)).count();
            self.failed(way, name, &|shot| shot.ends_after(since) && !inside(shot), 0.1, 10.0);
        }
        self.measure("cut_by_the_loss", cut as f64, "count", None, None);
    }

    /// As [`Scene::failures`] with a name of its own, for one of several parts of a drill.
    pub fn failures_while(&mut self, what: &str, since: Duration, target: f64, limit: f64) {
        self.settle();
        let counts = |shot: &Shot| shot.ends_after(since);
        self.failed("published port", &format!("{what}_published_failed"), &counts, target, limit);
        self.failed("virtual IP", &format!("{what}_vip_failed"), &counts, target, limit);
    }

    /// As [`Scene::failures`], for published ports alone.
    pub fn failures_outside(&mut self, since: Duration, target: f64, limit: f64) {
        self.settle();
        self.failed("published port", "published_failed", &|shot| shot.ends_after(since), target, limit);
    }

    /// As [`Scene::failures`], for virtual IPs alone: published ports are served by the daemons, and these are
    /// stopped.
    pub fn failures_inside(&mut self, since: Duration, target: f64, limit: f64) {
        self.settle();
        self.failed("virtual IP", "vip_failed", &|shot| shot.ends_after(since), target, limit);
    }

    fn failed(&mut self, way: &str, name: &str, counts: &dyn Fn(&Shot) -> bool, target: f64, limit: f64) {
        if !self.streams.contains_key(way) {
            return;
        }
        let shots: Vec<Shot> = self.shots(way).into_iter().filter(counts).collect();
        let failed = shots.iter().filter(|shot| !shot.ok).count();
        let percent = 100.0 * failed as f64 / shots.len().max(1) as f64;
        self.measure(name, percent, "percent", Some(target), Some(limit));
        self.expect(!shots.is_empty(), format!("no request went to the {way}"));
    }

    /// Counts the service's containers on nodes other than `lost` whose process has changed since the fault.
    pub fn restarts(&mut self, lost: &[String]) -> Result<()> {
        if let Ground::Cluster(_) = self.site.ground {
            return Ok(());
        }
        let tasks = self.site.tasks(&self.askable, SERVICE)?;
        let spared: BTreeSet<&String> =
            tasks.iter().filter(|task| !lost.contains(&task.node)).map(|task| &task.id).collect();
        let now = self.site.containers()?;
        let gone = self
            .before
            .iter()
            .filter(|(task, pid)| spared.contains(task) && now.get(*task) != Some(pid))
            .count();
        self.measure("containers_restarted", gone as f64, "count", Some(0.0), Some(0.0));
        Ok(())
    }

    fn containers_of(&self, tasks: &[Task]) -> Result<BTreeMap<String, i32>> {
        let there = self.site.containers()?;
        let found = tasks.iter().filter_map(|task| Some((task.id.clone(), *there.get(&task.id)?)));
        Ok(found.collect())
    }

    /// The ports of tracked connections from the probe to these addresses.
    pub fn ports_into(&self, addresses: &BTreeSet<IpAddr>) -> Result<BTreeSet<u16>> {
        let node = &self.steady[0];
        let networks = self.site.lab()?.node(node).root()?.join("run/rswarm/overlay/networks");
        let mut ports = BTreeSet::new();
        let entries = fs::read_dir(&networks).with_context(|| format!("cannot read {}", networks.display()));
        for entry in entries?.flatten() {
            let tracked = Conntrack::open(&Netns::open(&entry.path())?)?.list()?;
            let into = tracked.iter().filter(|one| one.dnat && addresses.contains(&one.reply.source));
            ports.extend(into.map(|one| one.original.source_port));
        }
        Ok(ports)
    }

    fn virtual_ip(&self, manager: &str) -> Result<IpAddr> {
        let printed = self.site.ask(manager, &["service", "inspect", SERVICE])?;
        let inspected: serde_json::Value = serde_json::from_str(&printed).context("inspect is not JSON")?;
        let addresses = inspected[0]["Endpoint"]["VirtualIPs"].as_array().cloned().unwrap_or_default();
        // The last network is the drill's; the first one is that of published ports, if the service has it.
        let address = addresses.last().and_then(|ip| ip["Addr"].as_str()?.split('/').next()?.parse().ok());
        address.with_context(|| format!("{SERVICE} has no virtual IP: {printed}"))
    }
}

fn written(printed: &str) -> Result<BTreeSet<String>> {
    ensure!(printed.lines().next().is_some(), "the service list is unexpectedly empty");
    Ok(printed.lines().filter(|name| name.starts_with(WRITES)).map(String::from).collect())
}

/// Samples the cluster until told to stop.
fn watch(
    site: Site<'_>,
    askable: &Mutex<Vec<String>>,
    zero: Instant,
    samples: &Mutex<Vec<Sample>>,
    stop: &AtomicBool,
) {
    let mut term = 0;
    while !stop.load(Ordering::Relaxed) {
        let askable = held(askable).clone();
        let at = zero.elapsed();
        if let Some(account) = askable.iter().find_map(|node| site.account(node).ok()) {
            term = account.term.max(term);
        }
        if let Ok(tasks) = site.tasks(&askable, SERVICE) {
            let mut on: BTreeMap<String, u32> = BTreeMap::new();
            for task in tasks.iter().filter(|task| task.runs()) {
                *on.entry(task.node.clone()).or_default() += 1;
            }
            let sample = Sample { at_ms: millis(at), term, tasks: on };
            held(samples).push(sample);
        }
        thread::sleep(SAMPLE_INTERVAL * site.pace);
    }
}
