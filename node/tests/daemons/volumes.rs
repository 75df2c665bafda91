//! Anonymous volumes: a real daemon, and containers of an image that declares volumes.

use std::fs;
use std::process::Command;

use crate::image_kit::{Layer, tarball, this_architecture};
use crate::sandbox::{Node, Sandbox};
use rswarm_containers::image::Digest;
use serde_json::json;

/// Nothing listens there, so only the loaded image has this name.
pub const IMAGE: &str = "127.0.0.1:9/db:1";
/// Writes the files that its arguments name, and waits to be stopped.
const PROGRAM: &str = "
    #include <fcntl.h>
    #include <unistd.h>
    int main(int count, char **files) {
        for (int i = 1; i < count; i++)
            if (open(files[i], O_CREAT | O_EXCL | O_WRONLY, 0644) < 0) return i;
        pause();
        return 0;
    }
";

/// Loads an image that declares the volumes `/data`, where it has a file, and `/srv/new`.
pub fn load(sandbox: &Sandbox, node: &Node<'_>) {
    let source = sandbox.path("program.c");
    let program = sandbox.path("program");
    fs::write(&source, PROGRAM).expect("a file");
    let compiler = Command::new("cc").arg("-static").arg("-o").arg(&program).arg(&source).status();
    assert!(compiler.expect("a C compiler").success());
    let program = fs::read(program).expect("the compiled binary");
    let layer = Layer::new().mode("program", &program, 0o755).dir("data").file("data/seed", "seed").end();
    let config = json!({
        "architecture": this_architecture(), "os": "linux",
        "config": {"Entrypoint": ["/program"], "Volumes": {"/data": {}, "/srv/new": {}}, "StopSignal": "SIGKILL"},
        "rootfs": {"type": "layers", "diff_ids": [Digest::compute(&layer)]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}]);
    let archive = tarball(&[
        ("config.json".into(), config.to_string().into_bytes()),
        ("layer.tar".into(), layer),
        ("manifest.json".into(), manifest.to_string().into_bytes()),
    ]);
    let path = sandbox.path("db.tar");
    fs::write(&path, archive).expect("a file");
    node.rswarm(&["image", "load", "-i", path.to_str().expect("a UTF-8 path")]).success();
}

#[test]
fn volumes_of_an_image_are_writable_and_new_for_each_task() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    load(&sandbox, &node);
    let create = |name: &str, more: &[&str], files: &[&str]| {
        let start = ["service", "create", "-q", "--restart-condition", "none", "--read-only", "--name", name];
        node.rswarm(&[&start[..], more, &[IMAGE], files].concat()).success();
    };
    let listed = |node: &Node<'_>| -> Vec<String> {
        node.rswarm(&["volume", "ls", "-q"]).success().lines().map(str::to_owned).collect()
    };
    create("db", &[], &["/data/mine", "/srv/new/mine"]);
    let first = listed(&node);
    assert!(first.len() == 2 && first.iter().all(|name| name.len() == 64), "{first:?}");
    let copy = sandbox.path("copy");
    node.rswarm(&["cp", "db.1:/data/seed", copy.to_str().expect("a UTF-8 path")]).success();
    assert_eq!(
        fs::read_to_string(copy).expect("the copy exists"),
        "seed",
        "the volume has the image's files"
    );

    // The process would exit if it found the file of the first task.
    node.rswarm(&["service", "update", "-q", "--update-monitor", "1s", "--force", "db"]).success();
    node.rswarm(&["service", "rm", "db"]).success();
    node.until("the volumes are gone with the tasks", |node| listed(node).is_empty());

    // The image's volumes do not override the service's mounts, including mounts of a parent directory.
    let mounts =
        ["--mount", "src=files,dst=/srv", "--mount", "dst=/anonymous", "--mount", "type=tmpfs,dst=/data"];
    create("kept", &mounts, &["/srv/new", "/anonymous/mine", "/data/mine"]);
    assert_eq!(listed(&node).len(), 2, "one with a name and one without");
    node.stop();
    node.start();
    assert_eq!(listed(&node).len(), 2, "a new daemon keeps those of running tasks");
    node.rswarm(&["service", "rm", "kept"]).success();
    node.until("only the named volume is left", |node| listed(node) == ["files"]);
}
