//! Whole files that declare a set of objects. Each format has a function from [`Files`] to [`Declared`].

use crate::draft::{ContentDraft, ServiceDraft};
use crate::note::Place;
use rswarm_control::admission::NetworkSpec;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The files of one declaration.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// The contents, by the names with which files refer to each other.
    pub contents: BTreeMap<String, Vec<u8>>,
    /// Files that could not be read, with the reasons.
    pub missing: BTreeMap<String, String>,
    /// The permission bits of the files that were read from a disk.
    pub modes: BTreeMap<String, u32>,
    /// Those of the missing files that are directories, or that do not exist and may become one.
    pub directories: BTreeMap<String, Directory>,
    /// The values of variables that the files may use.
    pub variables: BTreeMap<String, String>,
}

/// The state of a directory that a bind mount names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// It is empty or absent.
    Empty,
    /// It has files.
    Filled,
}

/// The result of reading files that may refer to others.
#[derive(Clone, Debug, PartialEq)]
pub enum Reading {
    /// The objects.
    Done(Declared),
    /// These files are also needed, by the names that the files use. The caller adds them to [`Files::contents`] or
    /// to [`Files::missing`], and reads again.
    Needs(BTreeSet<String>),
}

/// The objects that files declare. They refer to each other by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Declared {
    /// The name of the whole, if the files give one.
    pub name: Option<String>,
    /// The services, by name.
    pub services: BTreeMap<String, ServiceDraft>,
    /// The networks, by name.
    pub networks: BTreeMap<String, NetworkSpec>,
    /// The secrets and configs.
    pub contents: Vec<ContentDraft>,
    /// The objects of the cluster that the services use and the files do not declare: kinds with names.
    pub external: BTreeSet<(&'static str, String)>,
    /// The host paths that Compose would create if they were missing.
    pub create_paths: BTreeSet<String>,
    /// The outcome for each part of the files.
    pub remarks: Vec<Remark>,
}

impl Declared {
    /// Whether everything that the files ask for is in the objects.
    pub fn is_whole(&self) -> bool {
        self.remarks.iter().all(|remark| remark.outcome != Outcome::Refused)
    }
}

/// The outcome for a part of a file, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    /// The file's name.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The place in the file's structure.
    pub place: Place,
    /// The outcome.
    pub outcome: Outcome,
    /// The object, or the reason.
    pub text: String,
}

/// The outcome for a part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It declares an object.
    Applied,
    /// It has no effect, and does no harm.
    Noted,
    /// It asks for something that cannot be done, so the object is missing.
    Refused,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.file, self.line)?;
        if !self.place.0.is_empty() {
            write!(f, "{}: ", self.place)?;
        }
        f.write_str(&self.text)
    }
}
