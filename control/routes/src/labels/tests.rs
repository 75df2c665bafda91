use super::*;
use crate::{Request, Router};
use proptest::prelude::*;

/// An unprotected router for `a.test`, and a password middleware that other routers can use.
const OPEN: &str = "http.routers.open.rule=Host(`a.test`)
    http.services.web.loadbalancer.server.port=80
    http.middlewares.auth.basicauth.users=ann:{SHA}x=";

fn labels(text: &str) -> Labels {
    let label = |line: &str| {
        line.trim().split_once('=').map(|(name, value)| (format!("traefik.{name}"), value.into()))
    };
    text.lines().filter_map(label).collect()
}

fn reading(text: &str, settings: Option<&LabelSettings>, others: &str) -> LabelRoutes {
    let context = Context { service: "shop_web", settings, default_port: 3000 };
    read(&labels(text), &context, &shared_middlewares([&labels(others)]))
}

/// The outcome of a request such as `GET https://a.test/x?y=1`, which has the header `X-Key: 1`.
fn outcome(routes: &[Route], line: &str) -> String {
    let (method, url) = line.split_once(' ').expect("a method");
    let (scheme, rest) = url.split_once("://").expect("a URL");
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (host, path) = rest.split_at(rest.find('/').expect("a path"));
    let headers = |name: &str| Vec::from_iter((name == "x-key").then(|| "1".to_owned()));
    let request = Request { method, query, headers: &headers, ..Request::get(scheme == "https", host, path) };
    match Router::new(routes.iter().map(|route| (route, route))).find(&request) {
        None => "not found".into(),
        Some(route) if route.blocked_reason().is_some() => "blocked".into(),
        Some(route) if route.restricts_access() => "protected".into(),
        Some(route) => format!("port {}", route.target.port),
    }
}

/// The outcome when a second router `x` with these options is added to the unprotected one.
fn with_unprotected_router(options: &str, settings: Option<&LabelSettings>, line: &str) -> String {
    let options: Vec<String> =
        options.split(" ; ").map(|option| format!("http.routers.x.{option}")).collect();
    outcome(&reading(&format!("{OPEN}\n{}", options.join("\n")), settings, "").routes, line)
}

#[test]
fn a_protecting_router_gets_the_requests_that_it_gets_in_traefik() {
    for (rule, protected, open) in [
        ("PathRegexp(`^/admin`)", "GET http://a.test/admin", "GET http://a.test/x"),
        ("Method(`delete`)", "DELETE http://a.test/x", "GET http://a.test/x"),
        ("PathPrefix(`/wp-login`)", "GET http://a.test/wp-login.php", "GET http://a.test/wp"),
        ("PathPrefix(`/.`)", "GET http://a.test/.git/x", "GET http://a.test/git"),
        ("!(PathPrefix(`/api`) || Path(`/`))", "GET http://a.test/x", "GET http://a.test/api/x"),
        ("Query(`debug`, `a b`)", "GET http://a.test/?x=1&debug=a+b", "GET http://a.test/?debug=a"),
        ("Query(`debug=1`)", "GET http://a.test/?debug=1", "GET http://a.test/?debug=2"),
        ("Header(`X-Key`, `1`) && Path(`/x`)", "GET http://a.test/x", "GET http://a.test/y"),
        ("PathPrefix(`/{id:[0-9]+}/edit`)", "GET http://a.test/7/edit/x", "GET http://a.test/x/edit"),
        ("PathPrefix(`/ü`)", "GET http://a.test/%C3%BC", "GET http://a.test/u"),
    ] {
        let router = format!("rule=Host(`a.test`) && {rule} ; middlewares=auth");
        let outcomes =
            [protected, open].map(|it| with_unprotected_router(&router, Some(&LabelSettings::default()), it));
        assert_eq!(outcomes, ["protected", "port 80"], "{rule}");
    }
}

#[test]
fn a_router_that_cannot_be_applied_blocks_what_it_might_have_protected() {
    let admin = "rule=Host(`a.test`) && PathPrefix(`/admin`)";
    for (router, elsewhere) in [
        (format!("{admin} ; middlewares=auth@file"), "port 80"),
        (format!("{admin} ; middleware=auth"), "blocked"),
        (format!("{admin} ; service=api@internal"), "port 80"),
        (format!("{admin} ; service=other"), "port 80"),
        (format!("{admin} ; middlewares=auth ; entrypoints=edge"), "port 80"),
        (format!("{admin} ; priority=high"), "port 80"),
        (format!("{admin} && !Unknown(`x`)"), "port 80"),
        (format!("{admin} ; tls.options=mtls@file"), "blocked"),
        ("rule=Host(`a.test`) && PathRegexp(`(`)".into(), "blocked"),
        ("rule=Host(`a.test`) & PathPrefix(`/admin`)".into(), "blocked"),
        ("rule=PathPrefix(/admin)".into(), "blocked"),
    ] {
        for settings in [None, Some(&LabelSettings::default())] {
            let requests = ["GET https://a.test/admin", "GET https://a.test/", "GET https://b.test/admin"];
            let outcomes = requests.map(|line| with_unprotected_router(&router, settings, line));
            assert_eq!(outcomes, ["blocked", elsewhere, "not found"], "{router}");
        }
    }
    let typo = reading(&format!("{OPEN}\nhttp.router.open.middlewares=auth"), None, "");
    assert_eq!(outcome(&typo.routes, "GET http://a.test/"), "blocked");
}

#[test]
fn the_highest_priority_wins_and_defaults_to_the_length_of_the_rule() {
    let settings = Some(&LabelSettings::default());
    for (router, expected) in [
        ("rule=PathPrefix(`/api`) ; middlewares=auth", "protected"),
        ("rule=Path(`/api`) ; middlewares=auth", "port 80"),
        ("rule=Path(`/api`) ; middlewares=auth ; priority=1000", "protected"),
        ("rule=PathPrefix(`/api`) ; middlewares=auth ; priority=-1", "port 80"),
        ("rule=Host(`a.test`) ; service=noop@internal", "protected"),
    ] {
        assert_eq!(with_unprotected_router(router, settings, "GET http://a.test/api"), expected, "{router}");
    }
}

#[test]
fn an_upgrade_publishes_no_router_that_earlier_versions_did_not_serve() {
    let port = "http.services.x.loadbalancer.server.port=81";
    for (text, before, after) in [
        (format!("http.routers.x.rule=Host(`b.test`)\n{port}"), "port 81", "port 81"),
        (format!("http.routers.x.rule=Host(`b.test`) && !Path(`/x`)\n{port}"), "not found", "port 81"),
        ("http.routers.x.rule=Host(`b.test`)".to_owned(), "not found", "port 3000"),
        (
            "http.routers.x.rule=Host(`b.test`)\nhttp.routers.x.service=web-shop".to_owned(),
            "not found",
            "port 3000",
        ),
        (
            format!(
                "http.routers.x.rule=Host(`b.test`)\nhttp.routers.x.middlewares=r\nhttp.middlewares.r.retry.attempts=3\n{port}"
            ),
            "blocked",
            "port 81",
        ),
    ] {
        let outcomes = [None, Some(&LabelSettings::default())]
            .map(|settings| outcome(&reading(&text, settings, "").routes, "GET http://b.test/"));
        assert_eq!(outcomes, [before, after], "{text}");
    }
    let held = "rule=Host(`a.test`) && PathRegexp(`^/admin`) ; middlewares=auth";
    assert_eq!(with_unprotected_router(held, None, "GET http://a.test/admin"), "protected");
    assert_eq!(
        with_unprotected_router(&held.replace("a.test", "b.test"), None, "GET http://b.test/admin"),
        "not found"
    );
}

#[test]
fn an_upgrade_keeps_the_former_ranking_unless_traefiks_protects_more() {
    let long = "http.routers.long.rule=Host(`a.test`) || Host(`www.a.test`) || Host(`other.a.test`)";
    let admin = "http.routers.x.rule=Host(`a.test`) && PathPrefix(`/admin`)\nhttp.routers.x.middlewares=auth";
    let upgraded = LabelSettings::default();
    let outcome =
        |labels: &[&str], settings, line| outcome(&reading(&labels.join("\n"), settings, "").routes, line);
    assert_eq!(outcome(&[OPEN, long, admin], None, "GET http://a.test/admin"), "protected");
    assert_eq!(outcome(&[OPEN, long, admin], Some(&upgraded), "GET http://a.test/admin"), "port 80");
    assert_eq!(outcome(&[OPEN, admin], None, "GET http://a.test/admin.php"), "protected");
    let api = "http.routers.api.rule=Host(`b.test`) && PathPrefix(`/api`)";
    assert_eq!(outcome(&[OPEN, api], None, "GET http://b.test/apix"), "not found");
}

#[test]
fn a_misspelled_list_of_allowed_hosts_blocks_the_router() {
    let labels = "http.routers.x.rule=Host(`a.test`)\nhttp.routers.x.middlewares=h\nhttp.middlewares.h.headers.allowedhost=b.test";
    let routes = reading(labels, Some(&LabelSettings::default()), "").routes;
    assert_eq!(outcome(&routes, "GET http://a.test/"), "blocked");
}

#[test]
fn ports_follow_from_entry_points_and_tls() {
    let settings = LabelSettings {
        https_entry_points: vec!["edge".into()],
        unserved_entry_points: vec!["vpn".into()],
        ignored_tls_options: vec!["modern".into()],
        ..LabelSettings::default()
    };
    for (options, expected) in [
        ("priority=1", [true, true]),
        ("tls=true", [false, true]),
        ("tls=false", [true, true]),
        ("tls.options=modern@file", [false, true]),
        ("entrypoints=web", [true, false]),
        ("entrypoints=web ; tls=true", [false, true]),
        ("entrypoints=web, websecure", [true, true]),
        ("entrypoints=edge,vpn", [false, true]),
        ("entrypoints=vpn", [false, false]),
        ("entrypoints=unknown", [false, false]),
    ] {
        let router = format!("rule=Host(`b.test`) ; {options}");
        let is_served = |scheme| {
            with_unprotected_router(&router, Some(&settings), &format!("GET {scheme}://b.test/")) == "port 80"
        };
        assert_eq!(["http", "https"].map(is_served), expected, "{options}");
    }
}

#[test]
fn labels_without_an_effect_get_a_warning() {
    for (text, warning) in [
        ("http.routers.a.tls=true", "traefik.http.routers.a.tls: router a has no rule"),
        ("tcp.routers.a.rule=HostSNI(`*`)", "traefik.tcp.routers.a.rule: this label has no effect"),
        (
            "http.middlewares.a.retry.attempts=4",
            "traefik.http.middlewares.a.retry.attempts: this option has no effect",
        ),
    ] {
        let warnings = reading(text, None, "").warnings.into_iter();
        assert_eq!(warnings.map(|it| format!("{}: {}", it.label, it.text)).collect::<Vec<_>>(), [warning]);
    }
}

/// The middlewares of a router that references these names, when other services have these labels.
fn steps(names: &str, others: &str) -> Vec<String> {
    let text = format!("http.routers.a.rule=Host(`a`)\nhttp.routers.a.middlewares={names}");
    let route = reading(&text, Some(&LabelSettings::default()), others).routes.remove(0);
    route.middlewares.iter().map(ToString::to_string).collect()
}

#[test]
fn middlewares_of_other_services_can_be_used() {
    let others = "http.middlewares.to-https.redirectscheme.scheme=https
        http.middlewares.all.chain.middlewares=to-https,gzip@file
        http.middlewares.Gzip@file.compress=true";
    let expected = ["redirects to https", "compresses the response", "redirects to https"];
    assert_eq!(steps("all@docker, to-https@swarm", others), expected);
    assert_eq!(steps("all@file", others), ["blocked: middleware all@file: no service defines it"]);
}

#[test]
fn no_service_changes_the_password_of_others() {
    let auth = |hash: &str| labels(&format!("http.middlewares.auth.basicauth.users=ann:{{SHA}}{hash}"));
    let first = auth("x");
    let second = auth("y");
    assert_eq!(shared_middlewares([&first, &first]), shared_middlewares([&first]));
    assert_eq!(
        shared_middlewares([&first, &second, &second])["auth"],
        MiddlewareDefinition::blocked("auth", "services define it differently")
    );
}

#[test]
fn a_middleware_that_cannot_be_applied_blocks_its_route() {
    for (definition, reason) in [
        ("plugin.bouncer.enabled=true", "plugin is not supported"),
        ("ipallowlist.sourcerange=10.0.0.0/33", "not a CIDR block"),
        (
            "ipallowlist.sourcerange=::1\nhttp.middlewares.m.ipallowlist.more=1",
            "ipallowlist.more is not supported",
        ),
        ("basicauth.usersfile=/x", "usersFile is not supported"),
        ("basicauth.users=a:$$apr1$$x", "only Compose files need"),
        ("basicauth.users=a:plain", "has an unknown hash"),
        ("basicauth.users=a:$2y$31$x", "bcrypt cost"),
        ("chain.middlewares=m,m", "form a cycle"),
        ("chain.middleware=auth", "not supported"),
    ] {
        let found = steps("m", &format!("http.middlewares.m.{definition}"));
        assert!(
            found.iter().any(|it| it.starts_with("blocked") && it.contains(reason)),
            "{definition}: {found:?}"
        );
    }
}

#[test]
fn sticky_sessions_use_a_cookie() {
    let cookie = |option: &str| {
        let mut reading = reading(&format!("{OPEN}\nhttp.services.web.loadbalancer.{option}"), None, "");
        assert_eq!(reading.warnings, [], "{option}");
        reading.routes.remove(0).cookie
    };
    assert_eq!(cookie("passhostheader=true"), None);
    assert_eq!(cookie("sticky.cookie=true").as_deref(), Some("_task"));
    assert_eq!(cookie("sticky.cookie.name=home").as_deref(), Some("home"));
}

#[test]
fn constraints_select_services_by_their_labels() {
    let labels = Labels::from([("tier".to_owned(), "public".to_owned())]);
    assert_eq!(satisfies(&labels, "Label(`tier`, `public`) && !LabelRegex(`env`, `^dev`)"), Ok(true));
    assert_eq!(satisfies(&labels, "Label(`tier`,`internal`)"), Ok(false));
    assert!(satisfies(&labels, "Label(`tier`, `public`) || Tag(`x`)").is_err());
    assert!(satisfies(&labels, &"!".repeat(10_000)).is_err());
}

proptest! {
    #[test]
    fn no_labels_make_the_reader_panic(
        mut labels in proptest::collection::btree_map(
            "[Tt]raefik(\\.(http|routers|services|middlewares|a|rule|tls|chain|headers|ü|)){0,6}",
            "(a|,|:|@|`|\\(|\\)|Host){0,6}",
            0..8,
        ),
        rule in "(Host|Path|Query|\\(|\\)|`|\"|\\\\|&&|\\|\\||!|,|/|a|ü|=|\\{|\\}|:| ){0,20}",
    ) {
        labels.insert("traefik.http.routers.a.rule".into(), rule);
        let routes = read(&labels, &Context::default(), &shared_middlewares([&labels])).routes;
        outcome(&routes, "GET http://a/a");
    }
}
