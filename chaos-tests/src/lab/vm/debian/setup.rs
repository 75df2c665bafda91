//! The first-boot setup of a Debian node: what a cloud provider and then an administrator do before `rswarm init`.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::network::{PRIVATE_SERVER, private_addresses};
use crate::lab::{
    NodeConfig,
    form::{CONTROL_PORT, DEMO_PORT},
    record::{NodeRecord, Record},
    shell_quote,
};

/// The inbound TCP ports that the installation guide lists, with the README's published port.
const TCP_PORTS: [u16; 4] = [80, 443, CONTROL_PORT, DEMO_PORT];

/// Software that manages packet filter rules. Every Debian node has all of it installed, but disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostService {
    /// Debian's `nftables.service`, which flushes all rules when it is reloaded.
    Nftables,
    /// ufw, with rswarm's ports open.
    Ufw,
    /// firewalld, with rswarm's ports open.
    Firewalld,
    /// The Docker daemon.
    Docker,
}

impl std::str::FromStr for HostService {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "nftables" => Ok(Self::Nftables),
            "ufw" => Ok(Self::Ufw),
            "firewalld" => Ok(Self::Firewalld),
            "docker" => Ok(Self::Docker),
            _ => Err(format!("unknown service \"{name}\": use ufw, firewalld, nftables or docker")),
        }
    }
}

impl HostService {
    /// The shell commands that enable the service.
    fn commands(self) -> String {
        match self {
            Self::Nftables => "systemctl enable --now nftables\n".into(),
            Self::Ufw => format!(
                "ufw allow {}/tcp\nufw allow {CONTROL_PORT}/udp\nufw --force enable\nsystemctl enable --now ufw\n",
                TCP_PORTS.map(|port| port.to_string()).join(",")
            ),
            Self::Firewalld => format!(
                "firewall-offline-cmd {} --add-port={CONTROL_PORT}/udp\nsystemctl enable --now firewalld\n",
                TCP_PORTS.map(|port| format!("--add-port={port}/tcp")).join(" ")
            ),
            Self::Docker => "systemctl enable --now containerd docker.socket docker.service\n".into(),
        }
    }
}

/// The shell script that sets a node up. It can run again after a power cut has interrupted it.
pub(super) fn script(record: &Record, node: &NodeRecord, is_emulated: bool) -> Result<String> {
    let subnet = record.subnet.context("the lab has no network yet")?;
    let name = &node.name;
    let address = subnet.node(node.number);
    let gateway = subnet.switch();
    let (private_v4, private_v6) = private_addresses(node.number);
    let hosts = record.nodes.iter().map(|node| format!("{} {}\n", subnet.node(node.number), node.name));
    let hosts: String = hosts.collect();
    let services: String = node.services.iter().map(|service| service.commands()).collect();
    let config = shell_quote(&config_file(record.config.as_ref(), is_emulated));
    Ok(format!(
        "echo {name} >/etc/hostname
echo {name} >/proc/sys/kernel/hostname
cat >/etc/hosts <<END
127.0.0.1 localhost
::1 localhost
{hosts}END
cat >/etc/systemd/network/public.network <<END
[Match]
Name=eth0
[Network]
Address={address}/24
Gateway={gateway}
IPv6AcceptRA=no
END
cat >/etc/systemd/network/private.network <<END
[Match]
Name=eth1
[Network]
Address={private_v4}/16
Address={private_v6}/64
DNS={PRIVATE_SERVER}
IPv6AcceptRA=no
END
networkctl reload
/lib/systemd/systemd-networkd-wait-online --interface=eth0 --interface=eth1
{services}install /opt/rswarm-lab/rswarm /usr/local/bin/rswarm
mkdir -p /etc/rswarm
printf %s {config} >/etc/rswarm/rswarm.toml
sync
"
    ))
}

/// A node's `rswarm.toml`: the lab's file, with longer timeouts on an emulated CPU unless the file decides that.
fn config_file(config: Option<&NodeConfig>, is_emulated: bool) -> String {
    match config {
        Some(config) if config.has_key("patient") => config.text().to_owned(),
        _ => format!("patient = {is_emulated}\n{}", config.map_or("", NodeConfig::text)),
    }
}
