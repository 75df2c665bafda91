//! Compose files: the [specification](https://compose-spec.io), and what `docker stack deploy` makes of its keys.

mod declare;
pub mod load;
pub mod tree;

pub use declare::{KnownKey, keys, read, service_name};

use crate::files::Diagnostic;
use std::collections::{BTreeMap, BTreeSet};
use tree::Node;

/// The files to read, and the parts that are wanted.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The names of the files, in the order in which they are merged.
    pub files: Vec<String>,
    /// The name of the project, or of the stack; it wins over the one in the files.
    pub name: Option<String>,
    /// The profiles whose services are wanted; `*` means all.
    pub profiles: BTreeSet<String>,
    /// The keys of services that the command names, whose profiles are wanted too.
    pub services: BTreeSet<String>,
}

/// Merged files, with all variables, profiles and references to other files resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct Project {
    /// The project's name, if there is one.
    pub name: Option<String>,
    /// The whole file.
    pub root: Node,
    /// The keys of the services that are left out because of their profiles.
    pub disabled: BTreeSet<String>,
    /// The variables that the files use, with their values.
    pub variables: BTreeMap<String, Option<String>>,
    /// Remarks about the files.
    pub diagnostics: Vec<Diagnostic>,
}

/// The result of merging files.
#[derive(Clone, Debug, PartialEq)]
pub enum Loading {
    /// The merged project.
    Done(Box<Project>),
    /// These files are also needed.
    Needs(BTreeSet<String>),
    /// The diagnostics, including at least one error.
    Rejected(Vec<Diagnostic>),
}
