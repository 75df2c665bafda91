//! Autolock: a manager's disk is useless without the unlock key, and a manager never loses its log to it.

use crate::sandbox::{Node, Sandbox, cluster};
use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

const PLANTED: &str = "planted-4f1c9a";

fn key_in(output: &str) -> String {
    output.split_whitespace().find(|word| word.starts_with("RSWKEY-1-")).expect(output).to_owned()
}

fn kill(node: &mut Node<'_>) {
    let mut child = node.child.take().expect("a daemon");
    child.kill().and_then(|()| child.wait()).unwrap();
    // A stale socket would pass for the next daemon's.
    fs::remove_file(node.socket()).unwrap();
}

/// Restarts the daemon as after a power failure, and returns whether it is locked.
fn is_locked_after_crash(node: &mut Node<'_>) -> bool {
    kill(node);
    node.start();
    node.rswarm(&["status"]).out.contains("this manager is locked")
}

fn unlock(node: &Node<'_>, key: &str) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
    command.arg("unlock").env("RSWARM_SOCKET", node.socket()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    writeln!(child.stdin.take().unwrap(), "{key}").unwrap();
    child.wait().unwrap().success()
}

/// The files in the state directory that contain a key or the planted value.
fn exposed_files(node: &Node<'_>) -> String {
    let patterns = format!("BEGIN PRIVATE KEY\nRSWKEY-1-\n{PLANTED}");
    let found = Command::new("grep").env("LC_ALL", "C").args(["-rlF", &patterns]).arg(&node.state).output();
    let is_plain = fs::read(node.state.join("raft/raft.key")).is_ok_and(|key| key.starts_with(b"RSWRKEY1\0"));
    String::from_utf8(found.unwrap().stdout).unwrap() + if is_plain { "raft.key\n" } else { "" }
}

fn plant_secrets(node: &Node<'_>) {
    let logins = node.state.join("registry-logins.json");
    fs::write(&logins, format!(r#"{{"auths":{{"lan:5000":{{"username":"u","password":"{PLANTED}"}}}}}}"#))
        .unwrap();
    node.rswarm(&["secret", "create", "password", logins.to_str().unwrap()]).success();
}

#[track_caller]
fn wait_until_settled(node: &Node<'_>) {
    node.call(async |mut client| {
        assert_eq!(rswarm_client::autolock::wait_for_managers(&mut client).await.unwrap(), [""; 0]);
    });
    node.until("it has the secret", |node| node.rswarm(&["secret", "ls"]).out.contains("password"));
}

#[test]
fn only_the_current_key_opens_a_manager_and_its_backup_restores_locked() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    plant_secrets(&node);
    assert_eq!(exposed_files(&node).lines().count(), 3);
    let old = key_in(&node.rswarm(&["update", "--autolock"]).success());
    assert_eq!(exposed_files(&node), "");
    let key = key_in(&node.rswarm(&["unlock-key", "--rotate", "-q"]).success());
    node.rswarm(&["ca", "--rotate"]).success();
    node.stop();
    node.start();
    assert_eq!(node.state(), "active", "an orderly restart passes the key on");

    assert!(is_locked_after_crash(&mut node));
    node.rswarm(&["service", "ls"]).rejected(1, &["locked", "rswarm unlock"]);
    assert!(!unlock(&node, "wrong") && !unlock(&node, &old) && unlock(&node, &key));
    wait_until_settled(&node);
    assert_eq!(exposed_files(&node), "");
    assert!(!node.log().contains("RSWKEY"));

    let former = node.node_id();
    let [backup, passphrase] = ["backup", "passphrase"].map(|name| sandbox.path(name).display().to_string());
    fs::write(&passphrase, "a long enough passphrase").unwrap();
    node.rswarm(&["backup", "--output", &backup, "--passphrase-file", &passphrase]).success();
    assert!(is_locked_after_crash(&mut node));
    node.rswarm(&["leave"]).rejected(1, &["locked", "--force"]);
    node.rswarm(&["leave", "--force"]).success();
    let restore = ["restore", &backup, "--passphrase-file", &passphrase, "--listen-addr", "127.0.0.1:2377"];
    assert_eq!(key_in(&node.rswarm(&restore).success()), key);
    assert_eq!(exposed_files(&node), "");
    node.rswarm(&["node", "rm", "--force", &former]).success();
    node.rswarm(&["update", "--autolock=false"]).success();
    assert!(!is_locked_after_crash(&mut node));
    wait_until_settled(&node);
}

#[test]
fn a_crash_while_the_key_changes_loses_nothing() {
    let Some(sandbox) = Sandbox::open() else { return };
    use rswarm_proto::v1::{ChangeAutolockRequest, change_autolock_request::Action};
    let mut node = sandbox.manager("n1");
    let mut key = String::new();
    plant_secrets(&node);
    for (point, action, exposed) in
        [("saved", Action::Enable, 0), ("unwrapped", Action::Disable, 3), ("rekeyed", Action::Enable, 0)]
    {
        node.stop();
        node.start_with(|command| command.env("RSWARM_DIES_AT", format!("autolock.{point}")));
        wait_until_settled(&node);
        let request = ChangeAutolockRequest { action: action.into() };
        let response = node.call(async |mut client| client.autolock.change_autolock(request).await.ok());
        if action == Action::Enable {
            key = response.unwrap().into_inner().key;
        }
        node.until("it crashes", |node| std::os::unix::net::UnixStream::connect(node.socket()).is_err());
        assert!(is_locked_after_crash(&mut node) && unlock(&node, &key), "{point}");
        node.until("the change is complete", |node| exposed_files(node).lines().count() == exposed);
        wait_until_settled(&node);
    }
}

#[test]
fn managers_lock_and_workers_do_not() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 2, 1);
    plant_secrets(&nodes[0]);
    let old = key_in(&nodes[1].rswarm(&["update", "--autolock"]).success());
    assert!(!is_locked_after_crash(&mut nodes[2]));
    let id = nodes[2].node_id();
    nodes[0].rswarm(&["node", "promote", &id]).success();
    wait_until_settled(&nodes[0]);
    assert_eq!(nodes.iter().map(exposed_files).collect::<String>(), "");

    assert!(is_locked_after_crash(&mut nodes[2]));
    let rotated = nodes[0].rswarm(&["unlock-key", "--rotate", "-q"]);
    rotated.rejected(1, &["earlier unlock key"]);
    assert!(nodes[0].rswarm(&["status"]).out.contains("earlier unlock key"));
    assert!(!unlock(&nodes[2], &key_in(&rotated.out)) && unlock(&nodes[2], &old));
    nodes[0].until("it has caught up", |node| node.rswarm(&["unlock-key"]).err.is_empty());

    nodes[0].rswarm(&["node", "demote", &id]).success();
    nodes[2].until("its identity is decrypted", |node| exposed_files(node).contains("identity.json"));
    assert!(!is_locked_after_crash(&mut nodes[2]));
}

#[test]
fn a_joining_manager_is_locked_at_once_and_can_force_a_new_cluster() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut first = sandbox.daemon("n1");
    let mut second = sandbox.daemon("n2");
    let key = key_in(&first.rswarm(&["init", "--autolock", "--listen-addr", "127.0.0.1:2377"]).success());
    second.join(&first.token("manager"), "127.0.0.1:2377", "127.0.0.2").success();
    assert_eq!(exposed_files(&first) + &exposed_files(&second), "");
    kill(&mut first);
    assert!(is_locked_after_crash(&mut second) && unlock(&second, &key));
    assert_eq!(key_in(&second.rswarm(&["init", "--force-new-cluster"]).success()), key);
    assert_eq!(exposed_files(&second), "");
}
