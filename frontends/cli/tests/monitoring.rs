//! Tests the alerts and the dashboard of the built-in `monitoring` stack against the metrics that nodes export. If
//! Prometheus's `promtool` is installed, it evaluates them, along with queries from third-party dashboards.

mod dashboards;

use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// The metrics of a small cluster. One of its nodes is down, and two tasks do not run.
const METRICS: &str = include_str!("../../metrics/src/small_cluster.prom");
const DASHBOARD: &str = include_str!("../../../libs/deploy/src/stack/builtin/monitoring/cluster.json");
const RULES: &str = include_str!("../../../libs/deploy/src/stack/builtin/monitoring/rules.yml");

/// Series with their values when everything is failing, and when everything is healthy.
const SERIES: [(&str, u32, u32); 12] = [
    (r#"rswarm_cluster_has_leader{instance="a"}"#, 0, 1),
    (r#"rswarm_node_up{instance="a", node="two", node_id="n2"}"#, 0, 1),
    (r#"rswarm_service_tasks{instance="a", service="web", state="desired"}"#, 3, 3),
    (r#"rswarm_service_tasks{instance="a", service="web", state="running"}"#, 1, 3),
    (r#"rswarm_problems{instance="a", kind="crash-loop"}"#, 1, 0),
    (r#"rswarm_problems{instance="a", kind="certificate"}"#, 1, 0),
    (r#"rswarm_problems{instance="a", kind="no-place"}"#, 1, 0),
    (r#"node_filesystem_avail_bytes{instance="a", device="/dev/sda1", fstype="ext4"}"#, 10, 50),
    (r#"node_filesystem_size_bytes{instance="a", device="/dev/sda1", fstype="ext4"}"#, 100, 100),
    (r#"node_memory_MemAvailable_bytes{instance="a"}"#, 5, 50),
    (r#"node_memory_MemTotal_bytes{instance="a"}"#, 100, 100),
    (r#"rswarm_node_up{instance="a", node="one", node_id="n1"}"#, 1, 1),
];
const NODE: &str = r#"node_meta{instance="a", node_name="two", node_id="n2"}"#;
/// Absent if the node is drained.
const OTHER_NODE: &str = r#"node_meta{instance="b", node_name="one", node_id="n1"}"#;

/// The queries of all panels, with their titles.
fn queries() -> Vec<(String, String)> {
    let dashboard: Json = serde_json::from_str(DASHBOARD).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let queries = panels.flat_map(|panel| {
        let title = panel["title"].as_str().expect("a title");
        let targets = panel["targets"].as_array().expect("targets").iter();
        targets.map(move |target| {
            let query = target["expr"].as_str().expect("a query");
            (title.to_owned(), query.replace("$__rate_interval", "1m"))
        })
    });
    queries.collect()
}

/// The tokens in queries that may be metric or label names.
fn names(text: &str) -> BTreeSet<&str> {
    let message = text.split(|c: char| c != '_' && !c.is_ascii_alphanumeric());
    message.filter(|word| word.contains('_') && !word.starts_with('_')).collect()
}

/// The output of `promtool test rules` for these series and queries; `None` if it is not installed.
fn judged(series: &Json, queries: &Json) -> Option<String> {
    let rules = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../libs/deploy/src/stack/builtin/monitoring/rules.yml");
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("test.yml");
    let test = json!({
        "rule_files": [rules],
        "evaluation_interval": "15s",
        "tests": [{ "interval": "15s", "input_series": series, "promql_expr_test": queries }],
    });
    std::fs::write(&file, test.to_string()).expect("a file");
    match Command::new("promtool").args(["test", "rules"]).arg(&file).output() {
        Ok(output) => {
            let text = [output.stdout, output.stderr].concat();
            Some(format!("{}\n{}", output.status.success(), String::from_utf8_lossy(&text)))
        }
        Err(error) => {
            rswarm_testing::skip_missing_program!("promtool does not run: {error}");
            None
        }
    }
}

fn expected(query: &str, samples: &Json) -> Json {
    json!({ "expr": query, "eval_time": "15m", "exp_samples": samples })
}

#[test]
fn alerts_and_panels_query_metrics_that_exist() {
    let known = names(METRICS);
    let rules = RULES.replace("group_left", "");
    let absent: Vec<&str> = names(&rules).into_iter().filter(|name| !known.contains(name)).collect();
    assert!(absent.is_empty(), "in the alerts: {absent:?}");
    assert_eq!(RULES.matches("- alert: ").count(), 10);
    for (title, query) in queries() {
        let query = query.replace("group_left", "").replace("histogram_quantile", "");
        let absent: Vec<&str> = names(&query).into_iter().filter(|name| !known.contains(name)).collect();
        assert!(absent.is_empty(), "in the panel {title}: {absent:?}");
    }
}

/// The series of the small cluster, as Prometheus has them after some time.
fn small_cluster() -> Json {
    let lines = METRICS.lines().filter(|line| !line.starts_with('#'));
    let series = lines.map(|line| {
        let (name, value) = line.rsplit_once(' ').expect("a value");
        let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
        let comma = if labels == "}" { "" } else { "," };
        // Counters grow.
        let step = if name.ends_with("_total") { 15 } else { 0 };
        json!({
            "series": format!(r#"{name}{{instance="a",job="rswarm"{comma}{labels}"#),
            "values": format!("{value}+{step}x80"),
        })
    });
    series.collect()
}

/// The expectation that a query returns some series, or none.
fn finds(query: &str, some: bool) -> Json {
    let samples = if some { json!([{ "labels": "{}", "value": 1 }]) } else { json!([]) };
    expected(&format!("count({query}) > bool 0"), &samples)
}

#[test]
fn each_panel_has_data_for_a_small_cluster() {
    let found = queries().into_iter().map(|(_, query)| finds(&query, true));
    if let Some(verdict) = judged(&small_cluster(), &found.collect()) {
        assert!(verdict.starts_with("true"), "{verdict}");
    }
}

#[test]
fn dashboards_for_docker_swarm_are_filled_but_for_known_gaps() {
    let filled = dashboards::FILLED
        .iter()
        .flat_map(|(source, queries)| queries.iter().map(move |query| (source, query)));
    let filled: Vec<(&&str, String)> =
        filled.map(|(source, query)| (source, dashboards::full(query))).collect();
    let known = names(METRICS);
    for (source, query) in &filled {
        let requested = names(query).into_iter().filter(|name| {
            let kinds = ["container_", "engine_", "machine_", "node_"];
            kinds.iter().any(|kind| name.starts_with(kind)) && !name.starts_with("container_label_")
        });
        let absent: Vec<&str> = requested.filter(|name| !known.contains(name)).collect();
        assert!(absent.is_empty(), "{source}: {absent:?}");
    }
    let filled = filled.iter().map(|(_, query)| finds(query, true));
    let empty = dashboards::EMPTY.iter().map(|(source, query, reason)| {
        eprintln!("{source}: {query} finds nothing: {reason}");
        finds(&dashboards::full(query), false)
    });
    if let Some(verdict) = judged(&small_cluster(), &filled.chain(empty).collect()) {
        assert!(verdict.starts_with("true"), "{verdict}");
    }
}

#[test]
fn each_alert_fires_when_it_should_and_none_when_all_is_well() {
    let alerts = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let alerts = alerts.filter(|name| *name != "ClusterMetricsMissing");
    let all = alerts.map(|name| json!({ "labels": format!("{{alertname=\"{name}\"}}"), "value": 1 }));
    for (is_well, firing) in [(false, all.collect()), (true, json!([]))] {
        let series = SERIES.iter().map(|(name, wrong, well)| (*name, if is_well { *well } else { *wrong }));
        let series = series.chain([(NODE, 1)]).chain(is_well.then_some((OTHER_NODE, 1)));
        let series =
            series.map(|(name, value)| json!({ "series": name, "values": format!("{value}x80") })).collect();
        let query = r#"group by (alertname) (ALERTS{alertstate="firing"})"#;
        if let Some(verdict) = judged(&series, &json!([expected(query, &firing)])) {
            assert!(verdict.starts_with("true"), "{verdict}");
        }
    }
}

#[test]
fn missing_cluster_metrics_raise_an_alert_and_never_look_healthy() {
    let panels = queries().into_iter().map(|(title, query)| finds(&query, title == "Alerts"));
    let firing = json!([{ "labels": r#"{alertname="ClusterMetricsMissing"}"#, "value": 1 }]);
    let all = panels.chain([expected("group by (alertname) (ALERTS)", &firing)]);
    if let Some(verdict) = judged(&json!([{ "series": NODE, "values": "1x80" }]), &all.collect()) {
        assert!(verdict.starts_with("true"), "{verdict}");
    }
}
