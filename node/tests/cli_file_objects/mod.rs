//! Secrets, configs and credentials on the command line.

use super::cli_fake::Fake;
use super::{assert_prints, rswarm, transcript};
use expect_test::expect;

/// Writes a temporary file, which is removed when the returned directory is dropped.
fn file(text: &str) -> (tempfile::TempDir, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("file");
    std::fs::write(&path, text).expect("the file is writable");
    let path = path.to_str().expect("text").to_owned();
    (directory, path)
}

#[test]
fn a_file_is_stored_as_it_is() {
    let fake = Fake::start();
    let (_directory, path) = file("hunter2\n");
    assert_prints(&fake, &["secret", "create", "-l", "a=b", "db_password", &path], "000000000000s\n");
    assert_eq!(fake.bytes(), b"hunter2\n", "as in Docker, with the line feed at its end");
    expect![[r#"
        --- stderr
        Error: cannot create config `app_conf`: /dev/null is empty: use --allow-empty if that is intended
        --- exit 1
    "#]]
    .assert_eq(&transcript(&fake, &["config", "create", "app_conf", "/dev/null"]));
}

#[test]
fn only_configs_show_their_bytes() {
    let fake = Fake::start();
    assert_prints(&fake, &["config", "ls", "--format", "{{.Name}} {{.Version}}"], "app_conf 2\n");
    assert_prints(
        &fake,
        &["config", "inspect", "--format", "{{.Spec.Data}}", "app_conf"],
        "bGlzdGVuIDgwCg==\n",
    );
    let secret = transcript(&fake, &["secret", "inspect", "app_conf"]);
    assert!(secret.contains("\"Name\": \"app_conf\"") && !secret.contains("Data"), "{secret}");
}

#[test]
fn an_update_names_the_services_and_waits_for_them() {
    let fake = Fake::start();
    let (_directory, path) = file("listen 81\n");
    expect![[r"
        app_conf
        --- stderr
        updating web
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["config", "update", "--detach", "app_conf", &path]));
    let waited = transcript(&fake, &["config", "update", "app_conf", &path]);
    assert!(waited.contains("web: converged") && waited.ends_with("--- exit 0\n"), "{waited}");
    expect![[r#"
        --- stderr
        Error: nothing to update in secret `key`
          help: specify a file with the new version, or - for standard input
        --- exit 2
    "#]]
    .assert_eq(&transcript(&fake, &["secret", "update", "key"]));
}

#[test]
fn a_secret_in_use_is_not_removed_and_the_others_are() {
    let fake = Fake::start();
    expect![[r"
        db_password
        --- stderr
        Error: cannot remove secret `used`: secret used is in use by service web; remove it there first
        --- exit 1
    "]]
    .assert_eq(&transcript(&fake, &["secret", "rm", "used", "db_password"]));
}

#[test]
fn a_service_gets_files_by_their_names() {
    let fake = Fake::start();
    let config = "source=app_conf,target=/etc/app.conf,mode=0400";
    let args = ["service", "update", "-d", "--secret-add", "key", "--config-add", config, "web"];
    assert_eq!(rswarm(fake.socket(), &args).status.code(), Some(0));
    let task =
        fake.take_service_update().expect("an update request").spec.expect("a spec").task.expect("a task");
    let options = task.containers[0].options.as_ref().expect("container options");
    let secret = &options.secrets[0];
    let config = &options.configs[0];
    assert_eq!((secret.name.as_str(), secret.version, secret.mode), ("key", 0, 0o444));
    assert_eq!((config.target.as_str(), config.mode), ("/etc/app.conf", 0o400));
}

#[test]
fn a_login_can_be_for_the_whole_cluster() {
    let fake = Fake::start();
    let output = transcript(&fake, &["login", "--cluster", "-u", "alice", "-p", "secret", "lan:5000"]);
    assert!(output.starts_with("Login Succeeded\n"), "{output}");
    let stored: serde_json::Value = serde_json::from_slice(&fake.bytes()).expect("valid JSON");
    assert_eq!(stored, serde_json::json!({ "username": "alice", "password": "secret" }));
    assert_prints(&fake, &["login", "--cluster", "--list"], "lan:5000\n");
    assert_prints(&fake, &["logout", "--cluster", "lan:5000"], "Removing login credentials for lan:5000\n");
}
