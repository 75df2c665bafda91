//! Exceptions for containers' egress in the host's firewall, made through the firewall's own command.
//!
//! An accept in one nftables table cannot override a drop in another, so the rules have to live in the firewall's
//! tables. These cannot be edited directly: `iptables-nft` rejects tables with rules that it would not have written,
//! and firewalld locks its own. All functions block, and act on the calling thread's namespace.

use std::{
    collections::BTreeSet,
    io::{self, Read},
    path::PathBuf,
    process::{Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use super::interfaces::Interface;
use crate::{
    decide::packet_filter::{Expression, Table},
    network::uplink::{HOST_PREFIX, POOL, POOL_PREFIX_LEN, is_uplink},
};

/// The timeout for a firewall command. `firewall-cmd` blocks while firewalld reloads.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_MAX_BYTES: u64 = 16 << 20;
const OWN_RULE_SUFFIX: &str = " -m comment --comment rswarm -j ACCEPT";

/// Whether the filter table of `iptables-legacy` is loaded.
pub(super) fn has_legacy_filter() -> bool {
    let names = std::fs::read_to_string("/proc/thread-self/net/ip_tables_names").unwrap_or_default();
    names.lines().any(|name| name == "filter")
}

/// The matches for packets from uplinks, and for the replies, as `iptables -S` prints them.
pub(super) fn iptables_rules() -> [String; 2] {
    [
        format!("-s {POOL}/{POOL_PREFIX_LEN} -i {HOST_PREFIX}+"),
        format!("-d {POOL}/{POOL_PREFIX_LEN} -o {HOST_PREFIX}+ -m conntrack --ctstate RELATED,ESTABLISHED"),
    ]
}

/// Adds, moves or removes rswarm's accept rules using the iptables binary `program`. Returns whether anything changed.
pub(super) fn sync_iptables(program: &str, is_needed: bool) -> io::Result<bool> {
    let mut changed = false;
    for chain in ["FORWARD", "OUTPUT"] {
        for arguments in plan_commands(chain, &run(program, &format!("-w 5 -S {chain}"))?, is_needed) {
            run(program, &format!("-w 5 {arguments}"))?;
            changed = true;
        }
    }
    Ok(changed)
}

/// Adds the uplinks to firewalld's `trusted` zone, or removes them. Only the runtime configuration is changed.
pub(super) fn sync_firewalld(table: &Table, interfaces: &[Interface]) -> io::Result<()> {
    let wildcard = format!("{HOST_PREFIX}+");
    let names = interfaces.iter().map(|interface| interface.link.name.clone());
    let (mut uplinks, foreign): (BTreeSet<_>, BTreeSet<_>) =
        names.filter(|name| name.starts_with(HOST_PREFIX)).partition(|name| is_uplink(name));
    // A wildcard avoids a slow `firewall-cmd` call per network. Use it only if it matches no other program's interface.
    if foreign.is_empty() && !uplinks.is_empty() {
        uplinks = BTreeSet::from([wildcard.clone()]);
    }
    let compared = table.chains.values().flat_map(|chain| chain.rules.iter().flatten());
    let bound = compared.filter_map(|expression| match expression {
        Expression::Compare { value, .. } if value == HOST_PREFIX.as_bytes() => Some(wildcard.clone()),
        Expression::Compare { value, .. } => str::from_utf8(value)
            .ok()
            .map(|name| name.trim_end_matches('\0'))
            .filter(|name| is_uplink(name))
            .map(String::from),
        _ => None,
    });
    let bound: BTreeSet<String> = bound.collect();
    for (verb, names) in [("add", &uplinks - &bound), ("remove", &bound - &uplinks)] {
        let options: String = names.iter().map(|name| format!(" --{verb}-interface={name}")).collect();
        if !options.is_empty() {
            run("firewall-cmd", &format!("--zone=trusted{options}"))?;
        }
    }
    Ok(())
}

/// The iptables commands that bring a chain, as listed by `iptables -S`, into the wanted state.
///
/// In `FORWARD`, the exceptions go right before the catch-all rules. They override the default policy, but not specific
/// rules from an administrator or Docker.
fn plan_commands(chain: &str, listing: &str, wanted: bool) -> Vec<String> {
    let prefix = format!("-A {chain} ");
    let rules: Vec<&str> = listing.lines().filter_map(|line| line.strip_prefix(&prefix)).collect();
    let (own_rules, foreign_rules): (Vec<&str>, Vec<&str>) =
        rules.iter().partition(|rule| rule.ends_with(OWN_RULE_SUFFIX));
    let [outgoing, replies] = iptables_rules().map(|rule| rule + OWN_RULE_SUFFIX);
    let (position, needed) = if chain == "FORWARD" {
        let first_catch_all = foreign_rules.iter().position(|rule| is_catch_all(rule));
        let drops = listing.lines().any(|line| line == "-P FORWARD DROP");
        let is_needed = wanted && (drops || first_catch_all.is_some());
        (
            first_catch_all.unwrap_or(foreign_rules.len()),
            if is_needed { vec![outgoing, replies] } else { Vec::new() },
        )
    } else {
        // Oracle Cloud images reject outgoing packets to link-local addresses, including replies to containers, so
        // accept those ahead of that rule.
        let filter = foreign_rules.iter().position(|rule| rule.starts_with("-d 169.254.0.0/16 "));
        (filter.unwrap_or(0), Vec::from_iter((wanted && filter.is_some()).then_some(replies)))
    };
    let mut expected = foreign_rules;
    expected.splice(position..position, needed.iter().map(String::as_str));
    if expected == rules {
        return Vec::new();
    }
    let deletions = own_rules.iter().map(|rule| format!("-D {chain} {rule}"));
    let insertions =
        needed.iter().zip(position + 1..).map(|(rule, number)| format!("-I {chain} {number} {rule}"));
    deletions.chain(insertions).collect()
}

/// Whether a rule unconditionally rejects packets, or logs them as rejected.
fn is_catch_all(rule: &str) -> bool {
    let rule = match rule.strip_prefix("-m comment ") {
        Some(commented) => commented.rfind("-j ").map_or(rule, |at| &commented[at..]),
        None => rule,
    };
    let target = rule.strip_prefix("-j ").and_then(|rest| rest.split(' ').next());
    matches!(target, Some("DROP" | "REJECT" | "ufw-after-logging-forward"))
}

/// Runs a program with arguments that contain no spaces, and returns its output.
fn run(program: &str, arguments: &str) -> io::Result<String> {
    let failed =
        |cause: &dyn std::fmt::Display| io::Error::other(format!("`{program} {arguments}` failed: {cause}"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories =
        std::env::split_paths(&path).chain(["/usr/sbin", "/sbin", "/usr/bin"].map(PathBuf::from));
    let executable = directories
        .filter(|path| path.is_absolute())
        .map(|path| path.join(program))
        .find(|path| path.is_file());
    let (reader, writer) = io::pipe()?;
    let mut child = Command::new(executable.ok_or_else(|| failed(&"command not found"))?)
        .args(arguments.split(' '))
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .map_err(|error| failed(&error))?;
    let (sender, receiver) = mpsc::channel();
    let reader_thread = std::thread::Builder::new().name("firewall-output".into()).spawn(move || {
        let mut output = Vec::new();
        // Ignore read errors: the exit status shows whether the output is complete.
        let _ = reader.take(OUTPUT_MAX_BYTES).read_to_end(&mut output);
        let _ = sender.send(String::from_utf8_lossy(&output).into_owned());
    });
    let output = reader_thread.ok().and_then(|_| receiver.recv_timeout(COMMAND_TIMEOUT).ok());
    if output.is_none() {
        child.kill()?;
    }
    match (child.wait()?.success(), output) {
        (true, Some(output)) => Ok(output),
        (_, output) => Err(failed(&output.as_deref().map_or("timed out", str::trim))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_override_the_default_but_no_specific_rule() {
        let [outgoing, replies] = iptables_rules().map(|rule| rule + OWN_RULE_SUFFIX);
        let deny = "-d 169.254.169.254/32 -j DROP";
        for (policy, rules, position) in [
            ("ACCEPT", vec![], None),
            ("ACCEPT", vec!["-j DOCKER-USER", deny], None),
            ("DROP", vec![], Some(1)),
            ("DROP", vec!["-j DOCKER-USER", deny], Some(3)),
            (
                "DROP",
                vec!["-j ufw-before-forward", "-j ufw-after-logging-forward", "-j ufw-reject-forward"],
                Some(2),
            ),
            ("ACCEPT", vec![deny, "-j REJECT --reject-with icmp-host-prohibited"], Some(2)),
            ("ACCEPT", vec!["-m comment --comment \"the rest\" -j DROP"], Some(1)),
        ] {
            let list = |rules: &[&str]| {
                rules
                    .iter()
                    .fold(format!("-P FORWARD {policy}\n"), |all, rule| format!("{all}-A FORWARD {rule}\n"))
            };
            let planned = plan_commands("FORWARD", &list(&rules), true);
            let Some(at) = position else {
                assert_eq!(planned, [""; 0], "{rules:?}");
                continue;
            };
            assert_eq!(
                planned,
                [format!("-I FORWARD {at} {outgoing}"), format!("-I FORWARD {} {replies}", at + 1)]
            );
            let mut done = rules.clone();
            done.splice(at - 1..at - 1, [outgoing.as_str(), replies.as_str()]);
            assert_eq!(plan_commands("FORWARD", &list(&done), true), [""; 0], "{rules:?}");
            let removal = [format!("-D FORWARD {outgoing}"), format!("-D FORWARD {replies}")];
            assert_eq!(plan_commands("FORWARD", &list(&done), false), removal);
        }
    }
}
