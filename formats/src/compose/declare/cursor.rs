//! Walks a project's tree, tracking the field path of each value and collecting diagnostics.

use super::names::as_label;
use super::numbers::as_docker_reads;
use super::path_layout::{Layout, Uses};
use super::shown;
use crate::compose::tree::{At, Key, Node, Value};
use crate::compose::{Project, load};
use crate::files::{Diagnostic, Files, Outcome};
use crate::named::Named;
use crate::note::FieldPath;
use crate::short;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

/// The state of one pass over a project: its inputs, and all results other than the objects.
pub(super) struct Scope<'a> {
    pub(super) files: &'a Files,
    project: &'a Project,
    /// The stack name, which prefixes the names of its objects.
    stack: Option<String>,
    /// The variables in `.env`, if that file is known.
    defaults: BTreeMap<String, String>,
    /// The relative paths that services mount.
    pub(super) uses: RefCell<Uses>,
    /// How these paths are stored. This depends on all services, so it is only known in a second pass.
    pub(super) layout: Layout,
    diagnostics: RefCell<Vec<Diagnostic>>,
    refusals: Cell<usize>,
    needs: RefCell<BTreeSet<String>>,
}

/// The state of a file that the project names.
pub(super) enum Found<'a> {
    /// Its bytes.
    Bytes(&'a [u8]),
    /// The reason why it cannot be read.
    Missing(&'a str),
    /// Not loaded yet: the caller must supply it and read the project again.
    Wanted,
}

impl<'a> Scope<'a> {
    pub(super) fn new(files: &'a Files, project: &'a Project, stack: Option<String>, layout: Layout) -> Self {
        let defaults =
            files.contents.get(".env").and_then(|text| load::variables(text).ok()).unwrap_or_default();
        let (diagnostics, needs) = (RefCell::default(), RefCell::default());
        Self {
            files,
            project,
            stack,
            defaults,
            uses: RefCell::default(),
            layout,
            diagnostics,
            refusals: Cell::new(0),
            needs,
        }
    }

    pub(super) fn root(&'a self) -> Cursor<'a> {
        let node = &self.project.root;
        Cursor { scope: self, node, at: &node.at, place: FieldPath::default() }
    }

    pub(super) fn stack(&self) -> Option<&str> {
        self.stack.as_deref()
    }

    /// The default name of an object in the cluster: its key, prefixed with the stack name.
    pub(super) fn scoped(&self, key: &str) -> String {
        self.stack.as_ref().map_or_else(|| key.to_owned(), |stack| format!("{stack}_{key}"))
    }

    /// The value of a variable on the machine that deploys the project.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let used = || self.project.variables.get(name).and_then(Option::as_ref);
        let value = self.files.variables.get(name).or_else(used).or_else(|| self.defaults.get(name));
        value.map(String::as_str)
    }

    /// The name of a service in the cluster.
    pub(super) fn service_name(&self, key: &str) -> String {
        as_label(&self.scoped(key))
    }

    /// The names of the services that are disabled by their profiles.
    pub(super) fn disabled(&self) -> BTreeSet<String> {
        self.project.disabled.iter().map(|key| self.service_name(key)).collect()
    }

    pub(super) fn find(&self, path: &str) -> Found<'a> {
        if let Some(bytes) = self.files.contents.get(path) {
            return Found::Bytes(bytes);
        }
        if let Some(why) = self.files.missing.get(path) {
            return Found::Missing(why);
        }
        self.needs.borrow_mut().insert(path.to_owned());
        Found::Wanted
    }

    /// The number of errors so far.
    pub(super) fn refusals(&self) -> usize {
        self.refusals.get()
    }

    /// Returns the diagnostics, and the files that still need to be loaded.
    pub(super) fn into_results(self) -> (Vec<Diagnostic>, BTreeSet<String>) {
        (self.diagnostics.into_inner(), self.needs.into_inner())
    }
}

/// A value with its location and field path.
#[derive(Clone)]
pub(super) struct Cursor<'a> {
    pub(super) scope: &'a Scope<'a>,
    pub(super) node: &'a Node,
    /// The location of the key, if the value has one.
    at: &'a At,
    place: FieldPath,
}

impl<'a> Cursor<'a> {
    fn warning(&self, outcome: Outcome, text: String) {
        let (file, line, place) = (self.at.file.to_string(), self.at.line, self.place.clone());
        self.scope.diagnostics.borrow_mut().push(Diagnostic { file, line, place, outcome, text });
    }

    /// Records that the value declares an object.
    pub(super) fn applied(&self, text: impl Into<String>) {
        self.warning(Outcome::Applied, text.into());
    }

    /// Records a warning.
    pub(super) fn note(&self, text: impl Into<String>) {
        self.warning(Outcome::Noted, text.into());
    }

    /// Records an error.
    pub(super) fn reject(&self, text: impl Into<String>) {
        self.scope.refusals.update(|count| count + 1);
        self.warning(Outcome::Rejected, text.into());
    }

    pub(super) fn is_null(&self) -> bool {
        self.node.value == Value::Null
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.node.value, Value::Map(_))
    }

    /// Whether the value is empty or false.
    pub(super) fn is_off(&self) -> bool {
        match &self.node.value {
            Value::Null => true,
            Value::Text { text, .. } => ["", "false", "no", "off"].contains(&text.as_str()),
            Value::List(items) => items.is_empty(),
            Value::Map(entries) => entries.is_empty(),
        }
    }

    /// The value of a key in this mapping, unless it is null.
    pub(super) fn get(&self, key: &str) -> Option<Self> {
        let (name, node) = self.node.entries().iter().find(|(name, _)| name.name == key)?;
        let value = Self { scope: self.scope, node, at: &name.at, place: self.place.key(key) };
        Some(value).filter(|value| !value.is_null())
    }

    /// The entries of a mapping.
    pub(super) fn entries(&self) -> Vec<(&'a str, Self)> {
        if !self.is_map() && !self.is_null() {
            self.reject("expected a mapping (KEY: VALUE)");
        }
        let entries = self.node.entries().iter();
        let entry = |(key, node): &'a (Key, Node)| {
            let place = self.place.key(&key.name);
            (key.name.as_str(), Self { scope: self.scope, node, at: &key.at, place })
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
            at: &node.at,
            place: self.place.item(index),
        };
        items.map(item).collect()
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
    pub(super) fn parsed<T, E: ToString>(&self, read: impl FnOnce(&str) -> Result<T, E>) -> Option<T> {
        match read(self.text()?) {
            Ok(value) => Some(value),
            Err(why) => {
                self.reject(why.to_string());
                None
            }
        }
    }

    /// Parses a scalar or a list of scalars with `read`.
    pub(super) fn each<T, E: ToString>(&self, read: impl Fn(&str) -> Result<T, E>) -> Vec<T> {
        self.one_or_many().iter().filter_map(|item| item.parsed(&read)).collect()
    }

    /// A string or a list of strings.
    pub(super) fn texts(&self) -> Vec<String> {
        self.one_or_many().iter().filter_map(Self::text).map(str::to_owned).collect()
    }

    /// Parses an enum value of the model by name.
    pub(super) fn choice<T: Named>(&self) -> Option<T> {
        self.named(&T::ALL.iter().map(|value| (value.name(), *value)).collect::<Vec<_>>())
    }

    /// One of several values, by its name.
    pub(super) fn named<T: Copy>(&self, all: &[(&str, T)]) -> Option<T> {
        self.parsed(|text| {
            let found = all.iter().find(|(name, _)| *name == text).map(|(_, value)| *value);
            found.ok_or_else(|| {
                let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
                format!("invalid value `{}`; expected {}", shown(text), names.join(" or "))
            })
        })
    }

    /// A boolean.
    pub(super) fn flag(&self) -> bool {
        let flag = self.parsed(|text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" | "" => Ok(false),
            _ => Err(format!("`{}` is neither true nor false", shown(text))),
        });
        flag.unwrap_or_default()
    }

    /// An integer that fits in `T`.
    pub(super) fn number<T: FromStr>(&self) -> Option<T> {
        self.parsed(|text| {
            let number = text.replace('_', "").parse::<T>();
            number.map_err(|_| format!("`{}` is not an integer in the allowed range", shown(text)))
        })
    }

    /// A duration such as `1m30s`.
    pub(super) fn duration(&self) -> Option<Duration> {
        self.parsed(short::parse_duration)
    }

    /// Name-value pairs, from a mapping or a list of `NAME=VALUE`. The value is optional.
    pub(super) fn pairs(&self) -> Vec<(String, Option<String>)> {
        if matches!(self.node.value, Value::List(_)) {
            let pair = |text: String| match text.split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (text, None),
            };
            return self.texts().into_iter().map(pair).collect();
        }
        let pair = |(name, value): (&str, Self)| {
            let text = if value.is_null() { None } else { Some(value.text()?) };
            value.compare_with_docker();
            Some((name.to_owned(), text.map(str::to_owned)))
        };
        self.entries().into_iter().filter_map(pair).collect()
    }

    /// Labels and options: a name without a value has an empty one.
    pub(super) fn labels(&self) -> BTreeMap<String, String> {
        self.pairs().into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect()
    }

    /// Warns about a string that Docker parses as a number and reformats.
    fn compare_with_docker(&self) {
        if let Value::Text { text, quoted: false } = &self.node.value
            && let Some(other) = as_docker_reads(text)
        {
            self.note(format!(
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
    pub(super) fn file(&self, path: &str) -> Option<&'a [u8]> {
        match self.scope.find(path) {
            Found::Bytes(bytes) => Some(bytes),
            Found::Wanted => None,
            Found::Missing(why) => {
                self.reject(format!("cannot read {}: {why}", shown(path)));
                None
            }
        }
    }
}
