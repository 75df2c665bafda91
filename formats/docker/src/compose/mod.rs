//! Compose files, following the [specification](https://compose-spec.io) and the behavior of `docker stack deploy`.

mod declare;
pub mod load;
pub mod tree;

pub use declare::{KnownKey, file_object_name, keys, read, service_name};

use crate::files::Diagnostic;
use std::collections::{BTreeMap, BTreeSet};
use tree::Node;

/// The files to read, and the profiles and services to enable.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The names of the files, in the order in which they are merged.
    pub files: Vec<String>,
    /// The project or stack name, which overrides the one in the files.
    pub name: Option<String>,
    /// The active profiles; `*` means all.
    pub profiles: BTreeSet<String>,
    /// The keys of the services named on the command line, whose profiles are also activated.
    pub services: BTreeSet<String>,
    /// Whether the caller handles `build` sections. Otherwise every service needs an `image`.
    pub can_build: bool,
}

/// Merged files, with all variables, profiles and references to other files resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct Project {
    /// The project's name, if there is one.
    pub name: Option<String>,
    /// The root of the merged tree.
    pub root: Node,
    /// The services that are left out because of their profiles, by key.
    pub disabled: BTreeMap<String, Node>,
    /// The variables that the files use, with their values.
    pub variables: BTreeMap<String, Option<String>>,
    /// The referenced variables that have neither a value nor a default.
    pub unset_variables: BTreeSet<String>,
    /// The diagnostics for the files.
    pub diagnostics: Vec<Diagnostic>,
}

/// The result of merging files.
#[derive(Clone, Debug, PartialEq)]
pub enum LoadResult {
    /// The merged project.
    Done(Box<Project>),
    /// The caller must supply these referenced files and load the project again.
    Needs(BTreeSet<String>),
    /// The diagnostics, including at least one error.
    Rejected(Vec<Diagnostic>),
}
