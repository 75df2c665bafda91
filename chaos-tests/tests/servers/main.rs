//! rswarm on real servers: three Debian machines, with ufw, firewalld and Docker, run a stack with PostgreSQL and a
//! web app, and reboot one after another under load.
//!
//! Needs root, the packages of `rswarm lab up --distro debian`, postgresql and busybox-static, and fails without
//! them. `RSWARM_BINARY` names another binary to test.

#[path = "../machines/cluster.rs"]
#[allow(dead_code, reason = "shared with other tests, which use other parts of it")]
mod cluster;
mod lifecycle;
mod load;
mod machines;

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use load::Client;
use machines::{Machines, NODES};
use rswarm_chaos::image::{self, packages};
use rswarm_chaos::lab::vm::debian::PRIVATE_SERVER;
use tar::EntryType;

const DATABASE_NODE: &str = "n2";
const DOCKER_NODE: &str = "n3";
const BUSYBOX_IMAGE: &str = "shop/busybox:1";
const ROWS: &str = "1000";
/// How long a neighbor tries to connect through a node.
const ROUTING_TIMEOUT: Duration = Duration::from_secs(5);

#[test]
#[ignore = "boots three Debian machines, which takes many minutes; the job `servers` of .ci/full runs it"]
fn a_stack_on_debian_servers_survives_rolling_reboots() -> Result<()> {
    let postgres = postgres_image()?;
    let busybox = busybox_image()?;
    let machines = Machines::boot()?;
    let mut failures = Vec::new();
    let result = check_machines(&machines)
        .and_then(|()| form_cluster(&machines))
        .and_then(|()| deploy(&machines, &postgres, &busybox))
        .and_then(|()| reboot_under_load(&machines, &mut failures));
    failures.extend(result.err());
    if !failures.is_empty() {
        machines.save_diagnostics();
    }
    let failures: Vec<String> = failures.iter().map(|failure| format!("{failure:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

fn postgres_image() -> Result<Vec<u8>> {
    let wanted = [("postgresql-1*", "postgresql"), ("postgresql-client-1*", "postgresql")];
    let files = packages::package_files(&wanted, &["/usr/bin/dash"])?.map_err(|missing| anyhow!(missing))?;
    packages::image("shop/postgres:1", files, &[])
}

fn busybox_image() -> Result<Vec<u8>> {
    let files =
        packages::package_files(&[("busybox-static", "busybox-static")], &[])?.map_err(|why| anyhow!(why))?;
    let binary =
        std::fs::read(files.iter().find(|path| path.ends_with("bin/busybox")).context("no busybox")?)?;
    let mut layer = tar::Builder::new(Vec::new());
    layer.append_data(&mut image::entry(EntryType::Regular, 0o755, binary.len()), "busybox", &binary[..])?;
    image::archive(BUSYBOX_IMAGE, &layer.into_inner()?, &serde_json::json!({}))
}

/// Checks the premises of the test, so that it cannot pass on machines that are easier than intended.
fn check_machines(machines: &Machines) -> Result<()> {
    machines.shell("n1", "test -e /sys/fs/cgroup/cgroup.controllers; aa-enabled")?;
    check_host_services(machines)?;
    machines.shell(DOCKER_NODE, "iptables -I DOCKER-USER -j ACCEPT")?;
    let is_detected = machines.lab.routes_to_private_network(DOCKER_NODE, Duration::from_secs(60))?;
    ensure!(is_detected, "the test does not detect a machine that forwards everything");
    machines.shell(DOCKER_NODE, "iptables -D DOCKER-USER -j ACCEPT").map(drop)
}

fn check_host_services(machines: &Machines) -> Result<()> {
    machines.shell("n1", "iptables -S INPUT | grep -e '-P INPUT DROP'; systemctl is-active ufw")?;
    machines.shell("n2", "systemctl is-active firewalld")?;
    machines.shell(DOCKER_NODE, "systemctl is-active docker").map(drop)
}

/// Runs the commands of the README's section "Three machines".
fn form_cluster(machines: &Machines) -> Result<()> {
    machines.shell("n1", &format!("rswarm init --advertise-addr {}", machines.lab.node("n1").address()?))?;
    let output = machines.shell("n1", "rswarm join-token manager")?;
    let join = output.lines().map(str::trim).find(|line| line.starts_with("rswarm join"));
    let join = join.with_context(|| format!("join-token prints no command: {output}"))?;
    for node in ["n2", "n3"] {
        machines.shell(node, join)?;
    }
    machines.wait_until("three managers are ready", || check_managers(machines))
}

fn deploy(machines: &Machines, postgres: &[u8], busybox: &[u8]) -> Result<()> {
    for (node, image) in [(DATABASE_NODE, postgres), (DOCKER_NODE, busybox)] {
        machines.upload(node, "image.tar", image)?;
        machines.shell(node, "rswarm image load --input image.tar")?;
    }
    machines.shell(DOCKER_NODE, "docker load --input image.tar")?;
    machines.log("the images are loaded");
    machines.upload("n1", "compose.yaml", include_bytes!("compose.yaml"))?;
    machines.shell("n1", "rswarm stack deploy --detach --compose-file compose.yaml shop")?;
    machines.wait_until("all tasks run", || check_tasks(machines))?;
    sql(machines, &format!("create table orders as select generate_series(1, {ROWS})")).map(drop)
}

/// Reboots each machine in turn. A failed check that does not stop the rest of the test is added to `failures`.
fn reboot_under_load(machines: &Machines, failures: &mut Vec<anyhow::Error>) -> Result<()> {
    failures.extend(check_networks(machines).map(|error| error.context("before the reboots")));
    let mut clients = BTreeMap::new();
    for (node, _) in NODES {
        clients.insert(node, start_client(machines, node)?);
    }
    for (node, _) in NODES {
        failures.extend(clients.remove(node).and_then(|client| check_client(machines, node, client).err()));
        machines.log(&format!("rebooting {node}"));
        machines.lab.reboot(node)?;
        machines.log(&format!("{node} has booted"));
        clients.insert(node, start_client(machines, node)?);
        machines.wait_until("three managers are ready", || check_managers(machines))?;
        machines.wait_until("all tasks run", || check_tasks(machines))?;
    }
    failures.extend(check_networks(machines).map(|error| error.context("after the reboots")));
    failures.extend(check_database(machines).err());
    failures
        .extend(clients.into_iter().filter_map(|(node, client)| check_client(machines, node, client).err()));
    check_host_services(machines)
}

/// Starts the load on a machine after its first successful response, as a load balancer with health checks does.
fn start_client(machines: &Machines, node: &str) -> Result<Client> {
    let address = machines.lab.node(node).address()?;
    machines.wait_until(&format!("{node} serves the hostname"), || load::get(address))?;
    Ok(Client::start(address, machines.started))
}

fn check_client(machines: &Machines, node: &str, client: Client) -> Result<()> {
    let load::Tally { succeeded, slowest, failures } = client.finish();
    let summary = format!("through {node}, {succeeded} requests succeeded and {} failed", failures.len());
    machines.log(&format!("{summary}; the slowest took {slowest:.1?}"));
    ensure!(failures.is_empty() && succeeded > 0, "{summary}:\n{}", failures.join("\n"));
    Ok(())
}

fn check_managers(machines: &Machines) -> Result<()> {
    let nodes = machines.rswarm("n1", &["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"])?;
    let ready = nodes.lines().filter(|line| matches!(*line, "Ready Leader" | "Ready Reachable"));
    ensure!(ready.count() == NODES.len(), "{nodes}");
    Ok(())
}

fn check_tasks(machines: &Machines) -> Result<()> {
    for (service, replicas) in [("shop_db", 1), ("shop_web", 3), ("shop_probe", NODES.len())] {
        let running = running_tasks(machines, service)?;
        ensure!(running.len() == replicas, "{service} runs {} of {replicas} tasks", running.len());
    }
    Ok(())
}

/// The ID and the node of each running task.
fn running_tasks(machines: &Machines, service: &str) -> Result<Vec<(String, String)>> {
    let format = "{{.ID}} {{.Node}} {{.DesiredState}} {{.CurrentState}}";
    let tasks = machines.rswarm("n1", &["service", "ps", "--no-trunc", "--format", format, service])?;
    let running = tasks.lines().filter_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [id, node, "Running", "Running", ..] => Some((id.to_owned(), node.to_owned())),
        _ => None,
    });
    Ok(running.collect())
}

/// Checks that containers reach the private network, and that neighbors do not reach it through a node.
fn check_networks(machines: &Machines) -> impl Iterator<Item = anyhow::Error> {
    let url = format!("http://{PRIVATE_SERVER}/");
    let fetch = ["/busybox", "timeout", "30", "/busybox", "wget", "-qO-", &url];
    let expect_page = |page: String| {
        ensure!(page.starts_with("private server"), "another server responded: {page}");
        Ok(())
    };
    let mut results = Vec::new();
    for (node, _) in NODES {
        let page = running_tasks(machines, "shop_probe").and_then(|tasks| {
            let (task, _) = tasks.iter().find(|(_, on)| on == node).context("no probe runs there")?;
            machines.rswarm(node, &[&["exec", task], &fetch[..]].concat())
        });
        results.push(page.and_then(expect_page).context(format!("a container on {node} cannot fetch {url}")));
        results.push(machines.lab.routes_to_private_network(node, ROUTING_TIMEOUT).and_then(|routes| {
            ensure!(!routes, "{node} routes from the public to the private network");
            Ok(())
        }));
    }
    let page = machines.shell(DOCKER_NODE, &format!("docker run --rm {BUSYBOX_IMAGE} {}", fetch.join(" ")));
    results.push(page.and_then(expect_page).context(format!("a Docker container cannot fetch {url}")));
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    machines.log(&format!("{} network checks failed", errors.len()));
    errors.into_iter()
}

fn check_database(machines: &Machines) -> Result<()> {
    let rows = sql(machines, "select count(*) from orders")?;
    ensure!(rows.trim() == ROWS, "{} of {ROWS} rows are left", rows.trim());
    let log = machines.shell(DATABASE_NODE, "cat /var/lib/rswarm/volumes/shop_data/_data/server.log")?;
    // A fast shutdown is PostgreSQL's response to SIGINT, the service's stop signal.
    let is_clean = log.contains("received fast shutdown request")
        && log.contains("database system is shut down")
        && !log.contains("not properly shut down");
    ensure!(is_clean, "PostgreSQL did not shut down cleanly:\n{log}");
    machines.log("PostgreSQL shut down cleanly and kept its rows");
    Ok(())
}

fn sql(machines: &Machines, statement: &str) -> Result<String> {
    machines.rswarm(DATABASE_NODE, &["exec", "shop_db.1", "psql", "-Atc", statement])
}
