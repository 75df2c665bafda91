//! Preallocates WAL segments before they are needed.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::super::medium::is_out_of_space;
use crate::disk::DiskGauge;

pub(super) const SPARE_FILE: &str = "next.spare";

/// The retry interval for preallocating a segment on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a writer that waits for space checks whether the log is being closed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The next segment, prepared by a separate thread: filled with zeros and synced, under the name [`SPARE_FILE`].
/// The file stays when the log is closed, so that the log can be opened again even if the disk is full by
/// then.
pub(super) struct SpareSegments {
    requests: Option<Sender<()>>,
    ready: Receiver<io::Result<File>>,
    thread: Option<JoinHandle<()>>,
    closing: Arc<AtomicBool>,
}

impl SpareSegments {
    /// Starts the thread. On a full disk, [`SpareSegments::take`] fails at once for the first segment, but waits for
    /// space for later segments.
    pub(super) fn new(dir: &Path, segment_bytes: u64, gauge: DiskGauge) -> io::Result<Self> {
        let (request_sender, requests) = channel();
        let (spares, ready) = channel();
        let dir = dir.to_owned();
        let thread = std::thread::Builder::new()
            .name("raft-spare".into())
            .spawn(move || run_preallocator(&dir, segment_bytes, &gauge, &requests, &spares))?;
        let closing = Arc::default();
        let spares = Self { requests: Some(request_sender), ready, thread: Some(thread), closing };
        spares.prepare();
        Ok(spares)
    }

    /// Returns a flag that, once set, makes `take` stop waiting for disk space.
    pub(super) fn closing(&self) -> Arc<AtomicBool> {
        self.closing.clone()
    }

    /// Requests a new spare segment. The previous spare must have been taken and renamed.
    pub(super) fn prepare(&self) {
        // If the thread has stopped, `take` returns the error.
        let _ = self.requests.as_ref().map(|sender| sender.send(()));
    }

    pub(super) fn take(&self) -> io::Result<File> {
        loop {
            match self.ready.recv_timeout(POLL_INTERVAL) {
                Ok(spare) => return spare,
                Err(RecvTimeoutError::Timeout) if self.closing.load(Ordering::Relaxed) => {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(io::Error::other("the segment preallocation thread has stopped"));
                }
            }
        }
    }
}

impl Drop for SpareSegments {
    fn drop(&mut self) {
        drop(self.requests.take());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the segment preallocation thread panicked");
        }
    }
}

fn run_preallocator(
    dir: &Path,
    segment_bytes: u64,
    gauge: &DiskGauge,
    requests: &Receiver<()>,
    spares: &Sender<io::Result<File>>,
) {
    let path: PathBuf = dir.join(SPARE_FILE);
    let mut waits_for_space = false;
    while requests.recv().is_ok() {
        let spare = loop {
            match prepare_spare(&path, segment_bytes) {
                Err(error) if waits_for_space && is_out_of_space(&error) => {
                    gauge.record_full(dir, segment_bytes);
                    // Sleep before retrying, unless the log is closed. No request is lost here, because the next
                    // request is sent only after this segment was taken.
                    if let Err(RecvTimeoutError::Disconnected) = requests.recv_timeout(RETRY_INTERVAL) {
                        return;
                    }
                }
                result => break result,
            }
        };
        waits_for_space = true;
        gauge.clear();
        if spares.send(spare).is_err() {
            return;
        }
    }
}

/// Prepares the spare segment. An existing file is filled with zeros again, which takes no additional space.
fn prepare_spare(path: &Path, segment_bytes: u64) -> io::Result<File> {
    // A buffer on the heap would stay resident, because this thread allocates too rarely to release it.
    static ZEROS: [u8; 256 << 10] = [0; 256 << 10];

    let mut options = OpenOptions::new();
    let file = options.create(true).truncate(false).read(true).write(true).mode(0o600).open(path)?;
    let fill = || -> io::Result<()> {
        let mut offset = 0;
        while offset < segment_bytes {
            let len = (segment_bytes - offset).min(ZEROS.len() as u64);
            file.write_all_at(&ZEROS[..len as usize], offset)?;
            offset += len;
        }
        file.set_len(segment_bytes)?;
        file.sync_all()
    };
    if let Err(error) = fill() {
        // Remove the incomplete file to free its disk space.
        drop(std::fs::remove_file(path));
        return Err(error);
    }
    Ok(file)
}
