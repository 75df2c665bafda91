//! Which steps run again, and how the cache shrinks.

use std::{fs, thread};

use super::{Barrier, Project, load_base, on_manager};
use crate::sandbox::Sandbox;

#[test]
fn only_the_necessary_steps_run() {
    on_manager(&[
        an_edit_reruns_the_steps_from_its_copy_and_reuses_the_module_cache,
        arguments_and_no_cache_rerun_only_their_stage,
        a_result_that_passes_through_a_cache_mount_is_never_stale,
        a_linked_layer_outlives_a_change_to_the_heredocs_before_it,
        concurrent_builds_run_a_shared_step_once,
        independent_stages_run_in_parallel_and_unneeded_ones_not_at_all,
    ]);
}

fn an_edit_reruns_the_steps_from_its_copy_and_reuses_the_module_cache(project: &Project<'_>) {
    let dockerfile = "# syntax=docker/dockerfile:1
        FROM base
        COPY go.mod /
        RUN --mount=type=cache,target=/mod cat go.mod >>/mod/list
        COPY *.go /
        RUN --mount=type=cache,target=/mod cat /mod/list main.go >app";
    let steps = ["COPY go.mod", "cat go.mod", "COPY *.go", "cat /mod"];
    project.write("go.mod", "module ");
    project.write("main.go", "one");
    let first = project.build("", dockerfile);
    first.assert_steps(&[], &steps);

    project.sh("touch -d yesterday go.mod main.go unrelated").success();
    let unchanged = project.build("", dockerfile);
    unchanged.assert_steps(&steps, &[]);
    assert_eq!(unchanged.reference, first.reference);

    project.write("main.go", "two");
    let edited = project.build("", dockerfile);
    edited.assert_steps(&steps[..2], &steps[2..]);
    assert!(edited.progress.contains("upload 1 file"), "{}", edited.progress);
    assert_eq!(project.image().text("app"), "module two");

    project.sh("chmod +x main.go").success();
    project.build("", dockerfile).assert_steps(&steps[..2], &steps[2..]);
}

fn arguments_and_no_cache_rerun_only_their_stage(project: &Project<'_>) {
    let dockerfile = "FROM base AS a\nRUN echo first >a\nFROM a AS b\nARG V\nRUN echo second $V >b";
    let first = project.build("", dockerfile);
    project.build("--build-arg V=2", dockerfile).assert_steps(&["echo first"], &["echo second"]);
    project.build("--no-cache=b", dockerfile).assert_steps(&["echo first"], &["echo second"]);
    let uncached = project.build("--no-cache", dockerfile);
    uncached.assert_steps(&[], &["echo first", "echo second"]);
    assert_eq!(uncached.reference, first.reference, "the same files keep their digest");
}

fn a_result_that_passes_through_a_cache_mount_is_never_stale(project: &Project<'_>) {
    let dockerfile = "FROM base
        RUN --mount=target=/src --mount=type=cache,target=/src/target cp /src/main /src/target/app
        RUN --mount=type=cache,target=/src/target cp /src/target/app /";
    for version in ["one", "two", "one"] {
        project.write("main", version);
        project.build("", dockerfile);
        assert_eq!(project.image().text("app"), version);
    }
}

fn a_linked_layer_outlives_a_change_to_the_heredocs_before_it(project: &Project<'_>) {
    let dockerfile =
        "FROM base\nARG V\nCOPY <<END /copied\n$V\nEND\nRUN <<END\n#!/bin/bash\necho $V >/ran\nEND
        COPY --link --parents src/./**/*.json /app/";
    project.sh("mkdir -p src/a; touch src/top.json src/a/package.json src/a/index.js").success();
    project.build("--build-arg V=1", dockerfile);
    project.build("--build-arg V=2", dockerfile).assert_steps(&["--link"], &["/copied"]);
    let image = project.image();
    assert_eq!([image.text("copied"), image.text("ran")], ["2\n"; 2]);
    assert_eq!(image.below("app"), ["a", "a/package.json", "top.json"]);
}

fn concurrent_builds_run_a_shared_step_once(project: &Project<'_>) {
    let barrier = Barrier::new(project.node.sandbox);
    project.write("Dockerfile", format!("FROM base\n{}", barrier.instruction));
    thread::scope(|scope| {
        let first = scope.spawn(|| project.sh("rswarm build --network host -t app .").success());
        let step = barrier.next_step();
        let second = scope.spawn(|| project.sh("rswarm build --network host -t app . 2>../log").success());
        project.node.until("the second build reaches the step", |_| {
            fs::read_to_string(project.home.join("log")).is_ok_and(|log| log.contains("RUN bash"))
        });
        drop(step);
        project.node.until("the second build ends", |_| {
            assert!(barrier.steps.try_recv().is_err(), "the step ran twice");
            second.is_finished()
        });
        assert_eq!(first.join().unwrap(), second.join().unwrap());
    });
}

fn independent_stages_run_in_parallel_and_unneeded_ones_not_at_all(project: &Project<'_>) {
    let barrier = Barrier::new(project.node.sandbox);
    let wait = &barrier.instruction;
    let dockerfile = format!(
        "FROM base AS a\n{wait} >a
        FROM base AS b\n{wait} >b
        FROM missing AS unneeded\nRUN exit 1
        FROM scratch\nCOPY --from=a a /out/\nCOPY --from=b b /out/"
    );
    thread::scope(|scope| {
        scope.spawn(|| project.build("--network host", &dockerfile));
        drop([barrier.next_step(), barrier.next_step()]);
    });
    assert_eq!(project.image().below("out"), ["a", "b"]);
}

#[test]
fn the_cache_keeps_to_its_budget_and_pruning_it_keeps_images() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.machine("n1");
    fs::write(node.config(), "build-cache-size = '3m'").unwrap();
    node.start();
    node.init("127.0.0.1").success();
    load_base(&node);
    let project = Project::new(&node);
    let build = |name: &str| project.build("", &format!("FROM base\nRUN head -c 1200000 /dev/zero >{name}"));
    let cache = || {
        let request = rswarm_proto::v1::ListBuildCacheRequest {};
        node.call(async |client| client.builds().list_cache(request).await.unwrap().into_inner().records)
    };
    for name in ["a", "b", "a", "c"] {
        build(name);
    }
    node.until("the cache fits", |_| cache().iter().map(|record| record.size_bytes).sum::<u64>() <= 3 << 20);
    build("a").assert_steps(&["RUN"], &[]);
    build("b").assert_steps(&[], &["RUN"]);

    project.sh("rswarm image prune --force").success();
    build("b").assert_steps(&["RUN"], &[]);
    project.sh("rswarm builder prune --force").success();
    assert_eq!(cache(), []);
    assert_eq!(project.image().text("b").len(), 1_200_000);
    project.build("", "FROM app\nRUN test -s b");
    build("b").assert_steps(&[], &["RUN"]);
}
