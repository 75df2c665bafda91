//! Checks whether a machine can work as a node: for `rswarm doctor`, and before `init` and `join`. On a node,
//! `member/conditions.rs` repeats the same checks for `rswarm status`.

pub mod cgroups;
mod clock;
pub mod disk;
pub mod egress;
pub mod kernel;
pub mod ports;
pub mod routes;

use crate::config::{Config, EgressTarget};
use crate::gateway::PortStatus;
use crate::host::HostServices;
use anyhow::{Result, bail};
use futures_util::future::LocalBoxFuture;
use pb::machine_check::Outcome;
use rswarm_containers::executor::Executor;
use rswarm_control::model::{Network, NodeCondition};
use rswarm_control::report::problems::Kind;
use rswarm_proto::v1 as pb;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The result of one check.
pub(crate) type Check = pb::MachineCheck;

/// Information that the checks need about a node that has joined a cluster.
pub struct NodeFacts {
    /// The node's name in the cluster.
    pub hostname: String,
    /// The port on which the daemon listens.
    pub port: u16,
    /// The local address that other nodes use, if it is known.
    pub local_ip: Option<IpAddr>,
    /// Whether the cluster has other nodes.
    pub has_peers: bool,
    /// The addresses of the other managers.
    pub managers: Vec<SocketAddr>,
    /// Whether the node's gateway has its ports.
    pub gateway: PortStatus,
    /// The networks known to the node. A worker knows only its own tasks' networks.
    pub networks: Vec<Arc<Network>>,
    /// The conditions that the node's own monitoring has already detected.
    pub conditions: Vec<NodeCondition>,
}

/// Checks a machine on which no daemon runs.
pub fn check_without_daemon(egress_target: String) -> LocalBoxFuture<'static, Result<pb::MachineChecks>> {
    let config = Config::without_flags();
    Box::pin(async move {
        let config = config?;
        let target = config.egress_target.with_override(&egress_target)?;
        let mut checks = machine_checks(&config, None, false).await;
        checks.push(ports::check_port_is_free(config.listen_addr));
        checks.extend(pre_join_checks(config.listen_addr, &target, &[]).await);
        Ok(build_report(&config, checks))
    })
}

/// Checks the machine of a running daemon, which may be a `member` of a cluster.
pub async fn check_with_daemon(
    host: &HostServices,
    member: Option<&NodeFacts>,
    egress_target: &str,
) -> Result<pb::MachineChecks> {
    let config = &host.config;
    let target = host.config.egress_target.with_override(egress_target)?;
    let is_full = member.is_some_and(|member| member.conditions.iter().any(|c| c.kind() == Kind::Disk));
    let mut checks = machine_checks(config, Some(&host.executor), is_full).await;
    match member {
        Some(member) => {
            checks.extend(ports::check_member(member).await);
            checks.extend(routes::check_member(member).await);
            checks.push(egress::check(&target, &member.managers).await);
            checks.extend(unchecked_conditions(member, &checks));
        }
        None => {
            checks.push(ports::check_port_is_free(config.listen_addr));
            checks.extend(pre_join_checks(config.listen_addr, &target, &[]).await);
        }
    }
    Ok(build_report(config, checks))
}

/// Checks a machine that is about to become a node, and returns the checks that did not pass. `peers` are the managers
/// that it joins.
///
/// # Errors
/// If the machine cannot work as a node at all.
pub async fn preflight(
    host: &HostServices,
    listen: SocketAddr,
    egress_target: &str,
    peers: &[SocketAddr],
) -> Result<Vec<Check>> {
    let target = host.config.egress_target.with_override(egress_target)?;
    let mut checks = machine_checks(&host.config, Some(&host.executor), false).await;
    let is_fatal = |check: &&Check| check.name == kernel::CHECK_NAME && check.outcome() == Outcome::Failed;
    if let Some(Check { message, fix, .. }) = checks.iter().find(is_fatal) {
        bail!("{message}\nhelp: {fix}");
    }
    checks.extend(pre_join_checks(listen, &target, peers).await);
    checks.retain(|check| matches!(check.outcome(), Outcome::Warning | Outcome::Failed));
    Ok(checks)
}

/// Returns a node condition if containers run without an AppArmor profile.
pub fn apparmor_condition(executor: &Executor) -> Option<NodeCondition> {
    let message = format!("containers run without an AppArmor profile: {}", executor.apparmor_problem()?);
    Some(NodeCondition::new(
        Kind::Host,
        message,
        "install the package apparmor; new tasks then get the profile",
    ))
}

/// The checks that are the same inside and outside of a cluster.
async fn machine_checks(config: &Config, executor: Option<&Executor>, was_disk_full: bool) -> Vec<Check> {
    let mut checks = kernel::run_checks().await;
    checks.extend([cgroups::check(executor), clock::check()]);
    checks.extend(disk::run_checks(config, was_disk_full).await);
    let obsolete = config
        .obsolete_key_warnings
        .iter()
        .map(|message| NodeCondition::new(Kind::Host, message, "remove the key from the configuration file"));
    checks.extend(obsolete.map(|condition| warning_check("config", condition)));
    checks
}

async fn pre_join_checks(listen: SocketAddr, target: &EgressTarget, peers: &[SocketAddr]) -> Vec<Check> {
    let mut checks = ports::check_firewall_before_joining(listen).await;
    checks.push(routes::check_before_joining().await);
    checks.push(egress::check(target, peers).await);
    checks
}

/// The node's conditions that no check covers, such as overlay conditions.
fn unchecked_conditions(member: &NodeFacts, checks: &[Check]) -> Vec<Check> {
    let is_new = |condition: &&NodeCondition| {
        // Skip the kinds that were just rechecked: the stored conditions can be a few seconds old.
        let is_checked = matches!(condition.kind(), Kind::Disk | Kind::Cgroup | Kind::Kernel | Kind::Clock);
        !is_checked && checks.iter().all(|check| check.message != condition.message)
    };
    member
        .conditions
        .iter()
        .filter(is_new)
        .map(|condition| failed_check(&condition.kind, condition.clone()))
        .collect()
}

fn build_report(config: &Config, checks: Vec<Check>) -> pb::MachineChecks {
    // Report only these settings, because registry mirrors and the OTLP settings may contain passwords.
    let Config {
        state_dir,
        run_dir,
        socket,
        cgroup_parent,
        listen_addr,
        metrics_addr,
        uses_wan_timeouts: patient,
        runtime,
        ..
    } = config;
    let configuration = format!(
        "state-dir: {state_dir:?}\nrun-dir: {run_dir:?}\nsocket: {socket:?}\ncgroup-parent: {cgroup_parent}\n\
         listen-addr: {listen_addr}\nmetrics-addr: {metrics_addr:?}\npatient: {patient}\nruntime: {runtime:?}\n\
         egress-target: {:?}\ndisk thresholds: {:?}\n",
        config.egress_target, config.disk_thresholds
    );
    pb::MachineChecks { checks, configuration, state_dir: state_dir.display().to_string() }
}

fn check(name: &str, outcome: Outcome, message: String, fix: String) -> Check {
    Check { name: name.into(), outcome: outcome.into(), message, fix }
}

fn passed_check(name: &str, message: impl Into<String>) -> Check {
    check(name, Outcome::Ok, message.into(), String::new())
}

fn skipped_check(name: &str, reason: impl Into<String>) -> Check {
    check(name, Outcome::Skipped, reason.into(), String::new())
}

fn warning_check(name: &str, condition: NodeCondition) -> Check {
    check(name, Outcome::Warning, condition.message, condition.fix)
}

/// A failed check, with the condition's message and fix.
pub fn failed_check(name: &str, condition: NodeCondition) -> Check {
    check(name, Outcome::Failed, condition.message, condition.fix)
}

/// Why checks that create namespaces or read the firewall cannot run; `None` if they can.
fn missing_privileges() -> Option<&'static str> {
    (!rustix::process::geteuid().is_root()).then_some("this check needs root")
}
