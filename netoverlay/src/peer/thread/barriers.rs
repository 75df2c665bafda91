//! Barriers: markers that flush the packet path to a peer. A barrier is sent after the packets queued in the TUN
//! devices, and is acknowledged once the peer has delivered those packets and sent its containers' immediate replies.
//! This proves that no earlier packet is still in flight, however busy both machines are.

use std::mem;

use bytes::Bytes;
use quinn_proto::ConnectionHandle;
use tokio::sync::mpsc;

use super::{DEVICE_READS_MAX, Driver};
use crate::{
    decide::{datagram::Barrier, fast::FastMap},
    table::NodeId,
};

/// The maximum number of packets queued in a device (`TUN_READQ_SIZE` in the kernel). After this
/// many reads, the packets from before the barrier have been read, even if the device is never empty.
const DEVICE_QUEUE_LEN: usize = 500;
/// The limit on unsent barriers, and separately on unacknowledged barriers. Excess barriers are dropped, and the caller
/// has to retry.
const PENDING_MAX: usize = 4096;

/// Tracks the unsent and unacknowledged barriers (flush markers) of all connections.
#[derive(Default)]
pub(super) struct Barriers {
    count: u64,
    /// Barriers to send once the packets queued in the TUN devices have been read.
    due: Vec<PendingBarrier>,
    /// Barriers that have not been acknowledged yet.
    unacknowledged: FastMap<u64, (ConnectionHandle, mpsc::Sender<bool>)>,
    /// The callers whose barriers were acknowledged in this iteration.
    acknowledged: Vec<mpsc::Sender<bool>>,
}

struct PendingBarrier {
    handle: ConnectionHandle,
    barrier: Barrier,
    iterations: usize,
}

impl Barriers {
    fn request(&mut self, handle: ConnectionHandle, reply: mpsc::Sender<bool>) {
        self.unacknowledged.retain(|_, (_, reply)| !reply.is_closed());
        if self.unacknowledged.len() < PENDING_MAX {
            self.count += 1;
            self.unacknowledged.insert(self.count, (handle, reply));
            self.due.push(PendingBarrier {
                handle,
                barrier: Barrier { number: self.count, is_ack: false },
                iterations: 0,
            });
        }
    }

    /// Handles a received barrier. The packets before it are delivered later in this iteration.
    pub fn receive(&mut self, handle: ConnectionHandle, barrier: Barrier) {
        if barrier.is_ack {
            // Only the peer to which a barrier was sent may acknowledge it.
            if self.unacknowledged.get(&barrier.number).is_some_and(|(sent, _)| *sent == handle)
                && let Some((_, reply)) = self.unacknowledged.remove(&barrier.number)
            {
                self.acknowledged.push(reply);
            }
        } else if self.due.len() < PENDING_MAX {
            self.due.push(PendingBarrier {
                handle,
                barrier: Barrier { is_ack: true, ..barrier },
                iterations: 0,
            });
        }
    }

    /// Whether any barriers are waiting to be sent after the packets queued in the TUN devices.
    pub fn are_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Notifies the callers whose barriers were acknowledged, which means that all earlier packets were delivered.
    pub fn notify_callers(&mut self) {
        for reply in self.acknowledged.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply.try_send(true);
        }
    }

    /// Drops the barriers of a connection that is gone.
    pub fn remove_connection(&mut self, handle: ConnectionHandle) {
        self.due.retain(|due| due.handle != handle);
        for (_, (_, reply)) in self.unacknowledged.extract_if(|_, (sent, _)| *sent == handle) {
            let _ = reply.try_send(false);
        }
    }
}

impl Driver {
    /// Sends a barrier to a peer, after the packets queued in the devices. `reply` receives whether it was
    /// acknowledged; `false` if there is no connection to the peer.
    pub(super) fn send_barrier(&mut self, node: &NodeId, reply: mpsc::Sender<bool>) {
        if let Some(handle) = self.slot_of(node).and_then(|slot| self.peers[slot].state.usable_connection()) {
            self.barriers.request(handle, reply);
        } else {
            let _ = reply.try_send(false);
        }
    }

    /// Sends the barriers that are due, after the devices have been drained or read up to the per-iteration limit.
    pub(super) fn send_due_barriers(&mut self, all_read: bool) {
        for mut due in mem::take(&mut self.barriers.due) {
            due.iterations += 1;
            if !all_read && due.iterations * DEVICE_READS_MAX < DEVICE_QUEUE_LEN {
                self.barriers.due.push(due);
            } else if let Some(link) = self.links.get_mut(&due.handle) {
                let _ = link.connection.datagrams().send(Bytes::from(due.barrier.to_datagram()), true);
            }
        }
    }
}
