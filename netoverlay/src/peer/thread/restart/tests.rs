//! Two data threads over the loopback, one of which panics.

use std::os::fd::OwnedFd;

use tokio::sync::mpsc;

use super::*;
use crate::{
    peer::{
        IncomingStreams, Mesh,
        thread::tests::{NAMES, config, device, net, packet, routes},
    },
    testing::{TestCa, eventually},
};

/// The longest time from a panic until packets arrive again.
const WITHIN: Duration = Duration::from_millis(500);

struct Member {
    mesh: Mesh,
    events: mpsc::UnboundedReceiver<Event>,
    _accept: IncomingStreams,
    device: OwnedFd,
}

impl Member {
    fn start(ca: &TestCa, at: usize) -> Self {
        let (mesh, events, accept) = Mesh::start(config(at, ca, None)).unwrap();
        let (device, theirs) = device();
        mesh.add_device(net(), theirs);
        Self { mesh, events, _accept: accept, device }
    }

    fn send(&self, packet: &[u8]) {
        rustix::io::write(&self.device, packet).unwrap();
    }

    /// Whether `payload` has arrived at its container.
    fn has(&self, payload: &[u8]) -> bool {
        let mut buffer = [0; 2000];
        let mut found = false;
        while let Ok(length) = rustix::io::read(&self.device, &mut buffer[..]) {
            found |= buffer[..length].ends_with(payload);
        }
        found
    }

    async fn restarted(&mut self) -> String {
        let next = async {
            loop {
                if let Event::Restarted { why } = self.events.recv().await.expect("the mesh runs") {
                    return why;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(10), next).await.expect("it begins anew")
    }
}

/// Sends packets until one has arrived each way, and returns how long that took.
async fn exchange(members: &[Member; 2], word: &str) -> Duration {
    let begun = Instant::now();
    let mut came = [false; 2];
    eventually("packets arrive", async || {
        for (from, member) in members.iter().enumerate() {
            member.send(&packet(from, word.as_bytes()));
            came[from] |= member.has(word.as_bytes());
        }
        came == [true; 2]
    })
    .await;
    begun.elapsed()
}

#[tokio::test]
async fn packets_arrive_within_half_a_second_of_a_panic_over_bytes_of_containers_or_peers() {
    let ca = TestCa::new();
    let mut members = [0, 1].map(|at| Member::start(&ca, at));
    let underlays = [0, 1].map(|at: usize| members[at].mesh.listen());
    for (at, member) in members.iter().enumerate() {
        member.mesh.set_routes(routes(underlays, at));
    }
    exchange(&members, "first").await;
    // On the dialing node, and on the accepting one.
    for (at, sends, ending) in [
        (0, 0, CONTAINER_PANIC_SUFFIX),
        (1, 1, CONTAINER_PANIC_SUFFIX),
        (0, 1, PEER_PANIC_SUFFIX),
        (1, 0, PEER_PANIC_SUFFIX),
    ] {
        let before = members[at].mesh.counters().restarts();
        members[sends].send(&packet(sends, ending));
        let why = members[at].restarted().await;
        assert!(why.contains("panic: from a "), "{why}");
        let took = exchange(&members, &format!("after {why} at {at}")).await;
        assert!(took <= WITHIN, "{took:?} after {why} at {}", NAMES[at]);
        assert_eq!(members[at].mesh.counters().restarts(), before + 1);
    }
    // The thread still stops on request.
    assert_eq!(members[0].mesh.status().await.len(), 1);
    members.iter().for_each(|member| member.mesh.stop());
    assert!(members[0].mesh.status().await.is_empty());
}

#[tokio::test]
async fn a_thread_that_panics_on_every_read_restarts_at_most_three_times_a_second() {
    let mut member = Member::start(&TestCa::new(), 0);
    let begun = Instant::now();
    for _ in 0..8 {
        member.send(&packet(0, CONTAINER_PANIC_SUFFIX));
        member.restarted().await;
    }
    // Pauses of 25, 50, 100, 200, then 400 ms each; the first restart is immediate.
    assert!(begun.elapsed() >= Duration::from_millis(1575), "{:?}", begun.elapsed());
    assert_eq!(member.mesh.counters().restarts(), 8);
}
