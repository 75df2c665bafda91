//! Container ports for HTTP routes: finds the image's exposed port, and detects target ports that nothing listens on.
//! The check reads `/proc`, so it opens no connections to applications.

use super::session::Outbox;
use super::task_runner::{TaskRunner, container_id, image_lease_holder};
use rswarm_base::timer::sleep_coalesced;
use rswarm_containers::executor::{Executor, State};
use rswarm_control::dispatch::assignment::Assignment;
use rswarm_control::ids::{ServiceId, TaskId};
use rswarm_control::state::Report;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The container label that holds the default port for routes: 80 if the image exposes it, otherwise the lowest exposed
/// TCP port, or 0 if there is none.
const EXPOSED_LABEL: &str = "rswarm.exposed-port";
/// How often target ports are checked. A port is reported once it is closed in two consecutive polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The ports to which gateways connect, by service.
pub(super) type TargetPorts = BTreeMap<ServiceId, BTreeSet<u16>>;

/// Builds the container label with the default route port, given an image's exposed ports (such as `80/tcp`).
pub(super) fn exposed_port_label(exposed: &[String]) -> (String, String) {
    (EXPOSED_LABEL.to_owned(), default_port(exposed).to_string())
}

fn default_port(exposed: &[String]) -> u16 {
    let tcp = exposed.iter().filter_map(|port| port.strip_suffix("/tcp").unwrap_or(port).parse::<u16>().ok());
    tcp.min_by_key(|port| (*port != 80, *port)).unwrap_or_default()
}

/// Adds the exposed port of the task's container to a report.
pub(super) fn add_exposed_port(runner: &TaskRunner, report: Report) -> Report {
    let id = container_id(report.task);
    let port =
        runner.executor.inspect(&id).ok().and_then(|container| match container.labels.get(EXPOSED_LABEL) {
            Some(port) => port.parse().ok(),
            // Containers created by release 0.1.0 lack the label, so read the port from the image.
            None => {
                let image = runner.images.leased_image(&image_lease_holder(&id))?;
                Some(default_port(&runner.images.config(&image).ok()?.exposed_ports))
            }
        });
    Report { exposed_port: port.unwrap_or_default(), ..report }
}

/// Reports the closed ports of running tasks. A port that has been open once is not checked again. Never returns.
pub(super) async fn watch(
    executor: Arc<Executor>,
    assignment: watch::Receiver<Arc<Assignment>>,
    targets: watch::Receiver<TargetPorts>,
    outbox: Outbox,
) {
    let mut open = BTreeSet::<(TaskId, u16)>::new();
    let mut was_closed = BTreeSet::new();
    loop {
        sleep_coalesced(POLL_INTERVAL).await;
        let assignment = assignment.borrow().clone();
        let targets = targets.borrow().clone();
        open.retain(|(task, _)| assignment.tasks.contains_key(task));
        let mut closed = BTreeSet::new();
        for task in assignment.tasks.values().filter(|task| task.is_wanted()) {
            let ports = targets.get(&task.service).into_iter().flatten().map(|port| (task.id, *port));
            let unconfirmed: Vec<_> = ports.filter(|port| !open.contains(port)).collect();
            if !unconfirmed.is_empty()
                && let Some(listening) = listening_ports(&executor, task.id).await
            {
                for port in unconfirmed {
                    if listening.contains(&port.1) { &mut open } else { &mut closed }.insert(port);
                }
            }
        }
        let mut reported: BTreeMap<TaskId, Vec<u32>> = BTreeMap::new();
        for (task, port) in closed.intersection(&was_closed) {
            reported.entry(*task).or_default().push((*port).into());
        }
        outbox.set_closed_ports(reported);
        was_closed = closed;
    }
}

async fn listening_ports(executor: &Executor, task: TaskId) -> Option<BTreeSet<u16>> {
    let State::Running(running) = executor.inspect(&container_id(task)).ok()?.state else { return None };
    let read = move || {
        let table =
            |name| std::fs::File::open(format!("/proc/{}/net/{name}", running.pid)).map(io::BufReader::new);
        let mut ports = parse_listening_ports(table("tcp").ok()?);
        ports.extend(table("tcp6").map(parse_listening_ports).unwrap_or_default());
        Some(ports)
    };
    tokio::task::spawn_blocking(read).await.ok()?
}

/// The ports in `/proc/net/tcp` or `tcp6` that have a non-loopback listener. The kernel lists listeners first.
fn parse_listening_ports(table: impl BufRead) -> BTreeSet<u16> {
    let sockets = table.lines().map_while(Result::ok).skip(1).map_while(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (address, port) = fields.get(1).filter(|_| fields.get(3) == Some(&"0A"))?.split_once(':')?;
        let is_loopback = address.ends_with("7F") && (address.len() == 8 || address.contains("FFFF0000"))
            || address == "00000000000000000000000001000000";
        Some(u16::from_str_radix(port, 16).ok().filter(|_| !is_loopback))
    });
    sockets.flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listeners_beyond_loopback_count() {
        let table = "sl local_address rem_address st
            0: 00000000:0050 00000000:0000 0A
            1: 0100007F:1F90 00000000:0000 0A
            2: 00000000000000000000000000000000:01BB 00000000000000000000000000000000:0000 0A
            3: 0200000A:0051 0100000A:9C40 01";
        assert_eq!(parse_listening_ports(table.as_bytes()), [80, 443].into());
    }

    #[test]
    fn the_lowest_tcp_port_of_an_image_is_its_default() {
        let ports = ["8080/tcp", "53/udp", "443"].map(str::to_owned);
        assert_eq!((default_port(&ports), default_port(&[])), (443, 0));
    }
}
