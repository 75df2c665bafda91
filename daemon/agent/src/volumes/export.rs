//! Measures this node's volume copies, and exports their files as an archive.

use super::{NodeVolumes, run_blocking, wire};
use pb::measure_volumes_response::Copy;
use rswarm_base::rpc::{Sink, Stream, stream_from_channel};
use rswarm_containers::host_path;
use rswarm_containers::volume::sync::{archive, measure_tree};
use rswarm_control::model::CopyLocation;
use rswarm_proto::v1 as pb;
use std::io::{self, BufWriter, Write};
use tokio::sync::mpsc;
use tonic::Status;

/// The subdirectory of a volume copy that is mounted into containers.
const DATA_DIR: &str = "_data";

pub(crate) async fn measure(volumes: &NodeVolumes, moves_only: bool) -> Result<Vec<Copy>, Status> {
    let move_to_proto = |((name, generation), incoming): (&(String, u64), &super::IncomingMove)| Copy {
        name: name.clone(),
        location: pb::CopyLocation::Incoming.into(),
        generation: *generation,
        bytes: incoming.bytes,
        total_bytes: incoming.total_bytes,
        ..Copy::default()
    };
    let mut measured: Vec<Copy> = volumes.lock_incoming_moves().iter().map(move_to_proto).collect();
    if moves_only {
        return Ok(measured);
    }
    let store = volumes.store.clone();
    // Use a separate thread for paths that may hang, because an administrator may have mounted a file system inside a
    // volume.
    let stored = host_path::run("the volume store", move || {
        let copies = store.list_copies(&Default::default())?.into_values().flatten();
        let copies = copies.filter(|it| {
            matches!(it.location, CopyLocation::Active | CopyLocation::Stale) && !it.has_options
        });
        let measured = copies.filter_map(|copy| {
            let used =
                measure_tree(&store.copy_path(&copy.name, copy.location, copy.generation).join(DATA_DIR))
                    .ok()?;
            let location = pb::CopyLocation::from(copy.location).into();
            let generation = copy.generation;
            Some(Copy {
                name: copy.name,
                location,
                generation,
                bytes: used.bytes,
                modified_ms: used.modified_ms,
                ..Copy::default()
            })
        });
        anyhow::Ok(measured.collect::<Vec<_>>())
    });
    measured.extend(stored.await.map_err(Into::into).flatten().map_err(error_status)?);
    Ok(measured)
}

/// Exports a volume as a tar archive: the active copy, or else the latest stale copy.
pub(crate) async fn export(
    volumes: &NodeVolumes,
    name: &str,
) -> Result<Stream<pb::ExportVolumeChunk>, Status> {
    let pin = volumes.store.pin_volume(name);
    // Prefer `list_copies`, which excludes the empty placeholder copy that is created for a read-only mount.
    let store = volumes.store.clone();
    let mut listed = run_blocking(move || store.list_copies(&std::collections::BTreeSet::new()))
        .await
        .map_err(error_status)?;
    let copies = match listed.remove(name) {
        Some(copies) => copies,
        None => volumes.copies_of(name).await.map_err(error_status)?,
    };
    let stored =
        copies.iter().filter(|copy| matches!(copy.location, CopyLocation::Active | CopyLocation::Stale));
    let copy = stored.max_by_key(|copy| (copy.location == CopyLocation::Active, copy.generation));
    let copy = copy.ok_or_else(|| Status::not_found(format!("the node has no copy of volume {name}")))?;
    if copy.has_options {
        return Err(Status::failed_precondition(format!(
            "volume {name} is on another file system; archive it there"
        )));
    }
    let path = volumes.store.copy_path(name, copy.location, copy.generation).join(DATA_DIR);
    host_path::ensure_responsive(&path).await.map_err(|error| error_status(error.into()))?;
    let (sink, chunks) = mpsc::channel(8);
    let is_in_use = copy.location == CopyLocation::Active && volumes.volumes_in_use().contains(name);
    let _ = sink.send(Ok(pb::ExportVolumeChunk { is_in_use, ..Default::default() })).await;
    rswarm_base::background::spawn(async move {
        let out = BufWriter::with_capacity(wire::BATCH_BYTES, ChunkWriter(sink.clone()));
        if let Err(error) = run_blocking(move || archive::pack(&path, out).map(|()| drop(pin))).await {
            let _ = sink.send(Err(error_status(error))).await;
        }
    });
    Ok(stream_from_channel(chunks))
}

struct ChunkWriter(Sink<pb::ExportVolumeChunk>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = pb::ExportVolumeChunk { data: bytes.to_vec().into(), is_in_use: false };
        self.0.blocking_send(Ok(chunk)).map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn error_status(error: anyhow::Error) -> Status {
    Status::failed_precondition(format!("{error:#}"))
}
