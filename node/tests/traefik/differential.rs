//! Generated label sets and requests, through Traefik and through a gateway.

use crate::proxies::{App, Outcome, Probe, Proxies, routes};
use crate::sandbox::Sandbox;
use futures_util::future::join_all;
use rswarm_routes::Route;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const ROUNDS: u64 = 12;
const APPS: usize = 20;
const PROBES: usize = 30;

const MATCHERS: [&str; 20] = [
    "PathPrefix(`/api`)",
    "PathPrefix(`/api/`)",
    "PathPrefix(`/admin`)",
    "PathPrefix(`/.`)",
    "PathPrefix(`/`)",
    "Path(`/`)",
    "Path(`/api/x`)",
    "PathRegexp(`^/(admin|wp-.*)`)",
    "PathRegexp(`\\.php$`)",
    "Method(`DELETE`)",
    "Method(`get`)",
    "Header(`X-Key`, `1`)",
    "HeaderRegexp(`X-Key`, `^[0-9]+$`)",
    "Header(`X-Forwarded-Proto`, `https`)",
    "Query(`debug`, `1`)",
    "Query(`debug`)",
    "QueryRegexp(`q`, `a.b`)",
    "ClientIP(`127.0.0.0/8`)",
    "ClientIP(`10.0.0.0/8`)",
    "PathPrefix(`/a b`)",
];
/// The password is `secret`.
const MIDDLEWARES: [&str; 16] = [
    "basicauth.users=ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ= basicauth.headerfield=X-User",
    "basicauth.users=ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
    "ipallowlist.sourcerange=10.0.0.0/8",
    "ipallowlist.sourcerange=10.0.0.0/8,127.0.0.1",
    "ipallowlist.sourcerange=10.0.0.0/8 ipallowlist.ipstrategy.depth=1",
    "stripprefix.prefixes=/api,/admin/",
    "stripprefixregex.regex=/a[a-z]+",
    "addprefix.prefix=/v1",
    "replacepath.path=/fixed",
    "replacepathregex.regex=^/api/(.*) replacepathregex.replacement=/v2/$1",
    "redirectscheme.scheme=https redirectscheme.permanent=true",
    "redirectregex.regex=^http://([^/]+)/admin(.*) redirectregex.replacement=https://${1}/login${2}",
    "headers.customrequestheaders.X-Custom=1 headers.customresponseheaders.X-Added=2 headers.framedeny=true",
    "headers.accesscontrolalloworiginlist=https://o.test headers.accesscontrolmaxage=60",
    "retry.attempts=2",
    "buffering.maxrequestbodybytes=100",
];
/// Options of routers. Those in the last row cannot be applied.
const OPTIONS: [&[&str]; 2] = [
    &[
        "entrypoints=web",
        "entrypoints=websecure",
        "entrypoints=web,websecure",
        "entrypoints=vpn",
        "tls=true",
        "service=noop@internal",
    ],
    &["tls.options=mtls@file", "middlewares=undefined", "middleware=typo", "service=undefined"],
];
const TARGETS: [&str; 20] = [
    "/",
    "/api",
    "/api/",
    "/apix",
    "/api/x",
    "/api/x?debug=1",
    "/admin",
    "/admin/x.php",
    "/ADMIN",
    "/%61dmin",
    "/wp-login.php",
    "/.git/x",
    "/x/../admin",
    "//admin",
    "/admin%2Fx",
    "/admin;x",
    "/a%20b",
    "/x?debug",
    "/x?q=a+b&debug=2",
    "/x?debug=%31",
];
const HEADERS: [&[&str]; 7] = [
    &[],
    &["X-Key: 1"],
    &["X-Key: x", "X-Key: 22"],
    &["Authorization: Basic YW5uOnNlY3JldA=="],
    &["X-Forwarded-For: 10.0.0.1", "X-Forwarded-Proto: https"],
    &["Origin: https://o.test"],
    &["Origin: https://o.test", "Access-Control-Request-Method: PUT"],
];

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb) >> 33) as usize % bound
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn condition(&mut self, depth: u32) -> String {
        match self.below(if depth == 0 { 1 } else { 6 }) {
            3 => format!("!({})", self.condition(depth - 1)),
            4 => format!("({} || {})", self.condition(depth - 1), self.condition(depth - 1)),
            5 => format!("({} && {})", self.condition(depth - 1), self.condition(depth - 1)),
            _ => self.pick(&MATCHERS).to_owned(),
        }
    }

    /// An app with up to four routers for its host. Their priorities differ, since Traefik leaves ties to chance.
    fn app(&mut self, name: String) -> App {
        let mut labels = BTreeMap::new();
        let mut priorities = BTreeSet::new();
        for router in (0..=self.below(4)).map(|number| format!("{name}-{number}")) {
            let host = [format!("Host(`{name}.test`)"), format!("HostRegexp(`^{name}\\.te.+$`)")]
                [self.below(4) / 3]
                .clone();
            let rule = if self.below(3) == 0 { host } else { format!("{host} && {}", self.condition(2)) };
            let explicit = (self.below(4) == 0).then(|| 1 + self.below(100));
            if !priorities.insert(explicit.unwrap_or(rule.len())) {
                continue;
            }
            let names: Vec<String> = (0..self.below(3)).map(|number| format!("{router}-{number}")).collect();
            for name in &names {
                let options = self.pick(&MIDDLEWARES).split(' ').filter_map(|option| option.split_once('='));
                labels.extend(options.map(|(key, value)| {
                    (format!("traefik.http.middlewares.{name}.{key}"), value.to_owned())
                }));
            }
            let mut options = vec![format!("rule={rule}")];
            options.extend(explicit.map(|priority| format!("priority={priority}")));
            options.extend((!names.is_empty()).then(|| format!("middlewares={}", names.join(","))));
            for (row, odds) in OPTIONS.iter().zip([2, 12]) {
                if self.below(odds) == 0 {
                    options.push(self.pick(row).to_owned());
                }
            }
            let options = options.iter().filter_map(|option| option.split_once('='));
            labels.extend(
                options
                    .map(|(key, value)| (format!("traefik.http.routers.{router}.{key}"), value.to_owned())),
            );
        }
        if self.below(2) == 0 {
            labels.insert(format!("traefik.http.services.{name}.loadbalancer.server.port"), "81".into());
        }
        App { name, labels, port: 80 }
    }

    fn probe(&mut self, host: String) -> Probe {
        let is_tls = self.below(2) == 0;
        let method = self.pick(&["GET", "GET", "DELETE", "OPTIONS"]);
        Probe {
            is_tls,
            method,
            host,
            target: self.pick(&TARGETS).into(),
            headers: self.pick(&HEADERS).into(),
        }
    }
}

/// The entry of the manual's list that explains a difference, if there is one.
pub fn explanation(
    probe: &Probe,
    routes: &[Route],
    traefik: &Outcome,
    ours: &Outcome,
) -> Option<&'static str> {
    let path = rswarm_routes::address::path(probe.target.split('?').next()?).ok()?;
    let has_blocked = routes.iter().any(|route| route.blocked_reason().is_some());
    let is_ambiguous = path.contains(['%', ';']) && routes.iter().any(Route::restricts_access);
    let backend =
        |outcome: &Outcome| outcome.1.get("x-backend").map(|it| it.split(' ').next().map(str::to_owned));
    let is_respelled = !probe.target.starts_with(&path) || path.contains("%2F");
    let is_redirected = ours.1.get("location") == Some(&format!("https://{}{}", probe.host, probe.target));
    match (traefik.0, ours.0) {
        (_, 503) if has_blocked => Some("what cannot be applied is blocked"),
        (404, 301 | 308) if is_redirected && !probe.is_tls => Some("HTTPS-only routes redirect"),
        (_, 400) if is_ambiguous => Some("ambiguous paths are rejected"),
        (301, 301) | (308, 308) if is_redirected => Some("redirectScheme keeps the client's path"),
        _ if is_respelled && traefik.0 == ours.0 && backend(traefik) == backend(ours) => {
            Some("paths are normalized")
        }
        _ => None,
    }
}

#[test]
fn no_request_that_traefik_blocks_is_served_and_other_differences_are_documented() {
    let sandbox = Sandbox::open().expect("this test needs root");
    let entry_points =
        [("web", 80), ("websecure", 443), ("vpn", 8_443)].map(|(name, port)| (name.to_owned(), port)).into();
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut failures = Vec::new();
    sandbox.inside(async |_| {
        for seed in 0..ROUNDS {
            let mut random = Random(seed);
            let apps: Vec<App> = (0..APPS).map(|number| random.app(format!("app{number}"))).collect();
            let hosts = apps.iter().map(|app| format!("{}.test", app.name)).collect();
            let proxies =
                Proxies::start(sandbox.directory.path(), &apps, &entry_points, &hosts, &Value::Null).await;
            for (app, routes) in apps.iter().zip(routes(&apps, &entry_points)) {
                let probes: Vec<Probe> =
                    (0..PROBES).map(|_| random.probe(format!("{}.test", app.name))).collect();
                let outcomes = join_all(probes.iter().map(|probe| proxies.compare(probe))).await;
                for (probe, (traefik, ours)) in probes.into_iter().zip(outcomes) {
                    let verdict = match (traefik.is_served(), ours.is_served()) {
                        (false, true) => None,
                        (true, _) if traefik == ours => Some("both serve"),
                        _ if traefik == ours => Some("both respond alike"),
                        _ => explanation(&probe, &routes, &traefik, &ours),
                    };
                    match verdict {
                        Some(verdict) => *counts.entry(verdict).or_default() += 1,
                        None => failures.push(format!(
                            "seed {seed}: {probe:?}\n  Traefik {traefik:?}\n  rswarm {ours:?}\n  {:?}",
                            app.labels
                        )),
                    }
                }
            }
            proxies.stop().await;
        }
    });
    eprintln!("{counts:#?}");
    assert!(
        failures.is_empty(),
        "{} differences, such as\n{}",
        failures.len(),
        failures[..failures.len().min(40)].join("\n")
    );
    assert!(counts["both serve"] > 1_000 && counts["both respond alike"] > 1_000, "{counts:?}");
}
