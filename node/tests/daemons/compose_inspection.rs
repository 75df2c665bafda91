//! `compose cp`, `top`, `port`, `images` and `config --services` on a real daemon.

use crate::sandbox::{Sandbox, cluster};
use std::fs;

const PROJECT: &str = "
name: shop
services:
  web: {image: rswarm/demo, scale: 2, ports: ['8080:80', '127.0.0.1:5353:53/udp']}
  db: {image: 'rswarm/demo:2', container_name: postgres}
  debug: {image: rswarm/demo, profiles: [tools]}
";

/// The first `count` columns of a table, without its headings.
fn columns(table: &str, count: usize) -> Vec<String> {
    let cells = |row: &str| row.split_whitespace().take(count).collect::<Vec<_>>().join(" ");
    table.lines().skip(1).map(cells).collect()
}

#[test]
fn compose_commands_reach_the_replicas_of_their_own_project() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let file = sandbox.path("compose.yaml");
    fs::write(&file, PROJECT).expect("a file");
    let compose = |line: &str| {
        let args = ["compose", "-f", file.to_str().expect("a path")].into_iter().chain(line.split(' '));
        nodes[0].rswarm(&args.collect::<Vec<_>>())
    };

    assert_eq!(compose("config --services").success(), "web\ndb\n");
    assert_eq!(compose("--profile tools config --services").success(), "web\ndb\ndebug\n");

    nodes[0].rswarm(&["service", "create", "-d", "--name", "web", "rswarm/demo"]).success();
    compose("up").success();

    assert_eq!(columns(&compose("top").success(), 2), ["db 1", "web 1", "web 2"]);
    assert_eq!(columns(&compose("top db").success(), 2), ["db 1"]);

    let in_project = [("COMPOSE_FILE", file.to_str().expect("a path"))];
    let exec = nodes[0].rswarm_with(&["exec", "postgres", "/rswarm", "--version"], &in_project);
    assert!(exec.code == 0 && exec.err.contains("shop_db.1"), "{exec}");

    let ports = compose("ps --format {{.Ports}} web").success();
    assert!(
        ports.lines().count() == 2 && ports.lines().all(|line| line.contains("*:8080->80/tcp")),
        "{ports}"
    );
    assert_eq!(compose("port web 80").success(), "0.0.0.0:8080\n");
    assert_eq!(compose("port --protocol udp --index 2 web 53").success(), "127.0.0.1:5353\n");
    compose("port web 53").rejected(1, &["does not publish port 53/tcp", "53/udp"]);
    compose("port --index 3 web 80").rejected(1, &["no running task in slot 3"]);

    assert_eq!(
        columns(&compose("images").success(), 3),
        ["shop_db.1 rswarm/demo 2", "shop_web.1 rswarm/demo latest", "shop_web.2 rswarm/demo latest"]
    );
    let id = nodes[0].rswarm(&["image", "inspect", "--format", "{{.Id}}", "rswarm/demo"]).success();
    assert_eq!(format!("sha256:{}", compose("images -q web").success()), id);
    let images: serde_json::Value =
        serde_json::from_str(&compose("images --format json web").success()).expect("JSON");
    assert_eq!(images[1]["ID"], id.trim());

    let local = sandbox.path("note");
    let upload = |command: &str, text: &str| {
        fs::write(&local, text).expect("a file");
        compose(&format!("{command} {} web:/note", local.display())).success();
        fs::remove_file(&local).expect("it exists");
    };
    let download = |command: &str| {
        compose(&format!("{command} web:/note {}", local.display())).success();
        fs::read_to_string(&local).expect("a copy")
    };
    upload("cp", "for all");
    assert_eq!(download("cp --index 2"), "for all");
    upload("cp --index 2", "for one");
    assert_eq!(download("cp"), "for all");
    assert_eq!(download("cp --index 2"), "for one");
    compose("cp - web:/").rejected(1, &["2 tasks", "--index"]);

    fs::write(&file, PROJECT.replace("rswarm/demo, profiles", "'127.0.0.1:1/absent', profiles"))
        .expect("a file");
    compose("up -d --resolve-image never debug").rejected(1, &["cannot pull"]);
    nodes[0].until("an image that the node lacks is listed without an ID", |_| {
        columns(&compose("images debug").success(), 4) == ["shop_debug.1 127.0.0.1:1/absent latest N/A"]
    });
    compose("images -q").rejected(1, &["image ID of shop_debug.1 is unknown"]);
}
