//! Fixtures: storage in memory that fails on demand, and trees of files.

mod failures;
mod parsers;
mod programs;
mod snapshots;
mod storage;

use crate::tree::{DIRECTORY, REGULAR};
use crate::{Entry, Item, NewSnapshot, Repository, Result, SnapshotWriter, Storage, StoredFile};
use bytes::Bytes;
use rswarm_control::WallTime;
use rswarm_control::reconcile::backups::SnapshotInfo;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};

type Tree = Vec<(Entry, Vec<u8>)>;
type Files = BTreeMap<String, Bytes>;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// This operation and all later ones fail.
    Crash,
    /// This operation takes effect, but reports a failure.
    LostResponse,
    /// All writes from now on fail.
    Full,
}

#[derive(Default)]
struct Memory(Mutex<State>);

#[derive(Default)]
struct State {
    files: Files,
    operations: usize,
    fault: Option<(usize, Fault)>,
}

impl Memory {
    fn with_files(files: Files) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { files, ..State::default() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn files(&self, prefix: &str) -> Files {
        self.state().files.clone().into_iter().filter(|(path, _)| path.starts_with(prefix)).collect()
    }

    fn remove_all(&self, prefix: &str) {
        self.state().files.retain(|path, _| !path.starts_with(prefix));
    }

    fn operate<T>(&self, is_write: bool, action: impl FnOnce(&mut Files) -> T) -> io::Result<T> {
        std::thread::yield_now();
        let mut state = self.state();
        state.operations += 1;
        match state.fault.filter(|(start, _)| state.operations >= *start) {
            Some((_, Fault::Crash)) => Err(ErrorKind::NotConnected.into()),
            Some((_, Fault::Full)) if is_write => Err(ErrorKind::StorageFull.into()),
            Some((start, Fault::LostResponse)) if start == state.operations => {
                action(&mut state.files);
                Err(ErrorKind::TimedOut.into())
            }
            _ => Ok(action(&mut state.files)),
        }
    }
}

impl Storage for Memory {
    fn list(&self, directory: &str) -> io::Result<Vec<StoredFile>> {
        self.operate(false, |files| {
            let files = files.iter().filter(|(path, _)| path.starts_with(directory));
            files.map(|(path, bytes)| StoredFile { path: path.clone(), size: bytes.len() as u64 }).collect()
        })
    }

    fn read(&self, path: &str) -> io::Result<Bytes> {
        Ok(self.operate(false, |files| files.get(path).cloned())?.ok_or(ErrorKind::NotFound)?)
    }

    fn read_range(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        Ok(self.read(path)?.slice(offset as usize..(offset + length) as usize))
    }

    fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.operate(true, |files| drop(files.insert(path.to_owned(), bytes)))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.operate(false, |files| drop(files.remove(path)))
    }
}

fn open(files: Files) -> (Arc<Memory>, Repository) {
    let storage = Memory::with_files(files);
    (storage.clone(), Repository::open_or_init(storage, "").unwrap())
}

/// An xorshift generator.
fn generator(seed: u64) -> impl FnMut() -> usize {
    let mut state = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as usize
    }
}

fn noise(seed: u64, length: usize) -> Vec<u8> {
    std::iter::repeat_with(generator(seed)).flat_map(usize::to_le_bytes).take(length).collect()
}

fn entry(path: impl AsRef<[u8]>, mode: u32) -> Entry {
    let mtime = (1_700_000_000, 123_456_789);
    Entry { path: path.as_ref().into(), mode, uid: 70, gid: 71, mtime, ..Entry::default() }
}

fn file(path: impl AsRef<[u8]>, contents: Vec<u8>) -> (Entry, Vec<u8>) {
    (Entry { size: contents.len() as u64, ..entry(path, REGULAR | 0o640) }, contents)
}

/// One file of 40 kB for each seed.
fn numbered(seeds: impl IntoIterator<Item = u64>) -> Tree {
    let files = seeds.into_iter().map(|seed| file(format!("{seed:04}"), noise(seed, 40_000)));
    [(entry("", DIRECTORY | 0o700), Vec::new())].into_iter().chain(files).collect()
}

fn all_file_types() -> Tree {
    let xattrs = vec![(b"user.a".to_vec(), vec![0, 255]), (b"user.empty".to_vec(), Vec::new())];
    let linked = Entry { size: 3, ..entry("a/setuid", REGULAR | 0o6755) };
    vec![
        (Entry { xattrs: xattrs.clone(), ..entry("", DIRECTORY | 0o2750) }, vec![]),
        (Entry { xattrs, ..entry("a", DIRECTORY | 0o1777) }, vec![]),
        (entry("a/empty", DIRECTORY | 0o700), vec![]),
        (Entry { has_links: true, ..linked.clone() }, b"abc".into()),
        file("a-large", noise(1, 5_000_001)),
        (Entry { device: 0xf001, ..entry("block", 0o060_600) }, vec![]),
        (Entry { device: 0x0103, ..entry("character", 0o020_666) }, vec![]),
        (Entry { mtime: (-2, 5), ..entry("empty", REGULAR | 0o400) }, vec![]),
        (entry("fifo", 0o010_644), vec![]),
        (Entry { path: b"link".into(), is_link: true, target: linked.path.clone(), ..linked }, vec![]),
        file(b"odd \"\\x41\n\r\x07\x1b'\xff\xc3\xa9\xe2\x80\xa8", b"text ".repeat(1000)),
        file("sparse", [vec![1; 10], vec![0; 10 << 20], vec![2; 10], vec![0; 700_000]].concat()),
        (Entry { target: b"../\xfe".into(), ..entry("symlink", 0o120_777) }, vec![]),
    ]
}

fn description() -> NewSnapshot {
    NewSnapshot {
        time: WallTime(1_800_000_000_123),
        cluster: "c1".into(),
        generation: 3,
        hostname: "n1".into(),
    }
}

fn start(repository: &Repository, tree: &Tree) -> Result<SnapshotWriter> {
    let mut writer = repository.backup(description())?;
    for (entry, contents) in tree {
        writer.add(entry.clone())?;
        for (offset, block) in (0..).step_by(1 << 16).zip(contents.chunks(1 << 16)) {
            if block.iter().any(|byte| *byte != 0) {
                writer.write(offset, block)?;
            }
        }
    }
    Ok(writer)
}

fn backup(repository: &Repository, tree: &Tree) -> Result<SnapshotInfo> {
    start(repository, tree)?.finish()
}

fn restore(repository: &Repository, id: &str) -> Result<Tree> {
    let mut tree = Tree::new();
    repository.restore(id, &mut |item| {
        match item {
            Item::Entry(entry) => {
                let size = if entry.is_link { 0 } else { entry.size };
                tree.push((entry, vec![0; size as usize]));
            }
            Item::Data { offset, bytes } => {
                tree.last_mut().unwrap().1[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
        }
        Ok(())
    })?;
    Ok(tree)
}

#[track_caller]
fn assert_restores(repository: &Repository, id: &str, expected: &Tree) {
    let restored = restore(repository, id).unwrap();
    for (restored, expected) in restored.iter().zip(expected) {
        assert_eq!(restored.0, expected.0);
    }
    assert!(restored == *expected, "the contents differ");
}
