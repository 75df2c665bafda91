//! What users and services see through the CLI, the Docker CLI and their sockets.

use super::{DockerPort, call_as, docker_as, enable_api, read_body, rswarm_as, run, token};
use crate::docker_sockets;
use crate::sandbox::{Node, Sandbox, cluster};
use rswarm_proto::access_token::{AccessToken, ca_hash};
use std::fs;
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const CREATE: &str = "service create --update-monitor 1ms --name";

/// Starts a shell script in a user's home directory, with both of its outputs in one pipe.
fn spawn(node: &Node<'_>, user: &str, script: &str) -> Child {
    let home = node.sandbox.path(user);
    fs::create_dir_all(&home).expect("a directory");
    let binaries = Path::new(env!("CARGO_BIN_EXE_rswarm")).parent().expect("a directory");
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = Command::new("timeout");
    shell.args(["30", "sh", "-ec", &format!("exec 2>&1; {script}")]).env_clear().env("PATH", path);
    shell.env("HOME", &home).current_dir(&home).stdin(Stdio::null()).stdout(Stdio::piped());
    node.sandbox.netns.run(|| shell.spawn()).expect("the namespace").expect("a shell")
}

/// Checks the exit code and part of the output of each script.
#[track_caller]
fn expect(node: &Node<'_>, user: &str, scripts: &[(&str, i32, &str)]) {
    let failures = scripts.iter().filter_map(|(script, code, text)| {
        let result = spawn(node, user, script).wait_with_output().expect("it exits");
        let output = String::from_utf8_lossy(&result.stdout);
        let is_expected = result.status.code() == Some(*code) && output.contains(text);
        (!is_expected).then(|| format!("{user}$ {script}: {}\n{output}\n", result.status))
    });
    let failures = String::from_iter(failures);
    assert!(failures.is_empty(), "{failures}");
}

/// A manager with the services `shop/web` and `other`, and a user of `shop` named after their role.
fn manager_with_user<'a>(sandbox: &'a Sandbox, role: &str) -> Node<'a> {
    let node = sandbox.manager("n1");
    let address = enable_api(&node);
    run(&node, "namespace create shop");
    run(&node, &format!("{CREATE} web --namespace shop rswarm/demo"));
    run(&node, &format!("{CREATE} other --replicas 0 rswarm/demo"));
    let token = run(&node, &format!("user add {role} --role {role} --namespace shop -q"));
    let login = format!("echo {token} | rswarm auth login {address} --name prod --token-stdin");
    expect(&node, role, &[(&login, 0, &format!("Roles: {role} in shop."))]);
    node
}

/// Disables the user once each script has printed something, and checks that all of them exit within a second.
fn disable_during(node: &Node<'_>, user: &str, scripts: &[&str]) {
    let mut children = Vec::from_iter(scripts.iter().map(|script| spawn(node, user, script)));
    for child in &mut children {
        child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("output");
    }
    assert!(children.iter_mut().all(|child| matches!(child.try_wait(), Ok(None))));
    run(node, &format!("user disable {user}"));
    let disabled = Instant::now();
    for (mut child, script) in children.into_iter().zip(scripts) {
        let output = io::read_to_string(child.stdout.take().expect("a pipe"));
        assert!(child.wait().is_ok() && disabled.elapsed() < Duration::from_secs(1), "{script}: {output:?}");
    }
}

#[test]
fn a_viewer_reads_one_namespace_until_they_are_disabled() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = manager_with_user(&sandbox, "viewer");
    let host = format!("tcp://{}", super::api_address(&node));
    let renew = r#"old=$(cat .docker/contexts/tls/*/docker/cert.pem)
        sed -i -E 's/("renew_at_ms": )[0-9]+/\10/' .config/rswarm/credentials/prod.json
        rswarm auth whoami; test "$old" != "$(cat .docker/contexts/tls/*/docker/cert.pem)""#;
    let scripts = [
        (
            "stat -c %a .config/rswarm/credentials/prod.json .docker/contexts/tls/*/docker/key.pem",
            0,
            "600\n600",
        ),
        (renew, 0, "viewer in shop"),
        ("sed -i s/:2378/:2379/ .config/rswarm/contexts.json; rswarm volume ls", 1, "-H tcp://HOST"),
        ("rswarm service ls", 0, "web"),
        (&format!("rswarm -H {host} auth whoami"), 0, "viewer in shop"),
        (&format!("rswarm context create c2 {host}; rswarm --context c2 auth whoami"), 0, "viewer in shop"),
        ("sed -i s/:2379/:2378/ .config/rswarm/contexts.json", 0, ""),
        ("echo [$(rswarm service ls --format {{.Name}})]", 0, "[web]"),
        ("echo [$(rswarm candidates -- rswarm logs --namespace '*' '')]", 0, "[shop/web shop/web.1]"),
        ("for c in logs why inspect top 'service ps'; do rswarm $c web; done", 0, ""),
        ("for c in node network volume secret image stack cron; do rswarm $c ls; done", 0, ""),
        ("rswarm ps; rswarm status", 0, "web.1"),
        ("rswarm service update --label-add a=b web", 1, "editor role"),
        ("rswarm service scale web=2", 1, "operator role in namespace shop"),
        ("rswarm --namespace default service ls", 1, "viewer role in namespace default"),
    ];
    expect(&node, "viewer", &scripts);
    disable_during(&node, "viewer", &["rswarm logs -f web"]);
    let scripts = [
        ("rswarm service ls", 1, "disabled"),
        ("rswarm auth logout; ! grep -r PRIVATE .", 0, "Logged out"),
        ("rswarm service ls", 1, "not logged in"),
    ];
    expect(&node, "viewer", &scripts);
}

#[test]
fn the_docker_cli_works_with_the_context_of_a_login() {
    let Some(sandbox) = Sandbox::open() else { return };
    if Command::new("docker").arg("--version").output().is_err() {
        rswarm_testing::skip_missing_program!("docker is not installed");
        return;
    }
    let node = manager_with_user(&sandbox, "editor");
    let stack =
        "echo 'services: {db: {image: rswarm/demo, deploy: {replicas: 0}}}' | docker stack deploy -c - app";
    let as_root = format!("docker -H unix://{}", node.socket().with_file_name("docker.sock").display());
    let scripts = [
        ("docker context use prod; echo [$(docker service ls --format {{.Name}})]", 0, "[web]"),
        ("docker exec web.1 /rswarm demo --fail-at-start --exit-code 7", 7, ""),
        ("docker swarm leave --force", 1, "cluster admin"),
        (stack, 0, "app_db"),
        (&format!("{as_root} stack rm app; {as_root} stack services shop/app"), 0, "shop/app_db"),
        (&format!("{as_root} ps; {as_root} service update -q --label-add a=b shop/web"), 0, "shop.web.1."),
    ];
    expect(&node, "editor", &scripts);
    let exec = "docker exec web.1 /rswarm demo --port 0 --no-echo";
    let mut cut = spawn(&node, "editor", exec);
    cut.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("output");
    run(&node, "role revoke editor --user editor --namespace shop");
    let cut = cut.wait_with_output().expect("it exits");
    assert!(matches!(cut.status.code(), Some(1 | 125)), "{cut:?}");
    run(&node, "role grant admin --user editor --namespace shop");
    expect(&node, "editor", &[("rswarm token create ci --role viewer", 0, "")]);
    disable_during(&node, "editor", &["docker service logs -f web", exec]);
    expect(&node, "editor", &[("docker service ls", 1, "disabled")]);
    assert!(node.rswarm(&["user", "reset", "editor"]).err.contains("shop/ci"));
}

#[test]
fn a_pipeline_builds_and_deploys_with_a_token_until_it_is_removed() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let address = enable_api(&node);
    run(&node, "namespace create shop");
    let ci = run(&node, "token create ci --role editor --namespace shop --expires 90d --format {{.Token}}");
    let operator = token(&node, "operator", "shop");
    let project = r"mkdir site; echo hello >site/page; printf 'FROM rswarm/demo\nCOPY site/page /page' >Dockerfile
        echo 'services: {web: {build: ., volumes: [./site:/site:ro], deploy: {update_config: {monitor: 1ms}}}}' >compose.yaml";
    let scripts = [
        (project, 0, ""),
        (&format!("RSWARM_HOST=tcp://{address} RSWARM_API_TOKEN={ci} rswarm up --wait"), 0, "app_web"),
        (&format!("rswarm auth login {address} --token {ci}"), 0, "DOCKER_CUSTOM_HEADERS"),
        ("rswarm cp web:/page a; rswarm cp web:/site/page b; cat a b", 0, "hello\nhello"),
        (
            &format!(
                "echo edited >site/page; RSWARM_HOST=tcp://{address} RSWARM_API_TOKEN={operator} rswarm restart 2>&1"
            ),
            0,
            "your role does not allow copying edits",
        ),
        ("rswarm restart web; rswarm cp web:/site/page c; cat c", 0, "edited"),
    ];
    expect(&node, "app", &scripts);
    rswarm_as(&node, &operator, &["service", "scale", "app_web=0"]).success();
    node.rswarm_with(&["nodes"], &[("RSWARM_API_TOKEN", &ci)]).rejected(1, &["does not use tokens"]);
    let foreign = ci.replace(&ci.parse::<AccessToken>().expect("a token").ca_hash, &ca_hash(b"another root"));
    rswarm_as(&node, &foreign, &["nodes"]).rejected(1, &["does not have the expected hash"]);

    let (status, events) = DockerPort::of(&node).send(&ci, "", "GET /events", "");
    run(&node, "token rm shop/ci");
    let removed = Instant::now();
    read_body(events);
    assert!(status == 200 && removed.elapsed() < Duration::from_secs(1));
    assert_eq!(docker_as(&node, &ci, "GET", "/services", "").0, 401);
    let listed = call_as(&node, &ci, async |mut client| client.services(&[]).await);
    assert_eq!(listed.expect_err("it is revoked").code, tonic::Code::Unauthenticated);
}

#[test]
fn a_proxy_on_a_worker_lists_only_its_own_namespace() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let mount = "--mount type=bind,src=/var/run/docker.sock,dst=/run/docker.sock";
    run(&nodes[0], "namespace create shop");
    run(&nodes[0], &format!("{CREATE} other --replicas 0 rswarm/demo"));
    run(&nodes[0], &format!("{CREATE} shop/proxy --constraint node.role==worker {mount} rswarm/demo"));
    nodes[1].until("the socket responds", |node| docker_sockets::services(node).is_some());
    assert_eq!(docker_sockets::services(&nodes[1]).expect("a list"), ["proxy"]);
}
