//! Internet access for the nodes of a lab, through a transparent TCP and DNS proxy.
//!
//! The switch is the nodes' default gateway and DNS server. It redirects outbound traffic to the proxy, which listens
//! in the switch's network namespace and connects from the host's. Unlike NAT on the host, this works without root
//! and changes none of the host's routes, sysctls or firewall rules.

mod proxy;
mod resolv_conf;

use std::{
    ffi::{OsStr, OsString},
    net::SocketAddrV4,
    os::unix::ffi::OsStrExt,
    path::Path,
    process::{ExitCode, Stdio},
};

use anyhow::{Context, Result, bail};
use rswarm_netoverlay::device::nft::{
    Base, Chain, ChainKind, Family, Field, Hook, Nft, Rule, Statement, Table, Target, Value, Verdict,
    priority,
};

use super::{
    cgroups_of,
    control::spawn,
    machine::{announce_ready, close_inherited, detach_from_caller, fork_and_report},
    process::find_by_arguments,
    record::{Record, Subnet},
    rootless, switch, switch_and_subnet,
};
use proxy::Proxy;
pub(super) use resolv_conf::{for_node as node_resolv_conf, mount_point as resolv_conf_mount_point};

/// `lab-egress LAB_DIRECTORY SWITCH_PID`: runs the proxy until the switch exits.
pub(super) const EGRESS_COMMAND: &str = "lab-egress";

const DNS_PORT: u16 = 53;
/// The port on the switch that receives all redirected TCP connections.
const PROXY_PORT: u16 = 1080;

const TCP: u8 = 6;
const UDP: u8 = 17;

/// Starts the proxy of a lab with Internet access, unless it is running. Call it in the host's network namespace.
pub(super) fn ensure(directory: &Path, record: &Record) -> Result<()> {
    let Some(switch) = record.switch.filter(|switch| record.internet && switch.is_alive()) else {
        return Ok(());
    };
    // The PID tells this switch's proxy from that of an earlier switch, which may still be exiting.
    let pid = switch.pid.to_string();
    if find_by_arguments(&[EGRESS_COMMAND.as_bytes(), directory.as_os_str().as_bytes(), pid.as_bytes()])
        .is_empty()
    {
        let arguments = [directory.as_os_str(), OsStr::new(&pid)];
        spawn(&record.program, EGRESS_COMMAND, &arguments, Stdio::null(), &directory.join("egress.log"))
            .context("cannot connect the lab to the Internet")?;
    }
    Ok(())
}

/// Runs the hidden command [`EGRESS_COMMAND`].
pub(super) fn run(arguments: &[OsString]) -> Result<ExitCode> {
    let [directory, _switch] = arguments else { bail!("usage: {EGRESS_COMMAND} LAB_DIRECTORY SWITCH_PID") };
    let directory = Path::new(directory);
    close_inherited()?;
    detach_from_caller()?;
    rootless::enter_user_namespace(directory.parent().context("the lab directory has no parent")?)?;
    cgroups_of(directory).enter()?;
    if fork_and_report()? {
        let (switch, subnet) =
            switch_and_subnet(&Record::read(directory)?.context("the directory contains no lab")?)?;
        let network = switch::network_of(switch)?;
        let proxy = network.run(|| Proxy::bind(subnet))?.context("cannot listen on the switch")?;
        Nft::open(&network)?
            .ensure_table(&redirects(subnet))
            .context("cannot redirect the nodes' traffic")?;
        announce_ready()?;
        // The proxy's sockets would keep the namespace of a dead switch alive, and with it the link to the host.
        proxy.serve_until_exit_of(switch)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The rules that redirect the nodes' outbound traffic to the proxy.
fn redirects(subnet: Subnet) -> Table {
    let protocol = |number| Statement::Is(Field::Protocol, Value::Byte(number));
    let dns = || Statement::Is(Field::DestinationPort, Value::Port(DNS_PORT));
    let to_switch = Statement::Is(Field::IpDestination, Value::Address(subnet.switch().into()));
    let redirect = |port| Statement::Dnat(Target::One(subnet.switch().into(), Some(port)));
    let within_lab = Statement::Within(Field::IpDestination, subnet.network().into(), 24);
    let rules = vec![
        Rule(vec![to_switch, protocol(TCP), dns(), redirect(PROXY_PORT)]),
        Rule(vec![within_lab, Statement::Verdict(Verdict::Accept)]),
        Rule(vec![protocol(TCP), redirect(PROXY_PORT)]),
        Rule(vec![protocol(UDP), dns(), redirect(DNS_PORT)]),
        // This UDP port is closed, so that the sender gets an error instead of a timeout.
        Rule(vec![protocol(UDP), redirect(PROXY_PORT)]),
    ];
    let mut table = Table::new(Family::Ip, "rswarm_lab");
    let base = Base::new(ChainKind::Nat, Hook::Prerouting, priority::DSTNAT);
    table.chains.push(Chain::base("outbound", base, rules));
    table
}

/// Where the proxy sends a TCP connection.
#[derive(Debug, PartialEq, Eq)]
enum Upstream {
    /// To the address that the node connected to.
    Original,
    /// To the host's DNS servers.
    Dns,
    /// Nowhere: the address is private to the host, such as its loopback or a cloud's metadata service, or it would
    /// lead back to the proxy.
    Rejected,
}

fn upstream_of(destination: SocketAddrV4, subnet: Subnet) -> Upstream {
    if destination == SocketAddrV4::new(subnet.switch(), DNS_PORT) {
        return Upstream::Dns;
    }
    let ip = *destination.ip();
    // Linux treats 0.0.0.0 as loopback.
    let is_private_to_host = ip.is_loopback() || ip.is_unspecified() || ip.is_link_local();
    if is_private_to_host || subnet.overlaps((ip, 32)) { Upstream::Rejected } else { Upstream::Original }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_to_the_hosts_private_addresses_and_to_the_proxy_are_rejected() {
        let subnet = Subnet::candidates().next().unwrap();
        for (destination, expected) in [
            ("203.0.113.5:443", Upstream::Original),
            ("192.168.1.9:53", Upstream::Original),
            ("10.199.0.2:53", Upstream::Dns),
            ("10.199.0.2:1080", Upstream::Rejected),
            ("127.0.0.1:22", Upstream::Rejected),
            ("0.0.0.0:22", Upstream::Rejected),
            ("169.254.1.1:80", Upstream::Rejected),
        ] {
            assert_eq!(upstream_of(destination.parse().unwrap(), subnet), expected, "{destination}");
        }
    }
}
