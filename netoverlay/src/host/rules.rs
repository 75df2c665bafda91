//! The host rules that uplinks need. They are derived from the existing uplinks, so both a daemon and a probe can
//! maintain them. Whoever removes the last uplink also removes the rules.

use std::io;

use super::{
    exceptions, forwarding,
    interfaces::{self, Interface},
    run_blocking_in_netns,
};
use crate::{
    decide::packet_filter::{Chain, Table},
    device::{Result, link::Links, netns::Netns, nft::Nft},
};

/// Maintains forwarding, masquerading and firewall exceptions for the uplinks of one host.
#[derive(Debug, Clone)]
pub struct HostRules {
    host: Netns,
    inherited_forwarding: bool,
    had_uplinks: bool,
    /// The iptables chains as of the last sync that changed nothing. Avoids running `iptables` for unrelated changes.
    last_synced: Option<(bool, [Option<Chain>; 2])>,
}

impl HostRules {
    /// Creates a rule manager for `host`. Nothing is changed until [`HostRules::sync`] is called.
    pub fn new(host: Netns) -> Self {
        Self { host, inherited_forwarding: false, had_uplinks: false, last_synced: None }
    }

    /// Installs or repairs forwarding and masquerading if the host has uplinks, and removes them if it has none.
    pub async fn sync_forwarding(&mut self) -> Result<()> {
        self.run_step(|rules, nft, tables, interfaces| {
            forwarding::sync(&rules.host, nft, tables, interfaces, &mut rules.inherited_forwarding)
        })
        .await
    }

    /// Installs, repairs or removes the exceptions in the host's firewall. This can take seconds.
    pub async fn sync_exceptions(&mut self) -> Result<()> {
        self.run_step(|rules, _, tables, interfaces| {
            let synced = rules.update_firewalls(tables, interfaces);
            synced.map_err(|source| crate::device::Error::new("update the firewall", "the host", source))
        })
        .await
    }

    /// Syncs both forwarding and the firewall exceptions.
    pub async fn sync(&mut self) -> Result<()> {
        let forwarding = self.sync_forwarding().await;
        forwarding.and(self.sync_exceptions().await)
    }

    async fn run_step(
        &mut self,
        step: fn(&mut Self, &Nft, &[Table], &[Interface]) -> Result<()>,
    ) -> Result<()> {
        let interfaces = interfaces::list(&Links::open(&self.host)?).await?;
        let mut rules = self.clone();
        let result;
        (*self, result) = run_blocking_in_netns(&self.host, move |host| {
            let nft = Nft::open(host)?;
            let result = step(&mut rules, &nft, &nft.rules()?, &interfaces);
            Ok((rules, result))
        })
        .await?;
        result
    }

    fn update_firewalls(&mut self, tables: &[Table], interfaces: &[Interface]) -> io::Result<()> {
        let find = |family: &str, name: &str| {
            tables.iter().find(|table| table.family == family && table.name == name)
        };
        let has_uplink = interfaces.iter().any(Interface::is_uplink);
        // One firewall's failure must not keep the others from being updated.
        let mut result = Ok(());
        if let Some(table) = find("ip", "filter") {
            let state = Some((has_uplink, ["FORWARD", "OUTPUT"].map(|name| table.chains.get(name).cloned())));
            if self.last_synced != state
                && table.chains.keys().any(|name| name == "FORWARD" || name == "OUTPUT")
            {
                let changed = exceptions::sync_iptables("iptables-nft", has_uplink);
                self.last_synced = state.filter(|_| matches!(changed, Ok(false)));
                result = changed.map(drop);
            }
        }
        let had_uplinks = std::mem::replace(&mut self.had_uplinks, has_uplink);
        if (has_uplink || had_uplinks) && exceptions::has_legacy_filter() {
            result = result.and(exceptions::sync_iptables("iptables-legacy", has_uplink).map(drop));
        }
        // Leave an administrator's zone binding alone as long as there have been no uplinks.
        if let Some(table) = find("inet", "firewalld").filter(|_| has_uplink || had_uplinks) {
            result = result.and(exceptions::sync_firewalld(table, interfaces));
        }
        result
    }
}
