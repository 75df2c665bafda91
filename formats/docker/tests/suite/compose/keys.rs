//! Each key that the manual lists has its effect.

use super::{
    Case, container, declared, env, file, files, options, port, project, task, texts, volume, web, with,
};
use rswarm_control::model::{
    Condition, Device, EndpointMode, FileReference, HOST_GATEWAY_ADDR, HealthTest, Mode, Mount, OnChange,
    PortMode, PortSpec, Probe, Propagation, Protocol, RestartCondition, Seccomp, Swap, Ulimit, UpdateOrder,
    Userns,
};
use rswarm_formats::compose::load::{load, write};
use rswarm_formats::compose::{LoadResult, keys};
use rswarm_formats::files::Outcome;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// Checks that each line changes the service as expected.
pub(super) fn check(cases: &[Case]) {
    let plain = web("");
    for (line, change) in cases {
        let mut expected = plain.spec.clone();
        change(&mut expected);
        assert_eq!(web(line).spec, expected, "{line}");
    }
}

const CONTAINER: &[Case] = &[
    ("cap_add: [net_admin, CAP_CHOWN]", |s| container(s).options.cap_add = texts(&["NET_ADMIN", "CHOWN"])),
    ("attach: false", |_| ()),
    ("develop: {watch: []}", |_| ()),
    ("expose: [80]", |_| ()),
    ("pre_stop: [{command: a b, user: root}]", |s| {
        let action = Some(rswarm_control::model::Probe::Command(vec!["a".into(), "b".into()]));
        let hook = rswarm_control::model::LifecycleHook { action, user: "root".into(), ..Default::default() };
        container(s).options.pre_stop = vec![hook];
    }),
    ("post_start: [{command: [a]}]", |s| {
        let hook = rswarm_formats::short::parse_hook(r#"["a"]"#).expect("a hook");
        container(s).options.post_start = vec![hook];
    }),
    ("x-scratch: ['name=a,target=/a']", |s| {
        let mount = rswarm_formats::short::parse_scratch("name=a,target=/a").expect("a mount");
        container(s).options.scratch = vec![mount];
    }),
    ("ipc: host", |s| container(s).options.host_ipc = true),
    ("logging: {driver: syslog, options: {tag: web}}", |_| ()),
    ("pid: host", |s| container(s).options.host_pid = true),
    ("platform: ''", |_| ()),
    ("ports: ['0.0.0.0:80:80', '[::]:80:80', '127.0.0.1:81:80']", |s| {
        let bound = PortSpec { host_ip: "127.0.0.1".parse().ok(), ..port(Some(81), 80) };
        s.endpoint.ports = vec![port(Some(80), 80), bound];
    }),
    ("privileged: true", |s| container(s).options.privileged = true),
    ("pull_policy: always", |_| ()),
    ("pull_refresh_after: 1h", |_| ()),
    ("x-endpoints: web=80:8080", |s| s.endpoint.named = vec!["web=80:8080".parse().expect("valid")]),
    ("x-on-unhealthy: keep", |s| container(s).keeps_unhealthy = true),
    ("env_file: more.env\n    environment: {A: own}", |s| {
        container(s).env = env(&[("A", "own"), ("B", "own/abc"), ("PASSWORD", "pa")]);
    }),
    ("cap_drop: [ALL]", |s| container(s).options.cap_drop = texts(&["ALL"])),
    ("command: nginx -g 'daemon off;'", |s| container(s).args = texts(&["nginx", "-g", "daemon off;"])),
    ("command: [a, b c]", |s| container(s).args = texts(&["a", "b c"])),
    ("command:", |_| ()),
    ("configs: [site]", |s| container(s).options.configs = vec![file("shop_site", "site")]),
    ("devices: [nvidia.com/gpu=0]", |s| {
        container(s).options.devices = vec![Device::from_cdi_name("nvidia.com/gpu=0")]
    }),
    ("dns: 192.0.2.53", |s| {
        container(s).options.dns.servers = vec!["192.0.2.53".parse().expect("an address")]
    }),
    ("dns_opt: ['ndots:2']", |s| container(s).options.dns.options = texts(&["ndots:2"])),
    ("dns_search: [example.org]", |s| container(s).options.dns.search = texts(&["example.org"])),
    ("domainname: example.org", |s| container(s).options.domainname = "example.org".into()),
    ("entrypoint: /start now", |s| container(s).command = texts(&["/start", "now"])),
    ("entrypoint: ['']", |s| container(s).command = texts(&[""])),
    ("entrypoint: ''\n    command: a b", |s| container(s).command = texts(&["a", "b"])),
    ("env_file: web.env", |s| container(s).env = env(&[("A", "file"), ("LEVEL", "debug")])),
    ("env_file: [{path: none.env, required: false}]", |_| ()),
    ("environment: {A: 0440, B: yes, C: '', TOKEN: }", |s| {
        container(s).env = env(&[("A", "0440"), ("B", "yes"), ("C", ""), ("TOKEN", "abc")]);
    }),
    ("environment: [A=1=2, TOKEN]", |s| container(s).env = env(&[("A", "1=2"), ("TOKEN", "abc")])),
    ("extra_hosts: ['db:192.0.2.7', 'six=::1']", |s| {
        let host = |name: &str, text: &str| (name.to_owned(), text.parse::<IpAddr>().expect("an address"));
        container(s).options.hosts = vec![host("db", "192.0.2.7"), host("six", "::1")];
    }),
    ("extra_hosts: {db: [192.0.2.7]}", |s| {
        container(s).options.hosts = vec![("db".into(), "192.0.2.7".parse().expect("an address"))];
    }),
    ("extra_hosts: ['host.docker.internal:host-gateway']", |s| {
        container(s).options.hosts = vec![("host.docker.internal".into(), HOST_GATEWAY_ADDR)];
    }),
    ("gpus: all", |s| container(s).options.devices = vec![Device::from_cdi_name("nvidia.com/gpu=all")]),
    ("group_add: [audio, 44]", |s| container(s).options.groups = texts(&["audio", "44"])),
    ("healthcheck: {test: curl -f localhost, interval: 1m30s, retries: 5}", |s| {
        let health = &mut container(s).health;
        health.test = HealthTest::Probe(Probe::Shell("curl -f localhost".into()));
        health.interval = Some(Duration::from_secs(90));
        health.retries = Some(5);
    }),
    ("healthcheck: {disable: true, interval: 5s}", |s| container(s).health.test = HealthTest::None),
    ("hostname: '{{.Node.Hostname}}'", |s| container(s).hostname = Some("{{.Node.Hostname}}".into())),
    ("init: true", |s| container(s).init = true),
    ("label_file: web.env", |s| {
        let labels =
            [("A", "file"), ("LEVEL", "debug")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        container(s).labels.extend(labels);
    }),
    ("labels: [tier=front]", |s| drop(container(s).labels.insert("tier".into(), "front".into()))),
    ("logging: {driver: json-file, options: {max-file: 3}}", |s| {
        let log = &mut container(s).options.log;
        log.name = Some("json-file".into());
        log.options.insert("max-file".into(), "3".into());
    }),
    ("oom_score_adj: -500", |s| container(s).options.oom_score_adj = -500),
    ("read_only: 'yes'", |s| container(s).read_only = true),
    ("secrets: [{source: key, target: /k, uid: '103', mode: 0440, x-on-change: signal=HUP}]", |s| {
        let on_change = OnChange::Signal("HUP".into());
        let file = FileReference { uid: 103, mode: 0o440, on_change, ..file("shop_key", "/k") };
        container(s).options.secrets = vec![file];
    }),
    ("security_opt: ['apparmor:unconfined']", |s| container(s).options.apparmor = "unconfined".into()),
    ("security_opt: ['seccomp:unconfined', no-new-privileges]", |s| {
        container(s).options.seccomp = Seccomp::Unconfined;
    }),
    ("shm_size: 128m", |s| container(s).options.shm_bytes = Some(128 << 20)),
    ("stdin_open: true", |s| container(s).options.stdin = true),
    ("stop_grace_period: 90s", |s| container(s).stop_grace = Duration::from_secs(90)),
    ("stop_signal: SIGINT", |s| container(s).stop_signal = Some("SIGINT".into())),
    ("sysctls: {net.core.somaxconn: 1024}", |s| {
        container(s).options.sysctls = [("net.core.somaxconn".to_owned(), "1024".to_owned())].into();
    }),
    ("tmpfs: '/run:size=64m,exec'", |s| {
        container(s).mounts = vec![Mount::Tmpfs {
            target: "/run".into(),
            size_bytes: Some(64 << 20),
            mode: None,
            exec: true,
            uid: 0,
            gid: 0,
        }];
    }),
    ("tty: true", |s| container(s).tty = true),
    ("ulimits: {nofile: {soft: 10, hard: 20}}", |s| {
        container(s).options.ulimits = [("nofile".to_owned(), Ulimit { soft: 10, hard: 20 })].into();
    }),
    ("use_api_socket: true", |s| {
        let source = "/var/run/docker.sock".to_owned();
        let target = "/var/run/docker.sock".to_owned();
        let propagation = Propagation::Private;
        container(s).mounts =
            vec![Mount::Bind { source, target, read_only: false, propagation, scope: Default::default() }];
    }),
    ("user: 1000", |s| container(s).user = Some("1000".into())),
    ("userns_mode: auto", |s| container(s).options.userns = Userns::Auto),
    ("volumes: ['data:/data:ro']", |s| container(s).mounts = vec![volume("shop_data", true)]),
    ("volumes: ['~/h:/b:ro,z']", |s| {
        let source = "/home/ann/h".into();
        let target = "/b".into();
        let propagation = Propagation::Private;
        container(s).mounts =
            vec![Mount::Bind { source, target, read_only: true, propagation, scope: Default::default() }];
    }),
    ("volumes: [/data]", |s| container(s).mounts = vec![volume("", false)]),
    ("volumes: [{type: volume, source: data, target: /data}]", |s| {
        container(s).mounts = vec![volume("shop_data", false)];
    }),
    ("working_dir: /srv", |s| container(s).workdir = Some("/srv".into())),
    ("x-other: {a: 1}", |_| ()),
];

const SERVICE: &[Case] = &[
    ("blkio_config: {weight: 300}", |s| task(s).resources.bounds.io_weight = 300),
    ("cpu_period: 50000\n    cpu_quota: 25000", |s| task(s).resources.limits.nano_cpus = 500_000_000),
    ("cpu_quota: 50000", |s| task(s).resources.limits.nano_cpus = 500_000_000),
    ("cpus: 0.5", |s| task(s).resources.limits.nano_cpus = 500_000_000),
    ("depends_on: [db]", |s| {
        s.depends_on.insert("shop_db".into(), Condition::Started);
    }),
    ("depends_on: {db: {condition: service_healthy}}", |s| {
        s.depends_on.insert("shop_db".into(), Condition::Healthy);
    }),
    ("depends_on: {gone: {condition: service_started, required: false}}", |_| ()),
    ("deploy: {endpoint_mode: dnsrr}", |s| s.endpoint.mode = EndpointMode::Dnsrr),
    ("deploy: {labels: {a: b}}", |s| drop(s.labels.insert("a".into(), "b".into()))),
    ("deploy: {mode: global}", |s| s.mode = Mode::Global),
    ("deploy: {replicas: '3'}", |s| s.mode = Mode::Replicated { replicas: 3 }),
    ("deploy: {mode: replicated-job, replicas: 5}", |s| {
        s.mode = Mode::ReplicatedJob { completions: 5, max_concurrent: 0, deadline: Duration::ZERO };
        task(s).restart.condition = RestartCondition::OnFailure;
    }),
    ("deploy: {placement: {constraints: [node.role == manager], max_replicas_per_node: 2}}", |s| {
        let placement = &mut task(s).placement;
        placement.constraints = vec!["node.role==manager".parse().expect("a constraint")];
        placement.max_per_node = 2;
    }),
    ("deploy: {placement: {preferences: [{spread: node.labels.zone}]}}", |s| {
        task(s).placement.preferences = vec!["spread=node.labels.zone".parse().expect("a preference")];
    }),
    ("deploy: {resources: {limits: {cpus: '0.50', memory: 50M, pids: 10}}}", |s| {
        let resources = &mut task(s).resources;
        resources.limits.nano_cpus = 500_000_000;
        resources.limits.memory_bytes = 50 << 20;
        resources.bounds.pids = Some(10);
    }),
    (
        "deploy: {resources: {reservations: {generic_resources: [{discrete_resource_spec: {kind: gpu, value: 2}}]}}}",
        |s| task(s).resources.generic = [("gpu".to_owned(), 2)].into(),
    ),
    ("deploy: {resources: {reservations: {devices: [{capabilities: [gpu], count: 1}]}}}", |s| {
        task(s).resources.generic = [("nvidia.com/gpu".to_owned(), 1)].into();
    }),
    ("deploy: {restart_policy: {condition: none}}", |s| task(s).restart.condition = RestartCondition::None),
    ("deploy: {update_config: {parallelism: 0, order: start-first}}", |s| {
        s.update.parallelism = 0;
        s.update.order = UpdateOrder::StartFirst;
    }),
    ("mem_limit: 64m", |s| task(s).resources.limits.memory_bytes = 64 << 20),
    ("mem_reservation: 64m", |s| task(s).resources.reservations.memory_bytes = 64 << 20),
    ("memswap_limit: -1", |s| task(s).resources.bounds.swap = Swap::Unlimited),
    ("pids_limit: -1", |s| task(s).resources.bounds.pids = Some(0)),
    ("platform: linux/arm64", |s| {
        task(s).placement.constraints = vec!["node.platform.arch==arm64".parse().expect("a constraint")];
    }),
    ("ports: [80, '8080:80', 22:22]", |s| {
        s.endpoint.ports = vec![port(None, 80), port(Some(8080), 80), port(Some(22), 22)];
    }),
    ("ports: ['8000-8001:80', '90-91:90-91', '0.0.0.0:1:1']", |s| {
        let pairs = [(8000, 80), (8001, 80), (90, 90), (91, 91), (1, 1)];
        s.endpoint.ports = pairs.map(|(published, target)| port(Some(published), target)).into();
    }),
    ("ports: [{target: 53, published: '53', protocol: udp, mode: host}]", |s| {
        s.endpoint.ports =
            vec![PortSpec { protocol: Protocol::Udp, mode: PortMode::Host, ..port(Some(53), 53) }];
    }),
    ("restart: on-failure:3", |s| {
        let restart = &mut task(s).restart;
        restart.condition = RestartCondition::OnFailure;
        restart.max_attempts = Some(3);
    }),
    ("restart: no", |s| task(s).restart.condition = RestartCondition::None),
    ("restart: unless-stopped", |_| ()),
    ("scale: 3", |s| s.mode = Mode::Replicated { replicas: 3 }),
    ("storage_opt: {size: 1g}", |s| task(s).resources.bounds.layer_bytes = Some(1 << 30)),
    ("x-api: admin", |s| drop(s.labels.insert("rswarm.api".into(), "admin".into()))),
    ("x-http: a.test", |s| s.endpoint.http = vec!["a.test".parse().expect("a route")]),
    ("x-http: [a.test, b.test/api=8080]", |s| {
        s.endpoint.http = ["a.test", "b.test/api=8080"].map(|route| route.parse().expect("a route")).into();
    }),
];

#[test]
fn keys_of_the_container_are_applied() {
    check(CONTAINER);
}

#[test]
fn keys_of_the_service_are_applied() {
    check(SERVICE);
}

#[test]
fn a_merged_file_declares_the_same() {
    for (line, _) in CONTAINER.iter().chain(SERVICE) {
        let text = project(line);
        let LoadResult::Done(merged) = load(&files(&text), &options()) else { panic!("{line}") };
        let first = declared(&text);
        let again = declared(&write(&merged.root));
        assert_eq!(first.services, again.services, "{line}");
        assert_eq!((first.networks, first.file_objects), (again.networks, again.file_objects), "{line}");
    }
}

#[test]
fn every_applied_key_is_tested() {
    // These have tests of their own, or are read by the loader.
    let others = [
        "build",
        "container_name",
        "extends",
        "image",
        "links",
        "network_mode",
        "networks",
        "profiles",
        "x-autoscale",
        "x-cron",
    ];
    let lines = CONTAINER.iter().chain(SERVICE).map(|(line, _)| line.split(':').next().unwrap_or_default());
    let tested: BTreeSet<&str> = lines.chain(others).collect();
    for key in keys().iter().filter(|key| key.outcome == Outcome::Applied) {
        if let Some(name) = key.path.strip_prefix("services.*.").filter(|name| !name.contains('.')) {
            assert!(tested.contains(name), "{name}");
        }
    }
}

#[test]
fn keys_without_effect_are_noted_and_impossible_ones_rejected() {
    for key in keys() {
        let name = key.path.strip_prefix("services.*.").filter(|name| !name.contains('.'));
        let Some(name) = name.filter(|_| key.outcome != Outcome::Applied) else { continue };
        let declared = with(&format!("{name}: anything"));
        let found = declared.diagnostics.iter().find(|warning| warning.outcome == key.outcome);
        let warning = found.unwrap_or_else(|| panic!("{name}: {:?}", declared.diagnostics));
        assert_eq!(warning.line, 4, "{name}");
        assert!(key.warning.ends_with(&warning.text), "{name}: {}", warning.text);
        assert_eq!(declared.is_valid(), key.outcome == Outcome::Noted, "{name}");
        assert!(with(&format!("{name}: false")).is_valid(), "{name}: it asks for nothing");
    }
}

#[test]
fn the_manual_lists_all_keys() {
    let page = include_str!("../../../../../docs/compose.md");
    let rows: Vec<String> = keys()
        .iter()
        .map(|key| {
            let outcome = match key.outcome {
                Outcome::Applied => "applied",
                Outcome::Noted => "noted",
                Outcome::Rejected => "refused",
            };
            format!("| `{}` | {outcome} | {} |", key.path, key.warning).replace("|  |", "| |")
        })
        .collect();
    let is_row = |line: &&str| line.starts_with("| `");
    assert_eq!(page.lines().filter(is_row).count(), rows.len(), "each key has a row");
    let mut rows = rows.iter();
    let lines =
        page.lines().map(|line| if is_row(&line) { rows.next().map_or(line, String::as_str) } else { line });
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compose.md");
    expect_test::expect_file![path].assert_eq(&(lines.collect::<Vec<_>>().join("\n") + "\n"));
}

/// Values of every shape.
pub(super) const SHAPES: [&str; 22] = [
    "",
    "x",
    "-1",
    "0",
    "1-",
    "a:b:c:d",
    "'/'",
    "'='",
    "':'",
    "'~/'",
    "é",
    "99999999999999999999",
    "[]",
    "[x]",
    "['']",
    "[[x]]",
    "[{}, ~]",
    "[{source: data, target: /}, {path: x, rate: 1}]",
    "{}",
    "{a: b}",
    "{a: [b], c: {d: e}, f: }",
    "{test: [CMD], resources: [], limits: {cpus: {}}, placement: x}",
];
