use super::*;
use crate::model::*;
use crate::testing::{MIB, Testbed, init, port, spec, with_task};
use expect_test::{Expect, expect};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

fn create(spec: ServiceSpec) -> Request {
    Request::CreateService { spec, networks: vec![] }
}

#[allow(clippy::needless_pass_by_value)]
fn rejected(change: impl FnOnce(&mut ServiceSpec), expected: Expect) {
    let mut wanted = spec("web", 1);
    change(&mut wanted);
    expected.assert_eq(&Testbed::new().message(&create(wanted)));
}

#[allow(clippy::needless_pass_by_value)]
fn refused_task(change: impl FnOnce(&mut TaskSpec), expected: Expect) {
    rejected(|spec| change(Arc::make_mut(&mut spec.task)), expected);
}

#[rustfmt::skip]
#[test]
fn invalid_specs_are_rejected() {
    rejected(|s| s.name = String::new(), expect!["Invalid: service name `` is not allowed: use 1 to 63 letters, digits, `-` and `_`, beginning and ending with a letter or digit"]);
    rejected(|s| s.name = "a b".into(), expect!["Invalid: service name `a b` is not allowed: use 1 to 63 letters, digits, `-` and `_`, beginning and ending with a letter or digit"]);
    rejected(|s| s.name = "-web".into(), expect!["Invalid: service name `-web` is not allowed: use 1 to 63 letters, digits, `-` and `_`, beginning and ending with a letter or digit"]);
    rejected(|s| s.name = "x".repeat(63), expect!["done"]);
    rejected(|s| s.mode = Mode::Replicated { replicas: 1_000_000 }, expect!["Invalid: replicas: 1000000 exceeds the maximum of 100000"]);
    rejected(|s| (s.mode, Arc::make_mut(&mut s.task).placement.max_per_node) = (Mode::Global, 1), expect!["Invalid: max replicas per node: not allowed for a global service, which runs one task on each node"]);
    rejected(|s| s.update.max_failure_permille = 1001, expect!["Invalid: update: the failure ratio must be between 0 and 1"]);
    rejected(|s| s.endpoint.ports = vec![port(Some(0), 80, PortMode::Ingress)], expect!["Invalid: publish: invalid port 0"]);
    rejected(|s| s.endpoint.ports = vec![port(None, 80, PortMode::Host)], expect!["done"]);
    rejected(|s| s.endpoint.ports = vec![port(Some(80), 80, PortMode::Ingress), port(Some(80), 81, PortMode::Host)], expect!["Invalid: publish: duplicate port 80"]);
    rejected(|s| (s.endpoint.mode, s.endpoint.ports) = (EndpointMode::Dnsrr, vec![port(Some(80), 80, PortMode::Ingress)]), expect!["Invalid: endpoint mode: a port published with mode ingress cannot be used with dnsrr; publish it with mode=host"]);
    rejected(|s| s.endpoint.ports = vec![PortSpec { protocol: Protocol::Udp, proxy_protocol: true, ..port(None, 53, PortMode::Ingress) }], expect!["Invalid: publish: port 53: the PROXY protocol requires TCP"]);
    rejected(|s| (s.endpoint.mode, s.endpoint.client_affinity) = (EndpointMode::Dnsrr, true), expect!["Invalid: client affinity: not supported with dnsrr, which has no virtual IP; clients pick a task themselves"]);
    rejected(|s| s.endpoint.allow = vec![allow("a b")], expect!["Invalid: allowed service name `a b` is not allowed: use 1 to 63 letters, digits, `-` and `_`, beginning and ending with a letter or digit"]);
    rejected(|s| s.endpoint.allow = vec![allow("api"), allow("api")], expect!["Invalid: allow from: duplicate entry api"]);
    rejected(|s| s.endpoint.aliases = BTreeMap::from([(crate::NetworkId(1), BTreeSet::new())]), expect!["Invalid: alias: the service is not attached to network 0000000000001"]);
    refused_task(|t| t.containers.clear(), expect!["Invalid: a service needs a container image"]);
    refused_task(|t| t.containers[0].image = " ".into(), expect!["Invalid: a service needs a container image of at most 512 characters"]);
    refused_task(|t| t.containers.push(ContainerSpec::new("other")), expect!["Invalid: two containers are named main; rename one"]);
    refused_task(|t| t.resources.limits.nano_cpus = 999_999, expect!["Invalid: limit: must be at least 0.001 CPUs"]);
    refused_task(|t| t.resources.reservations.memory_bytes = 4 * MIB - 1, expect!["Invalid: reservation: must be at least 4 MiB of memory; a number without a unit is bytes"]);
    refused_task(|t| (t.resources.limits.memory_bytes, t.resources.reservations.memory_bytes) = (8 * MIB, 9 * MIB), expect!["Invalid: memory: the reservation exceeds the limit"]);
    refused_task(|t| t.containers[0].options.cap_drop = vec!["cap_chown".into(), "NET_RAWW".into()], expect!["Invalid: unknown capability `NET_RAWW`; did you mean `NET_RAW`?"]);
    refused_task(|t| t.containers[0].hostname = Some("{{.Node.Name}}".into()), expect!["Invalid: invalid hostname `{{.Node.Name}}`: use at most 64 letters, digits, `-`, `_` and `.`, or placeholders such as {{.Node.Hostname}} and {{.Task.Slot}}"]);
    refused_task(|t| t.containers[0].env.push(EnvVar { name: "A=B".into(), value: String::new() }), expect!["Invalid: env: invalid variable name `A=B`; expected NAME=VALUE"]);
    refused_task(|t| t.containers[0].args.push("a\0b".into()), expect!["Invalid: commands, arguments and environment values must not contain NUL or exceed 64 KiB each"]);
    refused_task(|t| t.containers[0].workdir = Some("tmp".into()), expect!["Invalid: workdir: `tmp` is not an absolute path"]);
    refused_task(|t| t.containers[0].hostname = Some("a b".into()), expect!["Invalid: invalid hostname `a b`: use at most 64 letters, digits, `-`, `_` and `.`, or placeholders such as {{.Node.Hostname}} and {{.Task.Slot}}"]);
    refused_task(|t| t.containers[0].stop_signal = Some("SIGNOPE".into()), expect!["Invalid: invalid stop signal `SIGNOPE`; use a form such as SIGTERM, TERM or 15"]);
    refused_task(|t| t.containers[0].stop_grace = Duration::from_secs(1 << 20), expect!["Invalid: stop grace period: must not exceed one week"]);
    refused_task(|t| t.containers[0].mounts.push(tmpfs("data")), expect!["Invalid: mount: target `data` is not an absolute path below /"]);
    refused_task(|t| t.containers[0].mounts.push(tmpfs("//")), expect!["Invalid: mount: target `//` is not an absolute path below /"]);
    refused_task(|t| t.containers[0].mounts.push(tmpfs("/a/../b")), expect!["Invalid: mount: target `/a/../b` is not an absolute path below /"]);
    refused_task(|t| t.containers[0].mounts.extend([tmpfs("/a"), tmpfs("/a/")]), expect!["Invalid: mount: duplicate target `/a/`"]);
    refused_task(|t| t.containers[0].mounts.push(volume("../etc")), expect!["Invalid: mount: invalid volume name `../etc`; use 2 to 128 letters, digits, `_`, `.` and `-`, beginning with a letter or digit"]);
    refused_task(|t| t.networks.push(crate::NetworkId(1)), expect!["NotFound: no such network: 0000000000001"]);
}

fn allow(from: &str) -> Allow {
    Allow { from: from.into(), port: None, tasks: None }
}

#[rustfmt::skip]
#[test]
fn invalid_health_checks_are_rejected() {
    let second = Duration::from_secs(1);
    let http = |path: &str| Probe::Http(HttpProbe { path: path.into(), port: 80, ..HttpProbe::default() });
    let health = |change: &dyn Fn(&mut HealthSpec), expected| refused_task(|t| change(&mut t.containers[0].health), expected);
    let ready = |readiness: Readiness, expected| refused_task(|t| t.containers[0].readiness = Some(readiness), expected);
    health(&|h| (h.test, h.interval) = (HealthTest::None, Some(second)), expect!["Invalid: health: a disabled health check cannot have other options"]);
    health(&|h| h.interval = Some(Duration::from_micros(1)), expect!["Invalid: health interval: 1µs is out of range; must be between 1 ms and 24 h"]);
    health(&|h| h.timeout = Some(second * 100_000), expect!["Invalid: health timeout: 100000s is out of range; must be between 1 ms and 24 h"]);
    health(&|h| h.start_interval = Some(Duration::ZERO), expect!["Invalid: health start interval: 0ns is out of range; must be between 1 ms and 24 h"]);
    health(&|h| h.start_period = Some(second * 100_000), expect!["Invalid: health start period: must not exceed 24 h"]);
    health(&|h| h.retries = Some(0), expect!["Invalid: health and readiness: retries must be at least 1"]);
    health(&|h| h.test = HealthTest::Probe(Probe::Command(vec![])), expect!["Invalid: health: a probe needs a command to run"]);
    health(&|h| h.test = HealthTest::Probe(Probe::Shell("a\0b".into())), expect!["Invalid: health: probe arguments must not contain NUL or exceed 64 KiB each"]);
    health(&|h| h.test = HealthTest::Probe(Probe::Tcp(0)), expect!["Invalid: health: invalid port 0"]);
    health(&|h| h.test = HealthTest::Probe(http("healthz")), expect!["Invalid: health: invalid path `healthz`; it must begin with `/` and contain no spaces"]);
    health(&|h| h.test = HealthTest::Probe(http("/a b")), expect!["Invalid: health: invalid path `/a b`; it must begin with `/` and contain no spaces"]);
    health(&|h| (h.test, h.retries) = (HealthTest::Probe(http("/x?a=b")), Some(1)), expect!["done"]);
    ready(Readiness { retries: 0, ..Readiness::new(Probe::Tcp(80)) }, expect!["Invalid: health and readiness: retries must be at least 1"]);
    ready(Readiness { interval: Duration::ZERO, ..Readiness::new(Probe::Tcp(80)) }, expect!["Invalid: readiness interval: 0ns is out of range; must be between 1 ms and 24 h"]);
    ready(Readiness::new(Probe::Tcp(0)), expect!["Invalid: readiness: invalid port 0"]);
    ready(Readiness::new(http("/")), expect!["done"]);
}

fn volume(source: &str) -> Mount {
    Mount::Volume {
        source: source.into(),
        target: "/data".into(),
        read_only: false,
        no_copy: false,
        spec: VolumeSpec::default(),
        scope: Default::default(),
        upload: None,
    }
}

#[test]
fn a_volume_may_be_named_by_a_template() {
    let mut testbed = Testbed::new();
    let mut wanted = spec("db", 1);
    std::sync::Arc::make_mut(&mut wanted.task).containers[0].mounts.push(volume("db-{{.Task.Slot}}"));
    testbed.service(wanted);
}

fn tmpfs(target: &str) -> Mount {
    Mount::Tmpfs { target: target.into(), size_bytes: None, mode: None, exec: false, uid: 0, gid: 0 }
}

#[test]
fn a_service_without_networks_joins_the_default_one_and_has_an_address_at_once() {
    let mut testbed = Testbed::new();
    let id = testbed.service(spec("web", 1));
    let service = testbed.state.service(id).expect("it exists");
    let network = testbed.state.cluster().expect("a cluster").default_network;
    assert_eq!(service.spec.task.networks, [network]);
    assert!(service.endpoint.vips.contains_key(&network));
}

#[test]
fn names_must_be_unique() {
    let mut testbed = Testbed::new();
    testbed.service(spec("web", 1));
    let message = testbed.message(&create(spec("web", 1)));
    assert!(message.starts_with("AlreadyExists: a service named web already exists ("), "{message}");
}

#[test]
fn port_conflicts_name_the_owner_and_ports_survive_updates() {
    let mut testbed = Testbed::new();
    let mut web = spec("web", 1);
    web.endpoint.ports = vec![port(Some(8080), 80, PortMode::Ingress), port(None, 81, PortMode::Ingress)];
    let id = testbed.service(web.clone());
    let mut other = spec("other", 1);
    other.endpoint.ports = vec![port(Some(8080), 80, PortMode::Host)];
    let message = testbed.message(&create(other.clone()));
    assert_eq!(message, "FailedPrecondition: port 8080 is already in use by service web");
    other.endpoint.ports = vec![port(Some(30_000), 80, PortMode::Ingress)];
    let message = testbed.message(&create(other));
    assert_eq!(message, "FailedPrecondition: port 30000 is already in use by service web");

    let before = testbed.state.service(id).expect("it exists").endpoint.clone();
    web.endpoint.ports.insert(1, port(None, 82, PortMode::Ingress));
    testbed.update(web);
    let after = testbed.state.service(id).expect("it exists").endpoint.clone();
    assert_eq!(after.vips, before.vips);
    assert_eq!(after.ports[2], before.ports[1], "the port for 81 is what it was");
    assert_eq!(after.ports[1].published, 30_001);
}

#[test]
fn a_port_of_the_daemons_is_not_published() {
    let mut testbed = Testbed::new();
    let mut web = spec("web", 1);
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        web.endpoint.ports = vec![PortSpec { protocol, ..port(Some(2377), 80, PortMode::Ingress) }];
        assert_eq!(
            testbed.message(&create(web.clone())),
            "FailedPrecondition: port 2377 is already in use by the daemon of node m1 (192.0.2.1:2377); publish another port"
        );
    }

    let m1 = testbed.state.nodes().next().expect("a manager").id;
    testbed.alter(m1, |node| node.addr = "192.0.2.1:30000".into());
    web.endpoint.ports = vec![port(Some(2377), 80, PortMode::Ingress), port(None, 81, PortMode::Ingress)];
    let id = testbed.service(web);
    let ports = &testbed.state.service(id).expect("it exists").endpoint.ports;
    assert_eq!(ports[1].published, 30_001, "30000 is the daemon's");
    testbed.alter(m1, |node| node.addr = "192.0.2.1:2377".into());
    let scale = Request::ScaleService { service: "web".into(), replicas: 2 };
    assert_eq!(testbed.message(&scale), "done", "it keeps what it has");
}

#[test]
fn a_service_is_not_renamed_and_not_updated_out_of_sequence() {
    let mut testbed = Testbed::new();
    testbed.service(spec("web", 1));
    let update =
        |spec, version| Request::UpdateService { service: "web".into(), version, spec, networks: vec![] };
    let message = testbed.message(&update(spec("net", 1), None));
    assert!(message.starts_with("Invalid: service web cannot be renamed"), "{message}");
    let message = testbed.message(&update(spec("web", 2), Some(1)));
    assert!(message.starts_with("Conflict: update out of sequence"), "{message}");
}

#[test]
fn an_update_without_differences_is_not_a_change() {
    let mut testbed = Testbed::new();
    let id = testbed.service(spec("web", 1));
    let request = Request::ScaleService { service: "web".into(), replicas: 1 };
    let (changes, response) = admit(&testbed.state, &request, testbed.now).expect("a good number");
    assert_eq!((changes, response), (vec![], RequestResult::Service(id)));
}

#[test]
fn only_a_change_of_the_task_counts_as_an_update() {
    let mut testbed = Testbed::new();
    let id = testbed.service(spec("web", 1));
    testbed.scale("web", 3);
    assert_eq!(testbed.state.service(id).expect("it exists").update_status, None);
    testbed.update(with_task(spec("web", 3), |task| task.force = 1));
    let service = testbed.state.service(id).expect("it exists");
    assert_eq!(service.update_status.as_ref().map(|status| status.state), Some(UpdateState::Updating));
}

#[test]
fn objects_are_found_by_id_id_prefix_and_name() {
    let mut testbed = Testbed::new();
    let id = testbed.service(spec("web", 1));
    let text = id.to_string();
    for known in ["web", &text, &text[..4]] {
        assert_eq!(find_service(&testbed.state, known).expect(known).id, id);
    }
    let message = |text| find_service(&testbed.state, text).expect_err(text).to_string();
    assert_eq!(message("wbe"), "no such service: wbe; did you mean `web`?");
    assert_eq!(message("database"), "no such service: database");
    assert!(message("").starts_with("no service specified"));
}

#[test]
fn a_name_takes_precedence_over_an_id_prefix_and_ambiguity_is_rejected() {
    let mut testbed = Testbed::new();
    let ids: Vec<String> = (0..40).map(|n| testbed.service(spec(&format!("s{n}"), 1)).to_string()).collect();
    let first = &ids[0][..1];
    let named = testbed.service(spec(first, 1));
    assert_eq!(find_service(&testbed.state, first).expect("a name").id, named);
    let twice = ids
        .iter()
        .map(|id| &id[..1])
        .find(|c| *c != first && ids.iter().filter(|id| id.starts_with(*c)).count() > 1);
    let rejected =
        find_service(&testbed.state, twice.expect("40 ids share first letters")).expect_err("ambiguous");
    assert!(rejected.to_string().contains("is ambiguous"), "{rejected}");
}

#[test]
fn tokens_decide_the_role_and_rotation_rejects_the_old_one() {
    let mut testbed = Testbed::new();
    let join = |secret: &str| {
        let hostname = "n".into();
        let addr = "192.0.2.7:2377".into();
        let availability = Availability::Drain;
        let description = Description::default();
        Request::Join(JoinRequest {
            secret: SecretString(secret.into()),
            hostname,
            addr,
            availability,
            description,
        })
    };
    let worker = "w".repeat(16);
    let manager = "m".repeat(16);
    let new = "n".repeat(16);
    for (secret, role) in [(&worker, Role::Worker), (&manager, Role::Manager)] {
        let Ok(RequestResult::Node(id)) = testbed.submit(&join(secret)) else { panic!("a valid token") };
        let node = testbed.state.node(id).expect("a member");
        assert_eq!(
            (node.role, node.availability, node.raft.is_some()),
            (role, Availability::Drain, role == Role::Manager)
        );
    }
    for wrong in ["", "wrong"] {
        assert!(testbed.message(&join(wrong)).starts_with("Denied: the join token is invalid"));
    }
    testbed
        .submit(&Request::RotateToken { role: Role::Worker, secret: SecretString(new.clone()) })
        .expect("a good secret");
    assert!(testbed.message(&join(&worker)).starts_with("Denied"));
    assert_eq!(testbed.message(&join(&new)), "done");
    assert_eq!(testbed.message(&join(&manager)), "done");
}

#[test]
fn a_removed_node_cannot_come_back() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 64);
    let session = SessionRequest {
        node,
        hostname: "n1".into(),
        addr: "192.0.2.7:2377".into(),
        description: Description::default(),
    };
    assert_eq!(testbed.message(&Request::OpenSession(session.clone())), "done");
    testbed.submit(&Request::RemoveNode { node: "n1".into(), force: true }).expect("a worker");
    let message = testbed.message(&Request::OpenSession(session));
    assert!(message.starts_with("Denied: node") && message.contains("was removed"), "{message}");
}

#[test]
fn a_node_address_inside_a_container_network_is_rejected() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 64);
    let network = testbed.state.networks().next().expect("the default network").clone();
    let within = format!("{}:2377", network.subnet.nth_address(9).expect("it has that many"));
    let session = |addr: &str| {
        let hostname = "n1".into();
        let addr = addr.into();
        Request::OpenSession(SessionRequest { node, hostname, addr, description: Description::default() })
    };
    let message = testbed.message(&session(&within));
    assert!(
        message.starts_with("Invalid") && message.contains(&network.name) && message.contains(&within),
        "{message}"
    );
    assert_eq!(testbed.message(&session("192.0.2.77:2377")), "done", "any other is followed");
    assert_eq!(testbed.state.node(node).expect("it is there").addr, "192.0.2.77:2377");
}

#[test]
fn unreachable_addresses_are_rejected() {
    for addr in ["0.0.0.0:2377", "[::]:2377", "192.0.2.1:0", "192.0.2.1", "here:2377", ""] {
        let init = ClusterInit { addr: addr.into(), ..crate::testing::init() };
        let rejected = super::init(&State::default(), &init, Timestamp(0)).expect_err(addr);
        assert!(matches!(rejected, Rejection::Invalid(_)), "{addr}: {rejected}");
    }
}

#[test]
fn networks_get_their_own_subnets_and_are_removed_only_unused() {
    let mut testbed = Testbed::new();
    let network = |name: &str| Request::CreateNetwork(NetworkSpec::new(name));
    for (name, subnet) in [("blue", "10.1.0.0/24"), ("green", "10.1.1.0/24")] {
        testbed.submit(&network(name)).expect("a free name");
        assert_eq!(testbed.state.network_by_name(name).expect("it exists").subnet.to_string(), subnet);
    }
    let wanted = create(spec("web", 1));
    let Request::CreateService { spec, .. } = wanted else { panic!("just made") };
    testbed.submit(&Request::CreateService { spec, networks: vec!["blue".into()] }).expect("blue exists");
    assert_eq!(
        testbed.message(&Request::RemoveNetwork { network: "blue".into() }),
        "FailedPrecondition: network blue is in use by service web"
    );
    assert!(
        testbed.message(&Request::RemoveNetwork { network: "default".into() }).contains("cannot be removed")
    );
    assert_eq!(testbed.message(&Request::RemoveNetwork { network: "green".into() }), "done");
    assert_eq!(testbed.message(&network("green")), "done");
    let overlapping = NetworkSpec { subnet: "10.0.0.0/9".parse().ok(), ..NetworkSpec::new("wide") };
    let message = testbed.message(&Request::CreateNetwork(overlapping));
    assert!(message.starts_with("FailedPrecondition: subnet 10.0.0.0/9 overlaps with network"), "{message}");
    let loopback = NetworkSpec { subnet: "127.0.0.0/24".parse().ok(), ..NetworkSpec::new("lo") };
    assert!(testbed.message(&Request::CreateNetwork(loopback)).contains("is reserved"));
}

#[test]
fn no_network_has_a_nodes_own_address() {
    let mut testbed = Testbed::new();
    let node = testbed.node("n1", 64);
    testbed.alter(node, |node| node.addr = "10.1.0.7:2377".into());
    testbed.submit(&Request::CreateNetwork(NetworkSpec::new("blue"))).expect("a free name");
    assert_eq!(testbed.state.network_by_name("blue").expect("it exists").subnet.to_string(), "10.1.1.0/24");
    for (subnet, message) in [
        (
            "10.1.0.0/29",
            "FailedPrecondition: subnet 10.1.0.0/29 contains 10.1.0.7, the address of node n1, which containers \
             would be unable to reach; choose another subnet",
        ),
        ("10.1.0.8/29", "done"),
    ] {
        let spec = NetworkSpec { subnet: subnet.parse().ok(), ..NetworkSpec::new("green") };
        assert_eq!(testbed.message(&Request::CreateNetwork(spec)), message);
    }
}

#[test]
fn the_default_network_avoids_the_bootstrap_nodes_address() {
    let pools = |pools: &[&str]| pools.iter().map(|pool| pool.parse().expect("a subnet")).collect();
    for (addr, address_pools, subnet) in [
        ("10.1.0.7:2377", pools(&["10.0.0.0/8"]), Some("10.0.0.0/16")),
        ("10.0.3.7:2377", pools(&["10.0.0.0/8"]), Some("10.1.0.0/16")),
        ("[::ffff:10.0.3.7]:2377", pools(&["10.0.0.0/8"]), Some("10.1.0.0/16")),
        ("[2001:db8::7]:2377", pools(&["10.0.0.0/8"]), Some("10.0.0.0/16")),
        ("10.0.3.7:2377", pools(&["10.0.0.0/16"]), Some("10.0.128.0/17")),
        ("10.0.3.7:2377", pools(&["10.0.3.0/24"]), None),
    ] {
        let settings = Settings { address_pools, ..Settings::default() };
        let init = ClusterInit { addr: addr.into(), settings, ..init() };
        let initialized = super::init(&State::default(), &init, Timestamp(0)).ok();
        let default = initialized.and_then(|(changes, _)| {
            changes.iter().find_map(|change| match change {
                Change::CreateNetwork(network) => Some(network.subnet.to_string()),
                _ => None,
            })
        });
        assert_eq!(default.as_deref(), subnet, "{addr}");
    }
}

#[test]
fn the_network_mtu_fits_the_links_of_all_nodes() {
    let mut testbed = Testbed::new();
    let mtu = |testbed: &mut Testbed, name: &str, mtu| {
        testbed
            .submit(&Request::CreateNetwork(NetworkSpec { mtu, ..NetworkSpec::new(name) }))
            .expect("a free name");
        testbed.state.network_by_name(name).expect("it exists").mtu
    };
    assert_eq!(mtu(&mut testbed, "unsaid", None), 1400);
    for (hostname, packet_max) in [("jumbo", 8930), ("plain", 1430), ("silent", 0), ("liar", 1)] {
        let node = testbed.node(hostname, 1024);
        let known = testbed.state.node(node).expect("it joined").as_ref().clone();
        let hostname = known.hostname;
        let addr = known.addr;
        let description = Description { packet_max, ..known.description };
        let session = SessionRequest { node, hostname, addr, description };
        testbed.submit(&Request::OpenSession(session)).expect("a member");
    }
    assert_eq!(mtu(&mut testbed, "smallest", None), 1430);
    assert_eq!(mtu(&mut testbed, "said", Some(9000)), 9000);
    for (packet_max, mtu) in [(0, 1400), (1390, 1390), (8930, 1430)] {
        let mut init = init();
        init.description.packet_max = packet_max;
        let (changes, _) = super::init(&State::default(), &init, Timestamp(0)).expect("a good start");
        let default = changes.iter().find_map(|change| match change {
            Change::CreateNetwork(network) => Some(network.mtu),
            _ => None,
        });
        assert_eq!(default, Some(mtu), "nobody knows who will join");
    }
}

#[test]
fn a_pool_can_run_out_and_a_network_too() {
    let mut testbed = Testbed::new();
    let small = NetworkSpec { subnet: "10.9.0.0/29".parse().ok(), ..NetworkSpec::new("small") };
    testbed.submit(&Request::CreateNetwork(small)).expect("a free subnet");
    let join = |name: &str| Request::CreateService { spec: spec(name, 9), networks: vec!["small".into()] };
    testbed.submit(&join("web")).expect("there is room for its virtual address");
    testbed.tick();
    let service = testbed.state.service_by_name("web").expect("it exists").id;
    let placed = testbed.tasks(service).iter().filter(|task| task.observed == Observed::Pending).count();
    assert_eq!(placed, 4, "eight addresses: network, router, broadcast, virtual, and four");
    let note = testbed.tasks(service).pop().expect("nine tasks").note.clone();
    assert_eq!(note, "network small has no free address left in 10.9.0.0/29");
    let message = testbed.message(&join("db"));
    assert_eq!(message, "FailedPrecondition: network small has no free address left in 10.9.0.0/29");
}

#[test]
fn settings_are_checked() {
    let mut testbed = Testbed::new();
    let set = |settings| Request::UpdateSettings { version: None, settings };
    let short = Settings { cert_expiry: Duration::from_secs(60), ..Settings::default() };
    assert!(testbed.message(&set(short)).contains("at least an hour"));
    let none = Settings { address_pools: vec![], ..Settings::default() };
    assert!(testbed.message(&set(none)).contains("at least one address pool"));
    let good = Settings { task_history_limit: 0, ..Settings::default() };
    assert_eq!(testbed.message(&set(good)), "done");
}

#[test]
fn a_repeated_request_returns_the_stored_response() {
    let mut testbed = Testbed::new();
    testbed.upgrade();
    let id = Some(RequestId(5));
    let create = |name: &str| Request::CreateService { spec: spec(name, 1), networks: vec![] };
    let (changes, response) =
        admit_once(&testbed.state, id, &create("web"), testbed.now).expect("it can be made");
    // Two leaders admitted the same request, and both proposals reach the log.
    testbed.commit(changes.clone()).expect("the first");
    testbed.commit(changes).expect_err("the second is stale");
    assert_eq!(testbed.state.services().count(), 1);
    assert_eq!(admit_once(&testbed.state, id, &create("web"), testbed.now), Ok((vec![], response)));
    // The response stays the same after the service is removed, regardless of what the retry contains.
    testbed.submit(&Request::RemoveService { service: "web".into() }).expect("it is there");
    assert_eq!(admit_once(&testbed.state, id, &create("other"), testbed.now), Ok((vec![], response)));
    let again =
        admit_once(&testbed.state, Some(RequestId(6)), &create("web"), testbed.now).expect("another request");
    assert_eq!(again.0.len(), 2);
}

#[test]
fn requests_are_not_deduplicated_until_all_managers_support_it() {
    let testbed = Testbed::new();
    let create = Request::CreateService { spec: spec("web", 1), networks: vec![] };
    let (changes, _) =
        admit_once(&testbed.state, Some(RequestId(5)), &create, testbed.now).expect("it can be made");
    assert!(matches!(changes[..], [Change::CreateService(_)]), "{changes:?}");
}

#[test]
fn a_repeated_join_without_a_token_learns_nothing() {
    let mut testbed = Testbed::new();
    testbed.upgrade();
    let join = |secret: &str| {
        Request::Join(JoinRequest {
            secret: SecretString(secret.repeat(16)),
            hostname: "n2".into(),
            addr: "192.0.2.9:2377".into(),
            availability: Availability::Active,
            description: Description::default(),
        })
    };
    let id = Some(RequestId(5));
    let (changes, response) = admit_once(&testbed.state, id, &join("w"), testbed.now).expect("a valid token");
    testbed.commit(changes).expect("no concurrent changes");
    assert_eq!(admit_once(&testbed.state, id, &join("w"), testbed.now), Ok((vec![], response)));
    let stranger = admit_once(&testbed.state, id, &join("x"), testbed.now);
    assert!(matches!(stranger, Err(Rejection::Denied(_))), "{stranger:?}");
    let manager = admit_once(&testbed.state, Some(RequestId(6)), &join("m"), testbed.now);
    assert!(manager.expect_err("it is too old").to_string().contains("level 1"));
}

#[test]
fn of_a_concurrent_promotion_and_departure_only_the_first_is_applied() {
    for is_promoted_first in [false, true] {
        let mut testbed = Testbed::new();
        let node = testbed.node("w1", 64);
        let update = NodeUpdate { node: "w1".into(), role: Some(Role::Manager), ..NodeUpdate::default() };
        let mut requests = [Request::Leave { node, force: false }, Request::UpdateNode(update)];
        if is_promoted_first {
            requests.reverse();
        }
        let [first, second] =
            requests.map(|request| admit(&testbed.state, &request, testbed.now).expect("it is valid").0);
        testbed.commit(first).expect("nothing has changed yet");
        assert!(testbed.commit(second).is_err(), "promoted first: {is_promoted_first}");
    }
}
