//! `rswarm init`

use super::node::AvailabilityArg;
use super::start::{DaemonOptions, ensure_daemon};
use crate::address_pools::PoolOptions;
use crate::doctor::{self, ProbeOptions};
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::level;
use std::fmt::Write as _;

/// Initialize a cluster on this machine
#[derive(Debug, clap::Args)]
pub struct Init {
    /// Address or interface advertised to other nodes; required if the machine has several
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface to listen on
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "", hide_default_value = true)]
    listen_addr: String,
    /// Name of the cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// Recover from quorum loss: continue from this manager's state, as the only manager
    #[arg(long, conflicts_with_all = ["name", "availability", "listen_addr", "default_addr_pool", "default_addr_pool_mask_length"])]
    force_new_cluster: bool,
    /// Encrypt the managers' keys on disk; a manager then needs `rswarm unlock` after a reboot
    #[arg(long, conflicts_with = "force_new_cluster")]
    autolock: bool,
    /// Availability of the node
    #[arg(long, value_enum, default_value_t)]
    availability: AvailabilityArg,
    #[command(flatten)]
    daemon: DaemonOptions,
    #[command(flatten)]
    pools: PoolOptions,
    #[command(flatten)]
    probe: ProbeOptions,
}

impl Init {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let started = ensure_daemon(cx, &self.daemon)?;
        let request = pb::InitRequest {
            advertise_addr: self.advertise_addr.unwrap_or_default(),
            listen_addr: self.listen_addr,
            name: self.name,
            autolock: self.autolock,
            availability: pb::Availability::from(self.availability).into(),
            force_new_cluster: self.force_new_cluster,
            address_pools: self.pools.request(),
            egress_target: self.probe.probe_target(),
        };
        let mut client = cx.client().await?;
        if request.address_pools.is_some() && client.brief_status().await?.level_max < level::ADDRESS_POOLS {
            let failure = Failure::general(
                "the running daemon is an older version that does not support address pools",
            );
            return Err(failure.with_help("restart it with `systemctl restart rswarm`").into());
        }
        if request.autolock && client.brief_status().await?.level_max < rswarm_control::rules::autolock::LEVEL
        {
            let failure =
                Failure::general("the running daemon is an older version that does not support autolock");
            return Err(failure.with_help("restart it with `systemctl restart rswarm`").into());
        }
        let response = client.local.init(request).await;
        if response.is_err() {
            started.stop_unused_daemon(&mut client).await;
        }
        let (error_context, render): (_, fn(&pb::InitResponse) -> String) = if self.force_new_cluster {
            ("cannot force a new cluster", render_recovered)
        } else {
            ("cannot initialize the cluster", render)
        };
        let response = response.into_message().context(error_context)?;
        doctor::print_failed_checks(cx, &response.warnings)?;
        cx.print(&(render(&response) + &crate::autolock::unlock_instructions(&response.unlock_key)))
    }
}

fn render(response: &pb::InitResponse) -> String {
    let mut text = format!("Cluster initialized: this node ({}) is now a manager.\n\n", response.node_id);
    text += "To add a worker to this cluster, run the following command:\n\n";
    write!(text, "    {}\n\n", join_command(&response.worker_token, &response.addr))
        .expect("writing to a String cannot fail");
    text +=
        "To add a manager to this cluster, run `rswarm join-token manager` and follow the instructions.\n";
    text
}

fn render_recovered(response: &pb::InitResponse) -> String {
    format!(
        "Cluster recovered from the state of this manager ({}), which is now the only manager, in epoch \
         {}.\n\nOn each former manager that comes back, run:\n\n    rswarm rejoin\n\nRemove permanently lost \
         managers with `rswarm node rm --force NODE`, and add replacements:\n\n    {}\n\nThen take a new backup \
         with `rswarm backup`.\n",
        response.node_id,
        rswarm_proto::epoch_number(response.epoch),
        join_command(&response.manager_token, &response.addr)
    )
}

/// The command to run on a joining machine.
pub fn join_command(token: &str, addr: &str) -> String {
    format!("rswarm join --token {token} {addr}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_forced_new_cluster_says_what_happens_to_the_other_nodes() {
        expect![[r#"
            Cluster recovered from the state of this manager (0abc000000001), which is now the only manager, in epoch 2.

            On each former manager that comes back, run:

                rswarm rejoin

            Remove permanently lost managers with `rswarm node rm --force NODE`, and add replacements:

                rswarm join --token RSWTKN-1-d-m 10.0.0.1:2377

            Then take a new backup with `rswarm backup`.
        "#]]
        .assert_eq(&render_recovered(&pb::InitResponse {
            node_id: "0abc000000001".into(),
            manager_token: "RSWTKN-1-d-m".into(),
            addr: "10.0.0.1:2377".into(),
            epoch: 1 << 32 | 5,
            ..Default::default()
        }));
    }

    #[test]
    fn init_prints_how_other_machines_join() {
        expect![[r"
            Cluster initialized: this node (0abc000000001) is now a manager.

            To add a worker to this cluster, run the following command:

                rswarm join --token RSWTKN-1-d-w 10.0.0.1:2377

            To add a manager to this cluster, run `rswarm join-token manager` and follow the instructions.
        "]]
        .assert_eq(&render(&pb::InitResponse {
            node_id: "0abc000000001".into(),
            worker_token: "RSWTKN-1-d-w".into(),
            addr: "10.0.0.1:2377".into(),
            ..Default::default()
        }));
    }
}
