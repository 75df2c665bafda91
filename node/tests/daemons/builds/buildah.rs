//! Builds the same projects with rswarm and buildah, without a network, and compares files and image configurations.
//!
//! The projects are the Dockerfiles in `dockerfiles.txt` with the context of `context.sh`. With
//! `RSWARM_BUILD_PROJECTS=DIRECTORY`, they are instead its subdirectories that have a Dockerfile, and its `*.tar` files
//! are the base images, in the format of `docker save`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rswarm_containers::image::Digest;
use serde_json::json;

use super::image::Image;
use super::{Project, base_archive};
use crate::sandbox::Sandbox;

const BUILDAH: &str = "buildah --root ~/root --runroot ~/run --storage-driver overlay";
const BUILD: &str = "build --format docker --isolation chroot --pull-never --identity-label=false";
/// buildah leaves these mount points in the layers of RUN steps.
const MOUNT_POINTS: [&str; 8] =
    ["dev", "proc", "sys", "run", "run/.containerenv", "etc/hostname", "etc/hosts", "etc/resolv.conf"];
/// Fields that describe buildah's working container.
const CONTAINER_FIELDS: [&str; 3] = ["Hostname", "Image", "ArgsEscaped"];

#[test]
#[ignore = "needs buildah and a minute; the job `tests` of .ci/full runs it"]
fn images_equal_those_of_buildah() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let shell = Project { timeout_seconds: 900, ..Project::new(&node) };
    if shell.sh("command -v buildah").code != 0 {
        return rswarm_testing::skip_missing_program!("buildah is not installed");
    }
    let directory =
        std::env::var_os("RSWARM_BUILD_PROJECTS").map_or_else(|| write_projects(&shell), PathBuf::from);
    let entries = fs::read_dir(directory.canonicalize().expect("a directory of projects")).unwrap();
    let paths: BTreeSet<_> = entries.map(|entry| entry.unwrap().path()).collect();
    for archive in
        paths.iter().filter(|path| path.extension() == Some("tar".as_ref())).map(|path| quote(path))
    {
        shell
            .sh(&format!("rswarm image load --input {archive}; {BUILDAH} pull docker-archive:{archive}"))
            .success();
    }
    let contexts: Vec<_> = paths.iter().filter(|path| path.join("Dockerfile").exists()).collect();
    let mut equal = 0;
    for context in &contexts {
        match compare(&shell, context) {
            Ok(()) => equal += 1,
            Err(differences) => println!("{}:\n{differences}", context.display()),
        }
    }
    println!("{equal} of {} images are equal", contexts.len());
    assert!(equal > 0 && equal == contexts.len());
}

fn write_projects(shell: &Project<'_>) -> PathBuf {
    shell.add_probe();
    shell.sh(include_str!("context.sh")).success();
    shell.write("../projects/base.tar", base_archive());
    for case in include_str!("dockerfiles.txt").split("=== ").skip(1) {
        let (name, dockerfile) = case.split_once('\n').unwrap();
        shell.write("Dockerfile", dockerfile);
        shell.sh(&format!("cp -a . ../projects/{name}")).success();
    }
    shell.home.join("projects")
}

fn quote(path: &Path) -> String {
    format!("'{}'", path.to_str().unwrap().replace('\'', r"'\''"))
}

fn compare(shell: &Project<'_>, context: &Path) -> Result<(), String> {
    let context = quote(context);
    for script in [
        format!("rm -f ../theirs.tar; {BUILDAH} {BUILD} -t docker-archive:$HOME/theirs.tar {context}"),
        format!("rswarm build -t app {context}"),
    ] {
        let output = shell.sh(&script);
        if output.code != 0 {
            return Err(output.to_string());
        }
    }
    let ours = shell.image();
    let mut theirs = Image::read(&shell.home.join("theirs.tar"));
    theirs.files.retain(|path, _| ours.files.contains_key(path) || !MOUNT_POINTS.contains(&path.as_str()));
    let ours = describe(&ours);
    let theirs = describe(&theirs);
    let side = |line| if ours.contains(line) { "rswarm: " } else { "buildah:" };
    let lines: Vec<_> =
        ours.symmetric_difference(&theirs).map(|line| format!("  {} {line}", side(line))).collect();
    if lines.is_empty() { Ok(()) } else { Err(lines.join("\n")) }
}

/// One line for each file and setting, without timestamps, the history and the division into layers.
fn describe(image: &Image) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let mut first_names = BTreeMap::new();
    for (path, file) in &image.files {
        let inode = first_names.entry(Rc::as_ptr(file)).or_insert(path);
        let content = match file.content.len() {
            0..200 => file.content.escape_ascii().to_string(),
            _ => Digest::compute(&file.content).to_string(),
        };
        let metadata = format!("{:?} {:o} {:?} {:?}", file.kind, file.mode, file.owner, file.capabilities);
        lines.insert(format!("/{path}: {metadata} `{content}`, inode of /{inode}"));
    }
    let settings =
        image.config["config"].as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value));
    let unset = [json!(null), json!(false), json!(""), json!([]), json!({})];
    for (key, value) in settings.chain(["os", "architecture", "author"].map(|key| (key, &image.config[key])))
    {
        if let ("Env", Some(variables)) = (key, value.as_array()) {
            // buildah moves an inherited variable when it is set again.
            lines.extend(variables.iter().map(|variable| format!("Env: {variable}")));
        } else if key == "WorkingDir" && value == "/" {
            // Like BuildKit, rswarm spells out this default for `scratch`.
        } else if !unset.contains(value) && !CONTAINER_FIELDS.contains(&key) {
            let mut value = value.clone();
            value.sort_all_objects();
            lines.insert(format!("{key}: {value}"));
        }
    }
    lines
}
