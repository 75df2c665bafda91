//! `compose run` and `run --from`.

use super::{Project, SHORT_MONITOR, assert_failed, load_base, on_manager};
use crate::sandbox::{Sandbox, cluster};

const SERVER: &str = "image: base, command: sleep 600, stop_grace_period: 0s";

#[test]
fn one_off_commands_run_once_beside_their_services() {
    on_manager(&[
        a_tool_runs_before_the_first_up,
        a_running_service_is_left_alone,
        up_undoes_edits_that_only_a_run_has_copied,
        files_that_stay_in_the_cluster_are_named,
        a_waiting_run_ends_with_its_command,
    ]);
}

fn a_tool_runs_before_the_first_up(project: &Project<'_>) {
    project.write("Dockerfile", "FROM base\nENV BUILT=yes");
    project.write("key", "secret\n");
    project.write(
        "compose.yaml",
        "name: tools
services:
  migrate: {image: base, restart: 'no', volumes: ['data:/data'], command: 'sh -c \"echo migrated >/data/log; exit ${CODE:-0}\"'}
  tool:
    build: .
    profiles: [tools]
    restart: always
    entrypoint: []
    command: cat /data/log
    healthcheck: {test: exit 1}
    secrets: [key]
    volumes: ['data:/data']
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
secrets: {key: {file: key}}",
    );
    assert_failed(&project.sh("CODE=1 rswarm compose run tool"), &["did not run", "tools_migrate"]);

    for _ in 0..2 {
        let script = "cat /run/secrets/key; echo $BUILT $A >>/data/log; exit 7";
        let output = project.sh(&format!("rswarm compose run --rm -e A=1 tool sh -c '{script}'"));
        assert_eq!((output.code, output.out.as_str()), (7, "secret\n"), "{output}");
    }
    assert_eq!(project.sh("rswarm compose run tool").success(), "migrated\nyes 1\nyes 1\n");
    let found = project.sh("rswarm logs --grep 'yes 1' --stack tools").success();
    assert!(found.contains("tools_tool-run-"), "{found}");
    project
        .sh("head -c 1000000 /dev/urandom >../dump; rswarm compose run -T tool cat <../dump | cmp - ../dump")
        .success();
    assert_eq!(project.sh("rswarm service ls --format '{{.Name}}'").success(), "tools_migrate\n");
}

fn up_undoes_edits_that_only_a_run_has_copied(project: &Project<'_>) {
    project.write(
        "compose.yaml",
        format!(
            "{{name: undone, services: {{web: {{{SERVER}, volumes: ['./src:/src'], {SHORT_MONITOR}}}}}}}"
        ),
    );
    project
        .sh("mkdir src; echo old >src/a; rswarm up -d; echo new >src/a; rswarm compose run web cat /src/a")
        .success();
    project.sh("echo old >src/a; rswarm up -d").success();
    assert_eq!(project.sh("rswarm compose exec web cat /src/a").success(), "old\n");
    project.sh("rswarm compose ps -q >../ids; rswarm up -d; rswarm compose ps -q | cmp - ../ids").success();
}

fn files_that_stay_in_the_cluster_are_named(project: &Project<'_>) {
    project.write(
        "compose.yaml",
        format!("{{name: exports, services: {{web: {{{SERVER}, volumes: ['./out:/out']}}}}}}"),
    );
    project.sh("mkdir out; echo a >out/uploaded; rswarm up -d").success();
    for verb in ["exec", "run"] {
        let script = format!("cd /out; mkdir -p db dumps; echo >db/PG_VERSION; echo >dumps/{verb}.sql");
        let output = project.sh(&format!("rswarm compose {verb} web sh -c '{script}'"));
        assert!(output.code == 0 && output.err.contains(&format!("dumps/{verb}.sql")), "{output}");
        assert!(!output.err.contains("PG_VERSION") && !output.err.contains("uploaded"), "{output}");
    }
}

fn a_waiting_run_ends_with_its_command(project: &Project<'_>) {
    project.write("compose.yaml", "{name: ended, services: {tool: {image: base, deploy: {placement: {constraints: [node.labels.a==b]}}}}}");
    for (signal, code) in [("HUP", 129), ("TERM", 143)] {
        // It catches SIGTERM, which is bit 0x4000, once it waits for its container.
        let start = "rswarm compose run tool sh & until grep -q 'SigCgt.*[4-7c-f]...$' /proc/$!/status; do sleep 0.1; done";
        let output = project.sh(&format!("{start}; kill -{signal} $!; wait $!"));
        assert_eq!(output.code, code, "{output}");
        assert!(!project.sh("rswarm service ls").success().contains("ended_tool"));
    }
}

fn a_running_service_is_left_alone(project: &Project<'_>) {
    let mounts = "volumes: ['./code:/code', './app.conf:/app.conf:ro']";
    project.write(
        "compose.yaml",
        format!("services: {{web: {{{SERVER}, {mounts}, ports: ['8080:80'], {SHORT_MONITOR}}}}}"),
    );
    project.sh("mkdir code; echo old | tee code/main >app.conf; rswarm up").success();
    let inspect = "rswarm service inspect --format '{{json .Spec}}' shop_web; rswarm stack ps -q shop; rswarm config ls -q";
    let before = project.sh(inspect).success();

    let edited = "echo new | tee code/main >app.conf; rswarm compose run web cat /code/main /app.conf";
    assert_eq!(project.sh(edited).success(), "new\nnew\n");
    assert_eq!(project.sh("rswarm run --from web cat -u /app.conf").success(), "old\n");
    assert_failed(&project.sh("rswarm compose run --service-ports web"), &["8080"]);
    assert_eq!(project.sh(inspect).success(), before);

    let detached =
        "rswarm service inspect --format '{{json .Spec}}' $(rswarm compose run -d --name console web)";
    let spec = project.sh(detached).success();
    assert!(!spec.contains("Aliases") && !spec.contains("PublishedPort"), "{spec}");
    project.sh("rswarm stack rm shop; ! rswarm service inspect console").success();
    assert_eq!(project.sh("rswarm config ls -q").success(), "");
}

#[test]
fn a_one_off_command_runs_on_the_node_with_the_data() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    load_base(&nodes[0]);
    let project = Project::new(&nodes[0]);
    let worker = nodes[1].node_id();

    for (name, mount) in [("volume", "source={{.Service.Name}}-data"), ("path", "type=bind,source=$PWD")] {
        let options =
            format!("--constraint node.id=={worker} -e NODE={{{{.Node.ID}}}} --mount {mount},target=/data");
        project.create_service(
            name,
            &format!("{options} --stop-grace-period 0s base sh -c 'echo row >/data/table; sleep 600'"),
        );
        project.sh(&format!("rswarm service update -d --constraint-rm node.id=={worker} {name}")).success();

        let output = project.sh(&format!("rswarm run --from {name} sh -c 'cat /data/table; echo $NODE'"));
        assert_eq!(output.success(), format!("row\n{worker}\n"));
    }

    assert_failed(
        &project.sh("rswarm run -v $PWD:/backup --from volume ls /data"),
        &["volume-data is on another"],
    );
}
