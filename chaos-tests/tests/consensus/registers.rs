//! The replicated state machine of the simulation: registers with writes and conditional writes. It remembers
//! requests as the cluster's state does, so that a repeated request takes effect once.

use super::record::Record;
use bytes::Bytes;
use rswarm_chaos::history::RegisterOp;
use rswarm_control::{RequestCache, RequestId, Timestamp};
use rswarm_raft::{Entry, Frozen, StateMachine};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};

/// A command: a register, and a write or a conditional write. The register and the new value make it unique,
/// and are the request's id as well.
pub fn encode(register: u64, act: RegisterOp) -> Bytes {
    let (kind, expected, new) = match act {
        RegisterOp::Write(new) => (0, 0, new),
        RegisterOp::Swap { expected, new, .. } => (1, expected, new),
        RegisterOp::Read(_) => unreachable!("reads are not proposed"),
    };
    [kind, register, expected, new].into_iter().flat_map(u64::to_le_bytes).collect::<Vec<u8>>().into()
}

/// The registers of one manager, as clients read them.
#[derive(Clone, Default)]
pub struct View(Arc<Mutex<BTreeMap<u64, u64>>>);

impl View {
    pub fn get(&self, register: u64) -> u64 {
        self.0.lock().unwrap().get(&register).copied().unwrap_or(0)
    }

    pub fn all(&self) -> BTreeMap<u64, u64> {
        self.0.lock().unwrap().clone()
    }
}

pub struct Registers {
    view: View,
    record: Record,
    requests: RequestCache<bool>,
    /// An injected bug: requests that were carried out are not remembered.
    forgets_requests: bool,
}

impl Registers {
    pub fn new(record: Record, forgets_requests: bool) -> (Self, View) {
        let view = View::default();
        (Self { view: view.clone(), record, requests: RequestCache::default(), forgets_requests }, view)
    }
}

fn decode_words(bytes: &[u8]) -> Vec<u64> {
    bytes.chunks_exact(8).map(|word| u64::from_le_bytes(word.try_into().unwrap())).collect()
}

impl StateMachine for Registers {
    fn apply(&mut self, entries: Vec<Entry>) -> Vec<Bytes> {
        let mut registers = self.view.0.lock().unwrap();
        let apply = |entry: Entry| {
            self.record.applied(entry.index, &entry.bytes);
            let words = decode_words(&entry.bytes);
            let &[kind, register, expected, new] = &words[..] else { return Bytes::from_static(&[2]) };
            let request = RequestId(u128::from(register) << 64 | u128::from(new));
            if let Some(matches_expected) = self.requests.stored_response(request) {
                return Bytes::copy_from_slice(&[(*matches_expected).into()]);
            }
            let matches_expected = kind == 0 || registers.get(&register).copied().unwrap_or(0) == expected;
            if matches_expected {
                registers.insert(register, new);
                self.record.took_effect(entry.index, request);
            }
            if !self.forgets_requests {
                self.requests.record(request, Timestamp(entry.index), matches_expected);
            }
            Bytes::copy_from_slice(&[matches_expected.into()])
        };
        entries.into_iter().map(apply).collect()
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        let requests = self.requests.iter().map(|(id, at, matches_expected)| {
            [(id.0 >> 64) as u64, id.0 as u64, at.0, u64::from(*matches_expected)]
        });
        Box::new(FrozenRegisters(self.view.all(), requests.collect()))
    }

    fn restore(&mut self, _: u64, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let words = decode_words(&bytes);
        let (count, rest) = words.split_first().ok_or(io::ErrorKind::InvalidData)?;
        let (registers, requests) =
            rest.split_at_checked(2 * *count as usize).ok_or(io::ErrorKind::InvalidData)?;
        let request = |words: &[u64]| {
            let id = u128::from(words[0]) << 64 | u128::from(words[1]);
            (RequestId(id), Timestamp(words[2]), words[3] == 1)
        };
        self.requests = requests.chunks_exact(4).map(request).collect();
        *self.view.0.lock().unwrap() = registers.chunks_exact(2).map(|pair| (pair[0], pair[1])).collect();
        Ok(())
    }
}

struct FrozenRegisters(BTreeMap<u64, u64>, Vec<[u64; 4]>);

impl Frozen for FrozenRegisters {
    fn write(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let count = self.0.len() as u64;
        let registers = self.0.into_iter().flat_map(|(register, value)| [register, value]);
        let words = [count].into_iter().chain(registers).chain(self.1.into_iter().flatten());
        to.write_all(&words.flat_map(u64::to_le_bytes).collect::<Vec<u8>>())
    }
}
