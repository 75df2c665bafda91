//! The inputs of a deployment, which are stored with its release so that the web UI can edit them. They contain only
//! what affects the deployed objects, and never the data of a secret.

use rswarm_control::model::{DeclaredSet, FileObjectKind};
use rswarm_formats::compose::{self, Options};
use rswarm_formats::files::{Declared, Files, ReadResult};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FILE_NAME: &str = "compose.yaml";
/// The maximum total bytes to parse while detecting unused variables, which translates the Compose file again for each
/// variable.
const REPARSE_BYTES_MAX: usize = 8 << 20;

/// A Compose file with everything that it refers to.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredSource {
    /// The Compose file.
    pub text: String,
    /// Other files, such as those of `env_file` and `configs`.
    pub files: BTreeMap<String, String>,
    /// The values of the variables that are interpolated into the Compose file.
    pub variables: BTreeMap<String, String>,
    /// The variables that hold the data of secrets. Their values are not stored.
    pub secret_variables: BTreeSet<String>,
    /// The active profiles.
    pub profiles: BTreeSet<String>,
}

impl StoredSource {
    /// Captures the files and variables needed to reproduce `declared`; `None` if it needs builds, uploads or several
    /// Compose files.
    pub(super) fn capture(
        stack: &str,
        inputs: &Files,
        options: &Options,
        declared: &Declared,
    ) -> Option<Self> {
        let [main] = &options.files[..] else { return None };
        if !declared.builds.is_empty() || !declared.paths.is_empty() {
            return None;
        }
        let texts = inputs
            .contents
            .iter()
            .map(|(name, it)| Some((name.clone(), str::from_utf8(it).ok()?.to_owned())));
        let mut files: BTreeMap<String, String> = texts.collect::<Option<_>>()?;
        let variables = referenced_variables(&files, &inputs.variables);
        let bytes: usize = files.values().map(String::len).sum();
        if bytes > DeclaredSet::SOURCE_BYTES_MAX || bytes * (2 * variables.len() + 1) > REPARSE_BYTES_MAX {
            return None;
        }
        let text = files.remove(main)?;
        let profiles = options.profiles.clone();
        let mut source = Self { text, files, variables, profiles, ..Self::default() };
        let is_complete = |source: &Self| {
            let replayed = source.read(stack).filter(Declared::is_valid);
            replayed
                .is_some_and(|it| Declared { diagnostics: declared.diagnostics.clone(), ..it } == *declared)
        };
        if !is_complete(&source) {
            return None;
        }
        for (name, value) in source.variables.clone().into_iter().filter(|(_, value)| !value.is_empty()) {
            // Test whether the variable is used by changing it as well as removing it. Removal alone would miss a
            // variable whose value equals its default.
            source.variables.insert(name.clone(), format!("{value}0"));
            let has_effect = !is_complete(&source);
            source.variables.remove(&name);
            if has_effect || !is_complete(&source) {
                source.variables.insert(name, value);
            }
        }
        Some(source)
    }

    /// Serializes the source without secret values; `None` if it is too large, or if a secret of `declared` does not
    /// come from a variable.
    pub fn encode(mut self, declared: &Declared) -> Option<Vec<u8>> {
        self.secret_variables.clear();
        for secret in declared.file_objects.iter().filter(|it| it.kind == FileObjectKind::Secret) {
            let is_secret = |text: &String| *text.as_bytes() == *secret.bytes.0;
            if self.files.values().any(is_secret) || !self.variables.values().any(is_secret) {
                return None;
            }
            self.secret_variables
                .extend(self.variables.iter().filter(|it| is_secret(it.1)).map(|it| it.0.clone()));
        }
        self.variables.retain(|name, _| !self.secret_variables.contains(name));
        serde_json::to_vec(&self).ok().filter(|bytes| bytes.len() <= DeclaredSet::SOURCE_BYTES_MAX)
    }

    /// Translates the source without this machine's files or environment; `None` if its references are circular.
    pub fn read(&self, stack: &str) -> Option<Declared> {
        let (mut files, options) = self.inputs(stack);
        loop {
            let needed = match compose::read(&files, &options) {
                ReadResult::Done(declared) => return Some(declared),
                ReadResult::Needs(needed) => needed,
            };
            let missing_before = files.missing.len();
            let reason = "the web UI cannot read other files; use `rswarm stack deploy`";
            files.missing.extend(needed.into_iter().map(|name| (name, reason.to_owned())));
            if files.missing.len() == missing_before {
                return None;
            }
        }
    }

    /// The variables that the file needs, and that have no value.
    pub fn missing_variables(&self, stack: &str) -> BTreeSet<String> {
        let (files, options) = self.inputs(stack);
        let mut missing = compose::load::missing_variables(&files, &options);
        let is_withheld =
            |name: &&str| self.secret_variables.contains(*name) && !self.variables.contains_key(*name);
        missing.extend(identifiers(&self.text).filter(is_withheld).map(str::to_owned));
        missing
    }

    fn inputs(&self, stack: &str) -> (Files, Options) {
        let mut files = Files { variables: self.variables.clone(), ..Files::default() };
        files.variables.insert("COMPOSE_PROJECT_NAME".into(), stack.into());
        files
            .contents
            .extend(self.files.iter().map(|(name, text)| (name.clone(), text.clone().into_bytes())));
        files.contents.insert(FILE_NAME.into(), self.text.clone().into_bytes());
        let name = Some(stack.to_owned());
        let profiles = self.profiles.clone();
        (files, Options { files: vec![FILE_NAME.into()], name, profiles, ..Options::default() })
    }
}

/// The variables that the files name, and `HOME` if a path could begin with `~`.
fn referenced_variables(
    files: &BTreeMap<String, String>,
    variables: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut names: BTreeSet<&str> = files.values().flat_map(|text| identifiers(text)).collect();
    let values = names.iter().filter_map(|name| variables.get(*name));
    if files.values().chain(values).any(|text| text.contains('~')) {
        names.insert("HOME");
    }
    let referenced = variables.iter().filter(|(name, _)| names.contains(name.as_str()));
    referenced.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(secret: &str) -> Option<StoredSource> {
        let text = format!(
            "# Not $TOKEN\nservices: {{web: {{image: 'app:${{TAG:-tag}}', environment: [MODE], secrets: [key]}}}}\n\
             secrets: {{key: {{{secret}}}}}\n"
        );
        let variables =
            ["TAG", "MODE", "TOKEN", "OTHER", "KEY"].map(|it| (it.to_owned(), it.to_lowercase())).into();
        let source = StoredSource {
            text,
            variables,
            files: [("f".into(), "data".into())].into(),
            ..Default::default()
        };
        let declared = source.read("shop").unwrap();
        let (files, options) = source.inputs("shop");
        assert!(declared.is_valid(), "{:?}", declared.diagnostics);
        serde_json::from_slice(
            &StoredSource::capture("shop", &files, &options, &declared)?.encode(&declared)?,
        )
        .ok()
    }

    #[test]
    fn the_home_directory_is_a_variable_only_of_files_that_may_use_a_tilde() {
        let variables =
            [("HOME", "/root"), ("DATA", "~/data")].map(|(name, value)| (name.into(), value.into()));
        let names = |text: &str| {
            let files = [(FILE_NAME.to_owned(), text.to_owned())].into();
            Vec::from_iter(referenced_variables(&files, &variables.clone().into()).into_keys())
        };
        assert!(names("volumes: [/srv:/data]").is_empty());
        assert_eq!(names("volumes: [~/data:/data]"), ["HOME"]);
        assert_eq!(names("volumes: ['$DATA:/data']"), ["DATA", "HOME"]);
    }

    #[test]
    fn neither_secrets_nor_unused_variables_are_stored() {
        let mut stored = store("environment: KEY").unwrap();
        assert_eq!(Vec::from_iter(stored.variables.keys()), ["MODE", "TAG"]);
        stored.text += "x-note: $PATH ${OPTIONAL:-1}\n";
        assert_eq!(Vec::from_iter(stored.missing_variables("shop")), ["KEY", "PATH"]);
        assert!(store("file: f").is_none());
    }

    #[test]
    fn required_variables_and_the_sources_of_secrets_are_missing_until_they_have_values() {
        let text = "services: {web: {image: 'app:$TAG', command: '${USER?who} ${PW:?enter it}', secrets: [key]}}\n\
                    secrets: {key: {environment: KEY}}\n";
        let mut source = StoredSource { text: text.into(), ..Default::default() };
        assert_eq!(Vec::from_iter(source.missing_variables("shop")), ["KEY", "PW", "TAG", "USER"]);
        source.variables = ["KEY", "PW", "TAG", "USER"].map(|it| (it.into(), String::new())).into();
        assert_eq!(Vec::from_iter(source.missing_variables("shop")), ["PW"]);
    }
}
