//! The files that hold log segments: real files, or simulated files that can lose unsynced data.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::disk::DiskGauge;

/// The storage backend for the files of a log.
#[derive(Clone, Debug, Default)]
pub(crate) struct StorageBackend {
    /// The disk's health metrics.
    pub(crate) gauge: DiskGauge,
    #[cfg(feature = "sim")]
    pub(crate) sim: crate::sim::Sim,
}

pub(crate) struct SegmentFile {
    file: Arc<File>,
    gauge: DiskGauge,
    #[cfg(feature = "sim")]
    disk: Option<crate::sim::Disk>,
}

pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl SegmentFile {
    pub(crate) fn new(file: File, backend: &StorageBackend) -> Self {
        Self {
            file: Arc::new(file),
            gauge: backend.gauge.clone(),
            #[cfg(feature = "sim")]
            disk: backend.sim.disk.clone(),
        }
    }

    pub(crate) fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        #[cfg(feature = "sim")]
        if let Some(disk) = &self.disk {
            return disk.write(&self.file, bytes, offset);
        }
        self.file.write_all_at(bytes, offset)
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.gauge.begin_sync();
        let synced = self.sync_file();
        self.gauge.end_sync();
        synced
    }

    fn sync_file(&self) -> io::Result<()> {
        #[cfg(feature = "sim")]
        if let Some(disk) = &self.disk {
            return disk.sync(&self.file);
        }
        self.file.sync_data()
    }
}
