//! A worker whose disk fills up.

use crate::image_kit::registry::Registry;
use crate::image_kit::{Layer, docker_archive};
use crate::sandbox::{CommandOutput, Node, Sandbox};
use nix::mount::{MsFlags, mount};
use std::fs;

fn has_image(node: &Node<'_>, image: &str) -> bool {
    node.rswarm(&["image", "inspect", image]).code == 0
}

fn join_with_small_disk<'a>(manager: &Node<'_>, mut worker: Node<'a>) -> Node<'a> {
    fs::create_dir(&worker.state).expect("a directory");
    mount(Some("tmpfs"), &worker.state, Some("tmpfs"), MsFlags::empty(), Some("size=100m"))
        .expect("a small disk");
    worker.start();
    worker.join(&manager.token("worker"), "127.0.0.1:2377", "127.0.0.2").success();
    worker
}

#[test]
fn a_filling_disk_loses_unused_images_and_then_receives_no_tasks() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let manager = sandbox.manager("n1");
    let worker = sandbox.machine("n2");
    let worker = join_with_small_disk(&manager, worker);
    let on_worker = format!("node.id=={}", worker.node_id());
    let create = |name: &str, image: &str| {
        let options = ["--restart-condition", "none", "--constraint", &on_worker];
        manager
            .rswarm(&[&["service", "create", "-d", "--name", name], &options[..], &[image]].concat())
            .success();
    };

    let [removed, previous, current] = ["removed", "previous", "current"].map(|tag| {
        let (digest, _) = registry.offer("app", tag, &[Layer::new().file("version", tag).end()]);
        let name = format!("{}/app:{tag}", registry.address);
        create(tag, &name);
        worker.until("the node has pulled the image", |node| has_image(node, digest.as_str()));
        (name, digest.to_string())
    });
    // Only a rollback of `current` still needs `previous`.
    for image in [&previous.0, &current.0] {
        manager
            .rswarm(&["service", "update", "-d", "--replicas", "0", "--image", image, "current"])
            .success();
    }
    manager.rswarm(&["service", "rm", "removed", "previous"]).success();
    let archive = sandbox.path("loaded.tar");
    fs::write(&archive, docker_archive(&["loaded:1"], &[Layer::new().file("only", "copy").end()]))
        .expect("a file");
    worker.rswarm(&["image", "load", "--input", archive.to_str().expect("a path")]).success();

    let filler = worker.state.join("filler");
    fs::write(&filler, vec![1; 97 << 20]).expect("it fits");
    manager.until("status reports the disk", |node| {
        node.rswarm(&["status"]).out.contains("receives no new tasks")
    });
    worker.until("the unused image is gone", |node| !has_image(node, &removed.1));
    assert!(
        has_image(&worker, &previous.1) && has_image(&worker, &current.1) && has_image(&worker, "loaded:1")
    );
    create("web", "rswarm/demo");
    manager.until("why names the disk", |node| {
        node.rswarm(&["why", "web"]).out.contains("disk pressure on 1 node")
    });

    fs::remove_file(filler).expect("the path exists");
    manager.until("the task runs", |node| {
        node.rswarm(&["service", "ps", "--format", "{{.CurrentState}}", "web"]).out.starts_with("Running")
    });
}

#[test]
fn a_worker_stays_under_pressure_through_a_restart_until_enough_is_free() {
    let Some(sandbox) = Sandbox::open() else { return };
    let manager = sandbox.manager("n1");
    let mut worker = join_with_small_disk(&manager, sandbox.machine("n2"));
    let has_pressure = |node: &Node<'_>| node.rswarm(&["status"]).out.contains("receives no new tasks");
    let filler = worker.state.join("filler");
    fs::write(&filler, vec![1; 97 << 20]).expect("it fits");
    worker.until("the disk is too full", has_pressure);

    worker.stop();
    fs::write(&filler, vec![1; 93 << 20]).expect("it fits");
    worker.start();
    worker.until("the disk is still too full", has_pressure);

    fs::remove_file(filler).expect("the path exists");
    worker.until("the pressure ends", |node| !has_pressure(node));
}

#[test]
fn a_pull_that_runs_out_of_space_removes_old_revisions_or_is_reported() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let manager = sandbox.manager("n1");
    let worker = sandbox.machine("n2");
    let worker = join_with_small_disk(&manager, worker);
    let on_worker = format!("node.id=={}", worker.node_id());
    let offer = |tag: &str, mib: usize| {
        let (digest, _) =
            registry.offer("app", tag, &[Layer::new().file("data", &tag.repeat(mib << 20)).end()]);
        (format!("{}/app:{tag}", registry.address), digest.to_string())
    };
    let deploy =
        |image: &str| manager.rswarm(&["service", "update", "-d", "--image", image, "app"]).success();
    // The images have no executable, so the tasks fail and pull again.
    let options =
        ["--restart-delay", "1s", "--update-failure-action", "continue", "--constraint", &on_worker];
    let oldest = offer("1", 30);
    manager
        .rswarm(&[&["service", "create", "-d", "--name", "app"], &options[..], &[&oldest.0]].concat())
        .success();
    worker.until("the node has pulled the image", |node| has_image(node, &oldest.1));
    deploy(&offer("2", 1).0);
    let (name, digest) = offer("3", 75);
    deploy(&name);
    worker
        .until("the oldest image is evicted", |node| has_image(node, &digest) && !has_image(node, &oldest.1));
    deploy(&offer("4", 60).0);
    manager.until("status reports the disk", |node| {
        node.rswarm(&["status"]).out.contains("not enough disk space for image")
    });
}

/// Pulls an image of `mib` MiB, and runs `action` while the download of its layer is paused.
fn pull_during(node: &Node<'_>, registry: &Registry, mib: usize, action: impl FnOnce()) -> CommandOutput {
    let (_, blobs) = registry.offer("app", "new", &[Layer::new().file("data", &"n".repeat(mib << 20)).end()]);
    let path = format!("/v2/app/blobs/{}", blobs[0]);
    let pause = |path| registry.state.lock().expect("the lock is not poisoned").paused_path = path;
    pause(Some(path.clone()));
    std::thread::scope(|scope| {
        let pull = scope.spawn(|| node.rswarm(&["image", "pull", &format!("{}/app:new", registry.address)]));
        node.until("the layer is requested", |_| !registry.requests(&path).is_empty());
        action();
        pause(None);
        pull.join().expect("the pull does not panic")
    })
}

#[test]
fn an_image_removed_during_a_pull_frees_its_space_afterwards() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let manager = sandbox.manager("n1");
    let worker = join_with_small_disk(&manager, sandbox.machine("n2"));
    let free_mib = || {
        let disk = nix::sys::statvfs::statvfs(&worker.state).expect("the disk exists");
        (disk.blocks_available() * disk.fragment_size()) >> 20
    };
    registry.offer("app", "old", &[Layer::new().file("data", &"o".repeat(10 << 20)).end()]);
    let old = format!("{}/app:old", registry.address);
    worker.rswarm(&["image", "pull", &old]).success();
    let before = free_mib();
    pull_during(&worker, &registry, 1, || _ = worker.rswarm(&["image", "rm", &old]).success()).success();
    worker.until("the space is free", |_| free_mib() > before + 5);
}

#[test]
fn a_pull_that_started_before_space_was_freed_does_not_mark_the_disk_as_full() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let manager = sandbox.manager("n1");
    let worker = join_with_small_disk(&manager, sandbox.machine("n2"));
    registry.offer("app", "old", &[Layer::new().file("data", &"o".repeat(20 << 20)).end()]);
    let old = format!("{}/app:old", registry.address);
    let on_worker = format!("node.id=={}", worker.node_id());
    let options = ["--restart-condition", "none", "--constraint", &on_worker, &old];
    manager.rswarm(&[&["service", "create", "-d", "--name", "old"], &options[..]].concat()).success();
    worker.until("the task has failed", |node| node.log().contains("cannot start the task"));
    manager.rswarm(&["service", "rm", "old"]).success();

    let pull = pull_during(&worker, &registry, 15, || {
        fs::write(worker.state.join("filler"), vec![1; 68 << 20]).expect("it fits");
        worker.until("the unused image is evicted", |node| node.log().contains("removed an unused image"));
    });
    pull.rejected(1, &["No space left on device"]);
    let is_full = "not enough disk space for image";
    let was_freed = "has been freed since";
    worker.until("the failure is handled", |node| {
        [is_full, was_freed].iter().any(|it| node.log().contains(it))
    });
    assert!(!worker.log().contains(is_full), "{}", worker.log());
    worker.rswarm(&["image", "pull", &format!("{}/app:new", registry.address)]).success();
}
