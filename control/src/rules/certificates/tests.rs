use super::*;
use crate::admission::{BootstrapNode, Request, RequestResult, RestoreMode, admit, restore};
use crate::dispatch::endpoints;
use crate::ids::{FileObjectId, NodeId, PayloadId};
use crate::model::{
    Availability, ChallengeResponse, Description, NodeStatus, PortMode, RedactedBytes, Settings,
};
use crate::report::problems::collect_problems;
use crate::testing::{Testbed, port, spec};

const STAGING: &str = "https://staging.test/directory";
const MINUTE: Duration = Duration::from_secs(60);

fn acme(server: &str) -> Request {
    let acme = Acme { email: "ann@a.test".into(), server: server.into(), ..Acme::default() };
    let settings = Settings { acme: Some(acme), ..Settings::default() };
    Request::UpdateSettings { version: None, settings }
}

/// A cluster that orders certificates, with a service that has these routes.
fn cluster(routes: &[&str]) -> Testbed {
    let mut testbed = crate::testing::testbed();
    testbed.submit(&acme(STAGING)).expect("a CA");
    let mut web = spec("web", 1);
    web.endpoint.http = routes.iter().map(|route| route.parse().expect("a route")).collect();
    testbed.service(web);
    testbed
}

fn poll_due_work(testbed: &Testbed) -> DueWork {
    due_work(&testbed.state, &BTreeSet::new(), testbed.now, Duration::ZERO)
}

/// Records the next step of a host's order.
fn record(testbed: &mut Testbed, host: &str, step: impl FnOnce(HostCertificate) -> HostCertificate) {
    let record = testbed.state.certificate(host).map(|record| HostCertificate::clone(record));
    let next = step(record.unwrap_or_else(|| HostCertificate::new(host)));
    testbed.commit(vec![next.into_change()]).expect("nobody else writes");
}

fn sample_response(host: &str) -> ChallengeResponse {
    ChallengeResponse { host: host.into(), token: "t".into(), text: "t.thumb".into(), by_tls: false }
}

/// The challenge responses on a node that has applied the deltas since `before`.
fn followed(before: &State, after: &State, node: NodeId) -> Vec<ChallengeResponse> {
    let mut directory = endpoints::EndpointDirectory::default();
    let record =
        endpoints::required_parts([], true).into_iter().map(|part| endpoints::full_snapshot(before, part));
    for chunk in record.chain(endpoints::deltas_between(before, after).into_values()) {
        directory.apply_delta(chunk).expect("it fits");
    }
    directory.table_for_node(node).challenge_responses
}

#[test]
fn route_hosts_need_certificates_unless_users_provide_them() {
    let routes = ["b.test", "a.test/x", "a.test/y", "*.c.test", "*", "10.0.0.1", "wiki", "d.e.test"];
    let mut testbed = cluster(&routes);
    assert_eq!(poll_due_work(&testbed).hosts_to_order, ["a.test", "b.test", "d.e.test"]);
    let covered = ["b.test", "*.e.test", "x.a.test", "*.a.test"].map(str::to_owned).into();
    assert_eq!(due_work(&testbed.state, &covered, testbed.now, Duration::ZERO).hosts_to_order, ["a.test"]);
    let none = Request::UpdateSettings { version: None, settings: Settings::default() };
    testbed.submit(&none).expect("a setting");
    assert_eq!(poll_due_work(&testbed), DueWork::default());
}

#[test]
fn failing_orders_stay_below_ca_rate_limits() {
    let mut testbed = cluster(&["a.test"]);
    let began = testbed.now;
    let mut ordered = Vec::new();
    while testbed.now.since(began) < 3 * DAY {
        let due = poll_due_work(&testbed);
        if due.hosts_to_order.is_empty() {
            testbed.now = due.next.expect("there is another attempt");
            continue;
        }
        let now = testbed.now;
        ordered.push(now);
        record(&mut testbed, "a.test", |known| known.begin(PayloadId(1), now));
        let error = OrderError { is_final: true, ..OrderError::default() };
        record(&mut testbed, "a.test", |known| known.with_failure(&error, now));
    }
    let max = |window: Duration| {
        let from =
            |first: &Timestamp| ordered.iter().filter(|at| *at >= first && at.since(*first) < window).count();
        ordered.iter().map(from).max()
    };
    assert_eq!((max(60 * MINUTE), max(DAY)), (Some(5), Some(HOST_ORDERS_MAX)));
}

#[test]
fn every_leader_honors_the_cas_retry_after() {
    let mut testbed = cluster(&["a.test", "b.test"]);
    let now = testbed.now;
    let busy = |minutes: u32| OrderError {
        pause: Some(minutes * MINUTE),
        is_final: true,
        for_all: true,
        ..OrderError::default()
    };
    record(&mut testbed, "a.test", |known| known.begin(PayloadId(1), now).with_failure(&busy(10), now));
    assert_eq!(poll_due_work(&testbed), DueWork { next: Some(now.after(10 * MINUTE)), ..DueWork::default() });
    assert!(is_rate_limited(&testbed.state, testbed.now), "advice about renewals has to wait, too");
    testbed.pass(10 * MINUTE);
    assert!(!is_rate_limited(&testbed.state, testbed.now));
    assert_eq!(
        poll_due_work(&testbed).hosts_to_order,
        ["b.test", "a.test"],
        "those that fail do not hold others up"
    );
    let now = testbed.now;
    record(&mut testbed, "a.test", |known| {
        known.with_failure(&OrderError { for_all: false, ..busy(10) }, now)
    });
    assert_eq!(
        poll_due_work(&testbed).hosts_to_order,
        ["b.test"],
        "the limit of one domain holds up no other"
    );
    let renew = Request::RenewCertificates { hosts: vec!["a.test".into()] };
    assert!(testbed.message(&renew).contains("allows the next order in 10 min"));
}

#[test]
fn a_failing_host_does_not_block_others_when_the_ca_is_busy() {
    let mut testbed = cluster(&["a.test", "b.test"]);
    let now = testbed.now;
    for _ in 0..8 {
        record(&mut testbed, "a.test", |known| known.with_failure(&OrderError::default(), now));
    }
    let busy = OrderError { pause: Some(MINUTE), for_all: true, ..OrderError::default() };
    record(&mut testbed, "a.test", |known| known.with_failure(&busy, now));
    assert_eq!(poll_due_work(&testbed), DueWork { next: Some(now.after(MINUTE)), ..DueWork::default() });
    testbed.pass(MINUTE);
    let next = Some(now.after(6 * 60 * MINUTE));
    assert_eq!(
        poll_due_work(&testbed),
        DueWork { hosts_to_order: vec!["b.test".into()], next, ..DueWork::default() }
    );
}

#[test]
fn challenges_use_a_port_that_gateways_listen_on() {
    let mut testbed = cluster(&["a.test"]);
    assert_eq!(challenge_method(&testbed.state, "a.test"), Some(ChallengeMethod::Http));
    let now = testbed.now;
    record(&mut testbed, "a.test", |known| known.with_failure(&OrderError::default(), now));
    assert_eq!(
        challenge_method(&testbed.state, "a.test"),
        Some(ChallengeMethod::Tls),
        "the other port may be open"
    );
    for (published, expected) in [(443, ChallengeMethod::Http), (80, ChallengeMethod::Tls)] {
        let mut other = spec(&format!("on-{published}"), 1);
        other.endpoint.ports.push(port(Some(published), 80, PortMode::Ingress));
        testbed.service(other);
        assert_eq!(challenge_method(&testbed.state, "a.test"), Some(expected));
    }
}

#[test]
fn a_renewal_begins_with_the_challenge_that_has_worked() {
    let mut testbed = cluster(&["a.test"]);
    let now = testbed.now;
    record(&mut testbed, "a.test", |known| HostCertificate { prefers_tls: true, ..known });
    assert_eq!(challenge_method(&testbed.state, "a.test"), Some(ChallengeMethod::Tls));
    record(&mut testbed, "a.test", |known| known.with_failure(&OrderError::default(), now));
    assert_eq!(challenge_method(&testbed.state, "a.test"), Some(ChallengeMethod::Http));
}

#[test]
fn a_new_leader_resumes_an_order() {
    let mut testbed = cluster(&["a.test"]);
    let Ok(RequestResult::Payload(key)) =
        testbed.submit(&Request::AddPayload(RedactedBytes(b"key".as_slice().into())))
    else {
        panic!("no payload");
    };
    let now = testbed.now;
    record(&mut testbed, "a.test", |known| known.begin(key, now));
    let before = testbed.state.clone();
    record(&mut testbed, "a.test", |known| {
        known.accept("https://ca.test/1", vec![sample_response("a.test")])
    });
    assert_eq!(poll_due_work(&testbed).hosts_to_order, ["a.test"]);

    let node = testbed.state.nodes().find(|node| node.hostname == "n1").expect("a node").id;
    assert_eq!(
        endpoints::table_for_node(&testbed.state, node).challenge_responses,
        [sample_response("a.test")]
    );
    assert_eq!(followed(&before, &testbed.state, node), [sample_response("a.test")]);

    let stale = HostCertificate::new("a.test").begin(PayloadId(1), now).into_change();
    testbed.commit(vec![stale]).expect_err("the former leader is late");
    testbed.pass(DAY);
    testbed.tick();
    assert!(testbed.state.payload(key).is_some(), "the certificate will need its key");
    let now = testbed.now;
    let error = OrderError { is_final: true, ..OrderError::default() };
    let before = testbed.state.clone();
    record(&mut testbed, "a.test", |known| known.with_failure(&error, now));
    assert!(followed(&before, &testbed.state, node).is_empty());
    testbed.tick();
    assert!(testbed.state.payload(key).is_none());
    assert!(endpoints::table_for_node(&testbed.state, node).challenge_responses.is_empty());
}

#[test]
fn a_certificate_is_renewed_when_the_ca_advises_or_after_two_thirds_of_its_life() {
    let day = DAY.as_secs();
    let at = |days: u64| Timestamp(days * day * 1000);
    assert_eq!(renewal_time("a.test", &(10 * day..16 * day), None), at(13), "it is short-lived");
    assert_eq!(renewal_time("a.test", &(0..90 * day), None), at(60));
    let advised = renewal_time("a.test", &(0..90 * day), Some(&(50 * day..52 * day)));
    assert!((at(50)..at(52)).contains(&advised), "{advised:?}");
    assert_ne!(advised, renewal_time("b.test", &(0..90 * day), Some(&(50 * day..52 * day))));
    assert_eq!(
        renewal_time("a.test", &(0..90 * day), Some(&(95 * day..96 * day))),
        at(87),
        "it would be too late"
    );
}

/// A cluster whose host `a.test` has a certificate from an unrecorded CA, which is renewed after 60 days.
fn certified() -> (Testbed, FileObjectId) {
    let mut testbed = cluster(&["a.test"]);
    let (id, _) = secret(&mut testbed, Default::default());
    let now = testbed.now;
    record(&mut testbed, "a.test", |it| {
        it.begin(PayloadId(1), now).issue(id, now.after(90 * DAY), now.after(60 * DAY), now)
    });
    assert_eq!(poll_due_work(&testbed).hosts_to_order, [""; 0]);
    (testbed, id)
}

#[test]
fn a_certificate_is_ordered_at_once_when_it_is_removed_or_requested_or_the_ca_changes() {
    let remove = Request::RemoveFileObject { kind: FileObjectKind::Secret, file_object: "x".into() };
    let renew = Request::RenewCertificates { hosts: vec!["a.test".into()] };
    for request in [remove, renew, acme("https://production.test/directory")] {
        let (mut testbed, _) = certified();
        let now = testbed.now;
        for _ in 0..5 {
            record(&mut testbed, "a.test", |known| known.with_failure(&OrderError::default(), now));
        }
        if matches!(request, Request::RemoveFileObject { .. }) {
            record(&mut testbed, "a.test", |known| HostCertificate { failure: None, ..known });
        }
        testbed.submit(&request).expect("a valid request");
        assert_eq!(poll_due_work(&testbed).hosts_to_order, ["a.test"], "{request:?}");
    }
}

#[test]
fn renewal_follows_the_wall_clock_and_the_cas_advice_without_a_loop() {
    let (mut testbed, id) = certified();
    assert_eq!(due_work(&testbed.state, &BTreeSet::new(), testbed.now, 62 * DAY).hosts_to_order, ["a.test"]);
    record(&mut testbed, "a.test", |known| HostCertificate { renew_at: Timestamp(1), ..known });
    let began = testbed.now;
    let mut orders = 0;
    assert_eq!(poll_due_work(&testbed).hosts_to_order, ["a.test"], "the window is in the past");
    while testbed.now.since(began) < DAY / 2 {
        let now = testbed.now;
        record(&mut testbed, "a.test", |it| {
            it.begin(PayloadId(1), now).issue(id, now.after(90 * DAY), Timestamp(1), now)
        });
        orders += 1;
        testbed.now = poll_due_work(&testbed).next.expect("a cooldown");
    }
    assert_eq!(orders, 4);
}

#[test]
fn a_ca_that_cannot_be_reached_is_tried_again_within_seconds_in_the_same_way() {
    let mut testbed = cluster(&["a.test"]);
    let now = testbed.now;
    record(&mut testbed, "a.test", |known| {
        known.with_failure(&OrderError { is_transient: true, ..OrderError::default() }, now)
    });
    assert_eq!(poll_due_work(&testbed).next, Some(now.after(Duration::from_secs(5))));
    assert_eq!(challenge_method(&testbed.state, "a.test"), Some(ChallengeMethod::Http));
}

#[test]
fn a_failed_host_takes_an_import_and_a_requested_retry_uses_the_next_challenge() {
    let mut testbed = cluster(&["a.test"]);
    let now = testbed.now;
    let error = OrderError { is_final: true, ..OrderError::default() };
    record(&mut testbed, "a.test", |known| {
        HostCertificate { ordered: vec![now], ..known }.with_failure(&error, now)
    });
    assert!(accepts_import(&testbed.state, "a.test"));
    let request = request_renewal(&testbed.state, "a.test", now).expect("no limit applies");
    testbed.commit(vec![request]).expect("a request");
    assert_eq!(challenge_method(&testbed.state, "a.test"), Some(ChallengeMethod::Tls));
}

#[test]
fn private_names_get_certificates_from_the_clusters_own_ca() {
    use crate::model::{
        HttpSettings,
        InternalCa::{Always, Fallback},
    };
    let testbed = cluster(&[]);
    for (server, internal_ca, host, expected) in [
        (None, None, "a.internal", Err(NoIssuer::Private)),
        (None, Some(Fallback), "*.a.test", Ok(true)),
        (None, Some(Fallback), "example.com", Err(NoIssuer::Disabled)),
        (Some(Acme::LETS_ENCRYPT), None, "a.test", Err(NoIssuer::Private)),
        (Some(Acme::LETS_ENCRYPT), Some(Fallback), "a.test", Ok(true)),
        (Some(Acme::LETS_ENCRYPT), Some(Always), "example.com", Ok(false)),
        (Some(Acme::LETS_ENCRYPT), None, "a_b.example.com", Err(NoIssuer::InvalidName)),
        (Some(STAGING), Some(Fallback), "a.test", Ok(false)),
        (Some(STAGING), Some(Fallback), "localhost", Ok(true)),
        (Some(STAGING), Some(Always), "a.test", Ok(true)),
    ] {
        let acme = server.map(|server| Acme { server: server.into(), ..Acme::default() });
        let settings = Settings {
            acme,
            http: HttpSettings { internal_ca, ..HttpSettings::default() },
            ..Settings::default()
        };
        let is_internal = select_issuer(&testbed.state, &settings, host).map(|it| it == Issuer::Internal);
        assert_eq!(is_internal, expected, "{server:?} {internal_ca:?} {host}");
    }
}

#[test]
fn a_host_without_a_route_is_forgotten_when_its_certificate_has_expired() {
    let mut testbed = cluster(&["a.test"]);
    let now = testbed.now;
    let expires_at = now.after(90 * DAY);
    record(&mut testbed, "b.test", |known| known.issue(FileObjectId(1), expires_at, expires_at, now));
    assert_eq!(
        poll_due_work(&testbed),
        DueWork { hosts_to_order: vec!["a.test".into()], hosts_to_delete: vec![], next: Some(expires_at) }
    );
    testbed.pass(90 * DAY);
    assert_eq!(poll_due_work(&testbed).hosts_to_delete, ["b.test"]);
}

#[test]
fn failures_are_shown_at_once_without_a_certificate_and_after_days_with_one() {
    let mut testbed = cluster(&["a.test"]);
    let error = OrderError { message: "no address".into(), ..OrderError::default() };
    let output = |testbed: &Testbed| -> Vec<String> {
        let all = collect_problems(&testbed.state, testbed.now).into_iter();
        all.filter(|problem| problem.command == "rswarm http ls").map(|problem| problem.message).collect()
    };
    let now = testbed.now;
    record(&mut testbed, "a.test", |known| known.with_failure(&error, now));
    assert_eq!(output(&testbed), ["a.test has no certificate: no address; retrying in 2 min"]);
    let expires_at = now.after(9 * DAY);
    let renew_at = now;
    let (id, _) = secret(&mut testbed, Default::default());
    record(&mut testbed, "a.test", |known| known.issue(id, expires_at, renew_at, now));
    record(&mut testbed, "a.test", |known| known.with_failure(&error, now));
    assert_eq!(output(&testbed), [""; 0]);
    let events = testbed.state.events().count();
    testbed.pass(3 * DAY);
    let now = testbed.now;
    record(&mut testbed, "a.test", |known| known.with_failure(&error, now));
    let message =
        "the certificate for a.test expires in 6 days and cannot be renewed: no address; retrying in 4 min";
    assert_eq!(output(&testbed), [message]);
    let new: Vec<_> = testbed.state.events().skip(events).collect();
    assert_eq!(new.len(), 1);
    assert_eq!(new[0].attributes, [("certificate.a.test".to_owned(), "no address".to_owned())]);
}

#[test]
fn the_name_of_a_secret_can_hold_each_host() {
    assert_eq!([secret_name("a.test"), secret_name("*.a.test")], ["acme-a.test", "acme-all.a.test"]);
    assert_eq!(secret_name(&"x".repeat(253)).len(), 55);
}

#[test]
fn the_acme_directory_must_have_a_secure_url() {
    let mut testbed = Testbed::new();
    assert!(testbed.message(&acme(Acme::LETS_ENCRYPT)).contains("upgrade the others first"));
    testbed.upgrade();
    for server in [Acme::LETS_ENCRYPT, "https://ca.test:9000/acme", "http://127.0.0.1:14000/dir"] {
        assert_eq!(testbed.message(&acme(server)), "done", "{server}");
    }
    let hidden = "http://127.0.0.1:80@ca.test/dir";
    for server in ["", "ca.test", "http://ca.test/dir", hidden, "https://", "https://a b", "ftp://127.0.0.1/"]
    {
        assert!(testbed.message(&acme(server)).contains("begins with https://"), "{server}");
    }
}

/// A service whose command writes DNS records for these domains.
fn dns_service(name: &str, domains: &str) -> crate::model::ServiceSpec {
    let mut service = spec(name, 1);
    let labels = [(dns::SOLVER_LABEL, "/hook  now"), (dns::DOMAINS_LABEL, domains)];
    service.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    service
}

#[test]
fn a_wildcard_is_ordered_once_a_dns_solver_exists() {
    let mut testbed = cluster(&["*.a.test", "x.a.test", "b.test", "*.test"]);
    assert_eq!(poll_due_work(&testbed).hosts_to_order, ["b.test", "x.a.test"]);
    assert_eq!(challenge_method(&testbed.state, "*.a.test"), None);
    testbed.service(dns_service("dns", "c.test, A.test"));
    assert_eq!(
        poll_due_work(&testbed).hosts_to_order,
        ["*.a.test", "b.test"],
        "one certificate will do for the domain"
    );
    let now = testbed.now;
    record(&mut testbed, "*.a.test", |known| known.with_failure(&OrderError::default(), now));
    assert_eq!(
        poll_due_work(&testbed).hosts_to_order,
        ["b.test", "x.a.test"],
        "hosts do not wait for what fails"
    );
    assert!(
        matches!(challenge_method(&testbed.state, "*.a.test"), Some(ChallengeMethod::Dns(_))),
        "there is no other way"
    );
}

#[test]
fn the_dns_solver_with_the_longest_matching_domain_is_used() {
    let mut testbed = cluster(&["a.test"]);
    let far = testbed.service(dns_service("far", "test"));
    let near = testbed.service(dns_service("near", "b.a.test,a.test"));
    let args = vec!["/hook".to_owned(), "now".to_owned()];
    let by = |service| Some(dns::DnsSolver::Command { service, words: args.clone() });
    for (host, expected) in [
        ("a.test", by(near)),
        ("*.b.a.test", by(near)),
        ("xa.test", by(far)),
        ("test", by(far)),
        ("a.example", None),
    ] {
        assert_eq!(dns::find_solver(&testbed.state, host), expected, "{host}");
    }
    let now = testbed.now;
    let mut tried = Vec::new();
    for _ in 0..4 {
        tried.extend(challenge_method(&testbed.state, "a.test"));
        record(&mut testbed, "a.test", |known| known.with_failure(&OrderError::default(), now));
    }
    assert!(
        matches!(
            tried[..],
            [ChallengeMethod::Dns(_), ChallengeMethod::Http, ChallengeMethod::Tls, ChallengeMethod::Dns(_)]
        ),
        "{tried:?}"
    );
}

#[test]
fn the_solver_command_runs_on_a_ready_node() {
    let mut testbed = Testbed::new();
    testbed.node("n1", 64);
    testbed.node("n2", 64);
    let service = testbed.service(spec("dns", 2));
    testbed.tick();
    let solver_location =
        |testbed: &Testbed| dns::solver_task(&testbed.state, service).map(|(_, node)| node.id);
    assert_eq!(solver_location(&testbed), None, "no task runs yet");
    testbed.report_all_running();
    let first = solver_location(&testbed).expect("both nodes are heard");
    testbed.alter(first, |node| node.status = NodeStatus::Down);
    let second = solver_location(&testbed).expect("one node is heard");
    assert_ne!(first, second);
    testbed.alter(second, |node| node.status = NodeStatus::Suspect);
    assert_eq!(solver_location(&testbed), None);
}

fn secret(testbed: &mut Testbed, labels: crate::model::Labels) -> (FileObjectId, PayloadId) {
    let Ok(RequestResult::Payload(payload)) =
        testbed.submit(&Request::AddPayload(RedactedBytes(b"x".as_slice().into())))
    else {
        panic!("no payload");
    };
    let kind = crate::model::FileObjectKind::Secret;
    let name = "x".to_owned();
    let secret = crate::admission::FileObjectSpec { kind, name, labels, template: false, payload };
    let Ok(RequestResult::FileObject(id)) = testbed.submit(&Request::CreateFileObject(secret)) else {
        panic!("no secret")
    };
    (id, payload)
}

#[test]
fn a_domains_certificate_that_was_imported_is_renewed_for_its_hosts() {
    let mut testbed = cluster(&["x.a.test", "y.a.test"]);
    let (id, _) = secret(&mut testbed, Default::default());
    let now = testbed.now;
    let expires_at = now.after(90 * DAY);
    let renew_at = now.after(60 * DAY);
    record(&mut testbed, "*.a.test", |known| known.issue(id, expires_at, renew_at, now));
    assert_eq!(poll_due_work(&testbed).hosts_to_order, ["x.a.test", "y.a.test"], "it cannot be renewed");
    testbed.service(dns_service("dns", "a.test"));
    assert_eq!(poll_due_work(&testbed), DueWork { next: Some(renew_at), ..DueWork::default() });
    testbed.pass(60 * DAY);
    assert_eq!(poll_due_work(&testbed).hosts_to_order, ["*.a.test"]);
}

#[test]
fn a_secret_with_a_token_writes_records_by_its_providers_api() {
    let mut testbed = cluster(&["a.test"]);
    let labels = [(dns::SOLVER_LABEL.to_owned(), "cloudflare".to_owned())].into();
    let (_, token) = secret(&mut testbed, labels);
    let expected = dns::DnsSolver::Provider { name: "cloudflare".into(), token, server: None };
    assert_eq!(dns::find_solver(&testbed.state, "a.test"), Some(expected));
}

#[test]
fn the_internal_ca_is_a_fallback_from_the_first_enable_unless_the_user_chooses() {
    use crate::model::InternalCa::{Always, Fallback};
    for (current, requested, is_first, expected) in [
        (None, None, true, Some(Fallback)),
        (None, None, false, None),
        (Some(Always), None, true, Some(Always)),
        (Some(Fallback), Some(true), false, Some(Always)),
        (Some(Fallback), Some(false), true, None),
    ] {
        let setting = super::internal_ca_after_enable(current, requested, is_first);
        assert_eq!(setting, expected, "{current:?} {requested:?} {is_first}");
    }
}

#[test]
fn an_isolated_restore_orders_no_certificate_until_it_is_resumed() {
    let Testbed { state: backup, now, .. } = cluster(&["a.test"]);
    let manager = BootstrapNode {
        hostname: "new".into(),
        addr: "192.0.2.99:2377".into(),
        availability: Availability::Active,
        description: Description { level: crate::level::LATEST, ..Description::default() },
    };
    let restored = |mode| restore(&backup, &manager, 99, mode, now).expect("a valid backup").state;
    let orders = |state: &State| due_work(state, &BTreeSet::new(), now, Duration::ZERO).hosts_to_order;
    assert_eq!(orders(&restored(RestoreMode::Recover)), ["a.test"]);

    let mut state = restored(RestoreMode::Isolate);
    assert!(orders(&state).is_empty());

    let resume = Request::ResumeCluster { now: crate::WallTime(now.0) };
    let (changes, _) = admit(&state, &resume, now).expect("a valid request");
    state
        .apply(state.applied_index() + 1, &crate::Proposal { changes, proposed_at: now })
        .expect("it applies");
    assert_eq!(orders(&state), ["a.test"]);
}
