//! How a sync reads a repository: its confined processes, against git's own server.

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use rswarm_chaos::git_server::GitServer;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::process::Command;

const SHORT_MONITOR: &str = "deploy: {update_config: {monitor: 10ms}}";

struct Repository<'a> {
    node: &'a Node<'a>,
    server: GitServer,
}

impl<'a> Repository<'a> {
    fn new(node: &'a Node<'a>) -> Self {
        let listener = node.sandbox.inside(async |_| TcpListener::bind("127.0.0.1:0").unwrap());
        Self { node, server: GitServer::serve(listener).unwrap() }
    }

    fn run(&self, line: &str) -> CommandOutput {
        self.node.rswarm(&Vec::from_iter(line.split_whitespace()))
    }

    fn add(&self, options: &str) -> CommandOutput {
        self.run(&format!("sync add {} --yes --insecure {options}", self.server.url()))
    }

    fn sh(&self, script: &str) {
        let status = Command::new("sh").args(["-ec", script]).current_dir(self.server.directory()).status();
        assert!(status.unwrap().success(), "{script}");
    }

    fn tasks(&self, service: &str) -> String {
        self.run(&format!("service ps -q --filter desired-state=running {service}")).out
    }

    /// Waits until all `count` tasks of a service have a file with this text.
    fn wait_for_file(&self, service: &str, count: usize, path: &str, text: &str) {
        let has_text = |task: &&str| {
            let pid = self.run(&format!("inspect --format {{{{.Status.ContainerStatus.PID}}}} {task}")).out;
            fs::read_to_string(format!("/proc/{}/root{path}", pid.trim())).is_ok_and(|it| it == text)
        };
        self.node.until(text, |_| self.tasks(service).lines().filter(has_text).count() == count);
    }
}

#[track_caller]
fn assert_failed(output: &CommandOutput, expected: &[&str]) {
    assert_ne!(output.code, 0, "{output}");
    expected.iter().for_each(|text| assert!(output.to_string().contains(text), "no `{text}` in {output}"));
}

#[test]
fn repositories_are_read_while_another_server_hangs() {
    let Some(sandbox) = Sandbox::open() else { return };
    if !GitServer::is_available() {
        return rswarm_testing::skip_missing_program!("git is not installed");
    }
    let nodes = cluster(&sandbox, 1, 1);
    let repository = || Repository::new(&nodes[0]);
    std::thread::scope(|scope| {
        scope.spawn(|| a_hanging_server_times_out(&repository()));
        scope.spawn(|| adoption_restarts_nothing_and_a_file_updates_only_its_services(&repository()));
        scope.spawn(|| images_are_built_from_a_private_repository(&repository()));
        only_the_files_of_the_commit_can_be_read(&repository());
        a_commit_is_rejected_with_the_reason(&repository());
    });
}

#[test]
fn a_stack_in_a_large_repository_gets_the_files_outside_its_path() {
    let Some(sandbox) = Sandbox::open() else { return };
    if !GitServer::is_available() {
        return rswarm_testing::skip_missing_program!("git is not installed");
    }
    let nodes = cluster(&sandbox, 1, 0);

    let partial = Repository::new(&nodes[0]);
    partial.server.allow_partial_clones().unwrap();
    references_leave_the_path(&partial, "partial");
    let sent = partial.server.sent_bytes();
    assert!(sent < 10 << 20, "{sent} bytes");
    a_file_that_is_too_large_is_named(&partial, "partial");

    let whole = Repository::new(&nodes[0]);
    references_leave_the_path(&whole, "whole");
    a_file_that_is_too_large_is_named(&whole, "whole");
}

/// Each reference leads into another top directory, so that none is fetched along with another.
fn references_leave_the_path(repository: &Repository<'_>, name: &str) {
    let compose = format!(
        "name: {name}\ninclude: [../../included/extra.yaml]
secrets: {{key: {{file: ../../secrets/key}}}}
services:
  web:
    extends: {{file: ../../bases/web.yaml, service: web}}
    env_file: [{{path: ../../optional/web.env, required: false}}, {{path: ../../absent/web.env, required: false}}]
    secrets: [key]
    volumes: ['../../site:/site:ro', '../../seed:/data', './linked:/linked:ro']
  app:
    build: {{context: ../.., dockerfile: images/Dockerfile}}
    {SHORT_MONITOR}"
    );
    let service = |key| format!("services: {{{key}: {{image: rswarm/demo, {SHORT_MONITOR}}}}}");
    let files = [
        ("stacks/shop/compose.yaml", &*compose),
        ("overrides/prod.yaml", "services: {web: {environment: {STAGE: '${STAGE}'}}}"),
        ("variables/prod.env", "STAGE=from-variables"),
        ("included/extra.yaml", &service("extra")),
        ("bases/web.yaml", &service("web")),
        ("optional/web.env", "OPTIONAL=from-optional"),
        ("absent/other.env", ""),
        ("secrets/key", "a key"),
        (".rswarmignore", "*.private"),
        ("site/a/b/index", "a page"),
        ("site/a/notes.private", "private"),
        ("seed/table", "a row"),
        ("targets/config", "a target"),
        ("images/Dockerfile", "FROM rswarm/demo\nCOPY sources/app /app"),
        ("sources/app/main", name),
    ];
    repository.sh("mkdir -p stacks/shop sources many; ln -s ../../targets/config stacks/shop/linked
        head -c 33M /dev/urandom >sources/video; cd many; seq 16000 | xargs touch");
    repository.server.git(&["config", "core.compression", "0"]).unwrap();
    repository.server.commit(&files).unwrap();

    let options = "--file compose.yaml --file ../../overrides/prod.yaml --env-file ../../variables/prod.env";
    repository.add(&format!("--name {name} --path stacks --build {options}")).success();
    let web = format!("{name}_web");
    for (path, text) in [
        ("/site/a/b/index", "a page"),
        ("/data/table", "a row"),
        ("/linked", "a target"),
        ("/run/secrets/key", "a key"),
    ] {
        repository.wait_for_file(&web, 1, path, text);
    }
    repository.wait_for_file(&format!("{name}_app"), 1, "/app/main", name);
    assert_eq!(repository.tasks(&format!("{name}_extra")).lines().count(), 1);
    let spec = repository.run(&format!("service inspect {web}")).out;
    assert!(spec.contains("OPTIONAL=from-optional") && spec.contains("STAGE=from-variables"), "{spec}");

    let task = repository.tasks(&web);
    let pid = repository.run(&format!("inspect --format {{{{.Status.ContainerStatus.PID}}}} {task}")).out;
    let names = fs::read_dir(format!("/proc/{}/root/site/a", pid.trim())).unwrap();
    assert_eq!(Vec::from_iter(names.map(|entry| entry.unwrap().file_name())), ["b"]);
}

fn a_file_that_is_too_large_is_named(repository: &Repository<'_>, name: &str) {
    let compose =
        "services: {web: {image: rswarm/demo, env_file: [{path: ../sources/video, required: false}]}}";
    repository.server.commit(&[("player/compose.yaml", compose)]).unwrap();
    let added = repository.add(&format!("--name {name}-player --path player"));
    assert_failed(&added, &["cannot fetch `sources/video`", "limit of 20 MiB"]);
}

fn a_hanging_server_times_out(repository: &Repository<'_>) {
    repository.server.set_hanging(true);
    assert_failed(&repository.add("--name hanging"), &["did not respond within 20 s"]);
}

fn adoption_restarts_nothing_and_a_file_updates_only_its_services(repository: &Repository<'_>) {
    let compose = format!(
        "include: [../common/extra.yaml]\nsecrets: {{key: {{file: key}}}}\nservices:
          web:
            image: ${{IMAGE}}
            volumes: ['./nginx.conf:/nginx.conf:ro', './html:/html:ro']
            deploy: {{mode: global, update_config: {{monitor: 10ms}}}}
          api:
            extends: {{file: ../common/extra.yaml, service: extra}}
            env_file: linked.env
            secrets: [key]
            volumes: ['./private:/private:ro', './data:/data']
            {SHORT_MONITOR}"
    );
    let extra = format!("services: {{extra: {{image: rswarm/demo, {SHORT_MONITOR}}}}}");
    repository.server.commit(&[("shop/compose.yaml", &compose), ("common/extra.yaml", &extra)]).unwrap();
    repository.sh("cd shop; umask 002; mkdir html data; echo IMAGE=rswarm/demo >.env; ln -s .env linked.env
        for file in nginx.conf key private html/index data/seed; do echo $file >$file; done
        chmod 600 private; chown -R 1000:1000 .");
    repository.server.commit(&[]).unwrap();
    let directory = repository.server.directory().display();
    repository.run(&format!("stack deploy -c {directory}/shop/compose.yaml shop")).success();
    let tasks = || ["shop_web", "shop_api", "shop_extra"].map(|service| repository.tasks(service));
    let before = tasks();

    repository.add("--name adopted").success();
    repository.node.until("it is adopted", |_| {
        repository.run("sync ls").out.lines().any(|line| line.contains("shop") && line.contains("synced"))
    });
    assert_eq!(tasks(), before);

    repository.server.commit(&[("shop/nginx.conf", "a new config")]).unwrap();
    repository.run("sync now adopted").success();
    repository.wait_for_file("shop_web", 2, "/nginx.conf", "a new config");
    repository.server.commit(&[("shop/html/index", "a new page")]).unwrap();
    repository.run("sync now adopted").success();
    repository.wait_for_file("shop_web", 2, "/html/index", "a new page");
    assert_eq!(tasks()[1..], before[1..]);
}

fn images_are_built_from_a_private_repository(repository: &Repository<'_>) {
    let compose = format!("services: {{app: {{build: ., {SHORT_MONITOR}}}}}");
    let files = [("compose.yaml", &*compose), ("Dockerfile", "FROM rswarm/demo\nCOPY a /"), ("a", "built")];
    repository.server.commit(&files).unwrap();
    repository.server.require_token(Some("s3cret"));
    assert_failed(&repository.add("--name built"), &["401", "--token-file"]);
    let token = repository.node.sandbox.path("token");
    fs::write(&token, "s3cret\n").unwrap();
    repository.add(&format!("--name built --build --token-file {}", token.display())).success();
    repository.wait_for_file("stacks_app", 1, "/a", "built");
    assert!(!repository.node.log().contains("s3cret"));
}

fn only_the_files_of_the_commit_can_be_read(repository: &Repository<'_>) {
    let server = &repository.server;
    let outside = repository.node.sandbox.path("outside.env");
    fs::write(&outside, "A=1").unwrap();
    symlink(&outside, server.directory().join("link.env")).unwrap();
    let id = server.commit(&[("assets/logo", "version https://git-lfs.github.com/spec/v1\n")]).unwrap();
    repository.sh("mkdir vendor");
    server.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{id},vendor")]).unwrap();
    for (name, setting, expected) in [
        ("absolute", &*format!("env_file: {}", outside.display()), ["outside.env", "No such file"]),
        ("link", "env_file: ../link.env", ["link.env", "No such file"]),
        ("variable", "command: '${PATH:?is unset}'", ["variable/compose.yaml", "is unset"]),
        ("pointer", "volumes: ['../assets:/a:ro']", ["assets/logo", "Git LFS"]),
        ("module", "volumes: ['../vendor:/a:ro']", ["vendor", "submodule"]),
    ] {
        let compose = format!("services: {{web: {{image: rswarm/demo, {setting}}}}}");
        server.commit(&[(&format!("{name}/compose.yaml"), &compose)]).unwrap();
        assert_failed(&repository.add(&format!("--name {name} --path {name}")), &expected);
    }
}

fn a_commit_is_rejected_with_the_reason(repository: &Repository<'_>) {
    let id = repository.server.commit(&[("compose.yaml", "services: {}")]).unwrap();
    let signers = repository.node.sandbox.path("allowed_signers");
    fs::write(&signers, format!("ann ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{}", "A".repeat(43))).unwrap();
    let added = repository.add(&format!("--name unsigned --signed-by {}", signers.display()));
    assert_failed(&added, &[&id, "ann@example.org", "not signed"]);

    repository.sh("for n in $(seq 21); do truncate -s 1M $n; done");
    repository.server.commit(&[]).unwrap();
    assert_failed(&repository.add("--name large"), &["limit of 20 MiB"]);
}
