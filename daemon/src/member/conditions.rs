//! Watches this node's machine for problems, and reports them to the leader for `rswarm status`.
//!
//! Each source of conditions has its own loop, so that a slow check does not delay the others.

use super::Member;
use rswarm_base::clock;
use rswarm_base::doctor::{NodeFacts, apparmor_condition, cgroups, disk, egress, kernel, ports, routes};
use rswarm_base::timer::sleep_coalesced;
use rswarm_control::model::{NodeCondition, Subnet};
use rswarm_control::reconcile::conditions::clock_skew_condition;
use rswarm_control::report::problems::{self, Kind, Subject};
use rswarm_control::rules::load::failures::{FailureWatch, SAMPLE_INTERVAL};
use rswarm_control::time::Timestamp;
use rswarm_netoverlay::{Problem, ProblemKind};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The interval of checks that only read memory or one counter.
const FAST_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of checks that read the kernel's routing and firewall tables, and of egress probes after a failure.
const SLOW_INTERVAL: Duration = Duration::from_secs(10);
/// The interval of egress probes, which send a packet.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// An empty file in the state directory that exists during disk pressure, so that the hysteresis outlasts a restart.
const DISK_PRESSURE_MARKER: &str = "agent/disk-pressure";

/// The current conditions of this node.
#[derive(Default)]
pub(super) struct Conditions(Mutex<Findings>);

#[derive(Clone, Default, PartialEq)]
struct Findings {
    by_source: BTreeMap<&'static str, Vec<NodeCondition>>,
    routes: Vec<Subnet>,
    unlock_key_id: String,
}

impl Member {
    /// The current problems of this node's machine, whether or not a leader has recorded them.
    pub fn conditions(&self) -> Vec<NodeCondition> {
        self.conditions
            .findings()
            .by_source
            .values()
            .flatten()
            .filter(|condition| condition.service.is_empty())
            .cloned()
            .collect()
    }

    /// Replaces the node conditions reported by the check or component named `source`.
    pub(crate) fn set_conditions(&self, source: &'static str, conditions: Vec<NodeCondition>) {
        publish(self, source, conditions);
    }

    /// Reports the fingerprint of the unlock key that protects this node's disk.
    pub(super) fn report_unlock_key_id(&self, unlock_key_id: String) {
        self.conditions.findings().unlock_key_id = unlock_key_id;
        send_host_report(self);
    }

    /// Returns a condition for each container network that overlaps one of this machine's routes.
    pub fn subnet_overlaps(&self) -> Vec<NodeCondition> {
        let routes = self.conditions.findings().routes.clone();
        routes::overlap_conditions(&self.facts(), &routes)
    }

    /// Checks the overlay and the gateway now.
    pub async fn check_networking(&self) {
        let overlay = self.agent.overlay().problems().await.into_iter().map(overlay_condition);
        publish(
            self,
            "networking",
            overlay.chain(ports::port_in_use_conditions(&self.agent.gateway_ports())).collect(),
        );
    }

    /// Collects the information about this node that the `doctor` checks need.
    pub(crate) fn facts(&self) -> NodeFacts {
        let identity = self.identity();
        let state = self.manager().map(|manager| manager.cluster().state());
        let other_managers =
            self.agent.managers().into_iter().filter(|manager| manager.node != identity.node);
        let advertised =
            identity.advertise_addr.parse::<SocketAddr>().ok().filter(|_| identity.advertises_own);
        let with_peer_name = |condition: NodeCondition| {
            let bare = NodeCondition { fix: String::new(), ..condition.clone() };
            NodeCondition {
                message: problems::condition_problem(state.as_deref(), Subject::Cluster, &bare).message,
                ..condition
            }
        };
        NodeFacts {
            hostname: rswarm_base::machine::hostname(),
            port: identity
                .listen_addr
                .parse::<SocketAddr>()
                .map_or(rswarm_base::config::PORT, |addr| addr.port()),
            local_ip: advertised.map(|addr| addr.ip()),
            has_peers: state.as_ref().is_none_or(|state| state.nodes().nth(1).is_some()),
            managers: other_managers.filter_map(|manager| manager.addr.parse().ok()).collect(),
            gateway: self.agent.gateway_ports(),
            networks: match &state {
                Some(state) => state.networks().cloned().collect(),
                None => self.agent.assignment().networks.values().cloned().collect(),
            },
            conditions: self.conditions().into_iter().map(with_peer_name).collect(),
        }
    }
}

impl Conditions {
    pub(super) fn new(unlock_key_id: String) -> Self {
        Self(Mutex::new(Findings { unlock_key_id, ..Findings::default() }))
    }

    pub(super) fn unlock_key_id(&self) -> String {
        self.findings().unlock_key_id.clone()
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs all checks until the member stops.
pub(super) async fn monitor_conditions(member: Arc<Member>) {
    let member = &*member;
    // The first report replaces the previous daemon's conditions, so it must already include any disk pressure.
    let routes = routes::read().await.unwrap_or_default();
    member.conditions.findings().routes = routes;
    let marker = member.host_services().config.state_dir.join(DISK_PRESSURE_MARKER);
    let mut is_marked = tokio::fs::metadata(&marker).await.is_ok();
    is_marked = check_disks(member, is_marked).await;
    send_host_report(member);
    publish(
        member,
        "cgroups",
        cgroups::cgroup_condition(&member.host_services().executor).into_iter().collect(),
    );
    let disks = async {
        loop {
            sleep_coalesced(FAST_INTERVAL * 2).await;
            is_marked = check_disks(member, is_marked).await;
        }
    };
    tokio::select! {
        () = member.stop_token().cancelled() => {}
        _ = async { tokio::join!(disks, watch_daemon(member), watch_host(member), watch_egress(member), watch_unit(member), watch_requests(member)) } => {}
    }
}

/// `is_marked` and the result say whether [`DISK_PRESSURE_MARKER`] exists, before and after the check.
async fn check_disks(member: &Member, is_marked: bool) -> bool {
    let config = &member.host_services().config;
    let marker = config.state_dir.join(DISK_PRESSURE_MARKER);
    let was_full = is_marked || member.conditions().iter().any(|condition| condition.kind() == Kind::Disk);
    let disks = disk::measure_disks(config).await;
    let full: Vec<_> = disks
        .iter()
        .filter_map(|(path, usage)| disk::pressure_condition(path, *usage, config.disk_thresholds, was_full))
        .collect();

    let is_full = !full.is_empty();
    let mut is_now_marked = is_marked;
    if is_full != is_marked {
        // After an error, as on a disk without inodes, the next check tries again.
        let _ = if is_full {
            tokio::fs::write(&marker, b"").await
        } else {
            tokio::fs::remove_file(&marker).await
        };
        is_now_marked = tokio::fs::metadata(&marker).await.is_ok();
    }
    publish(member, "disk", full);
    is_now_marked
}

async fn watch_daemon(member: &Member) {
    let mut last_skew = None;
    loop {
        member.check_networking().await;
        publish(member, "apparmor", apparmor_condition(&member.host_services.executor).into_iter().collect());
        let exports =
            member.host_services.export_problems.borrow().iter().map(|it| export_condition(it)).collect();
        publish(member, "otlp", exports);
        // Report clock skew only if two consecutive samples agree, because a heartbeat delayed by a pause of this
        // process looks like skew in one sample.
        let skew = clock_skew_condition(clock::offset_ms());
        if skew == last_skew {
            publish(member, "clock", skew.iter().cloned().collect());
        }
        last_skew = skew;
        sleep_coalesced(FAST_INTERVAL).await;
    }
}

async fn watch_requests(member: &Member) {
    let mut watch = FailureWatch::default();
    loop {
        let totals = rswarm_base::gateway::read_request_tallies(&member.host_services().config.run_dir).await;
        publish(member, "requests", watch.observe(totals));
        sleep_coalesced(SAMPLE_INTERVAL).await;
    }
}

async fn watch_host(member: &Member) {
    let mut is_kernel_complete = false;
    loop {
        if let Some(routes) = routes::read().await {
            let before = std::mem::replace(&mut member.conditions.findings().routes, routes.clone());
            if before != routes {
                send_host_report(member);
            }
        }
        publish(member, "firewall", ports::firewall_conditions(&member.facts()).await);
        sleep_coalesced(SLOW_INTERVAL).await;
        // Check the kernel's features only after the first sleep, to avoid slowing down daemon startup while clients
        // are waiting.
        if !is_kernel_complete {
            let missing: Vec<_> =
                kernel::missing_features().await.into_iter().map(|(condition, _)| condition).collect();
            is_kernel_complete = missing.is_empty();
            publish(member, "kernel", missing);
        }
    }
}

async fn watch_unit(member: &Member) {
    loop {
        sleep_coalesced(SLOW_INTERVAL).await;
        let condition = crate::systemd::disabled_unit().await.map(|unit| {
            let message = format!("{unit} is disabled, so this node will not return after a reboot");
            NodeCondition::new(Kind::Host, message, format!("run `systemctl enable {unit}`"))
        });
        let is_enabled = condition.is_none();
        publish(member, "systemd", condition.into_iter().collect());
        if is_enabled {
            sleep_coalesced(PROBE_INTERVAL - SLOW_INTERVAL).await;
        }
    }
}

/// Probes egress periodically, but only while containers that might need it are running.
async fn watch_egress(member: &Member) {
    let target = &member.host_services().config.egress_target;
    let mut has_failed = false;
    loop {
        sleep_coalesced(SLOW_INTERVAL).await;
        let is_needed = member.agent().assignment().networks.values().any(|network| !network.internal);
        let failure = if is_needed {
            match egress::probe(target, &member.facts().managers).await {
                egress::ProbeResult::Failed(condition) => Some(condition),
                egress::ProbeResult::Reached(_) | egress::ProbeResult::Inconclusive(_) => None,
            }
        } else {
            None
        };
        // Report only after two consecutive failures, so that a single lost packet is ignored.
        let had_failed = std::mem::replace(&mut has_failed, failure.is_some());
        publish(member, "egress", failure.into_iter().filter(|_| had_failed).collect());
        if is_needed && !has_failed {
            sleep_coalesced(PROBE_INTERVAL - SLOW_INTERVAL).await;
        }
    }
}

fn export_condition(problem: &str) -> NodeCondition {
    let fix = "check the collector, and `[otlp]` in this node's configuration";
    NodeCondition::new(Kind::Host, format!("OTLP export: {problem}"), fix)
}

fn overlay_condition(problem: Problem) -> NodeCondition {
    let kind = match &problem.kind {
        ProblemKind::PortUnavailable { .. } => Kind::Port,
        ProblemKind::PortBlocked { .. } => Kind::Firewall,
        ProblemKind::Network { .. } => Kind::Network,
        ProblemKind::EgressBlocked => Kind::Egress,
        _ => Kind::Overlay,
    };
    let peer = problem.kind.peer().and_then(|peer| peer.to_string().parse().ok());
    NodeCondition { peer, ..NodeCondition::new(kind, problem.message, problem.fix) }
}

/// Replaces the conditions of one source, and tells the leader if they have changed.
fn publish(member: &Member, source: &'static str, mut conditions: Vec<NodeCondition>) {
    let mut findings = member.conditions.findings();
    let current = findings.by_source.entry(source).or_default();
    let now = Timestamp(clock::now().0.saturating_add_signed(clock::offset_ms()));
    for condition in &mut conditions {
        let before = current.iter().find(|before| before.is_same(condition));
        if before.is_none() && condition.peer.is_none() {
            tracing::warn!("{condition}");
        }
        condition.since = before.map_or(now, |before| before.since);
    }
    if *current != conditions {
        *current = conditions;
        drop(findings);
        send_host_report(member);
    }
}

fn send_host_report(member: &Member) {
    // The lock is held until the report is queued, so that an older report cannot overtake a newer one.
    let findings = member.conditions.findings();
    member.agent().report_host(pb::HostReport {
        unlock_key_id: findings.unlock_key_id.clone(),
        routes: findings.routes.iter().map(Into::into).collect(),
        conditions: findings.by_source.values().flatten().map(Into::into).collect(),
    });
}
