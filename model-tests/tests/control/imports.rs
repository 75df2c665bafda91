//! A crate's modules have no import cycles, so each can be read and changed without the modules that use it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Directories of `control/src` that only group modules. The rule holds inside them too.
const GROUPS: [&str; 6] = ["dispatch", "leader", "reconcile", "report", "rules", "util"];

/// The modules that each module imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

#[test]
fn modules_import_in_one_direction() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace");
    let manifest = fs::read_to_string(root.join("Cargo.toml")).expect("the workspace's manifest");
    let members = manifest.split(['[', ']']).nth(3).expect("the list of members");
    let crates: Vec<&str> = members.split('"').skip(1).step_by(2).collect();
    assert!(crates.contains(&"control"), "{crates:?}");
    let mut cycles = Vec::new();
    for folder in crates {
        let mut imports = Imports::new();
        read(&root.join(folder).join("src"), None, "", &mut imports);
        cycles.extend(circle(&imports).map(|cycle| format!("{folder}: {}", cycle.join(" → "))));
    }
    for group in GROUPS {
        let mut imports = Imports::new();
        read(&root.join("control/src").join(group), None, group, &mut imports);
        assert!(imports.len() > 1, "{group} has modules");
        cycles.extend(circle(&imports).map(|cycle| format!("control::{group}: {}", cycle.join(" → "))));
    }
    assert!(cycles.is_empty(), "modules import each other:\n{}", cycles.join("\n"));
}

#[test]
fn an_import_cycle_is_found_from_any_entry_point() {
    let imports = |text: &str| {
        let mut imports = Imports::new();
        for (from, to) in text.split(' ').filter_map(|pair| pair.split_once('>')) {
            imports.entry(from.into()).or_default().insert(to.into());
        }
        imports
    };
    assert_eq!(circle(&imports("a>b b>c a>c")), None);
    assert_eq!(circle(&imports("a>b b>c c>b")), Some(vec!["b".into(), "c".into(), "b".into()]));
    let source = "use crate::a;\nuse crate::{b::{self, B}, c};\n// crate::d\ncrate::e::f();\n#[cfg(test)]\nuse crate::g;";
    assert_eq!(imported(source), ["a", "b", "c", "e"].map(str::to_owned).into());
    let source = without_group("use crate::{rules::a, model::B};\ncrate::rules::c::f();", "rules");
    assert_eq!(imported(&source), ["a", "c", "model"].map(str::to_owned).into());
}

/// Adds the imports of all files under a directory. `module` is the crate's module to which they belong.
fn read(folder: &Path, module: Option<&str>, group: &str, imports: &mut Imports) {
    for entry in fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
        if path.is_dir() && name != "tests" {
            read(&path, Some(module.unwrap_or(&name)), group, imports);
        } else if !["lib", "main", "tests", "testing"].contains(&name.as_str()) && !name.ends_with("_tests") {
            let of = module.unwrap_or(&name).to_owned();
            let source = fs::read_to_string(&path).expect("a source");
            let mut found = imported(&without_group(&source, group));
            found.remove(&of);
            imports.entry(of).or_default().extend(found);
        }
    }
}

/// A source file as it would read if the modules of a group were at the crate's root.
fn without_group(source: &str, group: &str) -> String {
    if group.is_empty() { source.into() } else { source.replace(&format!("{group}::"), "") }
}

/// The modules of the same crate that a source file refers to, excluding its tests.
fn imported(source: &str) -> BTreeSet<String> {
    let code = source.split("#[cfg(test)]").next().unwrap_or_default();
    let lines = code.lines().map(|line| line.split("//").next().unwrap_or_default());
    let code = lines.collect::<Vec<_>>().join("\n");
    let mut found = BTreeSet::new();
    for rest in code.split("crate::").skip(1) {
        let Some(group) = rest.strip_prefix('{') else {
            found.insert(word(rest));
            continue;
        };
        let mut depth = 0;
        let parts = group.split(|c: char| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            c == ',' && depth == 0 || depth < 0
        });
        // A part after the end of the group does not begin with an identifier.
        let end = group.find(';').unwrap_or(group.len());
        found.extend(
            parts.take_while(|part| part.as_ptr() as usize - group.as_ptr() as usize <= end).map(word),
        );
    }
    found.remove("");
    found
}

fn word(text: &str) -> String {
    text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

/// An import cycle, if there is one, with the first module repeated at the end.
fn circle(imports: &Imports) -> Option<Vec<String>> {
    let mut done = BTreeSet::new();
    imports.keys().find_map(|start| follow(imports, start, &mut Vec::new(), &mut done))
}

fn follow(
    imports: &Imports,
    module: &str,
    path: &mut Vec<String>,
    done: &mut BTreeSet<String>,
) -> Option<Vec<String>> {
    if let Some(at) = path.iter().position(|before| before == module) {
        return Some(path[at..].iter().cloned().chain([module.to_owned()]).collect());
    }
    if !done.insert(module.to_owned()) {
        return None;
    }
    path.push(module.to_owned());
    let next = imports.get(module).into_iter().flatten();
    let found = next.clone().find_map(|next| follow(imports, next, path, done));
    path.pop();
    found
}
