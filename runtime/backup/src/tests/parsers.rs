//! Repositories that are correctly encrypted, but have invalid contents.

use super::*;
use crate::crypto::Key;
use crate::download::TreeCache;
use crate::encoding::{Id, quote, unquote};
use crate::index::Index;
use crate::lock::LockFile;
use crate::pack::BlobKind;
use crate::snapshot::{Snapshot, Summary};
use crate::storage::FileKind;
use crate::upload::Uploader;
use serde_json::{Value, json};

fn restore_tree(repository: &Repository, json: &[u8]) -> Result<()> {
    let mut uploader = Uploader::new(&repository.store, Default::default())?;
    let tree = uploader.add(BlobKind::Tree, json)?;
    uploader.finish()?;
    let snapshot = Snapshot::new(&description(), &Entry::default(), tree, Summary::default());
    let (id, _) = repository.store.save(FileKind::Snapshot, &snapshot)?;
    repository.restore(&id.to_string(), &mut |_| Ok(()))
}

/// Replaces one value, or inserts something into it if it is a string.
fn mutate(mut value: &mut Value, random: &mut impl FnMut() -> usize) {
    while !random().is_multiple_of(16) {
        let count = value.as_array().map(Vec::len).or(value.as_object().map(|map| map.len())).unwrap_or(0);
        let Some(position) = random().checked_rem(count) else { break };
        value = match value {
            Value::Object(map) => map.values_mut().nth(position).unwrap(),
            array => &mut array[position],
        };
    }
    let replacements = json!([0, 1, 33, -1, 1u32 << 31, u32::MAX, u64::MAX, null, [], "", "dir", "tree"]);
    match value {
        Value::String(text) if random().is_multiple_of(2) => {
            let position = text.floor_char_boundary(random() % (text.len() + 1));
            text.insert_str(position, ["\\", "\\xé", "\\U", "/", "\x1b", "\n", ":", "9"][random() % 8]);
        }
        _ => *value = replacements[random() % 12].clone(),
    }
}

#[test]
fn any_name_survives_quoting() {
    for name in (0..500).map(|seed| noise(seed, 20)) {
        assert_eq!(unquote(&quote(&name)), Some(name));
    }
    assert_eq!(unquote(r"\a\v\u00e9\U0001f600"), Some("\x07\x0bé\u{1f600}".into()));
}

#[test]
fn unsafe_and_inconsistent_trees_are_rejected() {
    let (_, repository) = open(Files::new());
    let restore = |nodes: &Value| restore_tree(&repository, json!({ "nodes": nodes }).to_string().as_bytes());
    restore(&json!([{"name": "a", "type": "file"}])).unwrap();
    let names = ["", ".", "..", "a/b", r"\x2e\x2e", r"a\x2fb", r"a\x00", "\\"];
    for nodes in names.map(|name| json!([{"name": name, "type": "file"}])).into_iter().chain([
        json!([{"name": "a", "type": "symlink"}, {"name": r"\x61", "type": "file"}]),
        json!([{"name": "a", "type": "dir"}]),
        json!([{"name": "a", "type": "file", "size": 1}]),
    ]) {
        assert!(restore(&nodes).is_err(), "{nodes}");
    }
}

#[test]
fn mutated_documents_cause_no_panics_and_only_printable_errors() {
    let (storage, repository) = open(Files::new());
    let mut tree = all_file_types();
    tree.retain(|(_, contents)| contents.len() < 10_000);
    let id = Id::parse(&backup(&repository, &tree).unwrap().id).unwrap();
    let store = &repository.store;
    let index = Index::load(store).unwrap();
    let snapshot = store.load::<Snapshot>(FileKind::Snapshot, id).unwrap();
    let parse = |json: Result<Vec<u8>>| serde_json::from_slice::<Value>(&json.unwrap()).unwrap();
    let documents = [
        (FileKind::Pack, parse(TreeCache::default().read(store, &index, snapshot.tree))),
        (FileKind::Key, parse(store.key.to_key_file(""))),
        (FileKind::Index, json!(index.files[0].1)),
        (FileKind::Snapshot, json!(snapshot)),
        (FileKind::Lock, json!(LockFile::new(false))),
    ];
    for (seed, (kind, mut document)) in (0..600).zip(documents.into_iter().cycle()) {
        mutate(&mut document, &mut generator(seed));
        let (storage, repository) = open(storage.files(""));
        let result = match kind {
            FileKind::Pack => restore_tree(&repository, document.to_string().as_bytes()),
            FileKind::Key => Key::from_key_file(document.to_string().as_bytes(), "").map(drop),
            _ => {
                storage.remove_all(kind.directory());
                repository.store.save(kind, &document).unwrap();
                repository.snapshots().and_then(|all| repository.restore(&all[0].id, &mut |_| Ok(())))
            }
        };
        for error in [result.err(), repository.prune(&[]).err()].into_iter().flatten() {
            assert!(!error.to_string().contains(char::is_control), "seed {seed}: {error:?}");
        }
    }
}
