//! `rswarm init`

use super::node::AvailabilityArg;
use super::start::{DaemonOptions, ensure_daemon};
use crate::address_pools::PoolOptions;
use crate::doctor::{self, ProbeOptions};
use crate::{Answered, Context, Failure, pb};
use anyhow::{Context as _, Result};
use rswarm_control::level;
use std::fmt::Write as _;

/// Start a cluster on this machine
#[derive(Debug, clap::Args)]
pub struct Init {
    /// Address or interface at which other nodes reach this one; needed if the machine has several
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface to listen on
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "")]
    listen_addr: String,
    /// Name of the cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// After the loss of most managers: continue with this manager alone, from its state
    #[arg(long, conflicts_with_all = ["name", "availability", "listen_addr", "default_addr_pool", "default_addr_pool_mask_length"])]
    force_new_cluster: bool,
    /// Whether this node may be given tasks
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
        let started = ensure_daemon(&cx.socket, &self.daemon, &mut cx.err)?;
        let request = pb::InitRequest {
            advertise_addr: self.advertise_addr.unwrap_or_default(),
            listen_addr: self.listen_addr,
            name: self.name,
            availability: pb::Availability::from(self.availability).into(),
            force_new_cluster: self.force_new_cluster,
            address_pools: self.pools.request(),
            egress_target: self.probe.target(),
        };
        let mut client = cx.client().await?;
        if request.address_pools.is_some() && client.brief_status().await?.level_max < level::ADDRESS_POOLS {
            let failure =
                Failure::failed("the running daemon is of an earlier version, which has no address pools");
            return Err(failure.help("restart it with `systemctl restart rswarm`").into());
        }
        let answer = client.local.init(request).await;
        if answer.is_err() {
            started.undo(&mut client).await;
        }
        let (what, render): (_, fn(&pb::InitResponse) -> String) = match self.force_new_cluster {
            true => ("cannot start the cluster anew", render_anew),
            false => ("cannot start a cluster", render),
        };
        let answer = answer.answered().context(what)?;
        doctor::warn(cx, &answer.warnings)?;
        cx.print(&render(&answer))
    }
}

fn render(answer: &pb::InitResponse) -> String {
    let mut text = format!("Cluster initialized: this node ({}) is now a manager.\n\n", answer.node_id);
    text += "To add a worker to this cluster, run the following command:\n\n";
    write!(text, "    {}\n\n", join_command(&answer.worker_token, &answer.addr))
        .expect("a string takes everything");
    text +=
        "To add a manager to this cluster, run `rswarm join-token manager` and follow the instructions.\n";
    text
}

fn render_anew(answer: &pb::InitResponse) -> String {
    format!(
        "The cluster goes on from the state of this manager ({}), which is now its only one, as incarnation {}.\n\n\
         On each old manager that comes back, run:\n\n    rswarm rejoin\n\n\
         Remove those that never will with `rswarm node rm --force NODE`, and add managers in their place:\n\n    {}\n\n\
         Then take a new backup with `rswarm backup`.\n",
        answer.node_id,
        rswarm_proto::epoch_number(answer.incarnation),
        join_command(&answer.manager_token, &answer.addr)
    )
}

/// The command to type on a machine that joins.
pub fn join_command(token: &str, addr: &str) -> String {
    format!("rswarm join --token {token} {addr}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_forced_new_cluster_says_what_happens_to_the_other_nodes() {
        expect![[r"
            The cluster goes on from the state of this manager (0abc000000001), which is now its only one, as incarnation 2.

            On each old manager that comes back, run:

                rswarm rejoin

            Remove those that never will with `rswarm node rm --force NODE`, and add managers in their place:

                rswarm join --token RSWTKN-1-d-m 10.0.0.1:2377

            Then take a new backup with `rswarm backup`.
        "]]
        .assert_eq(&render_anew(&pb::InitResponse {
            node_id: "0abc000000001".into(),
            manager_token: "RSWTKN-1-d-m".into(),
            addr: "10.0.0.1:2377".into(),
            incarnation: 1 << 32 | 5,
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
