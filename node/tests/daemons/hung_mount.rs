//! A mount that never responds, like NFS without its server, delays only the tasks that use it.

use crate::sandbox::{Node, Sandbox};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rswarm_containers::host_path::THREADS_MAX;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// Mounts a FUSE file system whose requests nobody reads, in a mount namespace of this thread and its children.
/// Requests fail once the result is dropped.
pub(crate) fn hang(directory: &Path) -> Option<File> {
    let Ok(device) = File::options().read(true).write(true).open("/dev/fuse") else {
        rswarm_testing::skip!("there is no /dev/fuse");
        return None;
    };
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private mounts");
    fs::create_dir(directory).expect("a mount point");
    let options = format!("fd={},rootmode=40000,user_id=0,group_id=0,allow_other", device.as_raw_fd());
    mount(Some("hung"), directory, Some("fuse"), MsFlags::empty(), Some(options.as_str())).expect("a mount");
    Some(device)
}

fn blocked_threads(node: &Node<'_>) -> usize {
    let threads =
        fs::read_dir(format!("/proc/{}/task", node.child.as_ref().expect("the process is running").id()));
    let names =
        threads.expect("the process is running").flatten().map(|thread| fs::read(thread.path().join("comm")));
    names.flatten().filter(|name| name == b"host-path\n").count()
}

#[test]
fn only_the_tasks_on_a_hung_mount_wait() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nas = sandbox.path("nas");
    let link = sandbox.path("link");
    let Some(device) = hang(&nas) else { return };
    std::os::unix::fs::symlink(nas.join("share"), &link).expect("a link");
    let mut node = sandbox.manager("n1");
    let create = |node: &Node<'_>, name: &str, options: &[&str]| {
        node.rswarm(&[&["service", "create", "--name", name], options, &["rswarm/demo"]].concat()).success()
    };
    let bind = |source: &Path| format!("type=bind,src={},dst=/data", source.display());
    let volume = "type=volume,src=far,dst=/data,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=";
    create(&node, "media", &["-d", "--replicas", "20", "--mount", &bind(&nas.join("{{.Task.Slot}}"))]);
    create(&node, "linked", &["-d", "--replicas", "5", "--mount", &bind(&link)]);
    create(&node, "volume", &["-d", "--mount", &format!("{volume}{}", nas.join("volume").display())]);
    create(&node, "device", &["-d", "--device", &format!("{}:/dev/x", nas.join("device").display())]);
    for (service, path) in
        [("media", "nas/1"), ("linked", "link"), ("volume", "nas/volume"), ("device", "nas/device")]
    {
        let expected = format!("{}, whose file system does not respond", sandbox.path(path).display());
        node.until("`why` names the path", |node| node.rswarm(&["why", service]).out.contains(&expected));
    }
    node.until("`status` names a path", |node| {
        node.rswarm(&["status"]).out.contains(&*link.to_string_lossy())
    });
    assert_eq!(blocked_threads(&node), THREADS_MAX);

    fs::create_dir(sandbox.path("local")).expect("a directory");
    create(&node, "local", &["--mount", &bind(&sandbox.path("local"))]);
    node.stop();
    node.start();
    node.rswarm(&["service", "rm", "media", "linked", "volume", "device"]).success();
    node.until("their tasks are gone", |node| node.rswarm(&["node", "ps", "-q"]).out.lines().count() == 1);
    drop(device);
    node.until("the threads have exited", |node| blocked_threads(node) == 0);
}
