//! Tests with an unmodified Traefik: it finds services through the socket in its container, and gateways route as it does.

mod differential;
mod proxies;
#[path = "../sandbox/mod.rs"]
mod sandbox;

use sandbox::{Sandbox, cluster};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

fn traefik() -> Option<String> {
    let found = Command::new("sh").args(["-c", "command -v traefik"]).output().ok()?;
    let path = String::from_utf8(found.stdout).ok()?.trim().to_owned();
    if path.is_empty() {
        rswarm_testing::skip_missing_program!("traefik is not installed");
        return None;
    }
    Some(path)
}

/// The status of a response from Traefik's port; zero if there is none.
fn status(sandbox: &Sandbox) -> u16 {
    let response = sandbox.exchange(8000, "GET /", "shop");
    response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default()
}

#[test]
fn traefik_follows_an_update_without_a_failed_request() {
    let Some((sandbox, binary)) = Sandbox::open().zip(traefik()) else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let labels = [
        "traefik.enable=true",
        "traefik.http.routers.shop.rule=Host(`shop`)",
        "traefik.http.services.shop.loadbalancer.server.port=80",
        // Traefik looks for tasks every few seconds; the virtual IP leads to the right ones at once.
        "traefik.swarm.lbswarm=true",
    ];
    let labels = labels.iter().flat_map(|label| ["--label", label]);
    let create: Vec<&str> =
        ["service", "create", "--name", "shop", "--replicas", "2"].into_iter().chain(labels).collect();
    nodes[0].rswarm(&[&create[..], &["rswarm/demo"]].concat()).success();

    // The binary needs the C library of this machine.
    let mount = |path: &str| format!("type=bind,readonly,src={path},dst={path}");
    let mounts = ["/lib64", "/lib", "/usr/lib", &binary, "/var/run/docker.sock"].map(mount);
    let mounts = mounts.iter().flat_map(|mount| ["--mount", mount]);
    let create =
        ["service", "create", "--name", "traefik", "--publish", "8000:8000", "--entrypoint", &binary];
    let create: Vec<&str> = create.into_iter().chain(mounts).collect();
    let options = [
        "rswarm/demo",
        "--entrypoints.web.address=:8000",
        "--providers.swarm.endpoint=unix:///var/run/docker.sock",
        "--providers.swarm.exposedbydefault=false",
        "--providers.swarm.refreshseconds=1",
    ];
    nodes[0].rswarm(&[&create[..], &options].concat()).success();
    nodes[0].until("Traefik knows the service", |_| status(&sandbox) == 200);

    let is_updated = AtomicBool::new(false);
    let failed = std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut failed = Vec::new();
            while !is_updated.load(Ordering::Relaxed) {
                failed.extend(Some(status(&sandbox)).filter(|status| *status != 200));
            }
            failed
        });
        nodes[0]
            .rswarm(&["service", "update", "--update-monitor", "1s", "--env-add", "A=1", "shop"])
            .success();
        is_updated.store(true, Ordering::Relaxed);
        client.join().expect("the thread does not panic")
    });
    assert_eq!(failed, Vec::<u16>::new());
    nodes[0].rswarm(&["service", "rm", "traefik", "shop"]).success();
}
