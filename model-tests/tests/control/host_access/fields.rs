//! The classification of fields is complete. The compiler checks the fields of each listed type, and this test the types.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

#[test]
fn every_struct_in_a_spec_is_classified() {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../control/src/model")).unwrap();
    let model: String = files.filter_map(|file| fs::read_to_string(file.ok()?.path()).ok()).collect();
    let mut declared = BTreeMap::new();
    for block in model.split("\ndeclare! {").skip(1) {
        let lines = block.lines().take_while(|line| *line != "}").map(str::trim);
        let code =
            lines.filter(|line| !line.starts_with(['/', '#'])).filter_map(|line| line.split('[').next());
        let words: Vec<&str> = code
            .flat_map(|line| line.split(|c: char| !c.is_alphanumeric()))
            .filter(|it| !it.is_empty())
            .collect();
        declared.insert(words[2], words);
    }
    let table = include_str!("../../../../control/src/admission/host_access/fields.rs");
    let mut seen = BTreeSet::new();
    let mut queue = vec!["DeclaredSet"];
    while let Some(name) = queue.pop() {
        // `Node`, `Stop` and `Volume` appear in specs only as the names of variants.
        let Some(words) =
            declared.get(name).filter(|_| !["Node", "Stop", "Volume"].contains(&name) && seen.insert(name))
        else {
            continue;
        };
        assert!(
            words[1] == "enum" || table.contains(&format!(" {name} {{")),
            "add {name} to host_access/fields.rs"
        );
        queue.extend(words);
    }
    assert!(seen.contains("RuntimeOptions") && seen.contains("VolumeSpec"), "{seen:?}");
}
