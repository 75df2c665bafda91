//! Hostname resolution on machines whose `/etc/nsswitch.conf` lists NSS modules of the C library.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::sandbox::Sandbox;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// The line of Arch; Fedora's has the same modules in another order.
const HOSTS: &str = "hosts: files mymachines resolve [!UNAVAIL=return] mdns4_minimal myhostname dns\n";
/// Crashes any process that loads it, as a real module does to a binary with a different C library.
const MODULE: &str = "static void __attribute__((constructor)) loaded(void) { __builtin_trap(); }\n";

/// Writes the modules that [`HOSTS`] names.
fn build_modules(directory: &Path) {
    fs::create_dir(directory).expect("a directory");
    let source = directory.join("module.c");
    fs::write(&source, MODULE).expect("a file");
    for name in ["mymachines", "resolve", "mdns4_minimal", "myhostname"] {
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-nostdlib", "-o"]);
        compiler.arg(directory.join(format!("libnss_{name}.so.2"))).arg(&source);
        assert!(compiler.status().expect("a C compiler").success());
    }
}

#[test]
fn a_daemon_resolves_names_without_loading_nss_modules() {
    let Some(sandbox) = Sandbox::open() else { return };
    build_modules(&sandbox.path("modules"));
    let settings = sandbox.path("nsswitch.conf");
    fs::write(&settings, HOSTS).expect("a file");
    let mut node = sandbox.machine("n1");
    let mut daemon = node.daemon_command();
    daemon.env("LD_LIBRARY_PATH", sandbox.path("modules"));
    let log = fs::File::create(sandbox.path("n1/log")).expect("a log");
    daemon.stdout(log.try_clone().expect("a file")).stderr(log);
    let spawn_daemon = || {
        // This thread exits once the daemon has started; its mount namespace lives as long as the daemon.
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none)?;
        mount(Some(&settings), "/etc/nsswitch.conf", none, MsFlags::MS_BIND, none)?;
        daemon.spawn()
    };
    node.child = Some(sandbox.netns.run(spawn_daemon).expect("the namespace").expect("the binary runs"));
    node.wait_for_daemon();

    for image in ["registry.test/app:1", "registry.test:5000/app:1"] {
        node.rswarm(&["image", "pull", image]).rejected(1, &["registry.test"]);
    }
    node.stop();
}
