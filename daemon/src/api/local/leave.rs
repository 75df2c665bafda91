//! Leaves a cluster.

use super::Local;
use super::membership::remove_membership_files;
use crate::api::control::Control;
use crate::member::{self, Member};
use crate::membership::Membership;
use anyhow::{Context, Result, bail, ensure};
use rswarm_agent as agent;
use rswarm_base::gateway;
use rswarm_base::identity::ManagerAddr;
use rswarm_base::rpc::dial::Purpose;
use rswarm_base::rpc::forward::{FindLeader, Leader};
use rswarm_control::reconcile::liveness;
use rswarm_manager::Manager;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::control_server::Control as _;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Request, Status};

impl Local {
    /// Leaves the cluster. Returns warnings about data on this node that the cluster loses access to.
    pub(super) async fn leave_cluster(&self, request: pb::LeaveRequest) -> Result<Vec<String>> {
        let force = request.force;
        let mut warnings = Vec::new();
        let mut removable_at = tokio::time::Instant::now();
        let changing = self.daemon.membership_lock.lock().await;
        match self.daemon.membership() {
            Membership::Inactive => bail!("this node is not part of a cluster"),
            Membership::Locked => {
                ensure!(force, "this manager is locked; run `rswarm unlock`, or use --force to leave anyway");
                warnings.push(unannounced_warning(true));
                let host = &self.daemon.host_services;
                agent::shutdown::stop_containers(&host.executor, &host.config.run_dir).await?;
            }
            Membership::Failed(why) => ensure!(
                force,
                "this node cannot participate in its cluster ({why}), so it cannot notify the managers; use --force to leave anyway"
            ),
            Membership::Active(member) => {
                if member.denial().is_none() {
                    let removal_delay = removal_delay_of(&member);
                    let announcement = match member.manager() {
                        Some(manager) => announce_as_manager(&member, &manager, request).await?,
                        None => announce_as_worker(&member, request).await?,
                    };
                    match announcement {
                        Announcement::Accepted(data_warnings) => {
                            warnings = data_warnings;
                            removable_at = tokio::time::Instant::now() + removal_delay;
                        }
                        Announcement::Failed => {
                            warnings.push(unannounced_warning(member.identity().raft_id.is_some()))
                        }
                    }
                }
                member.agent().clear().await.context("cannot stop this node's containers")?;
                member.stop().await;
            }
        }
        warnings.extend(self.forget_cluster().await?);
        drop(changing);

        // Wait last, so that a daemon that restarts meanwhile does not return to the cluster.
        tokio::time::sleep_until(removable_at).await;
        Ok(warnings)
    }

    /// Removes what is left of a member that has stopped. Returns a warning if registry logins stay encrypted.
    pub(super) async fn forget_cluster(&self) -> Result<Option<String>> {
        let config = &self.daemon.host_services.config;
        gateway::stop_gateways(&config.run_dir, &config.cgroup_parent).await;
        agent::remove_payloads(&config.run_dir);
        let decrypted = member::autolock::set_login_encryption(&self.daemon.host_services, None).await;
        remove_membership_files(&config.state_dir)?;
        self.daemon.set_membership(Membership::Inactive);
        Ok(decrypted.err().map(|error| format!("{error:#}")))
    }
}

/// The result of telling the leader, for a node that may go.
enum Announcement {
    /// With warnings about data that the cluster loses.
    Accepted(Vec<String>),
    Failed,
}

async fn announce_as_manager(
    member: &Arc<Member>,
    manager: &Manager,
    request: pb::LeaveRequest,
) -> Result<Announcement> {
    let log = manager.cluster().log();
    if is_only_manager(manager) {
        ensure!(
            request.force,
            "this node is the cluster's only manager: leaving destroys the cluster and all its services; use --force to \
             leave anyway"
        );
        return Ok(Announcement::Accepted(Vec::new()));
    }
    if !request.force {
        let status = log.status();
        let role = if status.is_voter() && status.voters.len() > 1 {
            format!("one of {} managers", status.voters.len())
        } else {
            "a manager".into()
        };
        bail!(
            "this node is {role}: demote it first (`rswarm node demote {}`), or use --force, which abandons its volumes \
             unless you add --keep-volumes",
            member.node
        );
    }

    let error = match give_up_vote(member, manager, request.keep_volumes).await {
        Ok(warnings) => return Ok(Announcement::Accepted(warnings)),
        Err(error) => error,
    };
    // A manager that is part of no working quorum cannot end one.
    let may_end_quorum = !request.ignore_quorum
        && log.status().is_voter()
        && manager.cluster().read_linearizable().await.is_ok();
    ensure!(
        !may_end_quorum,
        "{}\nhelp: `rswarm leave --force --ignore-quorum` leaves anyway",
        error.message()
    );
    tracing::warn!(error = error.message(), "leaving without the consent of the managers");
    Ok(Announcement::Failed)
}

async fn give_up_vote(
    member: &Arc<Member>,
    manager: &Manager,
    keep_volumes: bool,
) -> Result<Vec<String>, Status> {
    let request = pb::LeaveClusterRequest { node: member.node.to_string(), force: true, keep_volumes };
    // A manager that has never caught up knows the leader only from its session.
    let leader = match member.agent().leader().filter(|_| !manager.cluster().log().status().is_voter()) {
        Some(ManagerAddr { node, addr, .. }) => {
            let channel = member.dialer().channel(&node, &addr, Purpose::Calls);
            Leader::Other {
                node,
                channel: channel.map_err(|error| Status::unavailable(format!("{error:#}")))?,
            }
        }
        None => member.leader().await?,
    };
    let response = match leader {
        Leader::Me => Control::for_member(member).leave(Request::new(request)).await?,
        Leader::Other { channel, .. } => {
            pb::control_client::ControlClient::new(channel).leave(request).await?
        }
    };
    // A leader of 0.2.0 responds before the vote is removed.
    manager.cluster().wait_for_vote_removal(member.node).await?;
    Ok(response.into_inner().warnings)
}

async fn announce_as_worker(member: &Member, request: pb::LeaveRequest) -> Result<Announcement> {
    let pb::LeaveRequest { force, keep_volumes, .. } = request;
    let goodbye = async {
        let leader = wait_for_leader(member).await?;
        let channel = member.dialer().channel(&leader.node, &leader.addr, Purpose::Calls)?;
        let request =
            pb::GoodbyeRequest { protects_volumes: !force, abandons_volumes: force && !keep_volumes };
        anyhow::Ok(pb::dispatcher_client::DispatcherClient::new(channel).goodbye(request).await?)
    };
    match goodbye.await {
        Ok(response) => Ok(Announcement::Accepted(response.into_inner().warnings)),
        Err(error) if force => {
            tracing::warn!(error = format!("{error:#}"), "leaving without notifying the managers");
            Ok(Announcement::Failed)
        }
        Err(error) => match error.downcast_ref::<Status>() {
            Some(status) if status.code() == Code::FailedPrecondition => bail!("{}", status.message()),
            _ => bail!("cannot notify the managers: {error:#}; use --force to leave anyway"),
        },
    }
}

/// Names no node ID, because a clone has that of its original.
fn unannounced_warning(is_manager: bool) -> String {
    let mut warning =
        "the cluster was not told; if `rswarm node ls` shows this node as down, remove it with `rswarm node \
                       rm --force`"
            .to_owned();
    if is_manager {
        warning += "; its vote counts until then, so if the other managers have no quorum without it, run `rswarm init \
                    --force-new-cluster` on one of them";
    }
    warning
}

fn is_only_manager(manager: &Manager) -> bool {
    let status = manager.cluster().log().status();
    status.is_voter() && status.voters.len() == 1 && manager.cluster().state().manager_count() <= 1
}

/// Waits for the leader's address, which a worker may not know yet after an election.
async fn wait_for_leader(member: &Member) -> Result<ManagerAddr> {
    const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
    let leader_wait = async {
        loop {
            if let Some(leader) = member.agent().leader() {
                return leader;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(LEADER_TIMEOUT, leader_wait).await.context("no leader is known")
}

/// How long after its session ends the managers refuse to remove this node, because its fenced tasks may still run.
fn removal_delay_of(member: &Member) -> Duration {
    /// The time for the leader to record that the tasks have stopped.
    const COMMIT_TIME: Duration = Duration::from_secs(1);
    let is_last_manager = member.manager().is_some_and(|manager| is_only_manager(&manager));
    let assignment = member.agent().assignment();
    let has_fenced_task = assignment.tasks.values().any(|task| !task.is_terminal && task.spec.is_fenced());
    if has_fenced_task && !is_last_manager { liveness::FENCED_AFTER + COMMIT_TIME } else { Duration::ZERO }
}
