//! Builds while tasks are assigned, and while clients and daemons die.

use std::io::Read as _;
use std::net::TcpStream;
use std::{fs, thread};

use super::project::assert_failed;
use super::{Barrier, Project, load_base, on_manager};
use crate::sandbox::{Node, Sandbox, TIMEOUT};

#[test]
fn a_step_runs_for_as_long_as_its_client_waits() {
    on_manager(&[a_new_assignment_leaves_a_step_running, a_step_ends_with_its_client]);
}

fn a_new_assignment_leaves_a_step_running(project: &Project<'_>) {
    let barrier = Barrier::new(project.node.sandbox);
    let dockerfile = format!("FROM base\n{}", barrier.instruction);
    thread::scope(|scope| {
        scope.spawn(|| project.build("--network host", &dockerfile));
        let _step = barrier.next_step();
        project.create_service("web", "rswarm/demo");
        project.sh("rswarm service rm web; rswarm builder prune --force").success();
    });
}

fn a_step_ends_with_its_client(project: &Project<'_>) {
    let barrier = Barrier::new(project.node.sandbox);
    project.write("Dockerfile", format!("FROM base\n{}", barrier.instruction));
    let client = project.sh("rswarm build --network host . >../log 2>&1 & echo $!").success();
    let step = barrier.next_step();
    project.sh(&format!("kill -9 {client}")).success();
    assert_cleaned_up(project.node, step);
}

#[test]
fn a_killed_daemon_keeps_its_cache_and_nothing_of_the_running_build() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    load_base(&node);
    let finished = "FROM base\nRUN --mount=type=cache,target=/c head -c 16 /dev/urandom >id && cp id /c";
    let images = |node: &Node<'_>| node.rswarm(&["image", "ls", "--no-trunc", "-q"]).success();
    let project = Project::new(&node);
    let first = project.build("", finished);
    let before = images(&node);

    let barrier = Barrier::new(&sandbox);
    let wait = barrier.instruction.replace("RUN", "RUN --network=host --mount=target=/in,rw");
    let step = thread::scope(|scope| {
        let dockerfile = format!("{finished}\nRUN echo >partial\n{wait}");
        let project = &project;
        let client = scope.spawn(move || project.try_build("--allow network.host", &dockerfile));
        let step = barrier.next_step();
        project.sh(&format!("kill -9 {}", node.child.as_ref().unwrap().id())).success();
        assert_failed(&client.join().unwrap(), &["daemon"]);
        step
    });
    node.child.take().unwrap().wait().unwrap();
    node.start();
    assert_cleaned_up(&node, step);
    assert_eq!(images(&node), before);

    let project = Project::new(&node);
    let again = project.build("", finished);
    again.assert_steps(&["RUN"], &[]);
    assert_eq!(again.reference, first.reference);
    project.build("", "FROM base\nRUN --mount=type=cache,target=/c test -s /c/id");
}

/// Waits until a step has ended, and a node without tasks has no container or mount left.
#[track_caller]
fn assert_cleaned_up(node: &Node<'_>, mut step: TcpStream) {
    step.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(step.read(&mut [0]).expect("the step is killed"), 0);
    node.until("no container is left", |node| {
        let mut containers = fs::read_dir(node.state.join("containers/containers")).unwrap().flatten();
        !containers.any(|entry| entry.file_name().to_string_lossy().starts_with("build-"))
    });
    let directory = node.sandbox.path(&node.name).display().to_string();
    let mounts = format!("/proc/{}/mounts", node.child.as_ref().unwrap().id());
    node.until("no mount is left", |_| !fs::read_to_string(&mounts).unwrap().contains(&directory));
}
