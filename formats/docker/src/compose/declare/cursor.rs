//! Walks a project's tree, tracking the field path of each value and collecting diagnostics.

use super::names::to_dns_label;
use super::numbers::reformat_like_docker;
use super::path_layout::{Layout, MountsByPath};
use super::sanitize_for_display;
use crate::compose::tree::{Key, Location, Node, Value};
use crate::compose::{Project, load};
use crate::files::{Diagnostic, Files, Outcome};
use crate::named::Named;
use crate::note::FieldPath;
use crate::short;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

/// The state of one parsing pass over a Compose project: its inputs, and the diagnostics, mounted paths and needed
/// files found so far.
pub(super) struct ParseContext<'a> {
    pub(super) files: &'a Files,
    project: &'a Project,
    /// The stack name, which prefixes the names of its objects.
    stack: Option<String>,
    /// The variables in `.env`, if that file has been loaded.
    dotenv: BTreeMap<String, String>,
    /// The relative paths that services mount.
    pub(super) mounted_paths: RefCell<MountsByPath>,
    /// How the relative paths that services mount are stored in the cluster. This depends on all services, so it is
    /// only known in the second parsing pass.
    pub(super) layout: Layout,
    diagnostics: RefCell<Vec<Diagnostic>>,
    error_count: Cell<usize>,
    needed_files: RefCell<BTreeSet<String>>,
}

/// The result of looking up a file that the Compose project references.
pub(super) enum FileLookup<'a> {
    /// The file's contents.
    Bytes(&'a [u8]),
    /// The file cannot be read, for this reason.
    Missing(&'a str),
    /// Not loaded yet: the caller must supply it and read the project again.
    NotLoaded,
}

impl<'a> ParseContext<'a> {
    pub(super) fn new(files: &'a Files, project: &'a Project, stack: Option<String>, layout: Layout) -> Self {
        let defaults =
            files.contents.get(".env").and_then(|text| load::parse_dotenv(text).ok()).unwrap_or_default();
        let diagnostics = RefCell::default();
        let needed_files = RefCell::default();
        Self {
            files,
            project,
            stack,
            dotenv: defaults,
            mounted_paths: RefCell::default(),
            layout,
            diagnostics,
            error_count: Cell::new(0),
            needed_files,
        }
    }

    pub(super) fn root(&'a self) -> Cursor<'a> {
        let node = &self.project.root;
        Cursor { scope: self, node, location: &node.location, field_path: FieldPath::default() }
    }

    pub(super) fn stack(&self) -> Option<&str> {
        self.stack.as_deref()
    }

    /// The default name of an object in the cluster: its key, prefixed with the stack name.
    pub(super) fn stack_scoped_name(&self, key: &str) -> String {
        self.stack.as_ref().map_or_else(|| key.to_owned(), |stack| format!("{stack}_{key}"))
    }

    /// The value of a variable on the machine that deploys the project.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let used = || self.project.variables.get(name).and_then(Option::as_ref);
        let value = self.files.variables.get(name).or_else(used).or_else(|| self.dotenv.get(name));
        value.map(String::as_str)
    }

    /// The name of a service in the cluster.
    pub(super) fn service_name(&self, key: &str) -> String {
        to_dns_label(&self.stack_scoped_name(key))
    }

    /// The names of the services that are disabled by their profiles.
    pub(super) fn disabled_services(&self) -> BTreeSet<String> {
        self.project.disabled.keys().map(|key| self.service_name(key)).collect()
    }

    /// All services with their Compose keys, including those disabled by profiles.
    pub(super) fn all_services(&'a self) -> Vec<(&'a str, Cursor<'a>)> {
        let enabled = self.project.root.get("services").into_iter().flat_map(Node::entries);
        let services = enabled.map(|(key, node)| (&key.name, node)).chain(&self.project.disabled);
        services.map(|(key, node)| (key.as_str(), self.service_cursor(key, node))).collect()
    }

    /// Finds a service by its Compose key, even if it is disabled by its profiles.
    pub(super) fn find_service(&'a self, key: &str) -> Option<Cursor<'a>> {
        let node = self.project.disabled.get(key).or_else(|| self.project.root.get("services")?.get(key))?;
        Some(self.service_cursor(key, node))
    }

    fn service_cursor(&'a self, key: &str, node: &'a Node) -> Cursor<'a> {
        let field_path = FieldPath::default().key("services").key(key);
        Cursor { scope: self, node, location: &node.location, field_path }
    }

    /// Runs `parse`, and returns its diagnostics instead of recording them.
    pub(super) fn capture_diagnostics<T>(&self, parse: impl FnOnce() -> T) -> (T, Vec<Diagnostic>) {
        let recorded = self.diagnostics.take();
        let error_count = self.error_count.get();
        let parsed = parse();
        self.error_count.set(error_count);
        (parsed, self.diagnostics.replace(recorded))
    }

    pub(super) fn find(&self, path: &str) -> FileLookup<'a> {
        if let Some(bytes) = self.files.contents.get(path) {
            return FileLookup::Bytes(bytes);
        }
        if let Some(reason) = self.files.missing.get(path) {
            return FileLookup::Missing(reason);
        }
        self.needed_files.borrow_mut().insert(path.to_owned());
        FileLookup::NotLoaded
    }

    /// The number of errors so far.
    pub(super) fn error_count(&self) -> usize {
        self.error_count.get()
    }

    /// Returns the diagnostics, and the files that still need to be loaded.
    pub(super) fn into_results(self) -> (Vec<Diagnostic>, BTreeSet<String>) {
        (self.diagnostics.into_inner(), self.needed_files.into_inner())
    }
}

/// A value with its location and field path.
#[derive(Clone)]
pub(super) struct Cursor<'a> {
    pub(super) scope: &'a ParseContext<'a>,
    pub(super) node: &'a Node,
    /// The source location for diagnostics: that of the value's mapping key, or of the value itself if it has no key.
    location: &'a Location,
    field_path: FieldPath,
}

impl<'a> Cursor<'a> {
    pub(super) fn diagnostic(&self, outcome: Outcome, text: String) -> Diagnostic {
        let file = self.location.file.to_string();
        let line = self.location.line;
        let field_path = self.field_path.clone();
        Diagnostic { file, line, field_path, outcome, text }
    }

    fn add_diagnostic(&self, outcome: Outcome, text: String) {
        self.scope.diagnostics.borrow_mut().push(self.diagnostic(outcome, text));
    }

    /// Records an informational diagnostic that names the cluster object declared here, such as `service web`.
    pub(super) fn record_declared(&self, text: impl Into<String>) {
        self.add_diagnostic(Outcome::Applied, text.into());
    }

    /// Records a warning.
    pub(super) fn warn(&self, text: impl Into<String>) {
        self.add_diagnostic(Outcome::Noted, text.into());
    }

    /// Records an error.
    pub(super) fn reject(&self, text: impl Into<String>) {
        self.scope.error_count.update(|count| count + 1);
        self.add_diagnostic(Outcome::Rejected, text.into());
    }

    pub(super) fn is_null(&self) -> bool {
        self.node.value == Value::Null
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.node.value, Value::Map(_))
    }

    /// Whether the value is empty or false.
    pub(super) fn is_empty_or_false(&self) -> bool {
        match &self.node.value {
            Value::Null => true,
            Value::Text { text, .. } => ["", "false", "no", "off"].contains(&text.as_str()),
            Value::List(items) => items.is_empty(),
            Value::Map(entries) => entries.is_empty(),
        }
    }

    /// The value of a key in this mapping, unless it is null.
    pub(super) fn get(&self, key: &str) -> Option<Self> {
        self.get_even_if_null(key).filter(|value| !value.is_null())
    }

    pub(super) fn get_even_if_null(&self, key: &str) -> Option<Self> {
        let (name, node) = self.node.entries().iter().find(|(name, _)| name.name == key)?;
        Some(Self { scope: self.scope, node, location: &name.location, field_path: self.field_path.key(key) })
    }

    /// The entries of a mapping.
    pub(super) fn entries(&self) -> Vec<(&'a str, Self)> {
        if !self.is_map() && !self.is_null() {
            self.reject("expected a mapping (KEY: VALUE)");
        }
        let entries = self.node.entries().iter();
        let entry = |(key, node): &'a (Key, Node)| {
            let field_path = self.field_path.key(&key.name);
            (key.name.as_str(), Self { scope: self.scope, node, location: &key.location, field_path })
        };
        entries.map(entry).collect()
    }

    /// The items of a list.
    pub(super) fn items(&self) -> Vec<Self> {
        if !matches!(self.node.value, Value::List(_) | Value::Null) {
            self.reject("expected a list, with `- ` before each item");
        }
        let items = self.node.items().iter().enumerate();
        let item = |(index, node): (usize, &'a Node)| Self {
            scope: self.scope,
            node,
            location: &node.location,
            field_path: self.field_path.item(index),
        };
        items.map(item).collect()
    }

    /// Rejects a list item such as `- 8080: 80`, which YAML reads as a mapping because of the space, unless its key
    /// belongs to the long syntax. Returns whether it was rejected.
    pub(super) fn reject_accidental_mapping(
        &self,
        separator: char,
        is_long_syntax: impl Fn(&str) -> bool,
    ) -> bool {
        if !self.is_map() {
            return false;
        }
        let [(key, value)] = &self.entries()[..] else { return false };
        if is_long_syntax(key) || value.node.text().is_none() {
            return false;
        }
        // The value is not repeated, because it may be a password.
        let fix = if key.contains('=') {
            "put it in quotes".into()
        } else {
            format!("replace `: ` with `{separator}`")
        };
        self.reject(format!("YAML reads this item as a mapping; {fix}"));
        true
    }

    /// The items of a list. A scalar is treated as a list of one.
    pub(super) fn one_or_many(&self) -> Vec<Self> {
        if self.node.text().is_some() { vec![self.clone()] } else { self.items() }
    }

    /// The text of a scalar.
    pub(super) fn text(&self) -> Option<&'a str> {
        let text = self.node.text();
        if text.is_none() {
            self.reject(if self.is_null() {
                "must not be empty"
            } else {
                "expected a single value, not a list or a mapping"
            });
        }
        text
    }

    /// Parses a scalar with `read`.
    pub(super) fn parse_with<T, E: ToString>(&self, read: impl FnOnce(&str) -> Result<T, E>) -> Option<T> {
        match read(self.text()?) {
            Ok(value) => Some(value),
            Err(why) => {
                self.reject(why.to_string());
                None
            }
        }
    }

    /// Parses a scalar or a list of scalars with `read`.
    pub(super) fn parse_each<T, E: ToString>(&self, read: impl Fn(&str) -> Result<T, E>) -> Vec<T> {
        self.one_or_many().iter().filter_map(|item| item.parse_with(&read)).collect()
    }

    /// A string or a list of strings.
    pub(super) fn strings(&self) -> Vec<String> {
        self.one_or_many().iter().filter_map(Self::text).map(str::to_owned).collect()
    }

    /// Parses an enum value of the model by name.
    pub(super) fn parse_enum<T: Named>(&self) -> Option<T> {
        self.parse_one_of(&T::ALL.iter().map(|value| (value.name(), *value)).collect::<Vec<_>>())
    }

    /// Parses a name and returns the matching value from `choices`.
    pub(super) fn parse_one_of<T: Copy>(&self, choices: &[(&str, T)]) -> Option<T> {
        self.parse_with(|text| {
            let found = choices.iter().find(|(name, _)| *name == text).map(|(_, value)| *value);
            found.ok_or_else(|| {
                let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
                format!("invalid value `{}`; expected {}", sanitize_for_display(text), names.join(" or "))
            })
        })
    }

    /// Parses a boolean.
    pub(super) fn boolean(&self) -> bool {
        let flag = self.parse_with(|text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" | "" => Ok(false),
            _ => Err(format!("`{}` is neither true nor false", sanitize_for_display(text))),
        });
        flag.unwrap_or_default()
    }

    /// Parses an integer that fits in `T`.
    pub(super) fn number<T: FromStr>(&self) -> Option<T> {
        self.parse_with(|text| {
            let number = text.replace('_', "").parse::<T>();
            number.map_err(|_| {
                format!("`{}` is not an integer in the allowed range", sanitize_for_display(text))
            })
        })
    }

    /// Parses a duration such as `1m30s`.
    pub(super) fn duration(&self) -> Option<Duration> {
        self.parse_with(short::parse_duration)
    }

    /// Name-value pairs, from a mapping or a list of `NAME=VALUE`. The value is optional.
    pub(super) fn pairs(&self) -> Vec<(String, Option<String>)> {
        if matches!(self.node.value, Value::List(_)) {
            let pair = |text: String| match text.split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (text, None),
            };
            let items =
                self.items().into_iter().filter(|item| !item.reject_accidental_mapping('=', |_| false));
            return items.filter_map(|item| Some(pair(item.text()?.to_owned()))).collect();
        }
        let pair = |(name, value): (&str, Self)| {
            let text = if value.is_null() { None } else { Some(value.text()?) };
            value.warn_if_docker_reformats();
            Some((name.to_owned(), text.map(str::to_owned)))
        };
        self.entries().into_iter().filter_map(pair).collect()
    }

    /// Parses labels or options. A name without a value gets an empty value.
    pub(super) fn labels(&self) -> BTreeMap<String, String> {
        self.pairs().into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect()
    }

    /// Warns about a string that Docker parses as a number and reformats.
    fn warn_if_docker_reformats(&self) {
        if let Value::Text { text, quoted: false } = &self.node.value
            && let Some(other) = reformat_like_docker(text)
        {
            self.warn(format!(
                "read as the string `{text}`, but Docker Swarm converts it to `{other}`; quote it to avoid the difference"
            ));
        }
    }

    /// A path on the deploying machine, with `~` expanded.
    pub(super) fn path(&self, text: &str) -> String {
        match (text.strip_prefix("~/"), self.scope.variable("HOME")) {
            (Some(rest), Some(home)) => format!("{}/{rest}", home.trim_end_matches('/')),
            _ => text.to_owned(),
        }
    }

    /// The contents of a required file.
    pub(super) fn read_file(&self, path: &str) -> Option<&'a [u8]> {
        match self.scope.find(path) {
            FileLookup::Bytes(bytes) => Some(bytes),
            FileLookup::NotLoaded => None,
            FileLookup::Missing(why) => {
                self.reject(format!("cannot read {}: {why}", sanitize_for_display(path)));
                None
            }
        }
    }
}
