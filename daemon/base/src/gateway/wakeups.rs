//! Local events that make the reconciler check its gateway again.

use crate::sockets;
use crate::timer::sleep_coalesced;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::UnixStream;

/// How often to retry ports that another process is using.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Resolves when the gateway on this stream exits. A gateway never sends unsolicited data, so a read means EOF.
pub(super) async fn wait_for_exit(gateway: Option<&UnixStream>) {
    let Some(gateway) = gateway else { return std::future::pending().await };
    while gateway.readable().await.is_ok() {
        match gateway.try_read(&mut [0]) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => return,
        }
    }
}

/// Returns when one of these addresses is free. Never returns if there are none.
pub(super) async fn wait_for_free_address(addrs: &BTreeSet<SocketAddr>) {
    loop {
        sleep_coalesced(POLL_INTERVAL).await;
        if addrs.iter().any(|addr| sockets::listen(*addr).is_ok()) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_gateway_exit_is_detected_and_not_confused_with_a_response() {
        let (mut daemon, gateway) = UnixStream::pair().expect("a pair");
        gateway.writable().await.expect("it is open");
        gateway.try_write(&[1]).expect("there is room");
        assert_eq!(daemon.read_u8().await.expect("an answer"), 1);
        assert!(timeout(Duration::from_millis(50), wait_for_exit(Some(&daemon))).await.is_err());
        drop(gateway);
        timeout(Duration::from_secs(10), wait_for_exit(Some(&daemon))).await.expect("it has ended");
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_is_retried_once_it_is_free() {
        let other = sockets::listen(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        let ports = [other.local_addr().expect("it has an address")].into();
        assert!(timeout(10 * POLL_INTERVAL, wait_for_free_address(&ports)).await.is_err());
        drop(other);
        timeout(10 * POLL_INTERVAL, wait_for_free_address(&ports)).await.expect("it is free");
    }
}
