use super::{Files, build};
use crate::manifest::{Document, Reader};
use std::path::{Component, Path, PathBuf};

/// Files that each begin with a line `=== PATH`.
struct Archive<'a>(&'a str);

impl Archive<'_> {
    fn files(&self) -> impl Iterator<Item = (&Path, &str)> {
        self.0
            .split("=== ")
            .filter_map(|file| file.split_once('\n'))
            .map(|(name, text)| (Path::new(name), text))
    }
}

impl Files for Archive<'_> {
    fn canonicalize(&self, path: &Path) -> Result<PathBuf, String> {
        let mut normal = PathBuf::new();
        for part in path.components() {
            match part {
                Component::ParentDir => _ = normal.pop(),
                _ => normal.push(part),
            }
        }
        self.files().any(|(name, _)| name.starts_with(&normal)).then_some(normal).ok_or("not found".into())
    }

    fn is_directory(&self, path: &Path) -> bool {
        self.read(path).is_err()
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, String> {
        Ok(self.files().find(|(name, _)| *name == path).ok_or("not a file")?.1.into())
    }

    fn display(&self, path: &Path) -> String {
        path.display().to_string()
    }
}

/// `example.yaml` is the output of `kustomize build prod`, version 5.8.1.
#[test]
fn overlays_give_the_same_objects_as_kustomize() {
    let sorted = |mut documents: Vec<Document>| {
        documents.sort_by_key(|document| document.object.key());
        Vec::from_iter(documents.into_iter().map(|document| document.object.0))
    };
    let built = sorted(
        build(Path::new("prod"), &Archive(include_str!("example.txt")), &mut Reader::default()).unwrap(),
    );
    let expected = sorted(Reader::default().read("example.yaml", include_bytes!("example.yaml")).unwrap());
    for (built, expected) in built.iter().zip(&expected) {
        assert!(built == expected, "\n{built}\n{expected}");
    }
    assert_eq!(built.len(), expected.len());
}

#[test]
fn errors_name_the_place_and_the_cause() {
    for (text, expected) in [
        ("\nresource: []", "a/kustomization.yaml:2: resource: unknown field; did you mean `resources`?"),
        ("images: [{name: a, newTag: 1.10}]", "images[0].newTag: expected a string"),
        ("helmCharts: [{name: a}]", "kustomize build"),
        ("resources: ['https://example.org/a']", "URLs are not supported"),
        ("resources: [.]", "includes itself"),
        ("resources: [pod.yaml, pod.yaml]", "Pod/a is already defined"),
        ("secretGenerator: [{name: a, files: [../private]}]", "outside the kustomization's directory"),
        ("configMapGenerator: [{name: a, behavior: merge}]", "must exist"),
        ("patches: [{path: pod.yaml}]", "matches 0 objects"),
        ("replicas: [{name: a, count: 1}]", "no Deployment"),
    ] {
        let pod = "{apiVersion: v1, kind: Pod, metadata: {name: a}}";
        let files = format!("=== private\n=== a/pod.yaml\n{pod}\n=== a/kustomization.yaml\n{text}");
        let error = build(Path::new("a"), &Archive(&files), &mut Reader::default()).err().unwrap_or_default();
        assert!(error.contains(expected), "{text}: {error}");
    }
}
