//! Tests of damaged backups and their error messages. The files in `proto/tests/data/backups` are written by
//! `cargo test -p rswarm-proto --lib backup::tests::write_the_files -- --ignored`. Existing files are never
//! rewritten, so that old backups are known to stay readable.

use super::*;
use crate::v1 as pb;
use rswarm_control::admission;
use rswarm_control::model::{Availability, Description, JoinTokens, SecretString, Settings};
use rswarm_control::state::{Proposal, Snapshot};
use rswarm_control::time::Timestamp;
use std::collections::BTreeMap;
use std::path::PathBuf;

const NOW: Timestamp = Timestamp(1_795_000_000_000);

fn files() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/backups")
}

fn key() -> BackupKey {
    BackupKey::from_bytes(&[7; 32]).unwrap()
}

fn cluster() -> State {
    let mut state = State::default();
    let init = admission::ClusterInit {
        name: "corpus".into(),
        id_seed: 7,
        ca_cert_pem: "cert".into(),
        ca_key_pem: SecretString("key".into()),
        tokens: JoinTokens { worker: SecretString("w".repeat(16)), manager: SecretString("m".repeat(16)) },
        settings: Settings::default(),
        hostname: "n1".into(),
        addr: "192.0.2.1:2377".into(),
        availability: Availability::Active,
        description: Description::default(),
    };
    let (changes, _) = admission::init(&state, &init, NOW).unwrap();
    state.apply(1, &Proposal { changes, proposed_at: NOW }).unwrap();
    state
}

fn plain() -> Vec<u8> {
    let mut bytes = Vec::new();
    store::write_snapshot(&cluster(), &mut bytes).unwrap();
    bytes
}

fn head() -> Preamble {
    let salt = [9; 16];
    Preamble::new(BackupHeader {
        format: FORMAT,
        version: VERSION.into(),
        made_at_ms: NOW.0,
        cluster_name: "corpus".into(),
        index: 1,
        epoch: 1,
        salt: salt.to_vec().into(),
        proof: key_check_value(&key(), &salt).into(),
        ..Default::default()
    })
}

/// A file with this header, whose chunks contain the given plaintext.
fn sealed(head: &Preamble, chunks: &[&[u8]]) -> Vec<u8> {
    let mut bytes = head.bytes.clone();
    let mut to =
        ChunkEncryptor { writer: &mut bytes, key: head.chunk_key(&key()), chunk: Vec::new(), count: 0 };
    for (at, chunk) in chunks.iter().enumerate() {
        to.chunk.extend_from_slice(chunk);
        to.write_chunk(at + 1 == chunks.len()).unwrap();
    }
    bytes
}

fn good() -> Vec<u8> {
    let plain = plain();
    let (first, rest) = plain.split_at(100);
    sealed(&head(), &[first, rest])
}

fn cases() -> BTreeMap<&'static str, Vec<u8>> {
    let good = good();
    let plain = plain();
    let chunks = head().bytes.len();
    let second = chunks + 4 + 100 + TAG_BYTES;
    let altered = |change: &dyn Fn(&mut BackupHeader)| {
        let mut header = head().header;
        change(&mut header);
        sealed(&Preamble::new(header), &[&plain])
    };
    let changed = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = good.clone();
        change(&mut bytes);
        bytes
    };
    let swapped = [&good[..chunks], &good[second..], &good[chunks..second]].concat();
    let doubled = [&good[..second], &good[chunks..]].concat();
    BTreeMap::from([
        ("good", good.clone()),
        ("empty", Vec::new()),
        ("foreign", b"SQLite format 3\0".to_vec()),
        ("cut-in-the-magic", good[..5].to_vec()),
        ("cut-in-the-header", good[..40].to_vec()),
        ("cut-before-the-chunks", good[..chunks].to_vec()),
        ("cut-in-a-chunk", good[..chunks + 50].to_vec()),
        ("cut-between-chunks", good[..second].to_vec()),
        ("cut-by-one-byte", good[..good.len() - 1].to_vec()),
        ("bit-in-the-header", changed(&|bytes| bytes[20] ^= 1)),
        ("bit-in-a-chunk", changed(&|bytes| bytes[second + 30] ^= 1)),
        ("bit-in-the-mark-of-the-last", changed(&|bytes| bytes[second + 3] ^= 0x80)),
        ("long-header", changed(&|bytes| bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes()))),
        ("long-chunk", changed(&|bytes| bytes[chunks..chunks + 4].copy_from_slice(&[0xff; 4]))),
        ("chunks-swapped", swapped),
        ("chunk-doubled", doubled),
        ("more-behind-the-end", changed(&|bytes| bytes.push(0))),
        ("newer-version", altered(&|header| header.version = "999.1.0".into())),
        ("newer-format", altered(&|header| (header.format, header.version) = (FORMAT + 1, "999.2.0".into()))),
        ("another-key", altered(&|header| header.proof = vec![1; 16].into())),
        (
            "another-passphrase",
            altered(&|header| {
                header.proof = vec![1; 16].into();
                let salt = vec![1; 16].into();
                header.passphrase = Some(pb::Argon2id { salt, memory_kib: 64, passes: 1, lanes: 1 });
            }),
        ),
        ("state-cut", sealed(&head(), &[&plain[..plain.len() - 9]])),
        ("state-of-a-newer-format", sealed(&head(), &[b"RSWSNAP2", &plain[8..]])),
        ("state-and-more", sealed(&head(), &[&plain, b"more"])),
    ])
}

/// Files from before events were introduced have none.
fn without_events(state: &State) -> State {
    State::restore(Snapshot { events: Vec::new(), ..state.snapshot() })
}

fn outcome(bytes: &[u8]) -> String {
    match read(&mut &*bytes, &key()) {
        Ok((header, state)) => {
            assert_eq!(without_events(&state), without_events(&cluster()));
            format!("cluster {}, index {}", header.cluster_name, header.index)
        }
        Err(error) => format!("{error:#}"),
    }
}

/// The result of reading each file.
fn verdicts() -> String {
    let mut names: Vec<_> = std::fs::read_dir(files())
        .unwrap()
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "backup"))
        .collect();
    names.sort();
    let lines = names.iter().map(|path| {
        let name = path.file_stem().unwrap().to_string_lossy();
        format!("{name}: {}\n", outcome(&std::fs::read(path).unwrap()))
    });
    lines.collect()
}

/// Existing files never change.
fn add_missing_files() {
    std::fs::create_dir_all(files()).unwrap();
    for (name, bytes) in cases() {
        let path = files().join(name).with_extension("backup");
        if !path.exists() {
            std::fs::write(path, bytes).unwrap();
        }
    }
    std::fs::write(files().join("verdicts.txt"), verdicts().replace(VERSION, "0.1.0")).unwrap();
}

#[test]
fn each_kind_of_damage_is_reported_and_old_backups_stay_readable() {
    if std::env::var_os("ADD_FORMS").is_some() {
        add_missing_files();
    }
    let expected = std::fs::read_to_string(files().join("verdicts.txt")).unwrap();
    assert_eq!(verdicts().replace(VERSION, "{ours}"), expected.replace("0.1.0", "{ours}"));
    let missing: Vec<_> =
        cases().into_keys().filter(|name| !expected.contains(&format!("{name}: "))).collect();
    assert!(missing.is_empty(), "run this test with ADD_FORMS=1 to add the files {missing:?}");
}

#[test]
fn no_bit_can_be_changed_and_no_byte_cut_off_unnoticed() {
    let good = good();
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1 << (at % 8);
        assert!(read(&mut &*bad, &key()).is_err(), "a flip at {at}");
        let cut = read(&mut &good[..at], &key()).unwrap_err();
        let output = cut.downcast_ref::<InvalidBackup>();
        let output = output.or_else(|| cut.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref());
        assert!(
            matches!(output, Some(InvalidBackup::Truncated(_) | InvalidBackup::NotABackup)),
            "a cut at {at}: {cut:#}"
        );
    }
}

#[test]
fn a_backup_can_be_read_back_and_reveals_nothing_without_its_key() {
    let state = cluster();
    let mut bytes = Vec::new();
    write(&state, BackupHeader { made_at_ms: 5, ..Default::default() }, &key(), &mut bytes).unwrap();
    let (header, restored) = read(&mut &*bytes, &key()).unwrap();
    assert_eq!((restored, header.made_at_ms, header.index), (state, 5, 1));
    let secret = "m".repeat(16);
    assert!(!bytes.windows(16).any(|window| window == secret.as_bytes()), "the token stands there");
    let other = BackupKey::generate();
    let wrong = read(&mut &*bytes, &other).unwrap_err();
    assert_eq!(wrong.downcast_ref(), Some(&InvalidBackup::WrongKey));
}

#[test]
fn a_large_state_is_many_chunks() {
    let plain: Vec<u8> = (0..3 * CHUNK_BYTES + 5).map(|n| n as u8).collect();
    let head = head();
    let mut bytes = Vec::new();
    write_encrypted(&head, &key(), &mut bytes, |to| to.write_all(&plain)).unwrap();
    let mut from = &bytes[head.bytes.len()..];
    let mut chunks = ChunkDecryptor {
        reader: CountingReader { reader: &mut from, offset: 0 },
        key: head.chunk_key(&key()),
        chunk: Vec::new(),
        plaintext_range: 0..0,
        count: 0,
        is_last_chunk: false,
    };
    let mut read = Vec::new();
    chunks.read_to_end(&mut read).unwrap();
    assert!(read == plain && chunks.count == 4);
}

#[test]
fn versions_are_numbers() {
    for (version, is_newer) in
        [("0.0.9", false), (VERSION, false), ("0.10.0", true), ("1.0.0-rc.1", true), ("tomorrow", true)]
    {
        assert_eq!(is_newer_version(version), is_newer, "{version}");
    }
}
