//! Tests `build` sections, and the order in which they are built.

use rswarm_control::model::{RedactedBytes, Ulimit};
use rswarm_formats::compose::{Options, read};
use rswarm_formats::files::build::{AdditionalContext, BuildOrder, BuildSpec, Context, Secret};
use rswarm_formats::files::{Declared, Files, Outcome, ReadResult};
use std::collections::BTreeMap;

/// Reads the project `shop`, which must need no other files.
fn declare(project: &str, others: &[(&str, &str)]) -> Declared {
    let mut files = Files { variables: map([("TOKEN", "abc".into())]), ..Files::default() };
    files.contents.extend(others.iter().map(|(name, text)| ((*name).into(), (*text).into())));
    files.contents.insert("compose.yaml".into(), project.into());
    let options = Options {
        files: vec!["compose.yaml".into()],
        name: Some("shop".into()),
        can_build: true,
        ..Options::default()
    };
    let ReadResult::Done(declared) = read(&files, &options) else { panic!("more files are needed") };
    assert!(
        declared.diagnostics.iter().all(|it| it.outcome == Outcome::Applied),
        "{:?}",
        declared.diagnostics
    );
    declared
}

fn map<T, const N: usize>(entries: [(&str, T); N]) -> BTreeMap<String, T> {
    entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn directory(path: &str) -> Context {
    Context::Directory(path.into())
}

fn order(declared: &Declared) -> BuildOrder<'_> {
    BuildOrder::new(&declared.builds, &declared.services.keys().cloned().collect())
}

#[test]
fn a_service_without_an_image_is_named_after_the_project() {
    for (key, image) in [("web", "shop-web:latest"), ("My_-App.v2", "shop-my-app.v2:latest")] {
        let declared = declare(&format!("services: {{{key}: {{build: ./}}}}"), &[]);
        let (name, build) = declared.builds.first_key_value().expect("a build");
        assert_eq!((&build.spec, build.has_image), (&BuildSpec::default(), false));
        assert_eq!(declared.services[name].spec.task.containers[0].image, image);
    }
}

#[test]
fn all_keys_are_applied() {
    let project = "services:
  web:
    image: docker.io/library/web
    platform: linux/arm64
    pull_policy: build
    build:
      context: ./app
      dockerfile: ci/Dockerfile
      additional_contexts: ['base=docker-image://debian:12']
      target: prod
      args: [A=1, TOKEN, UNSET]
      labels: {team: a}
      tags: ['registry.test:5000/web']
      ssh: [default, other=agent.sock]
      platforms: [linux/arm64]
      network: none
      entitlements: [network.host]
      extra_hosts: {db: 192.0.2.7}
      no_cache: true
      pull: true
      shm_size: 1m
      ulimits: {nofile: {soft: 1, hard: 2}}
";
    let build = &declare(project, &[]).builds["shop_web"];
    let expected = BuildSpec {
        context: directory("app"),
        dockerfile: Some("ci/Dockerfile".into()),
        additional_contexts: map([("base", AdditionalContext::Image("debian:12".into()))]),
        target: "prod".into(),
        args: map([("A", "1".into()), ("TOKEN", "abc".into())]),
        labels: map([("team", "a".into())]),
        ssh: map([("default", None), ("other", Some("agent.sock".into()))]),
        platform: "linux/arm64".into(),
        network: "none",
        allows_host_network: true,
        extra_hosts: vec![("db".into(), [192, 0, 2, 7].into())],
        no_cache: true,
        pull: true,
        shm_bytes: 1 << 20,
        ulimits: map([("nofile", Ulimit { soft: 1, hard: 2 })]),
        ..BuildSpec::default()
    };
    assert_eq!((&build.spec, &build.diagnostics), (&expected, &Vec::new()));
    assert_eq!(Vec::from_iter(build.names()), ["web:latest", "registry.test:5000/web:latest"]);
    assert!(build.is_always_built);
}

#[test]
fn problems_of_a_section_are_only_reported_when_it_is_built() {
    for (keys, outcome, message) in [
        ("contxt: .", Outcome::Rejected, "did you mean `context`?"),
        ("privileged: true", Outcome::Rejected, "not supported"),
        ("platforms: [linux/amd64, linux/arm64]", Outcome::Rejected, "list one platform"),
        ("dockerfile: a, dockerfile_inline: b", Outcome::Rejected, "remove one"),
        ("network: front", Outcome::Rejected, "expected default or host or none"),
        ("entitlements: [security.insecure]", Outcome::Rejected, "expected network.host"),
        ("secrets: [npm]", Outcome::Rejected, "add it under the top-level `secrets:`"),
        ("tags: ['a@sha256:0']", Outcome::Rejected, "use NAME or NAME:TAG"),
        ("additional_contexts: {a: 'service:db'}", Outcome::Rejected, "no service `db`"),
        ("additional_contexts: {a: 'service:web'}", Outcome::Rejected, "cycle"),
        ("target: other, tags: [shop-api]", Outcome::Rejected, "with different settings"),
        ("cache_from: [web]", Outcome::Noted, "ignored"),
    ] {
        let declared = declare(
            &format!("services:\n  web:\n    image: web\n    build: {{{keys}}}\n  api: {{build: .}}"),
            &[],
        );
        let found = order(&declared).diagnostics;
        let [only] = found.as_slice() else { panic!("{keys}: {found:?}") };
        assert!(only.to_string().starts_with("compose.yaml:4: services.web.build"), "{only}");
        assert!(only.outcome == outcome && only.text.contains(message), "{only}");
    }
}

#[test]
fn secrets_that_only_builds_use_are_not_stored() {
    let project = "services:
  web: {secrets: [both], build: {secrets: [both, key, {source: shared, target: npm}]}}
  tool: {profiles: [tools], build: {secrets: [unset]}}
secrets:
  both: {environment: TOKEN}
  key: {file: key.txt}
  shared: {external: true, name: npm-token}
  unset: {environment: UNSET}
";
    let declared = declare(project, &[]);
    assert_eq!(Vec::from_iter(declared.file_objects.iter().map(|it| &it.name)), ["shop_both"]);
    assert!(declared.external.is_empty());
    let expected = map([
        ("both", Secret::Value(RedactedBytes(b"abc"[..].into()))),
        ("key", Secret::File("key.txt".into())),
        ("npm", Secret::Cluster("npm-token".into())),
    ]);
    assert_eq!(declared.builds["shop_web"].spec.secrets, expected);
}

#[test]
fn contexts_are_built_first_and_identical_sections_once() {
    let project = "services:
  web: {build: {context: ., additional_contexts: {base: 'service:base'}}}
  worker: {build: {dockerfile: ./Dockerfile, additional_contexts: ['base=service:base']}}
  base: {profiles: [images], build: base}
  tool: {profiles: [images], build: tool}
";
    let declared = declare(project, &[]);
    let rounds = order(&declared).rounds;
    let keys: Vec<Vec<Vec<&str>>> = rounds
        .iter()
        .map(|round| {
            round.iter().map(|group| group.iter().map(|build| build.key.as_str()).collect()).collect()
        })
        .collect();
    assert_eq!(keys, [[vec!["base"]], [vec!["web", "worker"]]]);
}

#[test]
fn paths_start_at_the_included_or_extended_file() {
    let project = "include: [db/compose.yaml]
services:
  web: {extends: {file: base/web.yaml, service: web}, build: {ssh: {default: null}}}
";
    let web =
        "services: {web: {build: {context: app, ssh: [a=sock], additional_contexts: {db: 'service:db'}}}}";
    let db = "services: {db: {build: {additional_contexts: [sql=../sql]}}, git: {build: 'https://git.test/a.git'}}";
    let builds = declare(project, &[("base/web.yaml", web), ("db/compose.yaml", db), ("db/.env", "")]).builds;
    let web = &builds["shop_web"].spec;
    let db = &builds["shop_db"].spec;
    assert_eq!((&web.context, &db.context), (&directory("base/app"), &directory("db")));
    assert_eq!(web.ssh, map([("a", Some("base/sock".into())), ("default", None)]));
    assert_eq!(web.additional_contexts["db"], AdditionalContext::Service("shop_db".into()));
    assert_eq!(db.additional_contexts["sql"], AdditionalContext::Files(directory("sql")));
    assert_eq!(builds["shop_git"].spec.context, Context::Remote("https://git.test/a.git".into()));
}
