//! `include`: other Compose files, each with its own directory and variables.

use super::{FileScope, Loader, dotenv, paths};
use crate::compose::tree::{Location, Node, Value};
use std::collections::BTreeMap;

/// The maximum length of an `include` chain.
const CHAIN_MAX: usize = 32;
/// The maximum number of `include` entries in a project.
const INCLUDES_MAX: usize = 1000;
/// The sections that are imported from an included file.
const SECTIONS: [&str; 6] = ["services", "networks", "volumes", "secrets", "configs", "models"];

impl Loader<'_> {
    /// Merges the included files over `merged`. `including` is the chain of files whose `include` led here.
    pub(super) fn include(
        &mut self,
        mut merged: Option<Node>,
        includes: &Node,
        scope: &FileScope,
        including: &mut Vec<String>,
    ) -> Option<Node> {
        for entry in as_list(includes) {
            let Some(mut included) = self.load_included(entry, scope, including) else { continue };
            if let Value::Map(sections) = &mut included.value {
                sections.retain(|(key, _)| SECTIONS.contains(&key.name.as_str()));
            }
            merged = match merged {
                Some(base) => self.merge_values(base, included, &[]),
                None => Some(included),
            };
        }
        merged
    }

    fn load_included(
        &mut self,
        entry: &Node,
        scope: &FileScope,
        including: &mut Vec<String>,
    ) -> Option<Node> {
        let path = if entry.text().is_some() { Some(entry) } else { entry.get("path") };
        let names = self.file_names(path, scope, &entry.location)?;
        let Some(first) = names.first() else {
            let text = "an `include` entry must be a path or have the key `path`";
            self.reject(&entry.location, &["include"], text.to_owned());
            return None;
        };
        self.scope_count += 1;
        if including.contains(first) || including.len() >= CHAIN_MAX || self.scope_count > INCLUDES_MAX {
            let text =
                format!("circular or too deeply nested `include`: {} → {first}", including.join(" → "));
            self.reject(&entry.location, &["include"], text);
            return None;
        }
        let folder = match entry.get("project_directory").and_then(Node::text) {
            Some(folder) => paths::join_path(&scope.folder, folder),
            None => paths::parent_directory(first).to_owned(),
        };
        let folder = if folder == "." { String::new() } else { folder };
        for name in &names {
            if !self.files.contents.contains_key(name) && !self.files.missing.contains_key(name) {
                self.needed_files.insert(name.clone());
            }
        }
        let variables = self.include_variables(entry, &folder, scope)?;
        let scope = FileScope { number: self.scope_count, folder, variables };
        let mut included = self.merge_files(&names, &scope, including)?;
        self.merge_tags.remove_reset(&mut included);
        paths::set_default_contexts(&scope.folder, &mut included);
        Some(included)
    }

    /// The variables for an included file. The including file's variables take precedence.
    fn include_variables(
        &mut self,
        entry: &Node,
        folder: &str,
        scope: &FileScope,
    ) -> Option<BTreeMap<String, String>> {
        let env_file = entry.get("env_file");
        let names = match env_file {
            Some(_) => self.file_names(env_file, scope, &entry.location)?,
            // The including file has already loaded the project's own `.env`.
            None if folder.is_empty() => Vec::new(),
            None => vec![paths::join_path(folder, ".env")],
        };
        let files = self.files;
        let mut variables = BTreeMap::new();
        let mut is_complete = true;
        for name in names {
            if let Some(text) = files.contents.get(&name) {
                match dotenv::parse_with_variables(text, &scope.variables) {
                    Ok(read) => variables.extend(read),
                    Err(reason) => self.reject(&entry.location, &["include"], format!("{name}: {reason}")),
                }
            } else if let Some(reason) = files.missing.get(&name) {
                if env_file.is_some() {
                    self.reject(&entry.location, &["include"], format!("cannot read `{name}`: {reason}"));
                }
            } else {
                self.needed_files.insert(name);
                is_complete = false;
            }
        }
        variables.extend(scope.variables.clone());
        is_complete.then_some(variables)
    }

    /// The file names in a string or a list, relative to the project.
    fn file_names(
        &mut self,
        paths: Option<&Node>,
        scope: &FileScope,
        from: &Location,
    ) -> Option<Vec<String>> {
        let paths = paths.map(as_list).unwrap_or_default().iter().filter_map(Node::text);
        let names: Vec<String> = paths.map(|path| paths::join_path(&scope.folder, path)).collect();
        let is_remote = names.iter().any(|name| self.reject_if_remote(name, from));
        (!is_remote).then_some(names)
    }
}

/// The items of a list. A single value is treated as a list of one.
fn as_list(node: &Node) -> &[Node] {
    match &node.value {
        Value::Null => &[],
        Value::List(items) => items,
        Value::Text { .. } | Value::Map(_) => std::slice::from_ref(node),
    }
}
