//! The CLI on a machine without a daemon. A script stands in for `ssh`, and runs the remote command here.

use crate::sandbox::{Node, Sandbox, cluster};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
echo "$2" >>"$HOME/logins"
[ "$2" = n1 ] || { echo "Permission denied (publickey)." >&2; exit 255; }
printf 'Welcome\nto n1'
shift 2
echo $$ >"$HOME/pid"
cd / && exec "$@"
"#;

pub struct Laptop {
    home: PathBuf,
    url: String,
}

impl Laptop {
    pub fn new(sandbox: &Sandbox, node: &Node<'_>) -> Self {
        let home = sandbox.path("shop");
        fs::create_dir_all(home.join("bin")).expect("a directory");
        fs::write(home.join("ssh"), SSH).expect("a file");
        for name in ["bin/rswarm", "bin/docker"] {
            symlink(env!("CARGO_BIN_EXE_rswarm"), home.join(name)).expect("a link");
        }
        let laptop = Self { home, url: format!("ssh://root@n1{}", node.socket().display()) };
        // A file that this process has written cannot be run while another thread's fork holds it open.
        laptop.expect("install ssh bin/ssh", 0, "");
        laptop
    }

    /// Runs a shell script, in which `$URL` is the node, and checks its exit code and part of its output.
    #[track_caller]
    pub fn expect(&self, script: &str, code: i32, text: &str) {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", &format!("exec 2>&1; {script}")]).current_dir(&self.home).env_clear();
        shell.env("HOME", &self.home).env("URL", &self.url);
        let result = shell
            .env("PATH", format!("{}/bin:/usr/bin:/bin", self.home.display()))
            .output()
            .expect("a shell");
        let output = String::from_utf8_lossy(&result.stdout);
        assert!(
            result.status.code() == Some(code) && output.contains(text),
            "{script}: {}\n{output}",
            result.status
        );
    }
}

#[test]
fn a_project_is_deployed_and_inspected_with_one_login_per_command() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let laptop = Laptop::new(&sandbox, &nodes[0]);
    let file = "services: {web: {image: rswarm/demo, volumes: ['./site:/site:ro']}}";
    fs::write(laptop.home.join("compose.yaml"), file).expect("a file");
    laptop.expect("mkdir site; seq 300000 >site/page; rswarm -H $URL compose up --wait", 0, "shop_web");
    laptop.expect("rswarm -H $URL cp web:/site/page copy; cmp copy site/page", 0, "");
    laptop.expect(
        "RSWARM_HOST=$URL rswarm exec web /rswarm demo --fail-at-start --exit-code 7",
        7,
        "exit code 7",
    );
    assert_eq!(fs::read_to_string(laptop.home.join("logins")).expect("a file"), "n1\n".repeat(3));

    let socket = nodes[0].socket().with_file_name("docker.sock");
    let request = r"printf 'GET /services HTTP/1.0\r\n\r\n'; timeout 20 sh -c 'until [ -s response ]; do sleep .1; done'";
    let relay = format!("docker --host=unix://{} system dial-stdio", socket.display());
    laptop.expect(&format!("({request}) | {relay} >response; cat response"), 0, "shop_web");
}

#[test]
fn options_override_variables_which_override_the_current_context() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let laptop = Laptop::new(&sandbox, &nodes[0]);
    for (script, code, text) in [
        ("rswarm context create prod $URL; rswarm --context prod nodes", 0, "Leader"),
        ("rswarm context create prod ssh://n2", 1, "already exists"),
        ("rswarm --context test nodes", 1, "no such context: test"),
        ("rswarm context use prod; rswarm nodes", 0, "Leader"),
        ("rswarm context ls --format {{.Name}}={{.Current}}", 0, "default=false\nprod=true\n"),
        (
            "RSWARM_HOST=ssh://n2 rswarm nodes",
            1,
            "cannot connect to ssh://n2: Permission denied (publickey).",
        ),
        ("RSWARM_HOST= rswarm nodes", 2, "RSWARM_HOST is empty"),
        ("RSWARM_HOST=$URL RSWARM_SOCKET=$HOME/none rswarm nodes", 1, "no rswarm daemon is listening"),
        ("RSWARM_SOCKET=$HOME/none rswarm -H $URL nodes", 0, "Leader"),
        ("rswarm -H $URL nodes --socket $HOME/none", 2, "use only one of"),
        ("RSWARM_CONTEXT=test rswarm nodes", 1, "no such context: test"),
        ("echo [$(rswarm candidates -- rswarm -H ssh://n2 node rm '')]", 0, "[]"),
        ("rswarm context rm prod", 1, "is the current context"),
        ("rswarm context use default; rswarm context rm prod; rswarm context use prod", 1, "no such context"),
    ] {
        laptop.expect(script, code, text);
    }
}

#[test]
fn a_remote_command_never_acts_on_this_machine_instead() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    let laptop = Laptop::new(&sandbox, &node);
    for (script, code, text) in [
        ("rswarm -H $URL init --state-dir $HOME/state", 2, "--state-dir"),
        ("rswarm -H $URL.none doctor --egress-target none", 1, "on the node, run"),
        ("rswarm -H $URL.none version", 1, "on the node, run"),
        ("rswarm -H $URL doctor --bundle support.tar.gz", 2, "does not work over SSH"),
        ("rswarm -H $URL volume import data bin", 2, "tar -C"),
        ("rswarm -H $URL lab ls", 2, "acts on this machine"),
    ] {
        laptop.expect(script, code, text);
    }
    assert!(!laptop.home.join("state").exists());
}

#[test]
fn a_job_keeps_running_if_the_connection_breaks() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let laptop = Laptop::new(&sandbox, &nodes[0]);
    let script = "rswarm -H $URL run --name job rswarm/demo >output &
        timeout 60 sh -c 'until [ -s output ]; do sleep .1; done'; kill -9 $(cat pid); wait $!";
    laptop.expect(script, 1, "`job` may still be running");
    laptop.expect("rswarm -H $URL service ps job --format {{.DesiredState}}", 0, "Running");
}
