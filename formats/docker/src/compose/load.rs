//! Loads Compose files into one tree, resolving variables, multiple files, `extends`, `include` and profiles. Keys are
//! not interpreted here, except where they decide how values are merged.

mod budget;
mod dotenv;
mod extends;
mod hints;
mod include;
mod interpolate;
mod merge;
mod merge_tags;
mod paths;
mod profiles;
mod rules;
mod text;
mod write;
mod yaml;

pub(crate) use dotenv::add_variables;
pub use dotenv::{parse_dotenv, parse_reporting_unset, parse_with_variables};
pub(crate) use paths::{is_remote_context, normalize_path};
pub use text::SyntaxError;
pub use write::{write, write_unresolved};

use super::tree::{Location, Node, Value};
use super::{LoadResult, Options, Project};
use crate::files::{Diagnostic, Files, Outcome};
use crate::note::{FieldPath, PathSegment};
use budget::{Budget, Size};
use interpolate::UsedVariables;
use merge_tags::MergeTags;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// Reads and merges the files in `options` and the files that they reference. Referenced paths are relative to the
/// directory of the first file.
pub fn load(files: &Files, options: &Options) -> LoadResult {
    Loader::new(files).load(options)
}

/// Like [`load`], but without interpolating variables.
pub fn load_unresolved(files: &Files, options: &Options) -> LoadResult {
    Loader { interpolates: false, ..Loader::new(files) }.load(options)
}

/// The variables that the files need and that have no value, even if the files are rejected because of that.
pub fn missing_variables(files: &Files, options: &Options) -> BTreeSet<String> {
    let mut loader = Loader::new(files);
    let scope = FileScope { number: 0, folder: String::new(), variables: files.variables.clone() };
    let root = loader.merge_files(&options.files, &scope, &mut Vec::new());
    let sections = ["secrets", "configs"].into_iter().filter_map(|key| root.as_ref()?.get(key));
    let sources = sections.flat_map(Node::entries).filter_map(|(_, it)| it.get("environment")?.text());
    let sources = sources.filter(|name| !name.is_empty() && !files.variables.contains_key(*name));
    let UsedVariables { unset, required, .. } = loader.used_variables;
    sources.map(str::to_owned).chain(unset).chain(required).collect()
}

/// Parses any YAML file into its documents, with the same size limits as a Compose file.
///
/// # Errors
/// If the bytes are not valid YAML, or exceed a limit.
pub fn parse_yaml(bytes: &[u8]) -> Result<Vec<Node>, SyntaxError> {
    yaml::parse(
        &Arc::default(),
        &text::decode_text(bytes)?,
        &mut Budget::default(),
        &mut MergeTags::default(),
    )
}

/// Like [`parse_yaml`], but mappings keep their repeated keys, which are also returned separately.
///
/// # Errors
/// If the bytes are not valid YAML, or exceed a limit.
pub fn parse_yaml_with_duplicates(bytes: &[u8]) -> Result<(Vec<Node>, Vec<SyntaxError>), SyntaxError> {
    let text = text::decode_text(bytes)?;
    let mut duplicates = Vec::new();
    let (mut budget, mut merge_tags) = Default::default();
    let documents =
        yaml::parse_documents(&Arc::default(), &text, &mut budget, &mut merge_tags, &mut duplicates)?;
    Ok((documents, duplicates))
}

/// The state of a load in progress.
struct Loader<'a> {
    files: &'a Files,
    /// Whether variables are replaced by their values.
    interpolates: bool,
    needed_files: BTreeSet<String>,
    diagnostics: Vec<Diagnostic>,
    /// The diagnostics already reported, by location and message.
    reported: BTreeSet<(Arc<str>, usize, String)>,
    used_variables: UsedVariables,
    merge_tags: MergeTags,
    budget: Budget,
    /// The cached files that `extends` refers to, by scope number and file name.
    sources: BTreeMap<(usize, String), Option<Rc<Node>>>,
    /// The number of `FileScope`s created for included projects, used to number them.
    scope_count: usize,
}

/// The context in which a file is loaded: the main project or an included project.
struct FileScope {
    number: usize,
    /// The folder to which the paths in the file are relative.
    folder: String,
    variables: BTreeMap<String, String>,
}

impl<'a> Loader<'a> {
    fn new(files: &'a Files) -> Self {
        Self {
            files,
            interpolates: true,
            needed_files: BTreeSet::new(),
            diagnostics: Vec::new(),
            reported: BTreeSet::new(),
            used_variables: UsedVariables::default(),
            merge_tags: MergeTags::default(),
            budget: Budget::default(),
            sources: BTreeMap::new(),
            scope_count: 0,
        }
    }

    fn load(mut self, options: &Options) -> LoadResult {
        let scope = FileScope { number: 0, folder: String::new(), variables: self.files.variables.clone() };
        let mut root = self.merge_files(&options.files, &scope, &mut Vec::new());
        let mut disabled = BTreeMap::new();
        if let Some(root) = &mut root
            && self.needed_files.is_empty()
        {
            self.merge_tags.remove_reset(root);
            disabled = self.apply_profiles(root, options);
        }
        let is_refused = self.diagnostics.iter().any(|warning| warning.outcome == Outcome::Rejected);
        match root {
            _ if is_refused => LoadResult::Rejected(self.diagnostics),
            _ if !self.needed_files.is_empty() => LoadResult::Needs(self.needed_files),
            None => {
                self.reject(&start_of_file(""), &[], "no Compose file specified".to_owned());
                LoadResult::Rejected(self.diagnostics)
            }
            Some(root) => LoadResult::Done(Box::new(Project {
                name: options.name.clone().or_else(|| Some(root.get("name")?.text()?.to_owned())),
                root,
                disabled,
                variables: self.used_variables.values,
                unset_variables: self.used_variables.unset,
                diagnostics: self.diagnostics,
            })),
        }
    }

    /// Loads and merges files. `including` is the chain of files whose `include` led here.
    fn merge_files(
        &mut self,
        names: &[String],
        scope: &FileScope,
        including: &mut Vec<String>,
    ) -> Option<Node> {
        let mut merged: Option<Node> = None;
        for name in names {
            for mut tree in
                self.load_documents(name, &scope.folder, scope, &start_of_file(name)).unwrap_or_default()
            {
                if let Some(includes) = take(&mut tree, "include") {
                    including.push(name.clone());
                    merged = self.include(merged, &includes, scope, including);
                    including.pop();
                }
                self.extend(name, &mut tree, merged.as_ref(), scope);
                merged = match merged {
                    Some(base) => self.merge_values(base, tree, &[]),
                    None => Some(tree),
                };
            }
        }
        merged
    }

    /// The documents of one file, merged.
    fn load_file(&mut self, name: &str, folder: &str, scope: &FileScope, from: &Location) -> Option<Node> {
        let mut documents = self.load_documents(name, folder, scope, from)?.into_iter();
        let first = documents.next()?;
        documents.try_fold(first, |base, overlay| self.merge_values(base, overlay, &[]))
    }

    /// The interpolated documents of one file, if it exists and can be parsed. `from` is the location that
    /// references the file.
    fn load_documents(
        &mut self,
        name: &str,
        folder: &str,
        scope: &FileScope,
        from: &Location,
    ) -> Option<Vec<Node>> {
        let files = self.files;
        let Some(bytes) = files.contents.get(name) else {
            match files.missing.get(name) {
                Some(why) => self.reject(from, &[], format!("cannot read `{name}`: {why}")),
                None => {
                    self.needed_files.insert(name.to_owned());
                }
            }
            return None;
        };
        let file: Arc<str> = name.into();
        let read = text::decode_text(bytes);
        let read = read.and_then(|text| yaml::parse(&file, &text, &mut self.budget, &mut self.merge_tags));
        let mut documents = match read {
            Ok(documents) => documents,
            Err(fault) => {
                self.reject(&Location { file, line: fault.line, column: 1 }, &[], fault.text);
                return None;
            }
        };
        // Detect Kubernetes manifests before interpolation, which would report errors in their shell scripts.
        let manifest = |tree: &Node| tree.get("apiVersion").and(tree.get("kind")).cloned();
        if let Some(kind) = documents.iter().find_map(manifest) {
            let text = "this is a Kubernetes manifest, not a Compose file; deploy it with `rswarm apply -f`";
            self.reject(&kind.location, &["kind"], text.to_owned());
            return None;
        }
        for tree in &mut documents {
            if self.interpolates {
                self.interpolate(tree, &mut Vec::new(), &scope.variables);
            }
            paths::rebase_paths(folder, tree);
        }
        documents.iter().all(|tree| self.check_project_shape(tree)).then_some(documents)
    }

    /// Whether the tree has the basic shape of a Compose file. Records an error if it does not.
    fn check_project_shape(&mut self, tree: &Node) -> bool {
        let text = match &tree.value {
            Value::Map(_) => return self.check_services_shape(tree.get("services")),
            Value::Null => "the file is empty; it must contain at least `services:`",
            Value::Text { .. } | Value::List(_) => {
                "not a Compose file; expected a top-level key such as `services:`"
            }
        };
        self.reject(&tree.location, &[], text.to_owned());
        false
    }

    fn check_services_shape(&mut self, services: Option<&Node>) -> bool {
        let Some(services) = services else { return true };
        if matches!(services.value, Value::Text { .. } | Value::List(_)) {
            let text =
                "`services` must be a mapping; put each service name on its own line, followed by a colon";
            self.reject(&services.location, &["services"], text.to_owned());
            return false;
        }
        let mut are_mappings = true;
        for (name, service) in services.entries() {
            if let Value::Text { text, .. } = &service.value {
                let fix = hints::missing_space_hint(text);
                let fix = fix.unwrap_or_else(|| "put its keys below it, indented by two spaces".to_owned());
                let text = format!("a service must be a mapping; {fix}");
                self.reject(&service.location, &["services", &name.name], text);
                are_mappings = false;
            }
            for key in ["command", "entrypoint"] {
                if let Some(command) = service.get(key)
                    && command.text().is_some_and(hints::has_non_yaml_whitespace)
                {
                    let text = "contains a character such as a no-break space, which looks like a space but does not separate arguments";
                    self.add_diagnostic(
                        &command.location,
                        &["services", &name.name, key],
                        Outcome::Noted,
                        text.to_owned(),
                    );
                }
            }
        }
        are_mappings
    }

    /// Interpolates variables in all strings.
    fn interpolate(
        &mut self,
        node: &mut Node,
        path: &mut Vec<PathSegment>,
        variables: &BTreeMap<String, String>,
    ) {
        match &mut node.value {
            Value::Null => {}
            Value::Text { text, quoted } if text.contains('$') => {
                let mut used = UsedVariables::default();
                let expanded = interpolate::expand(text, &|name| variables.get(name).cloned(), &mut used);
                let expanded = expanded.and_then(|expanded| {
                    self.budget.take(Size { bytes: expanded.len(), ..Size::default() })?;
                    Ok(expanded)
                });
                match expanded {
                    Ok(expanded) => {
                        *quoted |= !write::fits_plain_scalar(&expanded);
                        *text = expanded;
                    }
                    Err(text) => self.add_diagnostic_once(
                        &node.location,
                        FieldPath(path.clone()),
                        Outcome::Rejected,
                        text,
                    ),
                }
                self.used_variables.values.extend(used.values);
                self.used_variables.required.extend(used.required);
                for name in used.unset {
                    let text =
                        format!("the variable `{name}` is not set; `${{{name}:-value}}` gives it a default");
                    if self.used_variables.unset.insert(name) {
                        self.add_diagnostic_once(
                            &node.location,
                            FieldPath(path.clone()),
                            Outcome::Noted,
                            text,
                        );
                    }
                }
            }
            Value::Text { .. } => {}
            Value::List(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    path.push(PathSegment::Item(index));
                    self.interpolate(item, path, variables);
                    path.pop();
                }
            }
            Value::Map(entries) => {
                for (key, value) in entries {
                    path.push(PathSegment::Key(key.name.clone()));
                    self.interpolate(value, path, variables);
                    path.pop();
                }
            }
        }
    }

    /// Merges `overlay` into `base` at a field path. Returns `None` if the values cannot be merged.
    fn merge_values(&mut self, base: Node, overlay: Node, path: &[&str]) -> Option<Node> {
        match merge::merge(base, overlay, path, &self.merge_tags) {
            Ok(merged) => Some(merged),
            Err(clash) => {
                let path: Vec<&str> = clash.path.iter().map(String::as_str).collect();
                self.reject(&clash.location, &path, clash.text);
                None
            }
        }
    }

    /// Copies a value, if the size budget allows it.
    fn copy(&mut self, node: &Node, from: &Location) -> Option<Node> {
        match self.budget.take(Size::measure(node)) {
            Ok(()) => Some(node.clone()),
            Err(text) => {
                self.reject(from, &[], text);
                None
            }
        }
    }

    fn reject(&mut self, at: &Location, path: &[&str], text: String) {
        self.add_diagnostic(at, path, Outcome::Rejected, text);
    }

    fn add_diagnostic(&mut self, at: &Location, path: &[&str], outcome: Outcome, text: String) {
        let field_path = FieldPath(path.iter().map(|key| PathSegment::Key((*key).to_owned())).collect());
        self.add_diagnostic_once(at, field_path, outcome, text);
    }

    fn add_diagnostic_once(&mut self, at: &Location, field_path: FieldPath, outcome: Outcome, text: String) {
        // An anchor can repeat the same text in many places, so report it only once.
        if self.reported.insert((at.file.clone(), at.line, text.clone())) {
            self.diagnostics.push(Diagnostic {
                file: at.file.to_string(),
                line: at.line,
                field_path,
                outcome,
                text,
            });
        }
    }
}

/// The location of the start of a file.
fn start_of_file(file: &str) -> Location {
    Location { file: file.into(), line: 1, column: 1 }
}

/// Removes a key from a mapping and returns its value.
fn take(node: &mut Node, key: &str) -> Option<Node> {
    let Value::Map(entries) = &mut node.value else { return None };
    let index = entries.iter().position(|(name, _)| name.name == key)?;
    Some(entries.remove(index).1)
}
