//! Snapshots of the whole state. They are written and read object by object, so that neither side holds the
//! state twice.
//!
//! A snapshot begins with an 8-byte magic number, whose last byte is the format version digit. Records follow, each a
//! 4-byte little-endian length and a message. The last record contains the number of preceding records. There are no
//! checksums here; the log protects the files that it stores against corruption.

use crate::convert::{Invalid, OnWire, Problem, decode_task, field, task_without_spec};
use crate::v1::store as disk;
use crate::v1::store::record::{
    End, Forgotten, Gateway, Happened, Head, RemovedNode, Request, SharedSpec, Volumes, What,
};
use prost::Message;
use rswarm_control::model::{Cluster, Service, TaskSpec};
use rswarm_control::{ServiceId, Snapshot, State, Timestamp, each_table};
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

/// Maximum size of a record, in bytes.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

const MAGIC: [u8; 8] = *b"RSWSNAP1";

/// An error from reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The bytes could not be read.
    #[error("cannot read the snapshot")]
    Io(#[from] io::Error),
    /// The data does not begin with a snapshot's magic number.
    #[error("this is not a snapshot, or one of a newer format; install a newer rswarm")]
    Format,
    /// A record is not a valid message, or is out of order.
    #[error("record {record} of the snapshot is corrupt: {why}")]
    Damaged {
        /// The record's number, from 0.
        record: u64,
        /// A description of the corruption.
        why: String,
    },
    /// A record contains an invalid value.
    #[error("record {record} of the snapshot is invalid")]
    Invalid {
        /// The record's number, from 0.
        record: u64,
        /// The invalid field, and what is wrong with it.
        source: Invalid,
    },
}

/// Writes the whole state.
///
/// # Errors
/// If `to` fails, or an object is larger than [`RECORD_BYTES_MAX`].
pub fn write_snapshot(state: &State, to: &mut dyn Write) -> io::Result<()> {
    let snapshot = state.snapshot();
    let Snapshot { index, clock, next_number, next_raft, forgotten, .. } = snapshot;
    to.write_all(&MAGIC)?;
    let mut to = RecordWriter { writer: to, written: 0, buffer: Vec::new() };
    to.put(What::Head(Head { index, clock_ms: clock.0, next_number, next_raft }))?;
    if let Some(cluster) = &snapshot.cluster {
        to.put(What::Cluster(cluster.to_wire()))?;
    }
    write_objects(&snapshot, &mut to)?;
    for (node, at) in snapshot.removed_nodes {
        to.put(What::RemovedNode(RemovedNode { node: node.to_wire(), at_ms: at.0 }))?;
    }
    for (node, names) in snapshot.volumes {
        to.put(What::Volumes(Volumes { node: node.to_wire(), names: names.to_wire() }))?;
    }
    for (node, network, address) in snapshot.gateways {
        let node = node.to_wire();
        let network = network.to_wire();
        to.put(What::Gateway(Gateway { node, network, address: address.to_wire() }))?;
    }
    let mut specs = SpecCache::default();
    snapshot.services.iter().for_each(|service| specs.add_service(service));
    for task in snapshot.tasks {
        let key = (task.service, task.spec_version);
        if !specs
            .0
            .get(&key)
            .is_some_and(|existing| Arc::ptr_eq(existing, &task.spec) || *existing == task.spec)
        {
            to.put(What::Spec(SharedSpec {
                service: task.service.to_wire(),
                spec_version: task.spec_version,
                spec: task.spec.to_wire(),
            }))?;
            specs.0.insert(key, task.spec.clone());
        }
        to.put(What::Task(task_without_spec(&task)))?;
    }
    for (request, at, response) in snapshot.requests {
        to.put(What::Request(Request {
            request: request.to_wire(),
            at_ms: at.0,
            answer: response.to_wire(),
        }))?;
    }
    to.put(What::Forgotten(Forgotten { index: forgotten }))?;
    for event in snapshot.events {
        to.put(What::Happened(Happened { event: event.to_wire() }))?;
    }
    let records = to.written;
    to.put(What::End(End { records }))
}

/// Reads a snapshot written by [`write_snapshot`], without reading past its end.
///
/// # Errors
/// If `from` fails, or does not contain a snapshot in a known format. Never panics, and allocates only in proportion to
/// the bytes read.
pub fn read_snapshot(from: &mut dyn Read) -> Result<State, SnapshotError> {
    let mut magic = [0; MAGIC.len()];
    from.read_exact(&mut magic)?;
    if magic != MAGIC {
        return Err(SnapshotError::Format);
    }
    let mut snapshot = Snapshot::default();
    let mut specs = SpecCache::default();
    let mut buffer = Vec::new();
    for record in 0.. {
        let damaged = |why: String| SnapshotError::Damaged { record, why };
        read_record(from, &mut buffer, record)?;
        let message = disk::Record::decode(buffer.as_slice()).map_err(|error| damaged(error.to_string()))?;
        let payload = message.what.ok_or_else(|| damaged("the record is of an unknown kind".into()))?;
        if matches!(payload, What::Head(_)) != (record == 0) {
            return Err(damaged("the header must be the first record and appear only once".into()));
        }
        if let What::End(End { records }) = payload {
            return if records == record {
                Ok(State::restore(snapshot))
            } else {
                Err(damaged(format!("expected {records} records, found {record}")))
            };
        }
        restore_record(&mut snapshot, &mut specs, payload)
            .map_err(|source| SnapshotError::Invalid { record, source })?;
    }
    unreachable!("a snapshot of 2^64 records cannot be read")
}

macro_rules! records {
    ($(
        $(#[$doc:meta])+
        $table:ident: $key:ty => $kind:ident $([record $record:ident])? $([key $field:ident])? $([put $put:ident])?
        [restore $($policy:expr),+],
    )+) => {
        /// Writes one record per object, for each table that declares a record type.
        fn write_objects(snapshot: &Snapshot, to: &mut RecordWriter) -> io::Result<()> {
            $($(for object in &snapshot.$table {
                to.put(What::$record(object.to_wire()))?;
            })?)+
            Ok(())
        }

        fn restore_record(snapshot: &mut Snapshot, specs: &mut SpecCache, what: What) -> Result<(), Invalid> {
            let is_service = matches!(what, What::Service(_));
            match what {
                $($(What::$record(object) => snapshot.$table.push(OnWire::from_wire(object)?),)?)+
                What::Head(Head { index, clock_ms, next_number, next_raft }) => {
                    snapshot.index = index;
                    snapshot.clock = Timestamp(clock_ms);
                    snapshot.next_number = next_number;
                    snapshot.next_raft = next_raft;
                }
                What::Cluster(cluster) => snapshot.cluster = Some(Arc::new(Cluster::try_from(cluster)?)),
                What::RemovedNode(RemovedNode { node, at_ms }) => {
                    snapshot.removed_nodes.push((field("node", node)?, Timestamp(at_ms)));
                }
                What::Volumes(Volumes { node, names }) => {
                    snapshot.volumes.push((field("node", node)?, field("names", names)?));
                }
                What::Gateway(Gateway { node, network, address }) => {
                    snapshot.gateways.push((
                        field("node", node)?,
                        field("network", network)?,
                        field("address", address)?,
                    ));
                }
                What::Spec(SharedSpec { service, spec_version, spec }) => {
                    specs.0.insert((field("service", service)?, spec_version), field("spec", spec)?);
                }
                What::Task(wire) => {
                    let service: ServiceId = field("service", wire.service.clone())?;
                    let spec = specs.0.get(&(service, wire.spec_version));
                    let spec = spec.ok_or_else(|| Invalid::new("spec", Problem::Missing))?;
                    snapshot.tasks.push(Arc::new(decode_task(wire, spec.clone())?));
                }
                What::Request(Request { request, at_ms, answer: response }) => {
                    let request = field("request", request)?;
                    let response = field("answer", response)?;
                    snapshot.requests.push((request, Timestamp(at_ms), response));
                }
                What::Forgotten(Forgotten { index }) => snapshot.forgotten = index,
                What::Happened(Happened { event }) => snapshot.events.push(field("event", event)?),
                What::End(_) => {}
            }
            if let Some(service) = snapshot.services.last().filter(|_| is_service) {
                specs.add_service(service);
            }
            Ok(())
        }
    };
}
each_table!(records);

/// The task specs read so far, by service and `spec_version`.
#[derive(Default)]
struct SpecCache(HashMap<(ServiceId, u64), Arc<TaskSpec>>);

impl SpecCache {
    fn add_service(&mut self, service: &Service) {
        self.0.insert((service.id, service.spec_version), service.spec.task.clone());
    }
}

struct RecordWriter<'a> {
    writer: &'a mut dyn Write,
    written: u64,
    buffer: Vec<u8>,
}

impl RecordWriter<'_> {
    fn put(&mut self, payload: What) -> io::Result<()> {
        let record = disk::Record { what: Some(payload) };
        let length = record.encoded_len();
        if length > RECORD_BYTES_MAX {
            let reason = format!("an object of {length} bytes is too large for a snapshot");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        self.buffer.clear();
        self.buffer.extend(u32::try_from(length).expect("RECORD_BYTES_MAX is below 2^32").to_le_bytes());
        record.encode(&mut self.buffer).expect("a Vec grows as needed");
        self.written += 1;
        self.writer.write_all(&self.buffer)
    }
}

/// Reads one record into `buffer`, which grows as bytes arrive and not according to the stated length.
fn read_record(from: &mut dyn Read, buffer: &mut Vec<u8>, record: u64) -> Result<(), SnapshotError> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > RECORD_BYTES_MAX {
        return Err(SnapshotError::Damaged {
            record,
            why: format!("the record's length, {length} bytes, exceeds the limit"),
        });
    }
    buffer.clear();
    let read = from.take(length as u64).read_to_end(buffer)?;
    if read < length {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(())
}
