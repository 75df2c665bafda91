//! A lab as a playground: its web UI, `lab env`, Internet access and node configuration. The sandbox plays the host
//! and the Internet, with a DNS server and a registry.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rswarm_chaos::lab::Lab;
use rswarm_netoverlay::device::link::Links;

use crate::image_kit::Layer;
use crate::image_kit::registry::Registry;
use crate::sandbox::{Sandbox, TIMEOUT};

const ROOT: u32 = 0;
const NOBODY: u32 = 65_534;

/// The address of every name, outside of the lab's subnet.
pub const SERVER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 5);
/// The host's DNS server is on loopback, as with systemd-resolved.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
const CONFIG: &str = "insecure-registries = ['registry.test:5000']\n";

#[test]
fn root_pulls_from_the_internet_and_uses_the_lab_from_the_host() {
    on_host(ROOT, |host| use_playground(host, |_| ()));
}

#[test]
fn a_rootless_lab_does_the_same_and_explains_that_it_has_only_root() {
    on_host(NOBODY, |host| {
        use_playground(host, |host| {
            // The image's user is 7:8.
            host.in_lab("rswarm service create -d --name app registry.test:5000/app:1");
            host.wait_for("rswarm service ps --no-trunc app", &["user 7:8", "rootless lab", "sudo"]);

            // The file's owner does not exist in the lab.
            let compose = "services: {web: {image: rswarm/demo, volumes: ['./node.toml:/local:ro']}}";
            fs::write(host.sandbox.path("home/compose.yaml"), compose).unwrap();
            host.in_lab("rswarm up -d");
            host.wait_for("rswarm service ps --format '{{.CurrentState}}' home_web", &["Running"]);
        });
    });
}

#[test]
fn without_internet_access_a_pull_names_the_flag() {
    on_host(ROOT, |host| {
        host.ok("rswarm lab up --nodes 1");
        for registry in ["registry.test:5000".to_owned(), format!("{SERVER}:5000")] {
            let error = host.fails(&format!("rswarm lab exec n1 -- rswarm image pull {registry}/app:1"));
            assert!(error.contains("rswarm lab up --internet"), "{error}");
        }
    });
}

#[test]
fn invalid_options_are_rejected_before_a_lab_exists() {
    on_host(ROOT, |host| {
        for (script, expected) in [
            ("rswarm lab up --config missing.toml", "cannot read missing.toml"),
            ("echo 'lables = []' >a.toml; rswarm lab up --config a.toml", "unknown field `lables`"),
            ("echo 'image-gc-threshold = 0' >a.toml; rswarm lab up --config a.toml", "from 1 to 100"),
            ("echo 'state-dir = \"/x\"' >a.toml; rswarm lab up --config a.toml", "remove `state-dir`"),
            ("rswarm lab up --internet --backend vm", "do not support --internet"),
            ("rswarm lab env", "there is no lab"),
        ] {
            let error = host.fails(script);
            assert!(error.contains(expected), "{script}: {error}");
            assert!(!host.sandbox.path("home/labs").exists(), "{script}");
        }
    });
}

#[test]
fn lab_commands_finish_although_nobody_reads_their_output() {
    on_host(ROOT, |host| {
        assert_eq!(host.run_unread("rswarm lab up --nodes 2 --managers 1"), Some(0));
        assert_eq!(host.in_lab("rswarm node ls -q").lines().count(), 2);

        // This drill needs more nodes.
        assert_eq!(host.run_unread("rswarm drill run leader-kill --lab lab"), Some(1));
        assert_eq!(host.run_unread("rswarm lab kill n3"), Some(1));

        assert_eq!(host.run_unread("rswarm lab kill n1 n2"), Some(0));
        assert!(host.fails("rswarm lab exec n2 -- true").contains("n2 is off"));
    });
}

#[test]
fn a_node_never_uses_the_configuration_or_state_of_the_host() {
    on_host(ROOT, |host| {
        host.shadow_directory("/etc");
        host.shadow_directory("/var/lib");
        host.ok("mkdir -p /etc/rswarm; echo invalid >/etc/rswarm/rswarm.toml");
        host.ok(
            "rswarm lab up --nodes 1 --no-cluster; rswarm lab exec n1 -- test -S /run/rswarm/rswarm.sock",
        );
        host.ok("rm /etc/rswarm/rswarm.toml; rswarm lab env >env");

        host.ok("rswarm lab status | grep -E ' - +on '");

        // The daemon is still starting when `init` runs.
        host.ok("rswarm lab reset n1; rswarm lab exec n1 -- rswarm init");
        host.ok("rswarm lab status | grep -E ' manager +on '");

        let lab = Lab::open(&host.sandbox.path("home/labs"), "lab").unwrap();
        lab.daemon_kill("n1").unwrap();
        let socket = lab.node("n1").root().unwrap().join("run/rswarm/rswarm.sock");
        for script in [
            "rswarm lab exec n1 -- rswarm init",
            "rswarm lab exec n1 -- rswarm daemon",
            "rswarm lab exec n1 -- rswarm prepare-shutdown",
            &format!("rswarm --socket {} daemon", socket.display()),
            "rswarm lab kill n1; . ./env; rswarm init --egress-target none",
        ] {
            let error = host.fails(script);
            assert!(error.contains("rswarm lab start NODE"), "{script}: {error}");
        }
        assert_eq!(fs::read_dir(host.sandbox.path("changes/var/lib")).unwrap().count(), 0);
    });
}

/// Takes a lab with Internet access through its life. `check` runs after the first pull.
fn use_playground(host: &Host<'_>, check: impl FnOnce(&Host<'_>)) {
    fs::write(host.sandbox.path("home/node.toml"), CONFIG).unwrap();
    let summary = host.ok("rswarm lab up --nodes 1 --internet --config node.toml");
    assert!(summary.contains("Next:\n  rswarm lab ui "), "{summary}");
    host.in_lab("rswarm image pull registry.test:5000/app:1");
    check(host);

    let mut ui = host.command("exec rswarm lab ui --no-open").stdout(Stdio::piped()).spawn().unwrap();
    let mut url = String::new();
    BufReader::new(ui.stdout.take().unwrap()).read_line(&mut url).unwrap();
    let port = url.strip_prefix("http://127.0.0.1:").and_then(|rest| rest.split('/').next()?.parse().ok());
    let page = port.map(|port: u16| host.sandbox.exchange(port, "GET /", &format!("127.0.0.1:{port}")));
    ui.kill().and_then(|()| ui.wait()).unwrap();
    assert!(page.as_ref().is_some_and(|page| page.starts_with("HTTP/1.1 200")), "{url}: {page:?}");

    let docker = host.in_lab("printf %s \"${DOCKER_HOST#unix://}\"");
    let mut stream = UnixStream::connect(docker).unwrap();
    stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert_eq!(
        host.in_lab("eval \"$(rswarm lab env --unset)\"; printf %s \"$RSWARM_SOCKET$DOCKER_HOST\""),
        ""
    );

    // The variables, the Internet access and the configuration all survive.
    host.ok("rswarm lab env >env; rswarm lab kill n1; rswarm lab save lab lab.tar.zst");
    assert!(host.fails("rswarm lab env --node n1").contains("n1 is off"));
    host.ok("rswarm lab down; rm node.toml; rswarm lab load lab.tar.zst");
    host.wait_for(". ./env; rswarm image pull registry.test:5000/app:2 && echo pulled", &["pulled\n"]);

    host.ok("rswarm lab down");
    assert_eq!(host.sandbox.processes(), [0; 0]);
    assert!(!host.sandbox.path("home/labs").exists());
}

/// A user's shell on the machine that runs the lab.
struct Host<'a> {
    sandbox: &'a Sandbox,
    user: u32,
}

/// Runs a test on a thread with the sandbox's network and its own `/etc/resolv.conf`.
fn on_host(user: u32, test: impl FnOnce(&Host<'_>) + Send) {
    let Some(sandbox) = Sandbox::open() else { return };
    sandbox.inside(async |netns| {
        Links::open(netns).unwrap().ensure_address("lo", SERVER.into(), 32).await.unwrap();
    });
    fs::set_permissions(sandbox.directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(sandbox.path("home")).unwrap();
    chown(sandbox.path("home"), Some(user), Some(user)).unwrap();
    fs::write(sandbox.path("resolv.conf"), format!("nameserver {RESOLVER}\n")).unwrap();
    File::create(sandbox.path("rswarm")).unwrap();
    let run = || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let attach = |from: &Path, to: &Path, flags| mount(Some(from), to, None::<&str>, flags, None::<&str>);
        attach(Path::new("none"), Path::new("/"), MsFlags::MS_REC | MsFlags::MS_PRIVATE).unwrap();
        attach(&sandbox.path("resolv.conf"), Path::new("/etc/resolv.conf"), MsFlags::MS_BIND).unwrap();
        // Other users may have no access to the build directory.
        attach(Path::new(env!("CARGO_BIN_EXE_rswarm")), &sandbox.path("rswarm"), MsFlags::MS_BIND).unwrap();
        serve_dns();
        serve_registry();
        test(&Host { sandbox: &sandbox, user });
    };
    sandbox.netns.run(run).unwrap();
}

impl Host<'_> {
    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", script]).uid(self.user).gid(self.user).stdin(Stdio::null());
        command.current_dir(self.sandbox.path("home")).env_clear();
        command.env("PATH", format!("{}:/usr/bin:/bin", self.sandbox.directory.path().display()));
        command.env("RSWARM_LAB_DIR", self.sandbox.path("home/labs"));
        command
    }

    /// Whether a script succeeds, and its standard output and error.
    fn run(&self, script: &str) -> (bool, String, String) {
        let output = self.command(script).output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        (output.status.success(), text(&output.stdout), text(&output.stderr))
    }

    /// The exit code of a script whose standard output and error are a pipe without a reader.
    fn run_unread(&self, script: &str) -> Option<i32> {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        self.command(script).stdout(writer.try_clone().unwrap()).stderr(writer).status().unwrap().code()
    }

    /// Redirects all changes of a directory to the same path below the sandbox's `changes`.
    fn shadow_directory(&self, directory: &str) {
        let upper = self.sandbox.path(&format!("changes{directory}"));
        let work = self.sandbox.path(&format!("work{directory}"));
        fs::create_dir_all(&upper).unwrap();
        fs::create_dir_all(&work).unwrap();
        let options = format!("lowerdir={directory},upperdir={},workdir={}", upper.display(), work.display());
        mount(Some("overlay"), directory, Some("overlay"), MsFlags::empty(), Some(options.as_str())).unwrap();
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        let (succeeded, out, err) = self.run(script);
        assert!(succeeded, "{script}\n{out}{err}");
        out
    }

    #[track_caller]
    fn fails(&self, script: &str) -> String {
        let (succeeded, out, err) = self.run(script);
        assert!(!succeeded, "{script}\n{out}{err}");
        err
    }

    #[track_caller]
    fn in_lab(&self, script: &str) -> String {
        self.ok(&after_lab_env(script))
    }

    #[track_caller]
    fn wait_for(&self, script: &str, expected: &[&str]) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (_, out, err) = self.run(&after_lab_env(script));
            if expected.iter().all(|part| out.contains(part)) {
                return;
            }
            assert!(Instant::now() < deadline, "{script}\n{out}{err}");
            thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        self.run("rswarm lab down");
    }
}

/// The assignment makes the shell stop if `lab env` fails, so that no command reaches a daemon of this machine.
fn after_lab_env(script: &str) -> String {
    format!("variables=$(rswarm lab env); eval \"$variables\"; {script}")
}

/// Responds to every A query with [`SERVER`], and to other queries with no records (RFC 1035, section 4.1).
pub fn serve_dns() {
    let socket = UdpSocket::bind((RESOLVER, 53)).unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            let mut message = buffer[..length].to_vec();
            message[2..4].copy_from_slice(&[0x81, 0x80]);
            if message.ends_with(&[0, 1, 0, 1]) {
                message[7] = 1;
                message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
                message.extend(SERVER.octets());
            }
            socket.send_to(&message, client).unwrap();
        }
    });
}

/// Serves `app:1` and `app:2` at port 5000 of [`SERVER`], by forwarding to a registry on loopback.
fn serve_registry() {
    let registry = Registry::start();
    for tag in ["1", "2"] {
        registry.offer("app", tag, &[Layer::new().file("tag", tag).end()]);
    }
    let listener = TcpListener::bind((SERVER, 5000)).unwrap();
    let address = registry.address;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || forward(&client, address));
        }
    });
}

fn forward(client: &TcpStream, to: SocketAddr) -> io::Result<()> {
    let server = &TcpStream::connect(to)?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write))
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(client, server));
        copy(server, client)
    })
}
