//! The stacks embedded in the binary, for `--builtin`.

use anyhow::{Context as _, Result};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// A stack that needs no files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuiltinStack {
    /// Prometheus and Grafana, with a dashboard and alerts for the cluster.
    Monitoring,
}

/// The names and contents of a stack's files. The first one is the Compose file.
type EmbeddedFiles = [(&'static str, &'static str)];

const MONITORING_FILES: &EmbeddedFiles = &[
    ("compose.yaml", include_str!("builtin/monitoring/compose.yaml")),
    ("prometheus.yml", include_str!("builtin/monitoring/prometheus.yml")),
    ("rules.yml", include_str!("builtin/monitoring/rules.yml")),
    ("datasource.yaml", include_str!("builtin/monitoring/datasource.yaml")),
    ("dashboards.yaml", include_str!("builtin/monitoring/dashboards.yaml")),
    ("cluster.json", include_str!("builtin/monitoring/cluster.json")),
];

impl BuiltinStack {
    /// The stack's default name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Monitoring => "monitoring",
        }
    }

    /// The hint printed after the built-in stack is deployed as `name`.
    pub fn next_step_hint(self, name: &str) -> String {
        match self {
            Self::Monitoring => {
                format!("run `rswarm port-forward {name}_grafana.1 3000` and open http://localhost:3000/")
            }
        }
    }

    fn files(self) -> &'static EmbeddedFiles {
        match self {
            Self::Monitoring => MONITORING_FILES,
        }
    }

    /// Adds the embedded files to `contents`, and returns the path of the Compose file. They go in a separate directory
    /// to avoid clashing with user files such as `./prometheus.yml`.
    pub(super) fn add_to(self, contents: &mut BTreeMap<String, Vec<u8>>) -> String {
        let folder = format!("built-in/{}", self.name());
        for (name, text) in self.files() {
            let text = text.replace("file: ./", &format!("file: {folder}/"));
            contents.insert(format!("{folder}/{name}"), text.into_bytes());
        }
        format!("{folder}/{}", self.files()[0].0)
    }

    /// Writes the files to a directory, where the user can edit them. Existing files are not replaced.
    pub fn save(self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        for (name, text) in self.files() {
            let path = directory.join(name);
            let written = fs::File::create_new(&path)
                .and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()));
            written.with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::FileObjectKind;
    use rswarm_formats::compose::{Options, read};
    use rswarm_formats::files::{Files, Outcome, ReadResult};

    #[test]
    fn the_monitoring_stack_needs_no_other_file() {
        let mut files = Files::default();
        let first = BuiltinStack::Monitoring.add_to(&mut files.contents);
        let options = Options { files: vec![first], name: Some("watch".into()), ..Default::default() };
        let declared = match read(&files, &options) {
            ReadResult::Done(declared) => declared,
            ReadResult::Needs(names) => panic!("it needs {names:?}"),
        };
        let warnings = declared.diagnostics.iter().filter(|warning| warning.outcome != Outcome::Applied);
        let warnings: Vec<String> = warnings.map(ToString::to_string).collect();
        assert!(warnings.is_empty(), "{warnings:?}");
        let services: Vec<&str> = declared.services.keys().map(String::as_str).collect();
        assert_eq!(services, ["watch_alertmanager", "watch_exporter", "watch_grafana", "watch_prometheus"]);
        let configs = declared.file_objects.iter().filter(|object| object.kind == FileObjectKind::Config);
        assert_eq!(configs.count(), MONITORING_FILES.len() - 1, "each file but the first is a config");
        // Prometheus configurations find the exporter by these names.
        let names = &declared.services["watch_exporter"].networks[0].aliases;
        assert!(
            ["cadvisor", "exporter", "node-exporter"].iter().all(|name| names.contains(*name)),
            "{names:?}"
        );
    }

    #[test]
    fn saving_never_overwrites_existing_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("monitoring");
        BuiltinStack::Monitoring.save(&path).expect("the directory is new");
        assert_eq!(fs::read_dir(&path).expect("a directory").count(), MONITORING_FILES.len());
        let error = BuiltinStack::Monitoring.save(&path).expect_err("the files are there");
        assert!(error.to_string().contains("compose.yaml"), "{error}");
    }
}
