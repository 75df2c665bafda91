//! Files in `/etc` of a container on the host network. It resolves names as the node does, except where its own
//! options say otherwise.

use std::fmt::Write as _;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use rswarm_control::model::DnsConfig;

/// Reads a file in the host's `/etc`. If it is missing, the C library's defaults apply.
pub(super) fn read_host_file(name: &str) -> String {
    let bytes = fs::read(Path::new("/etc").join(name)).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Builds `/etc/hosts` from the container's own entries, which take precedence, followed by the node's entries.
pub(super) fn merge_hosts(extra_hosts: &[(String, IpAddr)], node: &str) -> String {
    let mut text = String::new();
    for (name, address) in extra_hosts {
        let _ = writeln!(text, "{address}\t{name}");
    }
    text.extend(node.lines().flat_map(|line| [line, "\n"]));
    text
}

/// The host's `resolv.conf` without the settings that the container overrides.
pub(super) fn merge_resolv_conf(overrides: &DnsConfig, node: &str) -> String {
    let is_replaced = |line: &str| match line.split_whitespace().next() {
        Some("nameserver") => !overrides.servers.is_empty(),
        Some("search" | "domain") => !overrides.search.is_empty(),
        Some("options") => !overrides.options.is_empty(),
        _ => false,
    };
    node.lines().filter(|line| !is_replaced(line)).flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_looked_up_as_on_the_node_except_for_own_settings() {
        let node = "# by hand\ndomain lan\nsearch lan office\nnameserver 127.0.0.53\noptions edns0\nnameserver 192.0.2.1";
        let mut own = DnsConfig::default();
        assert_eq!(merge_resolv_conf(&own, node), format!("{node}\n"));
        own.servers = vec!["192.0.2.9".parse().unwrap()];
        assert_eq!(
            merge_resolv_conf(&own, node),
            "# by hand\ndomain lan\nsearch lan office\noptions edns0\n"
        );
        own = DnsConfig { search: vec!["example.org".into()], ..DnsConfig::default() };
        let expected = "# by hand\nnameserver 127.0.0.53\noptions edns0\nnameserver 192.0.2.1\n";
        assert_eq!(merge_resolv_conf(&own, node), expected);
        let db = ("db".to_owned(), "192.0.2.7".parse().unwrap());
        assert_eq!(merge_hosts(&[db], "192.0.2.8 db\n"), "192.0.2.7\tdb\n192.0.2.8 db\n");
    }
}
