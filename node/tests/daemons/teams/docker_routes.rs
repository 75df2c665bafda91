//! Every route of the Docker API, for every role, inside and outside its namespace.

use super::{DockerPort, enable_api, read_body, run, token};
use crate::sandbox::Sandbox;
use serde_json::Value as Json;
use std::collections::BTreeSet;

const ROLES: [&str; 4] = ["viewer", "operator", "editor", "admin"];

/// The role, status, method, path and body of each request.
fn cases() -> impl Iterator<Item = [&'static str; 5]> {
    let lines =
        include_str!("docker_routes.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| std::array::from_fn(|index| line.splitn(5, ' ').nth(index).unwrap_or_default()))
}

/// The patterns of the router's `match`, in order and without alternatives: the method, then the path's segments.
fn routes() -> Vec<Vec<&'static str>> {
    let arms = include_str!("../../../../frontends/docker-api/src/routes.rs")
        .lines()
        .filter_map(|line| line.split_once(" =>"));
    let patterns = arms.map(|(pattern, _)| pattern.trim()).filter(|pattern| *pattern != "_");
    let expand = |routes: Vec<Vec<&'static str>>, part: &'static str| {
        let alternatives = part.split('|').map(|it| it.trim_matches([' ', '(', ')', '[', ']']));
        alternatives.flat_map(|next| routes.iter().map(move |route| [&route[..], &[next]].concat())).collect()
    };
    patterns.flat_map(|pattern| pattern.split(',').fold(vec![Vec::new()], expand)).collect()
}

fn matches(route: &[&str], request: &[&str]) -> bool {
    match (route, request) {
        ([first, rest @ ..], _) if first.ends_with("..") => {
            (0..=request.len()).any(|at| matches(rest, &request[at..]))
        }
        ([first, rest @ ..], [segment, others @ ..]) => {
            (!first.starts_with('"') || first.trim_matches('"') == *segment) && matches(rest, others)
        }
        _ => route.is_empty() && request.is_empty(),
    }
}

#[test]
fn every_route_has_a_case() {
    let routes = routes();
    let mut untested = BTreeSet::from_iter(&routes);
    for [_, _, method, path, _] in cases() {
        let mut request = Vec::from_iter(path.split('?').next().unwrap_or_default().split('/'));
        request[0] = method;
        untested.remove(routes.iter().find(|route| matches(route, &request)).expect(path));
    }
    assert!(untested.is_empty(), "add these to docker_routes.txt: {untested:?}");
}

#[test]
fn each_route_needs_its_role_and_reveals_nothing_to_other_namespaces() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    enable_api(&node);
    run(&node, "update --autolock");
    let [insiders, outsiders] = ["shop", "blog"].map(|namespace| {
        run(&node, &format!("namespace create {namespace}"));
        ROLES.map(|role| token(&node, role, namespace))
    });
    let labels = "--label a=planted --container-label a=planted";
    run(
        &node,
        &format!("service create --name shop/web --replicas 2 --update-monitor 1ms {labels} rswarm/demo"),
    );
    let port = DockerPort::of(&node);
    let colleague = token(&node, "editor", "shop");
    let node_id = node.node_id();
    let json = |request: &str, body: &str| -> Json {
        serde_json::from_str(&read_body(port.send(&colleague, "", request, body).1)).expect(request)
    };
    let exec = json("POST /containers/web.1/exec", r#"{"Cmd":["planted"]}"#);
    let now = std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs_f64();

    let mut failures = Vec::new();
    for [least_role, expected, method, path, body] in cases() {
        let path = path.replace("NODE_ID", &node_id).replace("NOW", &format!("{now:.3}"));
        let mut path = path.replace("EXEC_ID", exec["Id"].as_str().expect("an exec instance"));
        if let Some((object, _)) = path.split_once("/update") {
            let object = json(&format!("GET {}", object.replace('@', "")), "");
            path = path.replace("VERSION", &object["Version"]["Index"].to_string());
        }
        let send = |token: &str, namespace: &str, prefix: &str| {
            let request = format!("{method} {}", path.replace('@', prefix));
            let (status, response) = port.send(token, namespace, &request, &body.replace('@', prefix));
            (
                status,
                if status == 200 && expected.ends_with('+') { String::new() } else { read_body(response) },
            )
        };
        let names_object = path.contains('@') || body.contains('@') || path.contains("planted");
        for (role, token) in ROLES.iter().zip(&outsiders) {
            // Only the highest role tries every way to name the namespace.
            let selections = [("*", "shop/"), ("", "shop/"), ("shop", "")];
            for (namespace, prefix) in selections.into_iter().take(if *role == "admin" { 3 } else { 1 }) {
                let (status, text) = send(token, namespace, prefix);
                let is_private = if names_object {
                    [400, 403, 404].contains(&status)
                } else {
                    ["planted", "shop/", "RSWTKN"].iter().all(|it| !text.contains(it))
                };
                if !is_private {
                    failures.push(format!(
                        "{method} {path}: {role} of blog in `{namespace}`: {status} {text:.300}"
                    ));
                }
            }
        }
        let least = ROLES.iter().position(|role| *role == least_role).unwrap_or(ROLES.len());
        for (rank, token) in insiders.iter().enumerate() {
            let (status, text) = send(token, "", "");
            let is_expected = match rank.cmp(&least) {
                std::cmp::Ordering::Less => status == 403,
                std::cmp::Ordering::Equal => expected.starts_with(&status.to_string()),
                // The previous role may have created or removed the object.
                std::cmp::Ordering::Greater => {
                    expected == status.to_string() || ![401, 403, 429].contains(&status)
                }
            };
            if !is_expected {
                failures.push(format!("{method} {path}: {} of shop: {status} {text:.300}", ROLES[rank]));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(port.send("", "", "GET /plugins", "").0, 401);
}
