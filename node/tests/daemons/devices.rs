//! CDI devices, from a node's spec files to the container, with the built-in runtime and an external one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::sandbox::{Node, Sandbox};

/// A node whose CDI files define two devices, with `extra_config` in its configuration.
fn node<'sandbox>(sandbox: &'sandbox Sandbox, extra_config: &str) -> Node<'sandbox> {
    let mut node = sandbox.machine("n1");
    let directory = sandbox.path("cdi");
    fs::create_dir(&directory).expect("a directory");
    let device = |name: &str| {
        serde_json::json!({
            "name": name,
            "containerEdits": {
                "env": [format!("THING={name}")],
                "deviceNodes": [{"path": format!("/dev/thing-{name}"), "hostPath": "/dev/null", "permissions": "rw"}],
            },
        })
    };
    let file = serde_json::json!({
        "cdiVersion": "0.6.0",
        "kind": "example.com/thing",
        "containerEdits": {"mounts": [{"hostPath": "/usr", "containerPath": "/driver", "options": ["ro", "bind"]}]},
        "devices": [device("a"), device("b")],
    });
    fs::write(directory.join("things.json"), file.to_string()).expect("a file");
    let text = format!("{extra_config}\ncdi-spec-dirs = [{directory:?}]\n");
    fs::write(node.config(), text).expect("a file");
    node.start();
    node.init("127.0.0.1").success();
    node
}

fn create(node: &Node<'_>, name: &str, args: &[&str]) {
    let all = [&["service", "create", "-q", "--name", name], args, &["rswarm/demo"]].concat();
    node.rswarm(&all).success();
}

/// The process id of a task's first process.
fn task_pid(node: &Node<'_>, task: &str) -> i32 {
    let text = node.rswarm(&["top", task]).success();
    let line = text.lines().nth(1).expect("a process");
    line.split_whitespace().nth(1).and_then(|word| word.parse().ok()).expect("a PID")
}

fn environment(pid: i32) -> BTreeMap<String, String> {
    let bytes = fs::read(format!("/proc/{pid}/environ")).expect("the process is running");
    let text = String::from_utf8_lossy(&bytes).into_owned();
    text.split('\0').filter_map(|entry| entry.split_once('=')).map(|(a, b)| (a.into(), b.into())).collect()
}

/// Checks that the process has one device and not the other.
fn assert_has_device(pid: i32, name: &str, other: &str) {
    let root = format!("/proc/{pid}/root");
    let device = fs::metadata(format!("{root}/dev/thing-{name}")).expect("the device");
    assert_eq!(device.rdev(), fs::metadata("/dev/null").expect("a device").rdev());
    assert!(!Path::new(&format!("{root}/dev/thing-{other}")).exists());
    assert!(Path::new(&format!("{root}/driver/bin")).exists(), "the spec's shared mount is missing");
    assert_eq!(environment(pid)["THING"], name);
}

fn check_devices_by_name_and_by_count(node: &Node<'_>) {
    let rendered = node.rswarm(&["node", "inspect", "--pretty", "self"]).success();
    for line in ["Device:\t\texample.com/thing=a", "Generic:\t\texample.com/thing=b"] {
        assert!(rendered.contains(line), "{rendered}");
    }
    create(node, "named", &["--device", "example.com/thing=b"]);
    assert_has_device(task_pid(node, "named.1"), "b", "a");
    // A device that was reserved by count belongs to one task at a time.
    create(node, "counted", &["--generic-resource", "example.com/thing=1", "--replicas", "2"]);
    let given: Vec<String> = ["counted.1", "counted.2"]
        .into_iter()
        .map(|task| {
            let pid = task_pid(node, task);
            let name = environment(pid)["THING"].clone();
            assert_has_device(pid, &name, if name == "a" { "b" } else { "a" });
            name
        })
        .collect();
    assert_ne!(given[0], given[1]);
    let create =
        ["service", "create", "-q", "--timeout", "2s", "--name", "none", "--device", "example.com/thing=c"];
    let message =
        ["there is no device example.com/thing=c on 1 node", "has example.com/thing=a, example.com/thing=b"];
    node.rswarm(&[&create[..], &["rswarm/demo"]].concat()).rejected(6, &message);
    node.rswarm(&["service", "create", "--device", "thing=c", "rswarm/demo"])
        .rejected(1, &["neither an absolute path nor a CDI name such as vendor.com/class=name"]);
}

#[test]
fn a_cdi_device_reaches_the_container() {
    let Some(sandbox) = Sandbox::open() else { return };
    check_devices_by_name_and_by_count(&node(&sandbox, ""));
}

#[test]
fn a_cdi_device_reaches_the_container_with_runc() {
    let Some(sandbox) = Sandbox::open() else { return };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let Some(runc) = std::env::split_paths(&path).map(|at| at.join("runc")).find(|at| at.is_file()) else {
        rswarm_testing::skip_missing_program!("runc is not installed");
        return;
    };
    let node = node(&sandbox, &format!("runtime = {runc:?}"));
    check_devices_by_name_and_by_count(&node);
    let pid = task_pid(&node, "named.1");
    let records = node.state.parent().expect("a directory");
    assert!(count_files(records, "runtime/config.json") > 0, "runc did not create the containers");
    // `exec` uses the shim's connection, not the runtime.
    node.rswarm(&["exec", "named.1", "/rswarm", "version"]).success();
    node.rswarm(&["service", "rm", "named", "counted"]).success();
    node.until("the process has exited", |_| !Path::new(&format!("/proc/{pid}")).exists());
}

/// The number of files below a directory whose paths end with `end`.
fn count_files(directory: &Path, end: &str) -> usize {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.file_type() {
            Ok(kind) if kind.is_dir() => count_files(&entry.path(), end),
            _ => usize::from(entry.path().ends_with(end)),
        })
        .sum()
}

#[test]
fn a_daemon_exits_with_an_error_if_its_runtime_is_missing() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.machine("n1");
    let mut command = node.daemon_command();
    command.args(["--runtime", "/no/such/runc"]);
    let output = sandbox.netns.run(|| command.output()).expect("the namespace").expect("the binary runs");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(
        message.contains("the container runtime /no/such/runc cannot be used: no such file"),
        "{message}"
    );
}
