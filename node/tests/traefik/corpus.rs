//! Labels from real projects, through Traefik and through a gateway. `RSWARM_LABEL_CORPUS` names a JSON list of services,
//! each with `repo`, `service`, `labels`, `ports`, the `shared` labels of other services, the `entrypoints` of Traefik's
//! static configuration by name, and the names of its `file_middlewares`.

use crate::differential::explanation;
use crate::proxies::{App, Probe, Proxies, routes};
use crate::sandbox::Sandbox;
use rswarm_control::model::{Labels, auth_host};
use rswarm_routes::{HostRule, PathMatch, Route};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[test]
#[ignore = "needs a corpus, which is not part of the repository"]
fn nine_in_ten_real_services_route_as_in_traefik() {
    let file = std::env::var("RSWARM_LABEL_CORPUS").expect("RSWARM_LABEL_CORPUS names the corpus");
    let corpus: Vec<Value> =
        serde_json::from_slice(&std::fs::read(file).expect("a file")).expect("a JSON list");
    let sandbox = Sandbox::open().expect("this test needs root");
    let mut counts = BTreeMap::<&str, usize>::new();
    sandbox.inside(async |_| {
        for entry in &corpus {
            let (verdict, detail) = compare(&sandbox, entry).await;
            *counts.entry(verdict).or_default() += 1;
            eprintln!("{verdict}: {} {} {detail}", entry["repo"], entry["service"]);
        }
    });
    eprintln!("{counts:#?}");
    let count = |verdict: &str| counts.get(verdict).copied().unwrap_or_default();
    let (same, compared) = (count("same"), count("same") + count("different"));
    assert!(count("exposed") == 0 && compared >= 100 && same * 10 >= compared * 9, "{counts:?}");
}

async fn compare(sandbox: &Sandbox, entry: &Value) -> (&'static str, String) {
    let (apps, file) = apps(entry);
    let mut entry_points: BTreeMap<String, u16> =
        serde_json::from_value(entry["entrypoints"].clone()).unwrap_or_default();
    for (name, port) in [("web", 80), ("websecure", 443)] {
        if !entry_points.values().any(|known| *known == port) {
            entry_points.insert(name.into(), port);
        }
    }
    let routes = routes(&apps, &entry_points).remove(0);
    let probes: Vec<Probe> = routes.iter().flat_map(probes).collect();
    let hosts: BTreeSet<String> = probes.iter().map(|probe| probe.host.clone()).collect();
    let proxies = Proxies::start(sandbox.directory.path(), &apps, &entry_points, &hosts, &file).await;
    let mut result = ("not routed by Traefik", String::new());
    for probe in &probes {
        let (traefik, ours) = proxies.compare(probe).await;
        let detail =
            format!("{probe:?} {traefik:?} {ours:?} {:?}", routes.iter().find_map(Route::blocked_reason));
        let is_same =
            traefik == ours || ours.0 != 503 && explanation(probe, &routes, &traefik, &ours).is_some();
        result = match (traefik.0, result.0) {
            (_, "exposed") | (0 | 404, _) => continue,
            _ if ours.is_served() && !traefik.is_served() => ("exposed", detail),
            _ if !is_same => ("different", detail),
            (_, "different") => continue,
            _ => ("same", String::new()),
        };
    }
    proxies.stop().await;
    result
}

/// The service, one with the middlewares that it uses, and its forward auth servers. Both proxies get a stand-in for each
/// middleware from a file: Traefik in the returned configuration, and the gateway in labels.
fn apps(entry: &Value) -> (Vec<App>, Value) {
    let labels = |key: &str| serde_json::from_value::<Labels>(entry[key].clone()).unwrap_or_default();
    let ports =
        entry["ports"].as_array().into_iter().flatten().filter_map(|port| u16::try_from(port.as_u64()?).ok());
    let name = entry["service"].as_str().unwrap_or_default().to_owned();
    let mut apps = vec![App { name, labels: labels("labels"), port: ports.min().unwrap_or(80) }];
    apps.push(App { name: "shared".into(), labels: labels("shared"), port: 80 });
    let (mut file, mut definitions) =
        (Value::Null, Labels::from([("traefik.enable".into(), "false".into())]));
    for name in entry["file_middlewares"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        file["middlewares"][name.trim_end_matches("@file")] = json!({ "headers": { "frameDeny": true } });
        definitions.insert(format!("traefik.http.middlewares.{name}.headers.framedeny"), "true".into());
    }
    apps.push(App { name: "definitions".into(), labels: definitions, port: 80 });
    let urls = apps.iter().flat_map(|app| rswarm_routes::labels::forward_auth_urls(&app.labels));
    let servers: BTreeSet<String> = urls.filter_map(auth_host).filter(|name| *name != apps[0].name).collect();
    apps.extend(servers.into_iter().map(|name| App { name, port: 80, ..App::default() }));
    (apps, file)
}

/// Requests for a route, on both ports.
fn probes(route: &Route) -> Vec<Probe> {
    let host = match &route.rule.host {
        HostRule::Name(name) => name.clone(),
        HostRule::Wildcard(domain) => format!("www.{domain}"),
        HostRule::Pattern(_) | HostRule::Any => "www.example.com".into(),
    };
    let path = &route.rule.path;
    let below = (path.kind != PathMatch::Exact).then(|| format!("{}/x?y=1", path.path.trim_end_matches('/')));
    let targets =
        [if path.path.is_empty() { "/".into() } else { path.path.clone() }].into_iter().chain(below);
    let probe =
        |is_tls, target| Probe { is_tls, method: "GET", host: host.clone(), target, headers: Vec::new() };
    targets.flat_map(|target| [probe(false, target.clone()), probe(true, target)]).collect()
}
