//! Every front end keeps an editor away from the host. `model-tests/tests/control/host_access/` has the full table.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use crate::teams::{docker_as, enable_api, rswarm_as, token};
use serde_json::{Value, json};
use std::fs;

fn root(node: &Node<'_>, line: &str) -> String {
    node.rswarm(&line.split(' ').collect::<Vec<_>>()).success()
}

fn run(node: &Node<'_>, token: &str, line: &str) -> CommandOutput {
    rswarm_as(node, token, &line.split(' ').collect::<Vec<_>>())
}

/// Creates the namespace `shop`. Returns an editor's token, and a directory that stands for the host's files.
fn set_up(node: &Node<'_>) -> (String, String) {
    enable_api(node);
    root(node, "namespace create shop");
    let host = node.sandbox.path("host");
    fs::create_dir(&host).expect("a new directory");
    (token(node, "editor", "shop"), host.display().to_string())
}

#[track_caller]
fn assert_denied(output: &CommandOutput, expected: &str) {
    assert!(output.code != 0 && output.err.contains(expected), "{expected}: {output}");
}

#[test]
fn every_front_end_denies_host_access_to_an_editor() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    let (editor, host) = &set_up(node);
    let container = |key: &str, value: Value| json!({"ContainerSpec": {"Image": "rswarm/demo", key: value}});
    let driver = json!({"DriverConfig": {"Options": {"type": "none", "o": "bind", "device": host}}});
    let cases = [
        (
            "bind-mount",
            format!("--mount type=bind,source={host},target=/host"),
            format!("volumes: ['{host}:/host']"),
            container("Mounts", json!([{"Type": "bind", "Source": host, "Target": "/host"}])),
        ),
        (
            "host-volume",
            format!(
                "--mount source=disk,target=/host,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={host}"
            ),
            "volumes: ['disk:/host']".into(),
            container(
                "Mounts",
                json!([{"Type": "volume", "Source": "disk", "Target": "/host", "VolumeOptions": driver}]),
            ),
        ),
        (
            "capability",
            "--cap-add SYS_ADMIN".into(),
            "cap_add: [SYS_ADMIN]".into(),
            container("CapabilityAdd", json!(["CAP_SYS_ADMIN"])),
        ),
        (
            "security-opt",
            "--security-opt seccomp=unconfined".into(),
            "security_opt: [seccomp=unconfined]".into(),
            container("Privileges", json!({"Seccomp": {"Mode": "unconfined"}})),
        ),
        ("privileged", String::new(), "privileged: true".into(), container("Privileged", json!(true))),
        ("host-pid", String::new(), "pid: host".into(), container("HostPID", json!(true))),
        (
            "host-network",
            "--network host".into(),
            "network_mode: host".into(),
            json!({"ContainerSpec": {"Image": "rswarm/demo"}, "Networks": [{"Target": "host"}]}),
        ),
    ];
    let file = sandbox.path("compose.yaml").display().to_string();
    let volumes = format!("volumes: {{disk: {{driver_opts: {{type: none, o: bind, device: '{host}'}}}}}}");
    for (kind, flags, key, task) in cases {
        let expected = format!("--allow-host-access {kind}");
        let commands = ["service create -d", "service create --dry-run", "cron create --schedule @daily"];
        // Some settings have no flag.
        for command in commands.iter().filter(|_| !flags.is_empty()) {
            assert_denied(
                &run(node, editor, &format!("{command} --name web {flags} rswarm/demo")),
                &expected,
            );
        }
        fs::write(&file, format!("services: {{web: {{image: rswarm/demo, {key}}}}}\n{volumes}"))
            .expect("a file");
        assert_denied(&run(node, editor, &format!("stack deploy -c {file} app")), &expected);
        let body = json!({"Name": "web", "TaskTemplate": task}).to_string();
        let (status, error) = docker_as(node, editor, "POST", "/services/create", &body);
        assert!(status == 403 && error.contains(&expected), "{kind}: {status} {error}");
    }
    let volume = format!("volume create -o type=none -o o=bind -o device={host} disk");
    assert_denied(&run(node, editor, &volume), "host-volume");
    assert_eq!(root(node, "service ls -q") + &root(node, "cron ls -q"), "");

    // The volume gets its options after admission, so only the node can reject it.
    run(
        node,
        editor,
        "service create -d --name late --replicas 0 --mount source=disk,target=/host rswarm/demo",
    )
    .success();
    root(node, &format!("--namespace shop {volume}"));
    let operator = token(node, "operator", "shop");
    let mut late: Value =
        serde_json::from_str(&docker_as(node, &operator, "GET", "/services/late", "").1).expect("JSON");
    let path = format!("/services/late/update?version={}", late["Version"]["Index"]);
    late["Spec"]["Mode"]["Replicated"]["Replicas"] = 1.into();
    // The Docker CLI adds the tag.
    late["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = "rswarm/demo:latest".into();
    let (status, error) = docker_as(node, &operator, "POST", &path, &late["Spec"].to_string());
    assert_eq!(status, 200, "{error}");
    node.until("the node rejects the volume", |node| {
        run(node, editor, "service ps --no-trunc late").out.contains("the mount does not declare")
    });

    root(node, "namespace update shop --allow-host-access bind-mount");
    run(
        node,
        editor,
        &format!("service create -d --name web --mount type=bind,source={host},target=/host rswarm/demo"),
    )
    .success();
}

#[test]
fn docker_refuses_to_create_an_exec_that_it_would_not_start() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    let (editor, host) = &set_up(node);
    for (flags, expected) in
        [(format!("--mount type=bind,source={host},target=/host"), 403), ("--init".into(), 201)]
    {
        root(node, &format!("--namespace shop service create --name web{expected} {flags} rswarm/demo"));
        let containers: Value =
            serde_json::from_str(&docker_as(node, editor, "GET", "/containers/json", "").1).unwrap();
        let is_new = |container: &&Value| container["Names"].to_string().contains(&format!("web{expected}"));
        let id = containers.as_array().unwrap().iter().find(is_new).unwrap()["Id"].as_str().unwrap();

        let (status, body) =
            docker_as(node, editor, "POST", &format!("/containers/{id}/exec"), r#"{"Cmd": ["/rswarm"]}"#);
        assert_eq!(status, expected, "{body}");
    }
    assert!(!root(node, "audit").contains("attach"));
}

#[test]
fn an_editor_backs_up_a_volume_until_its_service_has_host_access() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let node = &nodes[0];
    let (editor, host) = &set_up(node);
    run(node, editor, "service create --name db --constraint node.role==manager --mount source=data,target=/data rswarm/demo").success();
    fs::write(format!("{host}/row"), "1").expect("a file");
    let lines = [
        format!("cp {host}/row db.1:/data/row"),
        format!("volume backup set data --to node:{}", nodes[1].node_id()),
        "volume backup run data".into(),
        "volume backup verify data -- /rswarm --version".into(),
        "volume restore data latest --as copy".into(),
    ];
    for line in &lines {
        run(node, editor, line).success();
    }
    root(node, "namespace create blog");
    let other = token(node, "editor", "blog");
    assert_denied(&run(node, &other, "volume restore shop/data latest --as copy"), "role in namespace shop");

    root(
        node,
        &format!(
            "--namespace shop service update --mount-add type=bind,source={host},target=/host,readonly db"
        ),
    );
    for line in [
        lines[0].as_str(),
        &lines[3],
        &lines[4],
        "volume backup set data --before id",
        "exec db.1 /rswarm --version",
    ] {
        assert_denied(&run(node, editor, line), "bind-mount");
    }
    let history = run(node, editor, "service history db").success();
    assert!(history.contains("(verified)") && history.contains("(unverified)"), "{history}");
}
