//! Detects missing kernel features by trying each in a scratch namespace. This works for built-in features, and also
//! loads any required modules.

use std::net::{IpAddr, Ipv4Addr};

use super::run_blocking_in_netns;
use crate::device::{
    Result,
    conntrack::Conntrack,
    format_error_chain,
    link::Links,
    netns::Netns,
    nft::{
        Base, Chain, ChainKind, Family, Field, Hook, Nft, RejectWith, Rule, Ruleset, Statement, Table,
        Target, TargetSelection, Value, ct,
    },
    tun,
};

/// A kernel feature that does not work on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingFeature {
    /// The kernel module that provides the feature.
    pub module: &'static str,
    /// What rswarm uses the feature for.
    pub purpose: &'static str,
    /// Whether container networking requires the feature.
    pub required: bool,
    /// The kernel's error.
    pub error: String,
}

impl MissingFeature {
    /// Advice for the user on how to enable the feature.
    pub fn fix(&self) -> String {
        format!(
            "run `modprobe {}`; if that fails, reboot into the installed kernel or install its extra modules",
            self.module
        )
    }
}

/// Probes the kernel and returns the features that do not work. Fails if a network namespace cannot be created.
pub async fn missing_features() -> Result<Vec<MissingFeature>> {
    let scratch = Netns::anonymous()?;
    let links = Links::open(&scratch)?;
    let mut results = vec![(
        "veth",
        "container interfaces",
        true,
        links.create_veth("veth0", 1500, "veth1", &scratch).await,
    )];
    results.extend(run_blocking_in_netns(&scratch, |scratch| Ok(try_devices_and_rules(scratch))).await?);
    let missing = results.into_iter().filter_map(|(module, purpose, required, result)| {
        Some(MissingFeature { module, purpose, required, error: format_error_chain(&result.err()?) })
    });
    Ok(missing.collect())
}

type FeatureProbe = (&'static str, &'static str, bool, Result<()>);

fn try_devices_and_rules(scratch: &Netns) -> Vec<FeatureProbe> {
    let options = tun::Options { persist: false, ..tun::Options::default() };
    let conntrack = Conntrack::open(scratch).and_then(|conntrack| conntrack.list());
    let mut attempts = vec![
        ("tun", "traffic between nodes", true, tun::open(scratch, "tun0", options).map(drop)),
        ("nf_conntrack_netlink", "connection draining", true, conntrack.map(drop)),
    ];
    let nft = match Nft::open(scratch).and_then(|nft| nft.tables().map(|_| nft)) {
        Ok(nft) => nft,
        Err(error) => {
            attempts.push(("nf_tables", "all packet filtering", true, Err(error)));
            return attempts;
        }
    };
    let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let balance = |pick| Statement::Dnat(Target::OneOf(pick, vec![address], None));
    let filter = (ChainKind::Filter, Hook::Prerouting);
    let nat = (ChainKind::Nat, Hook::Prerouting);
    let rules = [
        ("nft_ct", "connection tracking", true, filter, Statement::AnyBitSet(Field::CtState, ct::NEW)),
        (
            "nft_socket",
            "published ports",
            true,
            filter,
            Statement::Is(Field::SocketTransparent, Value::Byte(1)),
        ),
        ("nft_reject_ipv4", "allow lists", true, filter, Statement::Reject(RejectWith::PortUnreachable)),
        ("nft_nat", "virtual IPs and DNS", true, nat, Statement::Dnat(Target::One(address, None))),
        ("nft_numgen", "load balancing", true, nat, balance(TargetSelection::RoundRobin)),
        ("nft_hash", "client affinity", false, nat, balance(TargetSelection::BySource)),
        ("nft_redir", "port redirection", false, nat, Statement::Redirect(1)),
        ("nft_masq", "egress", true, (ChainKind::Nat, Hook::Postrouting), Statement::Masquerade),
    ];
    for (module, purpose, required, (kind, hook), statement) in rules {
        let mut table = Table::new(Family::Ip, module);
        table.chains.push(Chain::base("probe", Base::new(kind, hook, 0), vec![Rule(vec![statement])]));
        attempts.push((module, purpose, required, nft.replace(&Ruleset { tables: vec![table] })));
    }
    attempts
}
