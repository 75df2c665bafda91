//! A WAL writer for simulations. It uses the simulated clock instead of a thread, so a run depends only on its seed.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{Op, Writer, closed_error, reject};
use crate::sim::{Disk, Sim};

/// How often a full disk is polled for space.
const DISK_FULL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The handle to the simulated writer. Closing it fails operations that are still queued.
pub(super) struct SimulatedWriter {
    ops: UnboundedSender<Op>,
    writer: Shared,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Option<Writer>>>);

impl Shared {
    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}

impl SimulatedWriter {
    pub(super) fn start(writer: Writer, disk: Disk, sim: Sim) -> Self {
        let (ops, queue) = unbounded_channel();
        let writer = Shared(Arc::new(Mutex::new(Some(writer))));
        tokio::spawn(run(writer.clone(), queue, disk, sim));
        Self { ops, writer }
    }

    pub(super) fn push(&self, op: Op) {
        if let Err(unsent) = self.ops.send(op) {
            reject(unsent.0, closed_error);
        }
    }

    pub(super) fn close(&self) {
        if let Some(mut writer) = self.writer.writer().take() {
            writer.finish();
        }
    }
}

async fn run(shared: Shared, mut queue: UnboundedReceiver<Op>, disk: Disk, sim: Sim) {
    while let Some(first) = queue.recv().await {
        // Wait while the simulated disk (not the real disk) has no space for the next segment.
        while disk.is_full() && shared.writer().as_ref().is_some_and(Writer::is_segment_nearly_full) {
            tokio::time::sleep(DISK_FULL_POLL_INTERVAL).await;
        }
        let mut next = Some(first);
        while let Some(op) = next {
            match shared.writer().as_mut() {
                Some(writer) => writer.handle_op(op),
                None => reject(op, closed_error),
            }
            next = queue.try_recv().ok();
        }
        if let Some(writer) = shared.writer().as_mut() {
            let written = writer.write();
            writer.record_result(written);
            if sim.injected_faults.ack_before_sync {
                writer.acknowledge();
            }
        }
        let gauge = shared.writer().as_ref().map(|writer| writer.backend.gauge.clone());
        if let Some(gauge) = gauge {
            gauge.begin_sync();
        }
        tokio::time::sleep(disk.sync_time()).await;
        if let Some(writer) = shared.writer().as_mut() {
            let flushed = writer.flush();
            writer.record_result(flushed);
            // The batch may not have needed a sync.
            writer.backend.gauge.end_sync();
        }
    }
}
