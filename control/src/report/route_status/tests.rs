use super::*;
use crate::admission::{FileObjectSpec, Request as Admit, RequestResult};
use crate::dispatch::endpoints;
use crate::model::{Acme, HttpSettings, Labels, RedactedBytes, ServiceSpec};
use crate::testing::{Testbed, spec, testbed};
use rswarm_routes::LabelSettings;
use std::sync::Arc;

fn native(name: &str, routes: &[&str]) -> ServiceSpec {
    let mut spec = spec(name, 1);
    spec.endpoint.http = routes.iter().map(|route| route.parse().expect("a route")).collect();
    spec
}

fn labels(lines: &str) -> Labels {
    let label =
        |line: &str| line.trim().split_once('=').map(|(key, value)| (format!("traefik.{key}"), value.into()));
    lines.lines().filter_map(label).collect()
}

fn on_container(name: &str, lines: &str) -> ServiceSpec {
    let mut spec = spec(name, 1);
    Arc::make_mut(&mut spec.task).containers[0].labels = labels(lines);
    spec
}

fn set(testbed: &mut Testbed, settings: Settings) {
    testbed.submit(&Admit::UpdateSettings { version: None, settings }).expect("valid settings");
}

fn enabled(labels: Option<LabelSettings>) -> Settings {
    Settings {
        http_labels: true,
        http: HttpSettings { labels, ..HttpSettings::default() },
        ..Settings::default()
    }
}

/// Each route with its port and its problem.
fn listed(testbed: &Testbed, certificates: &[ParsedCertificate]) -> Vec<String> {
    let state = &testbed.state;
    let all = http::routed_services(&testbed.state);
    let settings = &state.cluster().expect("a cluster").settings;
    let inspector = RouteInspector::new(state, settings, &all, certificates, testbed.now);
    let routes = all.iter().flat_map(|routed| routed.routes.iter().map(|route| (routed.service, route)));
    let mut lines: Vec<String> = routes
        .map(|(service, route)| {
            let problem =
                inspector.route_problem(service, route).map(|it| format!(": {it}")).unwrap_or_default();
            format!("{}={}{problem}", route.rule, route.target.port)
        })
        .collect();
    lines.sort();
    lines
}

fn run(testbed: &mut Testbed) {
    testbed.tick();
    testbed.report_all_running();
}

/// Makes the node of a service's task report the task's ports.
fn report_ports(testbed: &mut Testbed, service: &str, exposed_port: u16, closed_ports: &[u16]) {
    let task = testbed.tasks(testbed.state.service_by_name(service).expect("a service").id).remove(0);
    let status = &task.status;
    let report = crate::Report {
        task: task.id,
        node: task.node.expect("it runs"),
        observed: task.observed,
        message: String::new(),
        error: String::new(),
        exit_code: None,
        pid: status.pid,
        health: status.health,
        ready: None,
        exposed_port,
        closed_ports: closed_ports.to_vec(),
        image_digests: Default::default(),
        containers: Vec::new(),
        reason: None,
    };
    testbed.commit(vec![crate::Change::Report(report)]).expect("a report");
}

#[test]
fn a_route_needs_a_ready_task_that_listens() {
    let mut testbed = testbed();
    testbed.service(native("web", &["a.test=8080", "b.test,redirect=https://a.test"]));
    assert_eq!(listed(&testbed, &[]), ["a.test=8080: no task of web is ready", "b.test=80"]);
    run(&mut testbed);
    assert_eq!(listed(&testbed, &[])[0], "a.test=8080");
    report_ports(&mut testbed, "web", 80, &[8080]);
    assert_eq!(
        listed(&testbed, &[])[0],
        "a.test=8080: no task of web listens on port 8080 (or it is bound only to localhost)"
    );
}

#[test]
fn an_https_route_needs_a_valid_certificate() {
    let mut testbed = testbed();
    let web = testbed.service(native("web", &["https://example.com", "*.example.org"]));
    run(&mut testbed);
    let missing = "example.com=80: no certificate: ACME is off; run `rswarm http enable --acme-email ADDRESS`, or add your own certificate";
    assert_eq!(listed(&testbed, &[]), ["*.example.org=80", missing]);
    assert!(service_warnings(&testbed.state, web)[0].contains("example.com has no certificate"));
    let now = testbed.now.0 / 1000;
    let own = |end| {
        [ParsedCertificate {
            secret: "own".into(),
            hosts: vec!["example.com".into()],
            validity: 0..end,
            is_renewed: false,
        }]
    };
    assert_eq!(listed(&testbed, &own(now + 9))[1], "example.com=80");
    assert!(listed(&testbed, &own(now))[1].contains("has expired"));
    let acme = Acme { email: "a@example.com".into(), server: Acme::LETS_ENCRYPT.into(), ..Acme::default() };
    set(&mut testbed, Settings { acme: Some(acme), ..Settings::default() });
    assert!(listed(&testbed, &[])[0].contains("needs the DNS-01 challenge"));
}

#[test]
fn an_expired_certificate_is_an_outage_of_a_site_without_plain_http() {
    let mut testbed = testbed();
    testbed.service(native("secure", &["https://example.com"]));
    testbed.service(native("plain", &["example.org"]));
    run(&mut testbed);
    let now = testbed.now.0 / 1000;
    let own = |validity| ParsedCertificate {
        secret: "own".into(),
        hosts: vec!["example.com".into(), "example.org".into()],
        validity,
        is_renewed: false,
    };
    let problems = |testbed: &Testbed, certificates: &[ParsedCertificate]| {
        let found = crate::report::problems::route_problems(&testbed.state, certificates, testbed.now);
        let mut lines = Vec::from_iter(
            found.iter().map(|problem| format!("{} {}", problem.severity.word(), problem.message)),
        );
        lines.sort();
        lines
    };
    assert_eq!(
        problems(&testbed, &[own(0..now + 9), own(now + 999..now + 9999)]),
        [""; 0],
        "a later one displaces none"
    );
    let expired = problems(&testbed, &[own(0..now)]);
    assert!(expired.last().is_some_and(|line| line.starts_with("outage route example.com")), "{expired:?}");
    assert_eq!(expired.iter().filter(|line| line.starts_with("outage")).count(), 1, "{expired:?}");

    let acme = Acme { email: "a@example.com".into(), server: Acme::LETS_ENCRYPT.into(), ..Acme::default() };
    set(&mut testbed, Settings { acme: Some(acme), ..Settings::default() });
    let error = crate::rules::certificates::OrderError { message: "no address".into(), ..Default::default() };
    let failed = crate::model::HostCertificate::new("example.com").with_failure(&error, testbed.now);
    testbed.commit(vec![failed.into_change()]).expect("a record");
    let outage = problems(&testbed, &[own(0..now)]).pop().expect("a problem");
    assert!(outage.starts_with("outage") && outage.contains("no address"), "{outage}");
}

#[test]
fn container_labels_and_the_images_port_apply_once_labels_are_enabled_again() {
    let mut testbed = testbed();
    set(&mut testbed, enabled(None));
    let web = testbed.service(on_container("web", "http.routers.a.rule=Host(`a.test`)"));
    run(&mut testbed);
    assert_eq!(listed(&testbed, &[]), [""; 0]);
    assert!(service_warnings(&testbed.state, web)[0].contains("until you run `rswarm http enable` again"));
    let before = testbed.state.clone();
    set(&mut testbed, enabled(Some(LabelSettings::default())));
    assert!(listed(&testbed, &[])[0].contains("exposes no port"));
    report_ports(&mut testbed, "web", 3000, &[]);
    assert_eq!(listed(&testbed, &[]), ["a.test=3000"]);
    let routed = followed(&before, &testbed.state).remove(0);
    assert_eq!((routed.exposed_port, routed.labels.len()), (3000, 0), "older nodes get no labels");
    for filter in [
        LabelSettings { requires_enable: true, ..LabelSettings::default() },
        LabelSettings { constraints: "Label(`tier`, `public`)".into(), ..LabelSettings::default() },
    ] {
        set(&mut testbed, enabled(Some(filter)));
        assert_eq!(listed(&testbed, &[]), [""; 0]);
    }
}

/// The routed services on a node that has applied the deltas since `before`.
fn followed(before: &State, after: &State) -> Vec<endpoints::RoutedService> {
    let mut directory = endpoints::EndpointDirectory::default();
    let known =
        endpoints::required_parts([], true).into_iter().map(|part| endpoints::full_snapshot(before, part));
    for chunk in
        known.chain(endpoints::deltas_between(before, after).remove(&endpoints::DirectoryPart::Published))
    {
        directory.apply_delta(chunk).expect("it fits");
    }
    let node = after.nodes().next().expect("a node").id;
    assert_eq!(
        directory.table_for_node(node).routed_services,
        endpoints::table_for_node(after, node).routed_services
    );
    directory.table_for_node(node).routed_services
}

#[test]
fn forward_auth_reaches_a_service_of_another_stack_that_has_no_route() {
    let mut testbed = testbed();
    let mut sso = spec("sso_login", 1);
    Arc::make_mut(&mut sso.task).containers[0].hostname = Some("authelia".into());
    testbed.service(sso);
    run(&mut testbed);
    let before = testbed.state.clone();
    let routes = ["a.test,forward-auth=http://authelia:9091/verify", "b.test,forward-auth=http://typo", "*"];
    testbed.service(native("shop_web", &routes));
    run(&mut testbed);
    let blocked =
        "b.test=80: blocked: forward auth: http://typo is neither a service on its networks nor a route";
    assert_eq!(listed(&testbed, &[]), ["*=80", "a.test=80", blocked]);
    let routed = followed(&before, &testbed.state);
    assert!(routed.iter().any(|it| it.name == "sso_login" && it.backends.len() == 1), "{routed:?}");
    assert!(
        routed.iter().all(|it| it.legacy_http_routes.is_empty()),
        "older nodes would skip the authentication"
    );
}

#[test]
fn a_route_that_another_service_outranks_is_reported() {
    let mut testbed = testbed();
    set(&mut testbed, enabled(Some(LabelSettings::default())));
    let port = "http.services.a.loadbalancer.server.port=80";
    testbed.service(on_container("web", &format!("http.routers.a.rule=Host(`a.test`)\n{port}")));
    testbed.service(on_container("all", &format!("http.routers.b.rule=PathPrefix(`/`)\n{port}")));
    run(&mut testbed);
    assert_eq!(listed(&testbed, &[]), ["*=80", "a.test=80: a route of service all takes precedence"]);
}

#[test]
fn protection_that_is_bypassed_or_removed_gets_a_warning() {
    let mut testbed = testbed();
    set(&mut testbed, enabled(Some(LabelSettings::default())));
    let labels = "http.routers.open.rule=Host(`a.test`) || Host(`www.a.test`) || Host(`other.a.test`)
        http.routers.env.rule=Host(`a.test`) && PathRegexp(`^/env`)
        http.routers.env.service=noop@internal
        http.routers.admin.rule=Host(`b.test`) && PathPrefix(`/admin`)
        http.routers.admin.service=noop@internal";
    let web = testbed.service(on_container("web", labels));
    assert!(
        service_warnings(&testbed.state, web)[0]
            .contains("protects nothing, because the unprotected router open")
    );

    let site = testbed.service(native("site", &["b.test", "b.test/x,allow=::1", "c.test,redirect=/login"]));
    assert!(service_warnings(&testbed.state, site)[0].contains("redirects to itself"));
    let state = &testbed.state;
    let disabled = Settings::default();
    let warnings =
        settings_warnings(&http::routed_services(state), &http::routed_services_with(state, &disabled));
    assert!(
        warnings.iter().any(|(_, it)| it.contains("b.test/admin (router admin) loses its protection")),
        "{warnings:?}"
    );
    let spec = native("site", &["b.test"]);
    testbed
        .submit(&Admit::UpdateService { service: "site".into(), version: None, spec, networks: Vec::new() })
        .expect("an update");
    assert_eq!(
        service_warnings(&testbed.state, site),
        ["service site: b.test/x is now served without allow"]
    );
}

#[test]
fn a_router_that_loses_its_middleware_or_is_overridden_gets_a_warning() {
    let mut testbed = testbed();
    set(&mut testbed, enabled(Some(LabelSettings::default())));
    let open = "http.routers.admin.rule=Host(`a.test`) && PathPrefix(`/admin`)
        http.middlewares.lan.ipallowlist.sourcerange=10.0.0.0/8";
    let web = testbed.service(on_container("web", &format!("{open}\nhttp.routers.admin.middlewares=lan")));
    let routes = ["a.test", "a.test/admin/x", "*/private,allow=::1", "b.test,allow=::1", "b.test/public"];
    let site = testbed.service(native("site", &routes));
    let mut warnings = service_warnings(&testbed.state, site);
    warnings.sort();
    assert_eq!(
        warnings,
        [
            "service site: */private does not protect a.test of service site, which takes precedence",
            "service web: a.test/admin (router admin) does not protect a.test/admin/x of service site, which takes precedence",
        ]
    );
    testbed.update(on_container("web", open));
    assert_eq!(
        service_warnings(&testbed.state, web),
        ["service web: a.test/admin (router admin) is now served without allow"]
    );
}

#[test]
fn the_passwords_of_a_route_stay_usable_and_reach_gateways() {
    let mut testbed = testbed();
    let create =
        Admit::CreateService { spec: native("web", &["a.test,basic-auth=users"]), networks: Vec::new() };
    assert!(testbed.message(&create).contains("no such secret: users"));
    let [good, bad] = ["ann:{SHA}x=\n", "ann:plain"].map(|text| {
        match testbed.submit(&Admit::AddPayload(RedactedBytes(text.as_bytes().into()))) {
            Ok(RequestResult::Payload(id)) => id,
            other => panic!("{other:?}"),
        }
    });
    let kind = FileObjectKind::Secret;
    let file_object = "users".to_owned();
    let secret =
        FileObjectSpec { kind, name: file_object.clone(), payload: good, ..FileObjectSpec::default() };
    testbed.submit(&Admit::CreateFileObject(secret)).expect("a secret");
    assert_eq!(testbed.message(&create), "done");
    let update = Admit::UpdateFileObject {
        kind,
        file_object: file_object.clone(),
        version: None,
        labels: None,
        payload: Some(bad),
    };
    assert!(testbed.message(&update).contains("unknown hash"));
    assert!(
        testbed.message(&Admit::RemoveFileObject { kind, file_object }).contains("in use by service web")
    );
    let assignment = crate::dispatch::assignment::for_node(
        &testbed.state,
        testbed.state.nodes().next().expect("a node").id,
    );
    assert!(assignment.payload_ids.contains(&good) && assignment.route_files.password_files["users"] == good);
}

#[test]
fn status_and_why_report_a_plain_route_whose_port_is_published() {
    let mut testbed = testbed();
    testbed.service(native("web", &["web.test=80"]));
    let mut proxy = spec("proxy", 0);
    proxy.endpoint.ports = vec![crate::testing::port(Some(80), 80, crate::model::PortMode::Ingress)];
    testbed.service(proxy);
    run(&mut testbed);
    let problems = crate::report::problems::route_problems(&testbed.state, &[], testbed.now);
    assert!(problems.iter().any(|it| it.message.contains("service proxy publishes port 80")), "{problems:?}");
    let facts = |name| {
        let service = testbed.state.service_by_name(name).expect("it exists").id;
        crate::report::explain::route_facts(&testbed.state, &[], testbed.now, service)
    };
    assert!(facts("web").iter().any(|(_, text)| text.contains("service proxy publishes port 80")));
    assert_eq!(facts("proxy"), []);
}

#[test]
fn a_route_conflicts_with_other_spellings_of_itself() {
    for (first, second) in [("Web.Test./=80", "web.test=80"), ("https://*.a.test/x=80", "*.A.test/x=80")] {
        let mut testbed = testbed();
        testbed.service(native("first", &[first]));
        let create = Admit::CreateService { spec: native("second", &[second]), networks: Vec::new() };
        assert!(testbed.message(&create).contains("already serves"), "{second}");
    }
}
