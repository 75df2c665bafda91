//! Realistic Compose files either load into one tree, or are rejected with a line number and a suggested fix.

use proptest::prelude::*;
use rswarm_formats::compose::load::{load, load_unresolved, write, write_unresolved};
use rswarm_formats::compose::tree::{Key, Location, Node, Value};
use rswarm_formats::compose::{LoadResult, Options, Project};
use rswarm_formats::files::{Files, Outcome};
use std::collections::BTreeSet;

/// Files with their contents. The first one is `compose.yaml`.
fn files(contents: &[(&str, &str)]) -> Files {
    let contents = contents.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
    let variables = [("TAG", "1.2"), ("EMPTY", "")];
    Files {
        contents: contents.collect(),
        variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..Files::default()
    }
}

fn options(files: &[&str], profiles: &[&str]) -> Options {
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    Options {
        files: owned(files),
        name: None,
        profiles: owned(profiles).into_iter().collect(),
        ..Default::default()
    }
}

fn project(files: &Files, options: &Options) -> Project {
    match load(files, options) {
        LoadResult::Done(project) => *project,
        other => panic!("{other:?}"),
    }
}

/// The tree of one file, as text.
fn whole(text: &str) -> String {
    write(&project(&files(&[("compose.yaml", text)]), &options(&["compose.yaml"], &[])).root)
}

/// The errors for one file, as the user sees them.
fn refusals(text: &str) -> Vec<String> {
    match load(&files(&[("compose.yaml", text)]), &options(&["compose.yaml"], &[])) {
        LoadResult::Rejected(diagnostics) => {
            let rejected = diagnostics.iter().filter(|warning| warning.outcome == Outcome::Rejected);
            rejected.map(ToString::to_string).collect()
        }
        other => panic!("{text}: {other:?}"),
    }
}

const CLEAN: &str = "\
version: \"3.8\"
x-base: &base
  restart: always
services:
  web:
    <<: *base
    image: nginx:${TAG}
    command: sh -c 'echo $$HOME'
    environment:
      MODE: 0440
      DEBUG: yes
    ports:
      - 22:22
      - \"8080:80\"
volumes:
  data:
";

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let clean = whole(CLEAN);
    for part in [
        "image: nginx:1.2\n",
        "echo $$HOME",
        "MODE: 0440\n",
        "DEBUG: yes\n",
        "- 22:22\n",
        "restart: always\n",
    ] {
        assert!(clean.contains(part), "{part}: {clean}");
    }
    for text in [
        CLEAN.replace('\n', "\r\n"),
        format!("\u{feff}{CLEAN}"),
        format!("---\n{CLEAN}...\n"),
        format!("# Größe\n\n{CLEAN}  \n  "),
        CLEAN.trim_end().to_owned(),
        CLEAN.replace("image: ", "image:\t").replace("always\n", "always \t\n"),
    ] {
        assert_eq!(whole(&text), clean, "{text}");
    }
    assert_eq!(whole("services:\n"), "services: null\n");
    assert_eq!(whole("services: {}\n"), "services: {}\n");
}

#[test]
fn invalid_files_are_rejected_with_the_line_and_the_fix() {
    for (text, message) in [
        ("services:\n\tweb:\n", "compose.yaml:2: the line is indented with a tab"),
        (
            "services:\n  web:\n    image:nginx\n",
            "compose.yaml:3: services.web: a service must be a mapping; a space is missing",
        ),
        (
            "services:\n  a: {image: x}\n  a: {image: y}\n",
            "compose.yaml:3: duplicate key `a`, first defined on line 2",
        ),
        ("", "compose.yaml:1: the file is empty"),
        ("- a\n", "compose.yaml:1: not a Compose file"),
        ("services: [web]\n", "compose.yaml:1: services: `services` must be a mapping"),
        (
            "services:\n  a:\n    image: ${IMAGE:?which one}\n",
            "compose.yaml:3: services.a.image: the variable `IMAGE` is required but empty or not set: which one",
        ),
        (
            "services:\n  a:\n    command: echo ${5\n",
            "compose.yaml:3: services.a.command: `${` has no closing `}`",
        ),
        ("services:\n  a: {extends: b}\n", "compose.yaml:2: `compose.yaml` has no service `b`"),
        ("services:\n  a: {extends: b}\n  b: {extends: a}\n", "circular or too deeply nested `extends`"),
        ("include: [compose.yaml]\n", "circular or too deeply nested `include`"),
        (
            "include: ['https://example.com/x.yaml']\n",
            "remote file `https://example.com/x.yaml` is not supported",
        ),
        (
            "services:\n  a: {depends_on: [b]}\n  b: {profiles: [test]}\n",
            "compose.yaml:2: services.a.depends_on: `a` depends on `b`, which is only enabled by the profile `test`",
        ),
    ] {
        let refusals = refusals(text);
        assert!(refusals.iter().any(|refusal| refusal.contains(message)), "{text}: {refusals:?}");
    }
}

#[test]
fn an_unset_variable_expands_to_an_empty_string_with_a_warning() {
    let files = files(&[("compose.yaml", "services:\n  a:\n    image: x$NONE\n    user: $NONE${EMPTY}\n")]);
    let project = project(&files, &options(&["compose.yaml"], &[]));
    assert_eq!(write(&project.root), "services:\n  a:\n    image: x\n    user: \"\"\n");
    let diagnostics: Vec<String> = project.diagnostics.iter().map(ToString::to_string).collect();
    let [warning] = diagnostics.as_slice() else { panic!("{diagnostics:?}") };
    assert!(
        warning.starts_with("compose.yaml:3: services.a.image: the variable `NONE` is not set"),
        "{warning}"
    );
    assert_eq!(project.variables["NONE"], None);
    assert_eq!(project.variables["EMPTY"], Some(String::new()));
}

#[test]
fn variables_can_stay_as_they_are_written() {
    let text = "services:\n  a:\n    image: \"x:${TAG:?which one}\"\n    command: echo $$HOME ${NONE}\n";
    let files = files(&[("compose.yaml", text)]);
    let LoadResult::Done(project) = load_unresolved(&files, &options(&["compose.yaml"], &[])) else {
        panic!("nothing is missing")
    };
    assert_eq!((write_unresolved(&project.root).as_str(), project.diagnostics.len()), (text, 0));
}

#[test]
fn later_files_are_merged_over_earlier_ones() {
    let files = files(&[
        (
            "compose.yaml",
            "name: shop\nservices:\n  a:\n    image: x\n    ports: ['80:80']\n    environment: [A=1]\n",
        ),
        (
            "more.yaml",
            "services:\n  a:\n    ports: !override ['81:80']\n    environment: {A: 2, B: 3}\n    image: !reset\n  b: {image: y}\n",
        ),
    ]);
    let project = project(&files, &options(&["compose.yaml", "more.yaml"], &[]));
    assert_eq!(project.name.as_deref(), Some("shop"));
    let is = "name: shop\nservices:\n  a:\n    ports:\n      - \"81:80\"\n    environment:\n      A: 2\n      B: 3\n  b:\n    image: y\n";
    assert_eq!(write(&project.root), is);
}

#[test]
fn referenced_files_are_requested_and_their_paths_rebased() {
    let mut files = files(&[(
        "compose.yaml",
        "include:\n  - parts/db/compose.yaml\nservices:\n  web:\n    extends: {file: ./base/web.yaml, service: web}\n    user: a\n",
    )]);
    let options = options(&["compose.yaml"], &[]);
    let mut add = |name: &str, text: &str| files.contents.insert(name.to_owned(), text.into());
    add(
        "base/web.yaml",
        "services:\n  web: {extends: old, env_file: web.env, volumes: ['./data:/data', 'named:/x']}\n  old: {image: x}\n",
    );
    add(
        "parts/db/compose.yaml",
        "services:\n  db: {image: 'db:$DB', build: .}\nsecrets:\n  key: {file: ../key.txt}\nname: db\n",
    );
    let LoadResult::Needs(needs) = load(&files, &options) else { panic!("the included file has variables") };
    assert_eq!(needs, BTreeSet::from(["parts/db/.env".to_owned()]));
    files.contents.insert("parts/db/.env".to_owned(), b"DB=$TAG-alpine\n".to_vec());
    let is = "\
services:
  db:
    image: \"db:1.2-alpine\"
    build: ./parts/db
  web:
    image: x
    env_file: base/web.env
    volumes:
      - \"./base/data:/data\"
      - \"named:/x\"
    user: a
secrets:
  key:
    file: parts/key.txt
";
    assert_eq!(write(&project(&files, &options).root), is);
    files.contents.remove("parts/db/compose.yaml");
    files.contents.remove("base/web.yaml");
    let needs = ["base/web.yaml", "parts/db/compose.yaml"].map(str::to_owned);
    assert_eq!(load(&files, &options), LoadResult::Needs(needs.into()));
    files.missing.insert("base/web.yaml".to_owned(), "no such file".to_owned());
    let LoadResult::Rejected(diagnostics) = load(&files, &options) else { panic!("a file is missing") };
    assert!(
        diagnostics[0].to_string().contains("compose.yaml:5: cannot read `base/web.yaml`: no such file"),
        "{diagnostics:?}"
    );
}

#[test]
fn services_without_a_wanted_profile_are_left_out() {
    let text = "services:\n  a: {depends_on: {b: {required: false}}}\n  b: {profiles: [test, debug]}\n  c: {profiles: []}\n";
    let files = files(&[("compose.yaml", text)]);
    for (profiles, services) in
        [(&["debug"][..], &["a", "b", "c"][..]), (&["*"], &["a", "b", "c"]), (&[], &["a", "c"])]
    {
        let project = project(&files, &options(&["compose.yaml"], profiles));
        let found = project.root.get("services").expect("services");
        let names: Vec<&str> = found.entries().iter().map(|(key, _)| key.name.as_str()).collect();
        assert_eq!(names, services);
        assert!(found.entries().iter().all(|(_, service)| service.get("profiles").is_none()));
    }
}

fn no_location() -> Location {
    Location { file: "".into(), line: 0, column: 0 }
}

fn node(value: Value) -> Node {
    Node { location: no_location(), value }
}

/// The tree without source locations.
fn bare(tree: &Node) -> Node {
    node(match &tree.value {
        Value::List(items) => Value::List(items.iter().map(bare).collect()),
        Value::Map(entries) => {
            let key = |key: &Key| Key { name: key.name.clone(), location: no_location() };
            Value::Map(entries.iter().map(|(name, value)| (key(name), bare(value))).collect())
        }
        other => other.clone(),
    })
}

/// Strings that change meaning when unquoted.
fn odd_text() -> impl Strategy<Value = String> {
    let chunks = [
        "a", "1", " ", "\n", "\t", "\r", "#", ": ", ":", "- ", "-", "$", "${", "}", "'", "\"", "\\", "|",
        "&a", "*a", "<<", "null", "~", "yes", "é", "\u{85}", "\u{feff}", "\0", "---", "!reset", "[", "{",
        ",", "%", "?", "@", "`",
    ];
    let chunks = prop::collection::vec(prop::sample::select(chunks.to_vec()), 0..8);
    prop_oneof![chunks.prop_map(|chunks| chunks.concat()), "\\PC{0,12}"]
}

fn tree() -> impl Strategy<Value = Node> {
    let plain = "[a-z0-9/][a-z0-9/:._-]{0,8}[a-z0-9]".prop_filter("null is no text", |text| text != "null");
    let leaf = prop_oneof![
        Just(Value::Null),
        plain.prop_map(|text| Value::Text { text, quoted: false }),
        odd_text().prop_map(|text| Value::Text { text, quoted: true }),
    ];
    let tree = leaf.prop_map(node).prop_recursive(5, 60, 5, |inner| {
        let list = prop::collection::vec(inner.clone(), 0..5).prop_map(Value::List);
        let map = prop::collection::btree_map(odd_text(), inner, 0..5).prop_map(|entries| {
            let key = |name| Key { name, location: no_location() };
            Value::Map(entries.into_iter().map(|(name, value)| (key(name), value)).collect())
        });
        prop_oneof![list.prop_map(node), map.prop_map(node)]
    });
    tree.prop_map(|tree| {
        node(Value::Map(vec![(Key { name: "x-tree".to_owned(), location: no_location() }, tree)]))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn a_written_tree_is_read_as_the_same_tree(tree in tree()) {
        let text = write(&tree);
        match load(&files(&[("compose.yaml", &text)]), &options(&["compose.yaml"], &[])) {
            LoadResult::Done(project) => prop_assert_eq!(bare(&project.root), tree, "{}", text),
            other => panic!("{other:?}: {text}"),
        }
    }

    #[test]
    fn damaged_files_are_read_or_rejected(
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
        length in any::<prop::sample::Index>(),
    ) {
        let mut bytes = CLEAN.as_bytes().to_vec();
        for (index, byte) in edits {
            let index = index.index(bytes.len());
            bytes[index] = byte;
        }
        bytes.truncate(1 + length.index(bytes.len()));
        let mut files = files(&[]);
        files.contents.insert("compose.yaml".to_owned(), bytes);
        if let LoadResult::Rejected(diagnostics) = load(&files, &options(&["compose.yaml"], &[])) {
            prop_assert!(diagnostics.iter().any(|warning| warning.outcome == Outcome::Rejected));
        }
    }

    #[test]
    fn any_text_is_read_or_rejected(text in odd_text(), bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        for bytes in [text.clone().into_bytes(), format!("a:\n  b: {text}\nc: 1").into_bytes(), bytes] {
            let mut files = files(&[]);
            files.contents.insert("compose.yaml".to_owned(), bytes);
            load(&files, &options(&["compose.yaml"], &["*"]));
        }
    }
}
