use super::assert_fails;
use crate::commit::VerifiedCommit;
use crate::listing::Listing;
use crate::objects::{Extent, Objects};
use crate::{Commit, Head, Selection};
use anyhow::Result;
use flate2::{Compression, write::ZlibEncoder};
use gix_hash::{Kind::Sha1, ObjectId};
use gix_object::{Kind, compute_hash};
use gix_pack::data::entry::Header;
use std::io::Write as _;

#[derive(Default)]
struct Pack(Vec<Vec<u8>>);

impl Pack {
    fn add_entry(&mut self, header: Header, size: u64, data: &[u8]) {
        let mut entry = Vec::new();
        header.write_to(size, &mut entry).unwrap();
        let mut encoder = ZlibEncoder::new(entry, Compression::fast());
        encoder.write_all(data).unwrap();
        self.0.push(encoder.finish().unwrap());
    }

    fn add(&mut self, header: Header, data: &[u8]) -> ObjectId {
        self.add_entry(header, data.len() as u64, data);
        compute_hash(Sha1, header.as_kind().unwrap_or(Kind::Blob), data).unwrap()
    }

    /// Adds a tree whose entries, each a mode and a name, are all the same object.
    fn add_tree(&mut self, entries: &[&str], id: ObjectId) -> ObjectId {
        let entries = entries.iter().flat_map(|entry| [entry.as_bytes(), b"\0", id.as_bytes()].concat());
        self.add(Header::Tree, &Vec::from_iter(entries))
    }

    fn finish(mut self, tree: ObjectId) -> (Vec<u8>, Head) {
        let commit = format!("tree {tree}\nauthor A <a> 1 +0000\ncommitter A <a> 1 +0000\n\nsubject\n");
        let id = self.add(Header::Commit, commit.as_bytes()).to_string();
        let count = (self.0.len() as u32).to_be_bytes();
        let bytes = [&b"PACK\0\0\0\x02"[..], &count, &self.0.concat(), &[0; 20]].concat();
        (bytes, Head { reference: "HEAD".into(), object: id.clone(), commit: id })
    }

    fn read(self, tree: ObjectId) -> Result<Commit> {
        let (bytes, head) = self.finish(tree);
        read_commit(bytes, &head)
    }
}

fn read_commit(pack: Vec<u8>, head: &Head) -> Result<Commit> {
    let objects = Objects::new(Extent::Whole, pack.into())?;
    let commit = VerifiedCommit::read(&objects, head, None)?;
    let selection = Selection::default();
    let listing = Listing::new(&objects, commit.tree, &selection)?;
    commit.with_files(listing, &objects, &selection)
}

#[test]
fn a_path_cannot_leave_the_tree() {
    for entries in [&["100644 ../x"][..], &["40000 .."], &["100644 .GIT"], &["120000 a", "40000 a"]] {
        let mut pack = Pack::default();
        let blob = pack.add(Header::Blob, b"x");
        let tree = pack.add_tree(entries, blob);
        assert_fails(pack.read(tree), "invalid path");
    }
}

#[test]
fn an_object_or_delta_of_10_gb_is_not_expanded() {
    let mut pack = Pack::default();
    pack.add_entry(Header::Blob, 10 << 30, b"");
    assert_fails(pack.read(Sha1.null()), "limit of 2048 MiB");

    let mut pack = Pack::default();
    let base_id = pack.add(Header::Blob, &[0; 1 << 16]);
    // The sizes of the base and the result, then instructions that each copy 64 KiB.
    let delta = [b"\x80\x80\x04\x80\x80\x80\x80\x28".to_vec(), vec![0x80; 10 << 14]].concat();
    pack.add(Header::RefDelta { base_id }, &delta);
    assert_fails(pack.read(base_id), "too large");
}

#[test]
fn repeated_trees_count_toward_the_limits() {
    let files = ["100644 a", "100644 b"];
    for (count, size, depth, limit) in
        [(2, 1, 40, "5000 files"), (2, 1 << 16, 10, "20 MiB"), (0, 0, 40, "10000 directories")]
    {
        let mut pack = Pack::default();
        let blob = pack.add(Header::Blob, &vec![0; size]);
        let leaf = pack.add_tree(&files[..count], blob);
        let root = (0..depth).fold(leaf, |tree, _| pack.add_tree(&["40000 a", "40000 b"], tree));
        assert_fails(pack.read(root), limit);
    }
}

#[test]
fn a_delta_against_itself_does_not_hide_its_base() {
    let mut pack = Pack::default();
    let base_id = pack.add(Header::Blob, b"abc");
    pack.add(Header::RefDelta { base_id }, b"\x03\x03\x90\x03");
    let tree = pack.add_tree(&["100644 a"], base_id);
    assert!(pack.read(tree).unwrap().files.ends_with(b"abc"));
}

#[test]
fn a_delta_may_precede_its_base_and_damage_never_changes_a_file() {
    let mut pack = Pack::default();
    let id = |data: &[u8]| compute_hash(Sha1, Kind::Blob, data).unwrap();
    pack.add(Header::RefDelta { base_id: id(b"abc") }, b"\x03\x04\x90\x03\x01d");
    pack.add(Header::Blob, b"abc");
    let tree = pack.add_tree(&["100644 a"], id(b"abcd"));
    let (bytes, head) = pack.finish(tree);
    let files = |bytes| read_commit(bytes, &head).ok().map(|commit| commit.files);
    let intact = files(bytes.clone()).unwrap();
    assert!(intact.ends_with(b"abcd"));
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!([damaged, bytes[..bit / 8].to_vec()].into_iter().filter_map(files).all(|it| it == intact));
    }
}
