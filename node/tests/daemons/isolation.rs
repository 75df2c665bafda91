//! Nothing about one namespace reaches the users of another, and no environment value reaches a viewer.

use crate::sandbox::{Node, Sandbox};
use crate::teams::{docker_as, enable_api, rswarm_as, token};
use std::fs;

/// `NAME` stands in every name and value.
const STACK: &str = "
services:
  NAME:
    image: rswarm/demo
    environment: {COLOR: NAME-value, SHOWN: NAME-shown}
    labels: [NAME=NAME]
    ports: ['PORT:80']
    secrets: [NAME]
    configs: [NAME]
    volumes: ['NAME:/data/NAME']
    deploy: {labels: [rswarm.env.visible=SHOWN]}
  NAME-pending:
    image: rswarm/demo
    deploy: {placement: {constraints: [node.labels.NAME==NAME]}}
secrets: {NAME: {file: ./NAME}}
configs: {NAME: {file: ./NAME}}
volumes: {NAME: {}}
";

const COMMANDS: &str = "status; status --format json; stats --no-stream; node ls; node ps self; node inspect self; why self; \
    service ls; ps; stack ls; network ls; secret ls; config ls; cron ls; volume ls; volume ls --cluster; \
    volume backup ls; http ls; http stats; image ls; events --since 1h; audit; namespace ls; namespace usage; \
    user ls; token ls; role grants; doctor; network doctor; why own_own-pending; stack history own; \
    service inspect own_own; inspect own_own.1; cron inspect own-cron; service history own_own; \
    service inspect plantet-route; why plantet-route; logs plantet-route; cron run plantet-cron; \
    logs --grep .; logs --grep . plantet-route; \
    service create -d --name a --publish 8001:80 rswarm/demo; \
    service create --dry-run --name b --publish 8002:80 rswarm/demo; \
    service create -d --name c --http 8001.example.org=80 rswarm/demo; \
    service create -d --name d --network plantet_default rswarm/demo; network create --subnet 10.0.0.0/8 e";

const DOCKER_PATHS: &str = "/info /swarm /nodes /services /tasks /networks /volumes /secrets /configs /images/json \
    /containers/json?all=1 /system/df /metrics /events?since=1&until=NOW";

fn args(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn plant(node: &Node<'_>, namespace: &str, name: &str, port: &str) {
    let run = |line: &str| node.rswarm(&args(&format!("--namespace {namespace} {line}"))).success();
    let file = node.sandbox.path("compose.yaml");
    fs::write(&file, STACK.replace("NAME", name).replace("PORT", port)).expect("a file");
    fs::write(node.sandbox.path(name), name).expect("a file");
    run(&format!("stack deploy -d -c {} {name}", file.display()));
    run(&format!("service create --name {name}-route --http {port}.example.org=80 rswarm/demo"));
    run(&format!("cron create --name {name}-cron --schedule @yearly -e COLOR={name}-value rswarm/demo"));
    run(&format!("token create {name} --role viewer"));
    node.until("the stack runs", |_| run(&format!("service ps {name}_{name}")).contains("Running"));
}

/// Each request with its response.
fn read_everything(node: &Node<'_>, token: &str, scope: &str, ids: &str) -> Vec<String> {
    let by_id =
        ids.lines().flat_map(|id| ["inspect", "logs", "service rm"].map(|verb| format!("{verb} {id}")));
    let commands = COMMANDS.split(';').map(String::from).chain(by_id).map(|line| {
        let output = rswarm_as(node, token, &[&["--namespace", scope], &args(&line)[..]].concat());
        assert!(!output.err.contains("Usage:"), "{output}");
        output.to_string()
    });
    let paths = DOCKER_PATHS.replace("NOW", &(rswarm_cli::output::units::now_ms() / 1000).to_string());
    let responses =
        paths.split_whitespace().map(|it| format!("{it}: {}", docker_as(node, token, "GET", it, "").1));
    commands.chain(responses).collect()
}

#[test]
fn planted_values_stay_in_their_namespace() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    enable_api(node);
    for namespace in ["shop", "planted"] {
        node.rswarm(&["namespace", "create", namespace]).success();
    }
    plant(node, "planted", "planted", "8001");
    plant(node, "default", "planted", "8002");
    let ids = node.rswarm(&["service", "ls", "-q"]).success();
    plant(node, "shop", "own", "8003");

    let admin = token(node, "admin", "shop");
    let viewer = token(node, "viewer", "shop");
    for (token, scope, ids) in [(&admin, "shop", ""), (&admin, "*", &ids), (&viewer, "shop", "")] {
        let all = read_everything(node, token, scope, ids);
        let find = |text: &str| String::from_iter(all.iter().filter(|it| it.contains(text)).cloned());
        assert_eq!(find("planted"), "");
        assert_ne!(find("own-shown"), "");
        assert_eq!(find("own-value").is_empty(), *token == viewer, "{}", find("own-value"));
    }
}
