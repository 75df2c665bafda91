//! The audit log on real daemons.

use crate::sandbox::{Node, Sandbox, cluster};
use crate::teams::{docker_as, enable_api, rswarm_as, token};
use std::fs;

const FORMAT: &str = "{{.Kind}} {{.Address}} {{.Action}} {{.Object}} {{.Result}}";

fn await_record(node: &Node<'_>, parts: &[&str]) {
    node.until(&format!("{parts:?} is recorded"), |node| {
        let records = node.rswarm(&["audit", "--since", "30d", "--format", FORMAT]).out;
        records.lines().any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

#[test]
fn requests_through_a_follower_are_recorded_and_outlive_the_leader() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 0);
    let follower = &nodes[1];
    enable_api(follower);
    follower.rswarm(&["namespace", "create", "shop"]).success();
    let [editor, admin] = ["editor", "admin"].map(|role| token(follower, role, "shop"));
    rswarm_as(follower, &editor, &["service", "create", "--name", "web", "-e", "A=hunter2", "rswarm/demo"])
        .success();
    rswarm_as(follower, &editor, &["exec", "web.1", "/rswarm", "hunter2"]);
    rswarm_as(follower, &editor, &["join-token", "manager"]).rejected(1, &["cluster admin"]);
    rswarm_as(follower, &editor, &["audit"]).rejected(1, &["admin role"]);
    rswarm_as(
        follower,
        &editor,
        &["image", "save", "-o", &sandbox.path("x.tar").to_string_lossy(), "absent:1"],
    );
    rswarm_as(follower, &editor, &["token", "rm", "ci"]).rejected(1, &["admin role"]);
    await_record(follower, &["token.manage shop/ci denied"]);
    let create = ["service", "create", "-d", "--name", "other", "rswarm/demo"];
    follower.rswarm_with(&create, &[("USER", "claimed")]).success();
    await_record(follower, &["token 127.0.0.", "task.exec shop/web.1 allowed"]);
    await_record(follower, &["token 127.0.0.", "denied"]);

    nodes[0].stop();
    await_record(&nodes[2], &["token 127.0.0.", "service.create shop/web allowed"]);
    let all = nodes[2].rswarm(&["audit"]).success();
    assert!(all.contains("(unverified: claimed") && !all.contains("hunter2"), "{all}");
    assert!(!all.contains("image.save"), "{all}");
    let own = rswarm_as(&nodes[2], &admin, &["audit"]).success();
    assert!(own.contains("shop/web") && !own.contains("other") && !own.contains("node.join"), "{own}");
}

#[test]
fn the_audit_file_catches_up_once_it_is_writable() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    let file = sandbox.path("logs/audit.jsonl");
    node.rswarm(&["network", "create", "back"]).success();
    node.stop();
    fs::write(node.config(), format!("audit-file = {file:?}\n")).expect("a file");
    node.start();
    let is_reported = |node: &Node<'_>| node.rswarm(&["status"]).out.contains("audit file");
    node.until("status reports the missing directory", is_reported);
    fs::create_dir(sandbox.path("logs")).expect("a directory");
    node.until("the problem is gone", |node| !is_reported(node));
    let text = fs::read_to_string(file).expect("the audit file");
    assert_eq!(text.matches(r#""Action":"network.create""#).count(), 1, "{text}");
}

#[test]
fn a_denied_request_for_an_id_is_recorded_under_the_name() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    enable_api(&node);
    node.rswarm(&["namespace", "create", "shop"]).success();
    let [editor, viewer] = ["editor", "viewer"].map(|role| token(&node, role, "shop"));
    let id =
        rswarm_as(&node, &editor, &["service", "create", "-d", "--name", "web", "rswarm/demo"]).success();

    rswarm_as(&node, &viewer, &["service", "update", "-d", "--env-add", "A=b", id.trim()])
        .rejected(1, &["role"]);
    await_record(&node, &["service.update shop/web denied"]);

    let (status, body) = docker_as(&node, &viewer, "DELETE", &format!("/services/{}", id.trim()), "");
    assert_eq!(status, 403, "{body}");
    await_record(&node, &["service.write shop/web denied"]);
}
