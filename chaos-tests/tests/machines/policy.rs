//! Network policies and endpoint modes, changed while tasks run on a cluster of real daemons.
//!
//! Needs root; skipped without it.

use crate::cluster::{Cluster, container, eventually, get, in_netns, lookup, scenario};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// Whether the virtual IP of a service refuses a task at once.
fn is_refused(pid: i32, service: &str) -> Result<bool> {
    let address = in_netns(pid, || lookup(service))?[0];
    let started_at = Instant::now();
    let response = in_netns(pid, || get(address, 80, "/"));
    let message = response.map_or_else(|error| format!("{error:#}"), |body| format!("answered: {body}"));
    Ok(message.contains("efused") && started_at.elapsed() < Duration::from_secs(1))
}

/// The verdict of `network can`, after a check that the exit code agrees.
fn network_can(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let result = cluster.rswarm("n1", &[&["network", "can"], args].concat())?;
    let yes = result.stdout.starts_with("yes: ");
    ensure!(yes || result.stdout.starts_with("no: "), "{} {}", result.stdout, result.stderr);
    ensure!(result.code == i32::from(!yes), "{}: {}", result.code, result.stdout);
    Ok(result.stdout.lines().next().unwrap_or_default().to_owned())
}

#[test]
fn a_policy_changes_while_tasks_run_and_network_can_explains_it() {
    scenario("policy", 2, 1, |cluster| {
        cluster.ok("n1", &["network", "create", "--isolated", "back"])?;
        let create = |name: &str, node: &str, options: &[&str]| {
            let constraint = format!("node.hostname=={node}");
            let args = [&["--detach", "--network", "back", "--constraint", &constraint], options].concat();
            cluster.create("n1", name, &args)
        };
        create("db", "n2", &["--publish", "8080:80"])?;
        create("web", "n1", &[])?;
        create("near", "n2", &[])?;
        let started: Vec<_> = ["db", "web", "near"]
            .iter()
            .map(|name| Ok(cluster.wait_for_replicas("n1", name, 1, 20)?.remove(0).id))
            .collect::<Result<_>>()?;
        let pids: Vec<i32> = started.iter().map(|id| Ok(container(id)?.0)).collect::<Result<_>>()?;
        let web = pids[1];
        let near = pids[2];
        cluster.wait_for_port(&["n1", "n2"], 8080, 10)?;

        // There are no rules yet; published ports are open to all.
        for pid in [web, near] {
            eventually("db is refused", 10, || is_refused(pid, "db"))?;
        }
        let output = network_can(cluster, &["web", "db:80"])?;
        ensure!(
            output == "no: network back is isolated, and db allows nobody, not web to port 80/tcp",
            "{output}"
        );

        // A rule for one client.
        cluster.ok("n1", &["service", "update", "--detach", "--allow-from-add", "web:80", "db"])?;
        let reach = |pid: i32| {
            let address = in_netns(pid, || lookup("db"))?[0];
            in_netns(pid, || get(address, 80, "/")).map(|_| true)
        };
        eventually("web reaches db", 10, || reach(web))?;
        ensure!(is_refused(near, "db")? && is_refused(web, "near")?, "other connections must be refused");
        let output = network_can(cluster, &["web", "db:80"])?;
        ensure!(output == "yes: on network back, db allows web:80/tcp", "{output}");

        // The network is opened: db keeps its rules, and the others are open.
        cluster.ok("n1", &["network", "update", "--isolated=false", "back"])?;
        eventually("web reaches near", 10, || {
            let address = in_netns(web, || lookup("near"))?[0];
            in_netns(web, || get(address, 80, "/")).map(|_| true)
        })?;
        ensure!(is_refused(near, "db")? && reach(web)?, "db must keep its allowlist");
        cluster.ok("n1", &["service", "update", "--detach", "--allow-from-rm", "web:80", "db"])?;
        eventually("near reaches db", 10, || reach(near))?;

        // Without a virtual IP, the name resolves to the tasks.
        cluster.ok(
            "n1",
            &["service", "update", "--detach", "--publish-rm", "80", "--endpoint-mode", "dnsrr", "db"],
        )?;
        let task = |pid: i32, name: &str| -> Result<BTreeSet<Ipv4Addr>> {
            Ok(in_netns(pid, || lookup(name))?.into_iter().collect())
        };
        eventually("db resolves to its task", 10, || Ok(task(web, "db")? == task(web, "tasks.db")?))?;
        reach(web)?;

        for (name, id) in ["db", "web", "near"].iter().zip(&started) {
            ensure!(cluster.wait_for_replicas("n1", name, 1, 5)?[0].id == *id, "{name} was not restarted");
        }
        Ok(())
    });
}
