//! The packets on all links of a room, searched for a text.

use crate::sandbox::Sandbox;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The kernel keeps so many bytes until they are read.
const WAITING: usize = 64 << 20;

/// A search that goes on until it is dropped.
pub struct Capture {
    found: Arc<AtomicUsize>,
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Capture {
    /// Searches all packets from now on with this function.
    pub fn start(sandbox: &Sandbox, has: impl Fn(&[u8]) -> bool + Send + 'static) -> Self {
        let open =
            || socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
        let socket = sandbox.netns.run(open).expect("the namespace is there").expect("a socket for packets");
        setsockopt(&socket, sockopt::RcvBufForce, &WAITING).expect("room for packets");
        // Any kind of socket reads in this way.
        let socket = UdpSocket::from(socket);
        socket.set_read_timeout(Some(Duration::from_millis(50))).expect("a time");
        let (found, ends) = (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
        let (count, is_over) = (found.clone(), ends.clone());
        let thread = thread::spawn(move || {
            let mut packet = vec![0; 256 << 10];
            while !is_over.load(Ordering::Relaxed) {
                // Without packets, the time runs out.
                if let Ok(length) = socket.recv(&mut packet)
                    && has(&packet[..length])
                {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        Self { found, ends, thread: Some(thread) }
    }

    /// The number of packets with the text so far.
    pub fn found(&self) -> usize {
        self.found.load(Ordering::Relaxed)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
