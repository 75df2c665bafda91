//! Relative paths in bind mounts, and what they become in the cluster.

use rswarm_control::model::Mount;
use rswarm_formats::compose::{Options, read};
use rswarm_formats::files::{Declared, ExistingObjects, Files, LocalPath, Outcome, ReadResult};

fn declare(services: &str, existing: ExistingObjects) -> Declared {
    let mut files =
        Files { existing: ExistingObjects { supports_uploads: true, ..existing }, ..Files::default() };
    files.contents.insert("compose.yaml".into(), format!("services: {{{services}}}").into());
    let options =
        Options { files: vec!["compose.yaml".into()], name: Some("s".into()), ..Options::default() };
    loop {
        let needs = match read(&files, &options) {
            ReadResult::Done(declared) => return declared,
            ReadResult::Needs(needs) => needs,
        };
        for name in needs {
            let file = |mode| LocalPath::File { mode, uid: 7, gid: 8 };
            let (local, text) = match name.as_str() {
                "./tool" => (file(0o755), Some("x")),
                "./key" => (file(0o600), Some("x")),
                "./acme" => (file(0o600), Some("")),
                "." | "./conf" => (LocalPath::Directory, None),
                _ => (LocalPath::Absent, None),
            };
            files.local_paths.insert(name.clone(), local);
            match text {
                Some(text) => drop(files.contents.insert(name, text.into())),
                None => drop(files.missing.insert(name, "it is not a file".into())),
            }
        }
    }
}

/// The mounts of service `a`, or the reason why it is rejected.
fn mounts(declared: &Declared) -> String {
    if let Some(refusal) = declared.diagnostics.iter().find(|warning| warning.outcome == Outcome::Rejected) {
        return refusal.text.clone();
    }
    let container = &declared.services["s_a"].spec.task.containers[0];
    let volumes = container.mounts.iter().filter_map(|mount| {
        let Mount::Volume { source, target, read_only, upload, .. } = mount else { return None };
        let upload = upload.as_ref().map(|upload| format!("<{}", upload.path)).unwrap_or_default();
        Some(format!("{target}={source}{upload}{}", if *read_only { ":ro" } else { "" }))
    });
    let files = container
        .options
        .file_references()
        .map(|(kind, it)| format!("{}={kind},{:o},{}", it.target, it.mode, it.uid));
    volumes.chain(files).collect::<Vec<_>>().join(" ")
}

fn services(a: &str, b: &str) -> String {
    format!("a: {{image: x, volumes: [{a}]}}, b: {{image: x, volumes: [{b}]}}")
}

#[test]
fn a_path_is_a_volume_if_any_service_writes_to_it() {
    for (a, b, expected) in [
        ("'./data:/d'", "", "/d=s_path.data<./data"),
        ("'./conf:/c:ro'", "", "/c=<./conf:ro"),
        ("'./conf:/c:ro'", "'./conf/:/c'", "/c=s_path.conf<./conf:ro"),
        ("'./tool:/t:ro', './key:/k:ro'", "", "/k=secret,600,7 /t=config,755,7"),
        ("'./tool:/t'", "", "/t=s_file.tool<./tool"),
        (
            "{type: bind, source: ./x, target: /x, bind: {create_host_path: false}}",
            "",
            "cannot copy `./x` into the cluster: the path does not exist, and `create_host_path` is false",
        ),
        ("'./acme:/a'", "", "/a=s_file.acme<./acme"),
        ("'./acme:/a:ro'", "", "/a=<./acme:ro"),
    ] {
        assert_eq!(mounts(&declare(&services(a, b), ExistingObjects::default())), expected, "{a}");
    }
}

#[test]
fn a_nested_path_has_its_own_volume_inside_the_outer_one() {
    let declared = declare(&services("'./data:/d'", "'./data/db:/db:ro'"), ExistingObjects::default());
    assert_eq!(mounts(&declared), "/d=s_path.data<./data /d/db=s_path.data.db<./data/db");
    assert_eq!(declared.paths["./data"].mount_points, [("db".to_owned(), false)].into());
    let own = declare(&services("'./data:/d', './data/db:/d/db'", ""), ExistingObjects::default());
    assert_eq!(mounts(&own), mounts(&declared));

    let existing = |name: &str| ExistingObjects {
        volumes: [(name.to_owned(), false)].into(),
        ..ExistingObjects::default()
    };
    assert_eq!(mounts(&declare(&services("'./data:/d'", ""), existing("s_path.data.db"))), mounts(&declared));
    let split = declare(&services("'./data/db:/db'", ""), existing("s_path.data"));
    assert_eq!(split.paths["./data/db"].ancestor_volumes, [("s_path.data".to_owned(), "db".to_owned())]);
}

#[test]
fn a_writable_file_stays_a_config_in_an_earlier_stack_and_for_replicas() {
    let earlier = |name: &str| ExistingObjects {
        file_objects: [(name.to_owned(), false)].into(),
        ..ExistingObjects::default()
    };
    assert_eq!(mounts(&declare(&services("'./tool:/t'", ""), earlier("s_tool"))), "/t=config,555,0");
    let replicas = "a: {image: x, scale: 2, volumes: ['./tool:/t']}";
    assert_eq!(mounts(&declare(replicas, ExistingObjects::default())), "/t=config,755,7");
    assert!(mounts(&declare(&services("'./gone:/t'", ""), earlier("s_gone"))).contains("deployed as a file"));
}

#[test]
fn an_imported_path_is_not_uploaded() {
    for (a, expected) in [("'./conf:/c'", "/c=s_path.conf"), ("'./conf:/c:ro'", "/c=s_path.conf:ro")] {
        let existing = ExistingObjects {
            volumes: [("s_path.conf".to_owned(), true)].into(),
            ..ExistingObjects::default()
        };
        assert_eq!(mounts(&declare(&services(a, ""), existing)), expected);
    }
}

#[test]
fn a_reader_keeps_the_volume_to_which_containers_have_written() {
    let name = "s_path.conf".to_owned();
    let unused = ExistingObjects { volumes: [(name.clone(), false)].into(), ..ExistingObjects::default() };
    let written = ExistingObjects { written_volumes: [name].into(), ..unused.clone() };
    let mounted =
        [unused, written].map(|existing| mounts(&declare(&services("'./conf:/c:ro'", ""), existing)));
    assert_eq!(mounted, ["/c=<./conf:ro", "/c=s_path.conf<./conf:ro"]);
}

#[test]
fn a_read_only_copy_has_the_mount_points_of_other_mounts() {
    let declared = declare(
        &services("'./conf:/c:ro', /c/node_modules, './tool:/c/bin/tool:ro'", ""),
        ExistingObjects::default(),
    );
    let expected = [("bin/tool".to_owned(), true), ("node_modules".to_owned(), false)];
    assert_eq!(declared.paths["./conf"].shadowed_paths, expected.into());
}
