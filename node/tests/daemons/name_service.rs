//! Lookups of hosts, users and groups on machines whose `/etc/nsswitch.conf` lists NSS modules of the C library.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output};

use crate::sandbox::{Node, Sandbox};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// The module comes first, as with some profiles of authselect, so that even a lookup of root would load it.
const NSSWITCH: &str = "passwd: directory files\ngroup: directory files\nhosts: directory files dns\n";

// The accounts of `nss_directory.c`.
const DIRECTORY_USER: u32 = 54_321;
const HANGING_USER: u32 = 54_322;
const UNKNOWN_USER: u32 = 54_323;
const DIRECTORY_GROUP: u32 = 54_000;

#[test]
fn a_daemon_resolves_names_without_loading_nss_modules() {
    on_directory_host(|sandbox, mut node| {
        node.start_with(|daemon| with_module(daemon, sandbox));
        for image in ["registry.test/app:1", "registry.test:5000/app:1"] {
            node.rswarm(&["image", "pull", image]).rejected(1, &["registry.test"]);
        }
        node.stop();
    });
}

#[test]
fn directory_users_are_served_and_audited_by_name_or_else_by_id() {
    on_directory_host(|sandbox, mut node| {
        configure_group_socket(sandbox, &node, "directory-group");
        node.start_with(|daemon| with_module(daemon, sandbox));
        node.init("127.0.0.1").success();
        let socket = fs::metadata(sandbox.path("group.sock")).expect("a socket");
        assert_eq!(socket.gid(), DIRECTORY_GROUP);

        for (uid, name) in
            [(DIRECTORY_USER, "directory-user"), (HANGING_USER, "54322"), (UNKNOWN_USER, "54323")]
        {
            let listed = run_as(sandbox, uid, &["node", "ls"]);
            assert!(listed.status.success(), "{uid}: {listed:?}");

            let denied = run_as(sandbox, uid, &["join-token", "worker"]);
            assert!(!denied.status.success(), "{uid}: {denied:?}");
            node.until(&format!("the denial of {name} is audited"), |node| {
                node.rswarm(&["audit", "--user", name]).out.contains("join-token.manage")
            });
        }
        node.stop();
    });
}

#[test]
fn a_misspelled_group_is_an_error_that_names_it() {
    on_directory_host(|sandbox, node| {
        configure_group_socket(sandbox, &node, "no-such-group");
        let output = with_module(&mut node.daemon_command(), sandbox).output().expect("the binary runs");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("no group `no-such-group`"), "{output:?}");
    });
}

#[test]
fn local_accounts_need_no_getent() {
    on_directory_host(|sandbox, mut node| {
        configure_group_socket(sandbox, &node, "root");
        node.start_with(|daemon| with_module(daemon, sandbox).env("PATH", "/nonexistent"));
        node.init("127.0.0.1").success();
        node.rswarm(&["namespace", "create", "shop"]).success();
        node.until("the change is audited", |node| {
            node.rswarm(&["audit", "--user", "root"]).out.contains("shop")
        });
        node.stop();
    });
}

#[test]
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn a_dependency_that_looks_up_a_user_reads_the_local_file() {
    on_directory_host(|sandbox, _| {
        fs::write(sandbox.path("nsswitch.conf"), "passwd: directory\n").expect("a file");
        rswarm_containers::name_service::disable_nss_modules();
        let user = nix::unistd::User::from_uid(nix::unistd::ROOT).expect("the lookup succeeds");
        assert_eq!(user.map(|user| user.name).as_deref(), Some("root"));
    });
}

/// Runs a test on a thread with the sandbox's network and with [`NSSWITCH`]. The node's daemon has not started.
fn on_directory_host(test: impl FnOnce(&Sandbox, Node<'_>) + Send) {
    let Some(sandbox) = Sandbox::open() else { return };
    build_module(&sandbox);
    fs::write(sandbox.path("nsswitch.conf"), NSSWITCH).expect("a file");
    fs::set_permissions(sandbox.directory.path(), Permissions::from_mode(0o755)).expect("a directory");
    File::create(sandbox.path("rswarm")).expect("a file");

    let run = || {
        let none = None::<&str>;
        let bind =
            |from: &Path, to: &Path| mount(Some(from), to, none, MsFlags::MS_BIND, none).expect("a mount");
        unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).expect("private mounts");
        bind(&sandbox.path("nsswitch.conf"), Path::new("/etc/nsswitch.conf"));
        // Other users may have no access to the build directory.
        bind(Path::new(env!("CARGO_BIN_EXE_rswarm")), &sandbox.path("rswarm"));
        // A running nscd would respond instead of the module.
        if Path::new("/run/nscd").exists() {
            bind(&sandbox.path("modules"), Path::new("/run/nscd"));
        }
        test(&sandbox, sandbox.machine("n1"));
    };
    sandbox.netns.run(run).expect("the namespace");
}

fn build_module(sandbox: &Sandbox) {
    fs::create_dir(sandbox.path("modules")).expect("a directory");
    let mut compiler = Command::new("cc");
    compiler.args([
        "-shared",
        "-fPIC",
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/daemons/nss_directory.c"),
    ]);
    compiler.arg("-o").arg(sandbox.path("modules/libnss_directory.so.2"));
    assert!(compiler.status().expect("a C compiler").success());
}

fn with_module<'a>(command: &'a mut Command, sandbox: &Sandbox) -> &'a mut Command {
    command.env("LD_LIBRARY_PATH", sandbox.path("modules"))
}

fn configure_group_socket(sandbox: &Sandbox, node: &Node<'_>, group: &str) {
    let path = sandbox.path("group.sock");
    fs::write(node.config(), format!("[group-socket]\ngroup = {group:?}\npath = {path:?}\n"))
        .expect("a file");
}

/// Runs the CLI as a member of the socket's group. No variable tells it the user's name or home directory.
fn run_as(sandbox: &Sandbox, uid: u32, args: &[&str]) -> Output {
    let mut command = Command::new(sandbox.path("rswarm"));
    command.args(args).uid(uid).gid(DIRECTORY_GROUP).current_dir("/");
    command.env_clear().env("RSWARM_SOCKET", sandbox.path("group.sock"));
    with_module(&mut command, sandbox).output().expect("the binary runs")
}
