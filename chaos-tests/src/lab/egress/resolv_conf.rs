//! The `resolv.conf` of the host, and that of nodes with Internet access.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use super::DNS_PORT;
use crate::lab::record::Subnet;

const PATH: &str = "/etc/resolv.conf";
/// The kernel's limit for a chain of symlinks.
const SYMLINKS_MAX: usize = 40;

/// The host's current DNS servers, which change with its networks.
pub(super) fn host_servers() -> Vec<SocketAddr> {
    servers(&fs::read_to_string(PATH).unwrap_or_default())
}

/// The `resolv.conf` of a node: the switch as its DNS server, and the host's search domains. Call it while the
/// host's `/run` is still visible.
pub(in crate::lab) fn for_node(subnet: Subnet) -> String {
    let host = fs::read_to_string(PATH).unwrap_or_default();
    let search = host.lines().filter(|line| line.starts_with("search") || line.starts_with("domain"));
    search.fold(format!("nameserver {}\n", subnet.switch()), |text, line| text + line + "\n")
}

/// Makes sure that a file can be mounted on a node's `resolv.conf`, and returns its path. With systemd-resolved, it is
/// a symlink into `/run`, which is empty in a node.
pub(in crate::lab) fn mount_point() -> Result<&'static str> {
    create_target(Path::new(PATH), Path::new("/run"))
        .with_context(|| format!("--internet needs a {PATH} on this machine"))?;
    Ok(PATH)
}

/// Creates the missing target of a symlink, which must be below `private`: all other files are the host's.
fn create_target(link: &Path, private: &Path) -> Result<()> {
    if link.exists() {
        return Ok(());
    }
    let next = |path: &PathBuf| Some(path.parent()?.join(fs::read_link(path).ok()?));
    let target = std::iter::successors(Some(link.to_owned()), next).take(SYMLINKS_MAX).last();
    let target = target.unwrap_or_default();
    let existing = target.ancestors().find_map(|path| fs::canonicalize(path).ok());
    ensure!(existing.is_some_and(|path| path.starts_with(private)), "{} does not exist", target.display());
    let create =
        || fs::create_dir_all(target.parent().unwrap_or(private)).and_then(|()| fs::write(&target, ""));
    create().with_context(|| format!("cannot create {}", target.display()))
}

/// The servers in a `resolv.conf`. Without any, resolvers use the local machine (`resolv.conf(5)`).
fn servers(text: &str) -> Vec<SocketAddr> {
    let nameservers =
        text.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    let mut addresses: Vec<IpAddr> = nameservers.filter_map(|address| address.parse().ok()).collect();
    if addresses.is_empty() {
        addresses.push(Ipv4Addr::LOCALHOST.into());
    }
    addresses.into_iter().map(|address| SocketAddr::new(address, DNS_PORT)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn servers_are_read_in_order_and_default_to_the_local_machine() {
        let listed = |text| servers(text).iter().map(ToString::to_string).collect::<Vec<_>>();
        let text =
            "search lan\nnameserver 127.0.0.53 # stub\nnameserver nonsense\nnameserver\t2001:db8::53\n";
        assert_eq!(listed(text), ["127.0.0.53:53", "[2001:db8::53]:53"]);
        assert_eq!(listed("# empty\n"), ["127.0.0.1:53"]);
    }

    #[test]
    fn a_missing_symlink_target_is_created_only_in_the_private_directory() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let etc = root.join("etc");
        let run = root.join("run");
        fs::create_dir(&etc).unwrap();
        fs::create_dir(&run).unwrap();
        symlink("../run/systemd/resolve/stub-resolv.conf", etc.join("stub")).unwrap();
        symlink("../var/resolv.conf", etc.join("other")).unwrap();

        create_target(&etc.join("stub"), &run).unwrap();
        assert!(etc.join("stub").is_file());
        for name in ["other", "missing"] {
            assert!(create_target(&etc.join(name), &run).is_err(), "{name}");
            assert!(!etc.join(name).exists(), "{name}");
        }
    }
}
