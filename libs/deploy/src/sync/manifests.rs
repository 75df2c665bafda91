//! Finds and reads the stacks of manifests in a checkout. A stack is a kustomization that no other one builds on, or the
//! manifests in one directory.

use crate::manifests::{InputOptions, remove_unused_hooks};
use crate::stack::project::normalize_name;
use crate::{Reporter, Warning};
use anyhow::{Context as _, Result};
use rswarm_formats::files::repository::{Format, Layout, LocatedObject, StackSource};
use rswarm_kubernetes::json::Json as _;
use rswarm_kubernetes::kustomize::FILE_NAMES;
use rswarm_kubernetes::manifest::Reader;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const CHART_FILE: &str = "Chart.yaml";

/// Lists the stacks among `directories`, which are sorted and at or below `start`.
pub(super) fn find_stacks<'a>(
    root: &Path,
    start: &Path,
    directories: impl Iterator<Item = &'a Path>,
    layout: &Layout,
) -> Vec<StackSource> {
    let Some(top_name) = &layout.manifests_name else { return Vec::new() };
    let in_repository = |path: &Path| match path.strip_prefix(root).unwrap_or(path).to_string_lossy() {
        relative if relative.is_empty() => ".".to_owned(),
        relative => relative.into_owned(),
    };
    let is_deployed = |path: &Path| layout.deployed.contains(&in_repository(path));

    let mut found: Vec<(&Path, Kind)> = Vec::new();
    for path in directories {
        let is_inside = |kind| found.iter().any(|(parent, other)| *other == kind && path.starts_with(parent));
        let kind = Kind::of(path, is_deployed(path)).filter(|_| !is_inside(Kind::Chart));
        // The other files below a kustomization are its resources and patches.
        let kind = kind.filter(|kind| *kind != Kind::Plain || !is_inside(Kind::Kustomization));
        found.extend(kind.map(|kind| (path, kind)));
    }

    let mut parts = BTreeSet::new();
    let mut unreadable = None;
    for (path, _) in found.iter().filter(|(_, kind)| *kind == Kind::Kustomization) {
        match find_parts(path) {
            Some(own) => parts.extend(own),
            None => unreadable = unreadable.or(Some(*path)),
        }
    }
    found.retain(|(path, kind)| *kind != Kind::Kustomization || !parts.contains(*path));

    let to_stack = |(path, kind): (&Path, Kind)| {
        let name = match (kind, unreadable) {
            (Kind::Chart, _) => {
                Err("a sync does not render Helm charts; commit the output of `helm template`, or \
                                     exclude the chart with --path"
                    .to_owned())
            }
            (Kind::Kustomization, Some(other)) if other != path && !is_deployed(path) => Err(format!(
                "fix the kustomization in `{}` first, which may build on this one",
                in_repository(other)
            )),
            _ => Ok(stack_name(path.strip_prefix(start).unwrap_or(path), top_name)),
        };
        StackSource { directory: in_repository(path), name, format: Format::Manifests }
    };
    found.into_iter().map(to_stack).collect()
}

/// Whether a directory has files that a deployed stack may consist of.
pub(super) fn may_be_stack(directory: &Path, layout: &Layout) -> bool {
    layout.manifests_name.is_some() && Kind::of(directory, true).is_some()
}

/// Reads the objects of the stack in `directory`.
pub(super) fn read_stack(reporter: &mut dyn Reporter, directory: &Path) -> Result<Vec<LocatedObject>> {
    let mut input = InputOptions { files: Vec::new(), kustomize: None, recursive: false, skip: Vec::new() };
    if kustomization_file(directory).is_some() {
        input.kustomize = Some(directory.to_owned());
    } else {
        for file in data_files(directory).with_context(|| format!("cannot read {}", directory.display()))? {
            // An unreadable file is kept, so that its error is reported.
            if fs::read(&file).is_ok_and(|text| Markers::find(&text) == Markers::None) {
                reporter.warn(Warning::Manifest(format!("{} has no Kubernetes objects", file.display())))?;
            } else {
                input.files.push(file);
            }
        }
    }

    let mut documents = input.read(reporter)?;
    reporter.warn_all(remove_unused_hooks(&mut documents))?;
    let objects = documents.into_iter().map(|document| LocatedObject {
        json: document.object.0.to_string(),
        location: document.source.locate(""),
    });
    Ok(objects.collect())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Kustomization,
    Chart,
}

impl Kind {
    /// A directory that `is_deployed` stays a stack while it has any YAML or JSON, so that a typo does not remove it.
    fn of(directory: &Path, is_deployed: bool) -> Option<Self> {
        if directory.join(CHART_FILE).symlink_metadata().is_ok() {
            return Some(Self::Chart);
        }
        if kustomization_file(directory).is_some() {
            return Some(Self::Kustomization);
        }
        let has_objects =
            |file: &PathBuf| fs::read(file).is_ok_and(|text| Markers::find(&text) == Markers::Both);
        let files = data_files(directory).ok()?;
        files.iter().any(|file| is_deployed || has_objects(file)).then_some(Self::Plain)
    }
}

/// Which of the two keys that every object has appear in a file. Unlike parsing, this also recognizes a broken manifest.
#[derive(PartialEq, Eq)]
enum Markers {
    None,
    One,
    Both,
}

impl Markers {
    fn find(file: &[u8]) -> Self {
        // Without its zeros, the UTF-16 that PowerShell writes has the same keys.
        let text = String::from_utf8_lossy(file).replace(['\0', '"', '\'', ' '], "");
        match (text.contains("apiVersion:"), text.contains("kind:")) {
            (true, true) => Self::Both,
            (false, false) => Self::None,
            _ => Self::One,
        }
    }
}

fn data_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        let path = entry.path();
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        let is_data = path
            .extension()
            .is_some_and(|suffix| ["yaml", "yml", "json"].iter().any(|known| suffix == *known));
        if is_data && !is_hidden && !path.is_dir() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn kustomization_file(directory: &Path) -> Option<PathBuf> {
    FILE_NAMES.iter().map(|name| directory.join(name)).find(|file| file.symlink_metadata().is_ok())
}

/// The directories that a kustomization builds on, and its own if it is a component. `None` if it cannot be read.
fn find_parts(directory: &Path) -> Option<Vec<PathBuf>> {
    let text = fs::read(kustomization_file(directory)?).ok()?;
    let (file, _) = Reader::default().read_values("", &text).ok()?.pop()?;
    let entries = ["resources", "bases", "components"].into_iter().flat_map(|key| file[key].items());
    let paths = entries.map(|entry| directory.join(entry.text()).canonicalize().ok());
    let mut parts = paths.collect::<Option<Vec<_>>>()?;
    parts.retain(|part| part != directory);
    parts.extend((file["kind"] == "Component").then(|| directory.to_owned()));
    Some(parts)
}

/// Manifests have no name of their own, and directories such as `prod` repeat, so the whole path is used.
fn stack_name(below_start: &Path, top_name: &str) -> String {
    let parts: Vec<_> = below_start.iter().map(|part| normalize_name(&part.to_string_lossy())).collect();
    if parts.is_empty() { top_name.to_owned() } else { parts.join("-") }
}

#[cfg(test)]
mod tests {
    use crate::sync::discover;
    use rswarm_formats::files::repository::Layout;
    use std::fs;

    const OBJECT: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}";

    fn list(files: &[(&str, &str)], path: &str, deployed: &[&str]) -> String {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        for (name, text) in files {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
        let layout = Layout {
            path: path.into(),
            manifests_name: Some("ops".into()),
            deployed: deployed.iter().map(|directory| (*directory).to_owned()).collect(),
            ..Layout::default()
        };
        let stacks = discover(&root, &layout).unwrap();
        let names = stacks
            .iter()
            .map(|stack| format!("{}={}", stack.directory, stack.name.as_deref().unwrap_or("?")));
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn overlays_and_directories_of_manifests_are_stacks_but_their_parts_are_not() {
        let files = [
            ("blog/compose.yaml", "services: {}"),
            ("chart/Chart.yaml", "apiVersion: v2"),
            ("chart/templates/all.yaml", OBJECT),
            ("docs/settings.json", "{}"),
            ("plain/all.yml", OBJECT),
            ("shop/base/all.yaml", OBJECT),
            ("shop/base/kustomization.yaml", "resources: [all.yaml]"),
            ("shop/prod/kustomization.yaml", "resources: [../base]"),
            ("shop/prod/patches/size.yaml", OBJECT),
            ("shop/unused/kustomization.yaml", "kind: Component"),
        ];
        assert_eq!(list(&files, "", &[]), "blog=blog chart=? plain=plain shop/prod=shop-prod");
        assert_eq!(list(&files, "shop/prod", &[]), "shop/prod=ops");
    }

    #[test]
    fn a_typo_neither_removes_a_stack_nor_deploys_a_base() {
        for overlay in ["[", "resources: [../bsae]"] {
            let files = [
                ("base/kustomization.yaml", "resources: []"),
                ("plain/all.yaml", "apiversion: v1"),
                ("prod/kustomization.yaml", overlay),
            ];
            assert_eq!(list(&files, "", &["plain", "prod"]), "base=? plain=plain prod=prod");
        }
    }
}
