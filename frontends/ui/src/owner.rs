//! Finds the user behind a local connection in the kernel's TCP tables.
//!
//! The one-time token appears in the browser's command line, which every user of the machine can read. So the token
//! alone is not enough.

mod lsof;

use std::fs;
use std::net::SocketAddrV4;

/// Whether the process at the other end of a connection belongs to root, or to the user who ran `rswarm ui`.
pub(super) async fn is_trusted(peer: SocketAddrV4) -> bool {
    let owners = if cfg!(target_os = "linux") {
        let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
        let tables = tables.iter().filter_map(|path| fs::read_to_string(path).ok());
        tables.flat_map(|table| find_socket_owners(&table, peer)).collect()
    } else {
        Vec::from_iter(lsof::find_owner(peer).await)
    };
    // Connections to different destinations can share a source port, so all of them must be trusted.
    !owners.is_empty() && owners.into_iter().all(|owner| owner == 0 || trusted_uids().contains(&Some(owner)))
}

/// The UIDs of the user who ran `rswarm ui`: the effective UID, and the original UID from before `sudo` or `su`.
fn trusted_uids() -> [Option<u32>; 3] {
    let number = |text: String| text.trim().parse::<u32>().ok();
    [
        Some(nix::unistd::Uid::effective().as_raw()),
        std::env::var("SUDO_UID").ok().and_then(number),
        fs::read_to_string("/proc/self/loginuid").ok().and_then(number),
    ]
}

/// Finds the UIDs of the sockets with local address `from` in a table such as `/proc/net/tcp`. Each row has an index,
/// both addresses, four other columns, the UID, a timeout and the inode.
fn find_socket_owners(table: &str, from: SocketAddrV4) -> Vec<u32> {
    // The kernel prints an IPv4 address as one hex number. In the IPv6 table, it is the end of a longer number.
    let from = format!("{:08X}:{:04X}", u32::from_ne_bytes(from.ip().octets()), from.port());
    let owners = table.lines().skip(1).filter_map(|row| {
        let mut columns = row.split_whitespace().skip(1);
        columns.next().filter(|local| local.ends_with(&from))?;
        let uid = columns.nth(5)?.parse().ok()?;
        // Skip closed sockets, as in TIME_WAIT: they have no inode, and appear to belong to root.
        (columns.nth(1)? != "0").then_some(uid)
    });
    owners.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

    #[tokio::test]
    async fn a_connection_of_this_process_is_trusted() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("it listens")).expect("a connection");
        let SocketAddr::V4(from) = client.local_addr().expect("it is connected") else {
            panic!("it is IPv4")
        };
        assert!(is_trusted(from).await);
    }

    #[test]
    fn the_owner_is_found_in_both_tables_and_closed_sockets_are_ignored() {
        let bytes = |ip: Ipv4Addr| format!("{:08X}", u32::from_ne_bytes(ip.octets()));
        let here = bytes(Ipv4Addr::LOCALHOST);
        let row = |from: &str, user: u32| {
            format!(
                "   0: {from} {here}:1F90 01 00000000:00000000 00:00000000 00000000  {user}  0 4711 1 0\n"
            )
        };
        let table = format!(
            "  sl  local_address rem_address\n{}{}{}",
            row(&format!("{here}:CF08"), 0).replace("4711", "0"),
            row(&format!("{here}:CF08"), 1000),
            row(&format!("0000000000000000FFFF0000{here}:CF09"), 1001)
        );
        let owner = |port| find_socket_owners(&table, SocketAddrV4::new(Ipv4Addr::LOCALHOST, port));
        assert_eq!((owner(0xcf08), owner(0xcf09), owner(0xcf0a)), (vec![1000], vec![1001], vec![]));
    }
}
