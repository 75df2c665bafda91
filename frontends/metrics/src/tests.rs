//! The metrics of a small cluster, and the rules that `promtool check metrics` has for their names.

use super::cluster::Cluster;
use super::machine::{Filesystem, Machine, ProcFiles};
use super::text::{Format, MetricSubset};
use super::{Containers, MetricsSnapshot};
use expect_test::expect_file;
use rswarm_client::{BackupPolicies, Container};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::model::{BackupPolicy, BackupResult, CronJob, Mode, ServiceSpec, StoredSnapshot};
use rswarm_control::model::{ContainerSpec, Desired, Slot, TaskSpec};
use rswarm_control::time::WallTime;
use rswarm_control::{ServiceId, TaskId};
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const NOW_MS: u64 = 1_795_216_027_500;

fn machine() -> Machine {
    let files = ProcFiles {
        stat: "cpu  300 0 100 900 0 0 0 0 0 0\ncpu0 300 0 100 900 0 0 0 0 0 0\nintr 5 6\nbtime 1795000000\n\
               procs_running 2\nprocs_blocked 1\n",
        loadavg: "0.50 0.25 0.10 1/200 4242\n",
        meminfo: "MemTotal:  2048 kB\nMemFree:  512 kB\nMemAvailable:  1024 kB\nBuffers:  64 kB\nCached:  256 kB\n\
                  Slab:  32 kB\nSwapTotal:  1024 kB\nSwapFree:  1000 kB\n",
        net_dev: "Inter-| Receive | Transmit\n face |bytes packets |bytes packets\n\
                  eth0: 5000 50 0 0 0 0 0 0 7000 70 0 1 0 0 0 0\n",
        diskstats: "   8       0 sda 10 0 80 5 20 0 160 7 0 1500 12\n",
    };
    let mut machine = Machine::read(files);
    machine.kernel = "6.1.0".into();
    machine.distribution = "Debian 12".into();
    machine.filesystems.push(Filesystem {
        device: "/dev/sda1".into(),
        path: "/".into(),
        kind: "ext4".into(),
        size_bytes: 1000,
        free_bytes: 400,
        available_bytes: 300,
    });
    machine
}

/// The counters of a gateway that has served four requests.
pub(super) fn requests() -> pb::HttpCounts {
    let count = pb::HttpCount {
        service: "web".into(),
        version: 7,
        classes: vec![0, 3, 0, 0, 1],
        latencies: vec![1, 2, 1],
        latency_us: 2_500_000,
        aborted: 2,
        broken: 1,
    };
    pb::HttpCounts { latencies_ms: vec![5, 1_000], counts: vec![count] }
}

fn containers() -> Containers {
    let mut spec = TaskSpec { containers: vec![ContainerSpec::new("box:1")], ..TaskSpec::default() };
    spec.containers[0].labels.insert("com.example.customer".into(), "4711".into());
    spec.resources.limits.nano_cpus = 500_000_000;
    spec.resources.limits.memory_bytes = 4000;
    let assigned = AssignedTask {
        id: TaskId(9),
        service: ServiceId(8),
        service_name: "web".into(),
        slot: Slot::Replica(1),
        spec: Arc::new(spec),
        desired_state: Desired::Running,
        is_terminal: false,
        was_started: true,
        is_unhealthy: false,
        addresses: Vec::new(),
        resource_claims: Default::default(),
        registry_credential: None,
        other_credentials: Default::default(),
        depends_on: Vec::new(),
        service_links: Vec::new(),
        may_follow_tags: false,
        storage: Default::default(),
    };
    let usage = pb::TaskUsage {
        cpu_ns: 2_500_000_000,
        user_cpu_ns: 2_000_000_000,
        system_cpu_ns: 500_000_000,
        periods: 40,
        throttled_periods: 4,
        throttled_ns: 250_000_000,
        charged_bytes: 3000,
        memory_bytes: 2000,
        anonymous_bytes: 1500,
        cache_bytes: 1400,
        received_bytes: 11,
        sent_bytes: 12,
        read_bytes: 13,
        written_bytes: 14,
        reads: 4,
        writes: 5,
        pids: 3,
        ..Default::default()
    };
    let running = pb::Container {
        task: TaskId(9).to_string(),
        name: "web.1".into(),
        state: pb::container::State::Running.into(),
        started_at_ns: 1_795_216_000_000_000_000,
        owner: "shop".into(),
        assigned: Some((&assigned).into()),
        usage: Some(usage),
        status: Some((&rswarm_control::model::ContainerStatus::default()).into()),
        ..Default::default()
    };
    let ended = pb::Container {
        task: TaskId(7).to_string(),
        name: "web.1".into(),
        state: pb::container::State::Exited.into(),
        ..Default::default()
    };
    let response = pb::ListContainersResponse {
        containers: vec![running, ended],
        networks: Vec::new(),
        node: "n1".into(),
        hostname: "one".into(),
        http: Some(requests()),
        namespace_usage: [(
            "shop".into(),
            pb::NamespaceUse {
                cpu_seconds: 1.0,
                reserved_cpu_seconds: 2.0,
                memory_byte_seconds: 3.0,
                reserved_memory_byte_seconds: 4.0,
            },
        )]
        .into(),
    };
    Containers::read(response).unwrap_or_else(|failure| panic!("{failure}"))
}

fn cluster() -> Cluster {
    let node = |id: &str, hostname: &str, status: pb::NodeStatus| pb::Node {
        id: id.into(),
        hostname: hostname.into(),
        status: status.into(),
        ..Default::default()
    };
    let task = |observed: pb::Observed, desired: pb::Desired| pb::Task {
        service: "s1".into(),
        observed: observed.into(),
        desired: desired.into(),
        meta: Some(pb::Meta { created_at_ms: NOW_MS - 4000, ..Default::default() }),
        note: "no suitable node (insufficient memory on 2 nodes)".into(),
        ..Default::default()
    };
    let status = pb::StatusResponse {
        nodes: vec![node("n1", "one", pb::NodeStatus::Ready), node("n2", "two", pb::NodeStatus::Down)],
        problem_counts: [("no-place".to_owned(), 1)].into(),
        ..status()
    };
    let spec = pb::ServiceSpec { name: "web".into(), ..Default::default() };
    let config = Some(pb::CanaryConfig { weight: 10, ..Default::default() });
    let canary = Some(pb::Canary { config, phase: pb::CanaryPhase::Analyzing.into(), ..Default::default() });
    let update_status =
        Some(pb::UpdateStatus { state: pb::UpdateState::Updating.into(), canary, ..Default::default() });
    let services = pb::ListServicesResponse {
        services: vec![pb::Service {
            id: "s1".into(),
            spec: Some(spec),
            update_status,
            autoscale: Some(pb::Autoscale {
                policy: Some(Default::default()),
                decisions: vec![Default::default()],
                ..Default::default()
            }),
            ..Default::default()
        }],
        statuses: vec![pb::ServiceStatus { running: 1, desired: 3, ..Default::default() }],
    };
    let tasks = vec![
        task(pb::Observed::Running, pb::Desired::Running),
        task(pb::Observed::Preparing, pb::Desired::Running),
        task(pb::Observed::Pending, pb::Desired::Running),
        task(pb::Observed::Failed, pb::Desired::Shutdown),
    ];
    Cluster {
        status,
        services,
        tasks,
        syncs: vec![rswarm_control::model::GitSync {
            name: "ops".into(),
            stacks: [("shop".into(), Default::default())].into(),
            ..Default::default()
        }],
        cron_jobs: vec![cron_job()],
        backups: backups(),
        namespaces: vec![namespace()],
    }
}

fn namespace() -> pb::NamespaceStatus {
    let quota = [("cpu".into(), 2_000_000_000)].into();
    let namespace = Some(pb::Namespace { name: "shop".into(), quota, ..Default::default() });
    pb::NamespaceStatus { namespace, used: [("cpu".into(), 1_000_000_000)].into() }
}

fn cron_job() -> CronJob {
    let job = ServiceSpec {
        name: "report".into(),
        labels: Default::default(),
        mode: Mode::GlobalJob { deadline: Default::default() },
        task: Default::default(),
        update: Default::default(),
        rollback: Default::default(),
        endpoint: Default::default(),
        depends_on: Default::default(),
        optional_dependencies: Default::default(),
        scheduling: None,
        strategy: None,
        defaults: Default::default(),
        spelling: None,
    };
    let wire = pb::CronJob {
        name: job.name.clone(),
        spec: Some((&rswarm_control::model::CronSpec::default()).into()),
        job: Some((&job).into()),
        next_ms: Some(NOW_MS + 500),
        succeeded: 4,
        failed: 3,
        missed: 2,
        skipped: 1,
        last_success_ms: Some(NOW_MS - 9500),
        ..Default::default()
    };
    wire.try_into().expect("a valid cron job")
}

/// The cluster has never been backed up, and the last backup of `db` reached one of its destinations.
fn backups() -> BackupPolicies {
    let last = Some(BackupResult {
        started_at: WallTime(NOW_MS - 7500),
        error: "the destination is full".into(),
        stored: vec![StoredSnapshot { total_bytes: 900, sent_bytes: 70, ..Default::default() }],
        ..Default::default()
    });
    let next = Some(WallTime(NOW_MS + 2500));
    let db =
        BackupPolicy { volume: "db".into(), next, last_stored: last.clone(), last, ..Default::default() };
    BackupPolicies { policies: vec![BackupPolicy::default(), db], unprotected: vec!["cache".into()] }
}

fn status() -> pb::StatusResponse {
    pb::StatusResponse {
        version: "1.2".into(),
        node_id: "n1".into(),
        cluster_id: "c1".into(),
        leader_id: "n1".into(),
        role: pb::Role::Manager.into(),
        quorum: true,
        term: 2,
        applied: 70,
        ..Default::default()
    }
}

fn written(format: Format) -> String {
    part(format, MetricSubset::All)
}

/// The data that the leader collects.
pub(super) fn facts() -> MetricsSnapshot {
    MetricsSnapshot {
        now_ms: NOW_MS,
        status: status(),
        containers: containers(),
        machine: machine(),
        cluster: Some(cluster()),
    }
}

fn part(format: Format, part: MetricSubset) -> String {
    facts().write(format, part).concat().replace(std::env::consts::ARCH, "ARCH")
}

#[test]
fn a_small_cluster_has_the_metrics_that_dashboards_ask_for() {
    expect_file!["small_cluster.prom"].assert_eq(&written(Format::Prometheus));
}

#[test]
fn other_labels_of_containers_cause_no_series() {
    let labels = |container: &Container| container.labels("n1");
    assert!(containers().all.iter().any(|one| labels(one).contains_key("com.example.customer")));
    let text = written(Format::Prometheus);
    assert!(!text.contains("customer") && !text.contains("4711"), "{text}");
}

/// The types of all metrics by their names.
fn types(text: &str) -> BTreeMap<&str, &str> {
    let lines = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    lines.filter_map(|line| line.split_once(' ')).collect()
}

#[test]
fn metric_names_include_type_and_unit() {
    let text = written(Format::Prometheus);
    let types = types(&text);
    assert!(types.len() > 60, "{}", types.len());
    for (name, kind) in types {
        // These names keep the kernel's spelling.
        let is_snake_case = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        assert!(is_snake_case || name.starts_with("node_memory_"), "{name}");
        match kind {
            "counter" => assert!(name.ends_with("_total"), "{name}"),
            "gauge" => assert!(!name.ends_with("_total"), "{name}"),
            "histogram" => assert!(name.ends_with("_seconds"), "{name}"),
            other => assert!(other == "untyped" && name.starts_with("swarm_manager_"), "{name}: {other}"),
        }
        for unit in ["_ms", "_ns", "_us", "_sec", "_kb", "_milliseconds", "_percent", "_minutes"] {
            assert!(!name.ends_with(unit) && !name.contains(&format!("{unit}_")), "{name}: not a base unit");
        }
    }
}

#[test]
fn each_metric_is_described_once_and_each_series_exists_once() {
    for format in [Format::Prometheus, Format::OpenMetrics] {
        let text = written(format);
        let mut series = BTreeSet::new();
        for line in text.lines() {
            let key = if line.starts_with('#') { line } else { line.rsplit_once(' ').expect("a value").0 };
            assert!(series.insert(key.to_owned()), "{key} is there twice");
        }
        assert_eq!(text.ends_with("# EOF\n"), format == Format::OpenMetrics);
    }
}

#[test]
fn the_parts_have_no_metric_in_common() {
    let of = |name: &str| part(Format::Prometheus, MetricSubset::from_name(name).expect("a part"));
    let all = of("");
    let containers = of("containers");
    let node = of("node");
    let all = types(&all);
    let containers = types(&containers);
    let node = types(&node);
    assert!(containers.contains_key("container_cpu_usage_seconds_total"));
    assert!(node.contains_key("node_load1") && node.contains_key("node_meta"));
    assert!(containers.keys().all(|name| !node.contains_key(name)));
    assert!(containers.keys().chain(node.keys()).all(|name| all.contains_key(name)));
    assert_eq!(MetricSubset::from_name("other"), None);
}

#[test]
fn only_the_leader_counts_the_tasks_of_services() {
    let mut facts = MetricsSnapshot {
        now_ms: NOW_MS,
        status: pb::StatusResponse { leader_id: "n2".into(), ..status() },
        containers: containers(),
        machine: Machine::default(),
        cluster: None,
    };
    assert!(!super::cluster::is_leader(&facts.status) && super::cluster::is_leader(&status()));
    let text = facts.write(Format::Prometheus, MetricSubset::All).concat();
    assert!(text.contains("rswarm_raft_leader 0\n") && !text.contains("rswarm_service_tasks"), "{text}");
    // A machine without a cluster has metrics, too.
    facts.status = pb::StatusResponse::default();
    assert!(!facts.write(Format::Prometheus, MetricSubset::All).concat().contains("node_meta"));
}

#[test]
fn the_documentation_lists_our_own_metrics() {
    let page = include_str!("../../../docs/metrics.md");
    let named: BTreeSet<&str> = page.split('`').filter(|span| is_own(span)).collect();
    let text = written(Format::Prometheus);
    let exist: BTreeSet<&str> = types(&text).into_keys().filter(|name| is_own(name)).collect();
    assert_eq!(named, exist);
}

/// Whether a token is the name of an rswarm-specific metric.
fn is_own(word: &str) -> bool {
    word.starts_with("rswarm_") && word.chars().all(|c| c.is_ascii_lowercase() || c == '_')
}

#[test]
fn the_local_and_cluster_subsets_add_up_to_all_metrics() {
    let facts = facts();
    let of_node = |part| facts.write(Format::Prometheus, part).concat();
    let of_cluster = |cluster| crate::write_cluster(cluster, Format::Prometheus, facts.now_ms).concat();
    assert_eq!(
        [of_node(MetricSubset::Local), of_cluster(facts.cluster.as_ref())].concat(),
        of_node(MetricSubset::All)
    );
    let leaderless = of_cluster(None);
    assert!(leaderless.lines().filter(|line| !line.starts_with('#')).eq(["rswarm_cluster_has_leader 0"]));
}
