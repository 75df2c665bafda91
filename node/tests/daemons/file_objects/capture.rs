//! Captures the packets on all interfaces of a sandbox, and counts those that match.

use crate::sandbox::Sandbox;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The size of the socket's receive buffer.
const RECEIVE_BUFFER_BYTES: usize = 64 << 20;

/// A packet capture that runs until it is dropped.
pub struct Capture {
    found: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Capture {
    /// Starts counting the packets that match a predicate.
    pub fn start(sandbox: &Sandbox, is_match: impl Fn(&[u8]) -> bool + Send + 'static) -> Self {
        let open =
            || socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
        let socket = sandbox.netns.run(open).expect("the namespace exists").expect("a socket for packets");
        setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES).expect("a receive buffer");
        // `UdpSocket::recv` works on any kind of socket.
        let socket = UdpSocket::from(socket);
        socket.set_read_timeout(Some(Duration::from_millis(50))).expect("a nonzero timeout");
        let found = Arc::<AtomicUsize>::default();
        let stop = Arc::<AtomicBool>::default();
        let count = found.clone();
        let should_stop = stop.clone();
        let thread = thread::spawn(move || {
            let mut packet = vec![0; 256 << 10];
            while !should_stop.load(Ordering::Relaxed) {
                // The read times out when there are no packets.
                if let Ok(length) = socket.recv(&mut packet)
                    && is_match(&packet[..length])
                {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        Self { found, stop, thread: Some(thread) }
    }

    /// The number of matching packets so far.
    pub fn found(&self) -> usize {
        self.found.load(Ordering::Relaxed)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
