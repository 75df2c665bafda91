//! Finds the user behind a local connection with `lsof`, on systems without `/proc/net/tcp`.

use std::net::SocketAddrV4;
use std::time::Duration;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The UID that connected to this process from `peer`. Returns `None` if `lsof` fails or cannot see the socket.
pub(super) async fn find_owner(peer: SocketAddrV4) -> Option<u32> {
    let mut lsof = Command::new("lsof");
    lsof.env("PATH", "/usr/sbin:/usr/bin").args(["-nPw", "-Fpun", &format!("-iTCP:{}", peer.port())]);
    let output = tokio::time::timeout(TIMEOUT, lsof.kill_on_drop(true).output()).await.ok()?.ok()?;
    parse_owner(str::from_utf8(&output.stdout).ok()?, std::process::id(), &peer.to_string())
}

/// Finds the UID of the peer's socket in `lsof -F` output. Each line is a field letter and a value: a process (`p`) is
/// followed by its user (`u`) and its sockets (`n`).
fn parse_owner(output: &str, server_pid: u32, peer: &str) -> Option<u32> {
    let mut pid = None;
    let mut uid = None;
    let mut sockets = Vec::new();
    for line in output.lines() {
        match line.split_at_checked(1)? {
            ("p", number) => (pid, uid) = (number.parse().ok(), None),
            ("u", number) => uid = number.parse().ok(),
            ("n", name) => sockets.extend(name.split_once("->").map(|addresses| (pid, uid, addresses))),
            _ => {}
        }
    }
    // Connections to different servers can share a source port, so both addresses must match.
    let (.., (server, _)) =
        sockets.iter().find(|(pid, _, (_, to))| *pid == Some(server_pid) && *to == peer)?;
    sockets.iter().find(|(.., addresses)| *addresses == (peer, *server)).and_then(|(_, uid, _)| *uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_other_end_of_the_connection_identifies_the_user() {
        let server = "p10\nu501\nf9\nn127.0.0.1:8080->127.0.0.1:5000\n";
        for (others, owner) in [
            ("p11\nu502\nf3\nn127.0.0.1:5000->127.0.0.1:8080\n", Some(502)),
            ("", None),
            ("p11\nu501\nn127.0.0.1:5000->127.0.0.1:9090\n", None),
            ("p11\nu501\nn127.0.0.1:50001->127.0.0.1:8080\n", None),
            ("p11\nu501\nn127.0.0.1:5000\n", None),
            ("p11\nn127.0.0.1:5000->127.0.0.1:8080\n", None),
        ] {
            assert_eq!(parse_owner(&format!("{server}{others}"), 10, "127.0.0.1:5000"), owner, "{others}");
        }
        assert_eq!(parse_owner("", 10, "127.0.0.1:5000"), None);
    }
}
