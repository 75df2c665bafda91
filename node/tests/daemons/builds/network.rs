//! What a step can connect to. The outside is a web server and a DNS server in the sandbox.

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rswarm_netoverlay::device::link::Links;

use super::project::assert_failed;
use super::{Project, run_cases, serve_http};
use crate::lab::{RESOLVER, SERVER, serve_dns};
use crate::sandbox::Sandbox;

/// `get HOST PORT` prints an HTTP response.
const GET: &str =
    "#!/bin/bash -e\nexec 3<>/dev/tcp/$1/$2\nprintf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3\ncat <&3\n";
const WITH_GET: &str = "FROM base\nCOPY --chmod=755 get /bin/";

#[test]
fn steps_reach_the_outside_but_not_the_cluster() {
    let Some(sandbox) = Sandbox::open() else { return };
    sandbox.inside(async |netns| {
        Links::open(netns).unwrap().ensure_address("lo", SERVER.into(), 32).await.unwrap();
    });
    let resolv_conf = sandbox.path("resolv.conf");
    std::fs::write(&resolv_conf, format!("nameserver {RESOLVER}\n")).unwrap();
    let start = || {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).unwrap();
        mount(Some(&resolv_conf), "/etc/resolv.conf", none, MsFlags::MS_BIND, none).unwrap();
        serve_dns();
        sandbox.manager("n1")
    };
    let node = sandbox.netns.run(start).unwrap();
    run_cases(&node, &[a_step_has_dns_and_egress_unless_disabled, a_step_cannot_reach_services]);
}

fn a_step_has_dns_and_egress_unless_disabled(project: &Project<'_>) {
    let port = serve_http(project.node.sandbox, SERVER, "package");
    project.write("get", GET);
    let dockerfile =
        format!("{WITH_GET}\nRUN get mirror.test {port} >seen\nRUN --network=none ! get {SERVER} {port}");
    project.build("", &dockerfile);
    assert!(project.image().text("seen").ends_with("package"));
    project.build("--network none", &format!("{WITH_GET}\nRUN ! get {SERVER} {port}"));
    assert_failed(&project.try_build("", "FROM base\nRUN --network=host true"), &["Dockerfile:2", "--allow"]);
}

fn a_step_cannot_reach_services(project: &Project<'_>) {
    project.write("get", GET);
    let image = project.build("", WITH_GET).reference;
    project.create_service("web", "rswarm/demo");
    let response =
        project.sh(&format!("rswarm run {image} sh -c 'until get web 80; do sleep 0.05; done'")).success();
    let address = response.lines().find_map(|line| line.strip_prefix("address: ")).expect(&response);
    // Packets may be dropped, so the step gives up on connections that a task makes at once.
    project.build("", &format!("{WITH_GET}\nRUN (get web 80 & get {address} 80 & sleep 0.5) >seen"));
    assert_eq!(project.image().text("seen"), "");
}
