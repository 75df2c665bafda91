//! The rules and options that `up` shares with Compose.

use super::{Project, SHORT_MONITOR, assert_failed, on_manager};
use crate::image_kit::Layer;
use crate::image_kit::registry::{Fault, Registry};

#[test]
fn up_follows_the_rules_of_compose() {
    on_manager(&[
        a_detached_up_fails_with_its_migration,
        a_command_after_a_detached_up_finds_the_new_container,
        a_missing_image_is_built_once,
        a_release_that_was_repaired_by_hand_becomes_a_rollback_target,
        scaling_without_recreating_keeps_the_tasks,
        the_exit_code_of_a_service_is_returned,
    ]);
}

#[test]
fn a_migration_follows_the_data_of_its_database() {
    on_manager(&[|project| {
        project.write("compose.yaml", "name: fresh
services:
  db: {image: base, command: sleep 600, stop_grace_period: 0s, volumes: ['rows:/rows']}
  cache: {image: base, command: sleep 600, stop_grace_period: 0s, tmpfs: /scratch}
  migrate: {image: base, restart: 'no', command: sh -c 'echo run >>/log/runs', volumes: ['log:/log'], depends_on: [db, cache]}
  report: {image: base, command: cat /log/runs, volumes: ['log:/log'], x-cron: '@yearly', depends_on: {migrate: {condition: service_completed_successfully}}}
volumes: {rows: {}, log: {}}");
        let runs_after = |commands: &str| {
            project.sh(commands).success();
            project.sh("rswarm compose run --no-deps report").success().lines().count()
        };
        assert_eq!(
            runs_after("mkdir old; echo row >old/a; rswarm volume import fresh_rows old; rswarm up -d"),
            1
        );
        assert_eq!(runs_after("rswarm compose rm -f; rswarm down db; rswarm up -d"), 1);
        assert_eq!(runs_after("rswarm down -v cache; rswarm up -d"), 1);
        assert_eq!(runs_after("rswarm down cache db; rswarm up -d cache db; rswarm up -d"), 1);
        assert_eq!(runs_after("rswarm compose stop; rswarm up -d"), 1);
        assert_eq!(runs_after("rswarm down -v db; rswarm up -d"), 2);
        assert_eq!(runs_after("rswarm down -v db; rswarm up -d db; rswarm up -d; rswarm up -d"), 3);
        assert_eq!(project.sh("rswarm compose exec db ls /rows").success(), "");
    }]);
}

fn a_detached_up_fails_with_its_migration(project: &Project<'_>) {
    project.write(
        "compose.yaml",
        "name: migrated
services:
  migrate: {image: base, restart: 'no', command: 'sh -c \"echo step $CODE; exit $CODE\"'}
  web: {image: rswarm/demo, depends_on: {migrate: {condition: service_completed_successfully}}}",
    );
    let fails = |code: u8| {
        let output = project.sh(&format!("CODE={code} rswarm up -d"));
        assert!(output.code != 0 && output.err.contains(&format!("step {code}")), "{output}");
    };
    fails(1);
    project.sh("CODE=0 rswarm up -d").success();
    project.wait_for_tasks("migrated_web", 1);
    // This time `web` is unchanged, so nothing in the cluster waits.
    fails(2);
    project.sh("CODE=3 rswarm up -d --no-wait").success();
}

fn a_command_after_a_detached_up_finds_the_new_container(project: &Project<'_>) {
    project.write("compose.yaml", "{name: next, services: {web: {image: base, command: sleep 600, stop_grace_period: 1s, environment: [V]}}}");
    for version in ["one", "two"] {
        let output = project.sh(&format!(
            "V={version} rswarm up -d >&2 && rswarm compose exec web sh -c 'echo $V' </dev/null"
        ));
        assert_eq!(output.success().trim(), version);
    }

    project.write("compose.yaml", "{name: next, services: {idle: {image: base, deploy: {placement: {constraints: [node.labels.a==b]}}}}}");
    let output = project.sh("rswarm up -d");
    assert!(output.code == 0 && output.err.contains("next_idle does not run yet"), "{output}");
}

fn a_release_that_was_repaired_by_hand_becomes_a_rollback_target(project: &Project<'_>) {
    let command = "sh -c 'test $$V != 2 -o $$PWD = /bin && exec sleep 600'";
    project.write("compose.yaml", format!("{{name: repaired, services: {{web: {{image: base, command: \"{command}\", environment: [V], stop_signal: SIGKILL, restart: always, {SHORT_MONITOR}}}}}}}"));
    project.sh("V=1 rswarm up && V=2 rswarm up --no-wait").success();
    project.sh("rswarm service update --workdir /bin repaired_web && V=2 rswarm up").success();

    project.sh("V=3 rswarm up && rswarm stack rollback repaired").success();
    assert_eq!(project.sh("rswarm compose exec web sh -c 'echo $V'").success(), "2\n");
}

fn a_missing_image_is_built_once(project: &Project<'_>) {
    project.write("compose.yaml", "{name: built, services: {web: {image: '127.0.0.1:9/web', build: .}}}");
    project.sh("echo FROM rswarm/demo >Dockerfile; rswarm up -d").success();
    project.wait_for_tasks("built_web", 1);
    let output = project.sh("echo broken >Dockerfile; rswarm up -d").success();
    assert!(output.contains("built_web unchanged"), "{output}");
}

fn scaling_without_recreating_keeps_the_tasks(project: &Project<'_>) {
    let web =
        format!("{{image: rswarm/demo, environment: [V], volumes: ['./conf:/conf:ro'], {SHORT_MONITOR}}}");
    project.write("compose.yaml", format!("{{name: scaled, services: {{web: {web}}}}}"));
    project.sh("echo 1 >conf; V=1 rswarm up --scale web=2").success();
    let template = "rswarm service inspect --format '{{json .Spec.TaskTemplate}}' scaled_web";
    let before = project.sh(template).success();

    project.sh("echo 2 >conf; V=2 rswarm up -d --no-recreate --remove-orphans").success();
    project.wait_for_tasks("scaled_web", 2);
    project.sh("V=2 rswarm up -d --no-recreate --scale web=3").success();
    project.wait_for_tasks("scaled_web", 3);
    project.sh("rswarm compose stop; V=2 rswarm up -d --no-recreate").success();
    project.wait_for_tasks("scaled_web", 3);
    assert_eq!(project.sh(template).success(), before);
    assert_failed(&project.sh("rswarm up --scale wbe=3"), &["no service `wbe`"]);
}

fn the_exit_code_of_a_service_is_returned(project: &Project<'_>) {
    project.write(
        "compose.yaml",
        "name: tested
services:
  db: {image: rswarm/demo}
  test: {image: base, command: 'sh -c \"echo result; exit $CODE\"', depends_on: [db]}",
    );
    for code in [7, 0, 0] {
        let output = project.sh(&format!("CODE={code} rswarm up --exit-code-from test"));
        assert_eq!((output.code, output.out.matches("result").count()), (code, 1), "{output}");
        assert_eq!(project.sh("rswarm compose -p tested ps -q").success(), "");
    }
}

#[test]
fn a_moved_tag_is_followed_according_to_the_pull_policy() {
    on_manager(&[|project| {
        let registry = project.node.sandbox.netns.run(Registry::start).expect("the namespace exists");
        let publish = |text: &str| registry.offer("db", "15", &[Layer::new().file("version", text).end()]).0;
        let image = format!("image: '{}/db:15', restart: 'no', command: none", registry.address);
        project.write(
            "compose.yaml",
            format!("services: {{db: {{{image}, pull_policy: missing}}, cache: {{{image}}}}}"),
        );
        let assert_runs = |digest: &str| {
            let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
            let image = project.sh(&format!("rswarm service inspect --format '{format}' shop_db")).success();
            assert!(image.contains(digest), "{image} is not {digest}");
        };

        let first = publish("1");
        assert_failed(&project.sh("rswarm up -d --pull never"), &["is not on this node"]);
        project.sh("rswarm up -d").success();
        let second = publish("2");
        let output = project.sh("rswarm up -d");
        assert!(output.err.contains("shop_cache is replaced, because the tag"), "{output}");
        project.node.until("the node has the image", |node| {
            node.rswarm(&["image", "inspect", second.as_str()]).code == 0
        });
        project.sh("rswarm up -d").success();
        assert_runs(first.as_str());

        project.sh("rswarm compose pull && rswarm up -d").success();
        assert_runs(second.as_str());
        let third = publish("3");
        project.sh("rswarm down && rswarm up -d").success();
        assert_runs(second.as_str());

        // The image that was pulled earlier does not undo the upgrade.
        project.sh("rswarm up -d --pull always && rswarm up -d && rswarm down && rswarm up -d").success();
        assert_runs(third.as_str());
    }]);
}

#[test]
fn an_image_that_cannot_be_pulled_fails_and_leaves_the_old_container() {
    on_manager(&[|project| {
        let registry = project.node.sandbox.netns.run(Registry::start).expect("the namespace exists");
        let (_, layers) = registry.offer("web", "2", &[Layer::new().file("version", "2").end()]);
        registry.inject_faults(&format!("/v2/web/blobs/{}", layers[0]), &[Fault::Status(404); 100]);
        project.write(
            "compose.yaml",
            "services: {web: {image: $IMAGE, command: sleep 600, stop_grace_period: 0s}}",
        );
        project
            .sh("IMAGE=base rswarm up -d && IMAGE=base rswarm compose exec web sh -c 'echo >/old' </dev/null")
            .success();
        project.node.until("the task serves", |node| node.rswarm(&["service", "ls"]).out.contains("1/1"));

        let output = project.sh(&format!("IMAGE={}/web:2 rswarm up -d", registry.address));
        assert_failed(&output, &["shop_web does not run yet", "cannot pull"]);
        project.sh("rswarm exec shop_web cat /old </dev/null").success();
    }]);
}
