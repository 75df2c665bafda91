//! A manager's state directory and a backup, as the binary of each release wrote them. They hold a stack with two
//! releases, a secret, a config, routes and gateway settings, and from 0.2.0 on the objects of feature level 7. The JSON
//! files are what that binary printed about them, without the keys that time or a restore changes.

use crate::sandbox::{Node, Sandbox};
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// A file of recorded output, and the command that printed it.
type Recording = (&'static str, &'static str);

const LEVEL_6: &[Recording] = &[
    ("services.json", "service inspect plain shop_db shop_web site"),
    ("networks.json", "network inspect default shop_backend"),
    ("secrets.json", "secret inspect shop_password"),
    ("configs.json", "config inspect shop_page"),
];

const LEVEL_7: &[Recording] = &[
    // `team/worker` comes from Kubernetes manifests.
    ("team-services.json", "service inspect team/api team/worker"),
    ("namespaces.json", "namespace inspect team"),
    ("cron-jobs.json", "cron inspect report"),
    ("backup-policies.json", "volume backup inspect kept"),
    ("users.json", "user ls --format json"),
    ("grants.json", "role grants --format json"),
    ("tokens.json", "token ls --format json"),
];

struct Release {
    commit: &'static str,
    recordings: &'static [&'static [Recording]],
}

const V0_1_0: Release = Release { commit: "b9d63a4a", recordings: &[LEVEL_6] };
const V0_2_0: Release = Release { commit: "d2a7254b", recordings: &[LEVEL_6, LEVEL_7] };

impl Release {
    fn file(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(self.commit).join(name)
    }
}

/// Asserts that `actual` contains everything in `recorded`. Later versions may add keys.
fn assert_contains(actual: &Value, recorded: &Value, path: &str) {
    match (actual, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().for_each(|(key, recorded)| {
                assert_contains(&actual[key], recorded, &format!("{path}.{key}"))
            });
        }
        (Value::Array(actual), Value::Array(recorded)) if actual.len() == recorded.len() => {
            actual
                .iter()
                .zip(recorded)
                .for_each(|(actual, recorded)| assert_contains(actual, recorded, &format!("{path}[]")));
        }
        _ => assert_eq!(actual, recorded, "{path}"),
    }
}

fn assert_intact(node: &Node<'_>, release: &Release) {
    node.until("the feature level rises", |node| {
        node.rswarm(&["status", "--format", "{{.Level}}"]).out.trim()
            == rswarm_control::level::LATEST.to_string()
    });
    for (file, command) in release.recordings.concat() {
        let command: Vec<&str> = command.split(' ').collect();
        let recorded =
            serde_json::from_slice(&fs::read(release.file(file)).expect("a stored file")).expect("JSON");
        assert_contains(
            &serde_json::from_str(&node.rswarm(&command).success()).expect("JSON"),
            &recorded,
            file,
        );
    }
    node.rswarm(&["service", "scale", "-q", "plain=1"]).success();
    node.until("the route works", |node| {
        node.sandbox.exchange(80, "GET /", "b.test").starts_with("HTTP/1.1 200")
    });
    let copy = node.sandbox.path("password");
    node.rswarm(&["cp", "plain.1:/run/secrets/shop_password", copy.to_str().expect("a path")]).success();
    assert_eq!(fs::read_to_string(copy).expect("the copy"), "hunter2");
    node.rswarm(&["stack", "rollback", "-d", "shop"]).success();
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Domainname}}";
    assert_eq!(node.rswarm(&["service", "inspect", "--format", format, "shop_web"]).success(), "shop.test\n");
}

#[test]
fn the_state_directory_of_b9d63a4a_opens_intact() {
    open_state_directory(&V0_1_0);
}

#[test]
fn a_backup_of_b9d63a4a_is_restored_intact() {
    restore_backup(&V0_1_0);
}

#[test]
fn the_state_directory_of_d2a7254b_opens_intact() {
    open_state_directory(&V0_2_0);
}

#[test]
fn a_backup_of_d2a7254b_is_restored_intact() {
    restore_backup(&V0_2_0);
}

fn open_state_directory(release: &Release) {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.machine("n1");
    let archive =
        flate2::read::GzDecoder::new(File::open(release.file("state.tar.gz")).expect("a stored file"));
    tar::Archive::new(archive).unpack(&node.state).expect("the archive unpacks");
    node.start();
    assert_intact(&node, release);
    assert!(node.rswarm(&["volume", "ls", "-q"]).success().contains("kept"));
    let upgraded =
        node.rswarm(&["version", "--format", "{{.Server.Version}} {{.Server.GitCommit}}"]).success();
    assert_eq!(upgraded.trim(), concat!(env!("CARGO_PKG_VERSION"), " ", env!("RSWARM_BUILD_COMMIT")));
}

fn restore_backup(release: &Release) {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.daemon("n1");
    let [backup, passphrase] =
        ["cluster.backup", "passphrase"].map(|name| release.file(name).display().to_string());
    node.rswarm(&["restore", &backup, "--passphrase-file", &passphrase, "--listen-addr", "127.0.0.2:2377"])
        .success();
    let old = node.rswarm(&["node", "ls", "--format", "{{.ID}}"]).success().replace(&node.node_id(), "");
    node.rswarm(&["node", "rm", "--force", old.trim()]).success();
    assert_intact(&node, release);
}
