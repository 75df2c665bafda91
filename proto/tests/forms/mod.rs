//! Messages and files of earlier versions remain readable. `tests/forms/VERSION` contains what that version
//! wrote: a proposal with each kind of change, snapshots with each kind of record, each message of a node's
//! session, and the list of all fields. `ADD_FORMS=1 cargo test -p rswarm-proto --test round_trip forms` adds
//! missing ones under the current version. Existing files never change, except that
//! the lists follow a renamed message or field: names are not part of the encoding.

use super::strategies::Sample;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use prost::Message;
use rswarm_control::dispatch::assignment::{Assignment, AssignmentDelta};
use rswarm_control::dispatch::endpoints::{
    DirectoryPart, EndpointTable, NodesDelta, PartDelta, SectionDelta,
};
use rswarm_control::model::Node;
use rswarm_control::{
    Change, NetworkId, NodeId, PayloadId, Proposal, Report, Snapshot, State, TaskId, Timestamp,
};
use rswarm_proto::convert::{decode_parts, encode_part};
use rswarm_proto::store::{decode_proposal, encode_proposal, read_snapshot, write_snapshot};
use rswarm_proto::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// All fields of all current messages.
const FIELDS: &str = include_str!(concat!(env!("OUT_DIR"), "/fields.txt"));
/// The number of random values to generate, from which a large one of each kind is chosen.
const DRAWS: usize = 4000;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/forms")
}

/// The alternatives of a message with one `oneof`, by field number.
fn kinds(message: &str) -> BTreeMap<u32, &'static str> {
    let fields = FIELDS.lines().filter_map(|line| line.strip_prefix("rswarm.v1.")?.strip_prefix(message));
    let alternatives = fields.filter(|field| field.ends_with(", one of what"));
    alternatives
        .map(|field| {
            let (name, rest) =
                field.strip_prefix('.').and_then(|field| field.split_once(" = ")).expect("a field");
            (rest.split(':').next().and_then(|number| number.parse().ok()).expect("a number"), name)
        })
        .collect()
}

/// The alternative in an encoded message, which begins with its field number.
fn kind(message: &str, bytes: &[u8]) -> &'static str {
    let (tag, _) = prost::encoding::decode_key(&mut &*bytes).expect("it has a field");
    kinds(message)[&tag]
}

/// All stored files of this form: version, name and bytes.
fn stored(form: &str) -> Vec<(String, String, Vec<u8>)> {
    let mut files = Vec::new();
    for version in std::fs::read_dir(root()).expect("the forms are there") {
        let version = version.expect("a readable directory");
        let Ok(of_form) = std::fs::read_dir(version.path().join(form)) else { continue };
        for file in of_form {
            let path = file.expect("a readable directory").path();
            let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
            let bytes = std::fs::read(&path).expect("a readable file");
            files.push((version.file_name().to_string_lossy().into_owned(), name, bytes));
        }
    }
    files
}

/// Checks that there is a stored file of each kind. Missing ones are added if `ADD_FORMS` is set, or else
/// listed.
fn complete(form: &str, wanted: &BTreeSet<&str>, make: impl FnOnce() -> BTreeMap<String, Vec<u8>>) {
    let have: BTreeSet<String> = stored(form).into_iter().map(|(_, name, _)| name).collect();
    let missing: Vec<&str> = wanted.iter().copied().filter(|name| !have.contains(*name)).collect();
    if missing.is_empty() {
        return;
    }
    assert!(
        std::env::var_os("ADD_FORMS").is_some(),
        "no version has kept a {form} of these kinds: {missing:?}; run this test with ADD_FORMS=1, and commit what it adds"
    );
    let generated = make();
    for name in missing {
        add(form, &format!("{name}.bin"), &generated[name]);
    }
}

fn add(form: &str, name: &str, bytes: &[u8]) {
    let path = root().join(env!("CARGO_PKG_VERSION")).join(form).join(name);
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("it can be made");
    assert!(!path.exists(), "{} stays as it is", path.display());
    std::fs::write(path, bytes).expect("it can be written");
}

/// The longest of many random values, for each kind.
fn longest<T>(
    of: impl Strategy<Value = T>,
    encode: impl Fn(&T) -> (String, Vec<u8>),
) -> BTreeMap<String, Vec<u8>> {
    let mut runner = TestRunner::deterministic();
    let mut longest: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for _ in 0..DRAWS {
        let (kind, bytes) = encode(&of.new_tree(&mut runner).expect("a value").current());
        let known = longest.entry(kind).or_default();
        if bytes.len() > known.len() {
            *known = bytes;
        }
    }
    longest
}

#[test]
fn released_proposal_encodings_stay_readable() {
    let wanted = kinds("store.Change").into_values().collect();
    let of_change = |proposal: &Proposal| {
        let wire = pb::store::Proposal::decode(encode_proposal(proposal)).expect("it was just encoded");
        (
            kind("store.Change", &wire.changes[0].encode_to_vec()).to_owned(),
            encode_proposal(proposal).to_vec(),
        )
    };
    complete("proposal", &wanted, || {
        let at = Timestamp(1_795_000_000_000);
        longest(
            Change::sample().prop_map(move |change| Proposal { changes: vec![change], proposed_at: at }),
            of_change,
        )
    });
    for (version, name, bytes) in stored("proposal") {
        let proposal = decode_proposal(&bytes).unwrap_or_else(|error| panic!("{name} of {version}: {error}"));
        assert_eq!(
            of_change(&proposal),
            (name.clone(), bytes),
            "{name} of {version} says something else today"
        );
    }
}

/// The records of a snapshot, by kind. Order matters only among records of the same kind.
fn by_kind(snapshot: &[u8]) -> BTreeMap<&'static str, Vec<&[u8]>> {
    let mut rest = &snapshot[8..];
    let mut found = BTreeMap::<_, Vec<_>>::new();
    while let Some((length, behind)) = rest.split_first_chunk::<4>() {
        let (record, behind) = behind.split_at(u32::from_le_bytes(*length) as usize);
        found.entry(kind("store.Record", record)).or_default().push(record);
        rest = behind;
    }
    found
}

#[test]
fn released_snapshot_encodings_stay_readable() {
    let records = |bytes: &[u8]| -> BTreeSet<&'static str> { by_kind(bytes).into_keys().collect() };
    let wanted: BTreeSet<&str> = kinds("store.Record").into_values().collect();
    let has: BTreeSet<&str> = stored("snapshot").iter().flat_map(|(_, _, bytes)| records(bytes)).collect();
    if has != wanted {
        let name = stored("snapshot").len().to_string();
        complete("snapshot", &BTreeSet::from([&*name]), || {
            let mut runner = TestRunner::deterministic();
            let all = (0..DRAWS).find_map(|_| {
                let drawn = Snapshot::sample().new_tree(&mut runner).expect("a state").current();
                let mut bytes = Vec::new();
                write_snapshot(&State::restore(drawn), &mut bytes).expect("a vector takes everything");
                records(&bytes).is_superset(&(&wanted - &has)).then_some(bytes)
            });
            BTreeMap::from([(name.clone(), all.expect("one of them has the new kinds"))])
        });
    }
    for (version, name, bytes) in stored("snapshot") {
        let state =
            read_snapshot(&mut &*bytes).unwrap_or_else(|error| panic!("{name} of {version}: {error}"));
        let mut again = Vec::new();
        write_snapshot(&state, &mut again).expect("a vector takes everything");
        assert!(by_kind(&again) == by_kind(&bytes), "snapshot {name} of {version} says something else today");
    }
}

fn drawn<T>(of: impl Strategy<Value = T>, size: impl Fn(&T) -> usize) -> T {
    let mut runner = TestRunner::deterministic();
    let draws = (0..100).map(|_| of.new_tree(&mut runner).expect("a value").current());
    draws.max_by_key(size).expect("there are some")
}

fn from_node() -> BTreeMap<String, Vec<u8>> {
    use pb::from_node::What;
    let node = pb::Node::from(&drawn(Node::sample(), |node| pb::Node::from(node).encoded_len()));
    let report = drawn(Report::sample(), |report| pb::TaskReport::from(report).encoded_len());
    let all = [
        What::Hello(pb::Hello {
            hostname: "n1".into(),
            description: node.description,
            epoch: 1 << 32 | 7,
            member_id: 3,
            member_id_lost: true,
            follows_updates: true,
            follows_steps: true,
            ..Default::default()
        }),
        What::Heartbeat(pb::Heartbeat { sequence: 12, ..Default::default() }),
        What::Reports(pb::TaskReports { reports: vec![(&report).into()] }),
        What::Load(Default::default()),
        What::Wake(Default::default()),
        What::Taken(9),
        What::Missed(8),
        What::Papers(pb::Papers { trusted: vec!["d1".into(), "d2".into()], issuer: "d2".into() }),
        What::Host(pb::HostReport {
            routes: vec![pb::Subnet { base: 10 << 24, prefix: 16 }],
            conditions: node.conditions,
            unlock_key_id: String::new(),
        }),
        What::Volumes(pb::VolumeNames {
            names: vec!["data".into(), "shard-1".into()],
            copies: Default::default(),
        }),
    ];
    let encoded = all.map(|what| pb::FromNode { what: Some(what) }.encode_to_vec());
    encoded.map(|bytes| (kind("FromNode", &bytes).to_owned(), bytes)).into()
}

fn to_node() -> BTreeMap<String, Vec<u8>> {
    use pb::to_node::What;
    let assignment = drawn(Assignment::sample(), |all| pb::Assignment::from(all).encoded_len());
    let difference =
        drawn(AssignmentDelta::sample(), |all| pb::AssignmentDifference::from(all).encoded_len());
    let table = drawn(EndpointTable::sample(), |table| pb::Table::from(table).encoded_len());
    let size = |chunk: &_| encode_part(chunk).len();
    let section =
        <(DirectoryPart, SectionDelta)>::sample().prop_map(|(part, update)| PartDelta::Section(part, update));
    let chunks = [drawn(NodesDelta::sample().prop_map(PartDelta::Nodes), size), drawn(section, size)];
    let manager = pb::Manager {
        node_id: NodeId(7).to_string(),
        addr: "192.0.2.1:2377".into(),
        raft_id: 4,
        behind_since_ms: 0,
    };
    let all = [
        What::Assignment((&assignment).into()),
        What::Heartbeat(pb::HeartbeatReply {
            sequence: 12,
            confirmed: 11,
            pause_ms: 500,
            now_ms: 0,
            wall_ms: 0,
        }),
        What::Managers(pb::ManagerList {
            unlock_key: String::new(),
            managers: vec![manager],
            role: pb::Role::Manager.into(),
            raft_id: 5,
            leader_id: NodeId(7).to_string(),
            epoch: 1 << 32 | 7,
        }),
        What::Rejection(pb::Rejection {
            reason: pb::rejection::Reason::Outdated.into(),
            message: "it goes on without".into(),
            epoch: 1 << 32 | 7,
        }),
        What::Table((&table).into()),
        What::Difference((&difference).into()),
        What::Update(pb::TableUpdate {
            follows: 11,
            generation: 12,
            parts: chunks.iter().map(encode_part).collect(),
            left: vec![7],
        }),
        What::Roots(pb::Roots { ca_pem: "root".into(), also: vec!["next".into()], wanted: "d2".into() }),
        What::Payload(pb::PayloadChunk {
            payload: PayloadId(13).to_string(),
            bytes: "some of it".into(),
            continued: true,
            more: true,
        }),
    ];
    let encoded = all.map(|what| pb::ToNode { what: Some(what) }.encode_to_vec());
    encoded.map(|bytes| (kind("ToNode", &bytes).to_owned(), bytes)).into()
}

/// A table delta part in its older form, without delta-encoded rows.
fn without_steps(part: bytes::Bytes) -> bytes::Bytes {
    let mut part = pb::TablePart::decode(part).expect("it was just encoded");
    if let Some(pb::table_part::What::Section(update)) = &mut part.what {
        for rows in update.rows.iter_mut().chain(&mut update.turned).chain(&mut update.gone) {
            let mut address = 0u32;
            let mut slot = 0u64;
            for step in std::mem::take(&mut rows.address_steps) {
                address = address.wrapping_add_signed(step);
                rows.addresses.push(address);
            }
            for step in std::mem::take(&mut rows.slot_steps) {
                slot = slot.wrapping_add_signed(step);
                rows.slots.push(slot);
            }
        }
    }
    part.encode_to_vec().into()
}

#[test]
fn released_session_encodings_stay_readable() {
    complete("from-node", &kinds("FromNode").into_values().collect(), from_node);
    complete("to-node", &kinds("ToNode").into_values().collect(), to_node);
    for (version, name, bytes) in stored("from-node") {
        let mut message = pb::FromNode::decode(&*bytes).expect("it was a message once");
        // Messages that are converted to the model are also converted back.
        if let Some(pb::from_node::What::Reports(all)) = &mut message.what {
            for wire in &mut all.reports {
                let report: Report = rswarm_proto::convert::decode_report(NodeId(1), wire.clone())
                    .unwrap_or_else(|error| panic!("{name} of {version}: {error}"));
                *wire = (&report).into();
            }
        }
        assert_eq!(message.encode_to_vec(), bytes, "{name} of {version} says something else today");
    }
    for (version, name, bytes) in stored("to-node") {
        use pb::to_node::What;
        let wrong = |error: rswarm_proto::Invalid| -> ! { panic!("{name} of {version}: {error}") };
        let mut message = pb::ToNode::decode(&*bytes).expect("it was a message once");
        match &mut message.what {
            Some(What::Assignment(wire)) => {
                *wire = (&Assignment::try_from(wire.clone()).unwrap_or_else(|error| wrong(error))).into();
            }
            Some(What::Difference(wire)) => {
                *wire =
                    (&AssignmentDelta::try_from(wire.clone()).unwrap_or_else(|error| wrong(error))).into();
            }
            Some(What::Table(wire)) => {
                let again = pb::Table::from(
                    &EndpointTable::try_from(wire.clone()).unwrap_or_else(|error| wrong(error)),
                );
                // Two fields of a backend only exist for older nodes, which read but do not use them.
                let mut output = wire.clone();
                let entries = output.networks.iter_mut().flat_map(|network| &mut network.services);
                let backends = entries.flat_map(|entry| &mut entry.backends);
                for backend in backends.chain(output.ports.iter_mut().flat_map(|port| &mut port.backends)) {
                    backend.task = TaskId(0).to_string();
                    backend.network = NetworkId(0).to_string();
                }
                assert_eq!(again, output, "{name} of {version} says something else today");
            }
            Some(What::Update(wire)) => {
                let chunks = decode_parts(wire).unwrap_or_else(|error| wrong(error));
                let again: Vec<_> = chunks.iter().map(encode_part).collect();
                // In the older form, rows contain their addresses and slots without delta encoding.
                let is_explicit = name == "update";
                wire.parts = again
                    .into_iter()
                    .map(|part| if is_explicit { without_steps(part) } else { part })
                    .collect();
            }
            _ => {}
        }
        assert_eq!(message.encode_to_vec(), bytes, "{name} of {version} says something else today");
    }
}

#[test]
fn schemas_keep_the_name_number_and_type_of_every_field() {
    let now: BTreeSet<&str> = FIELDS.lines().collect();
    let lists: Vec<(String, String, Vec<u8>)> = stored("fields");
    if std::env::var_os("ADD_FORMS").is_some() {
        let known: BTreeSet<String> = lists
            .iter()
            .flat_map(|(_, _, text)| {
                String::from_utf8_lossy(text).lines().map(str::to_owned).collect::<Vec<_>>()
            })
            .collect();
        let new: String =
            now.iter().filter(|line| !known.contains(**line)).map(|line| format!("{line}\n")).collect();
        if !new.is_empty() {
            add("fields", &format!("{}.txt", lists.len()), new.as_bytes());
        }
    }
    for (version, _, text) in stored("fields") {
        let text = String::from_utf8(text).expect("text");
        let gone: Vec<&str> = text.lines().filter(|line| !now.contains(line)).collect();
        assert!(
            gone.is_empty(),
            "what {version} writes is no longer read so: {gone:#?}; a field that is no longer written is kept, \
             and its number never given to another"
        );
    }
    assert!(!stored("fields").is_empty(), "no version has kept its list of fields");
}
