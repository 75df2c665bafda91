//! The container options of Kubernetes pods, from the command line to the running process.

use crate::file_objects::root;
use crate::sandbox::{Node, Sandbox, cluster};
use std::fs;
use std::os::unix::fs::MetadataExt as _;

fn run(node: &Node<'_>, line: &str) -> String {
    node.rswarm(&line.split_whitespace().collect::<Vec<_>>()).success()
}

fn await_status(node: &Node<'_>, service: &str, expected: &str) {
    let line = format!("service ps --no-trunc {service} --format {{{{.CurrentState}}}}{{{{.Error}}}}");
    node.until(expected, |node| run(node, &line).contains(expected));
}

#[test]
fn the_node_resolves_variables_files_and_groups() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let file = sandbox.path("password");
    fs::write(&file, "hunter2").expect("the sandbox is writable");
    run(node, &format!("secret create password {}", file.display()));
    run(node, "config create --allow-empty empty /dev/null");
    run(
        node,
        "service create -d --name web --user 33 --run-as-group 34 --fs-group 40 --run-as-non-root \
         --secret source=password,target=PASSWORD,type=env --env-field SLOT=task.slot --expand-env \
         -e URL=$(PASSWORD)@$(SLOT)/{{.Task.Slot}} --content-dir /info --field-file /info/ip=task.ip \
         --config source=empty,target=/info/empty --scratch name=cache,target=/cache \
         --mount source=data,target=/data --subpath /data=slot-$(SLOT) --mount source=data,target=/all \
         --startup-test tcp=801 --startup-interval 100ms --startup-retries 300 rswarm/demo --port 80$(SLOT)",
    );
    await_status(node, "web", "Running");
    let root = root(node).expect("the container runs");
    let read = |path| fs::read_to_string::<std::path::PathBuf>(path).expect("the file exists");
    assert!(read(root.with_file_name("environ")).contains("URL=hunter2@1/{{.Task.Slot}}\0"));
    let status = read(root.with_file_name("status"));
    assert!(status.contains("Gid:\t34") && status.contains("Groups:\t40"), "{status}");
    assert!(read(root.join("etc/hosts")).contains(&format!("\n{}\t", read(root.join("info/ip")))));
    assert_eq!(read(root.join("info/empty")), "");
    for path in ["cache", "data", "all/slot-1", "info/empty"] {
        assert_eq!(fs::metadata(root.join(path)).expect(path).gid(), 40, "{path}");
    }
    assert!(!run(node, "service inspect web").contains("hunter2") && !node.log().contains("hunter2"));
}

#[test]
fn hooks_and_probes_decide_when_a_task_runs() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let cases = [
        ("hook", "--post-start [\"/missing\"]", "post-start hook failed"),
        ("startup", "--startup-test tcp=1 --startup-interval 10ms", "startup probe failed"),
        ("root", "--run-as-non-root", "must run as non-root"),
        (
            "live",
            "--liveness-only --health-tcp 1 --health-interval 1h --post-start http=/:80,header=A:b",
            "Running",
        ),
    ];
    for (name, options, _) in cases {
        run(node, &format!("service create -d --restart-condition none --name {name} {options} rswarm/demo"));
    }
    for (name, _, expected) in cases {
        await_status(node, name, expected);
    }
}
