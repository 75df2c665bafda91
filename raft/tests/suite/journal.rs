//! A state machine that stores every command, and the members of the clusters that replicate it.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rswarm_raft::{Entry, Frozen, Member, RaftId, StateMachine};

/// A state machine that stores every command.
#[derive(Clone, Default)]
pub struct Journal(Arc<Mutex<Vec<(u64, Bytes)>>>);

impl Journal {
    pub fn lines(&self) -> Vec<(u64, Bytes)> {
        self.0.lock().unwrap().clone()
    }

    pub fn has(&self, command: &str) -> bool {
        self.0.lock().unwrap().iter().any(|(_, bytes)| bytes == command)
    }
}

impl StateMachine for Journal {
    fn apply(&mut self, entries: Vec<Entry>) -> Vec<Bytes> {
        assert!(entries.iter().all(|entry| entry.bytes != "panic"), "asked to");
        let mut lines = self.0.lock().unwrap();
        let response = |entry: Entry| {
            lines.push((entry.index, entry.bytes));
            Bytes::from(lines.len().to_string())
        };
        entries.into_iter().map(response).collect()
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(FrozenJournal(self.lines()))
    }

    fn restore(&mut self, _: u64, from: &mut dyn Read) -> io::Result<()> {
        let mut all = Vec::new();
        from.read_to_end(&mut all)?;
        let mut rest = &all[..];
        let mut lines = Vec::new();
        while let Some((head, tail)) = rest.split_first_chunk::<16>() {
            let index = u64::from_le_bytes(head[..8].try_into().unwrap());
            let (line, tail) = tail.split_at(u64::from_le_bytes(head[8..].try_into().unwrap()) as usize);
            lines.push((index, Bytes::copy_from_slice(line)));
            rest = tail;
        }
        *self.0.lock().unwrap() = lines;
        Ok(())
    }
}

pub struct FrozenJournal(pub Vec<(u64, Bytes)>);

impl Frozen for FrozenJournal {
    fn write(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        for (index, line) in self.0 {
            to.write_all(&index.to_le_bytes())?;
            to.write_all(&(line.len() as u64).to_le_bytes())?;
            to.write_all(&line)?;
        }
        Ok(())
    }
}

pub fn member(id: u64) -> Member {
    Member { id: RaftId(id), addr: format!("10.0.0.{id}:2377"), node: format!("node{id}") }
}
