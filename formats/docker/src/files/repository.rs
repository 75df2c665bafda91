//! Messages about the stacks in a Git repository, exchanged between the daemon and the process that reads the
//! repository's files.

use serde::{Deserialize, Serialize};

/// Where a repository keeps its stacks, and how their files are read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The default name of a stack in the top directory.
    pub repository_name: String,
    /// The directory to search; empty for the whole repository.
    pub path: String,
    /// The Compose files, relative to each stack's directory; empty for the standard names.
    pub files: Vec<String>,
    /// The files that replace `.env`, relative to each stack's directory.
    pub env_files: Vec<String>,
    /// The Compose profiles to enable.
    pub profiles: Vec<String>,
    /// If directories of Kubernetes manifests are stacks too, the name of the one in `path` itself.
    pub manifests_name: Option<String>,
    /// The directories of the stacks that are deployed.
    pub deployed: Vec<String>,
}

/// A directory that holds a stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackSource {
    /// The path in the repository, or `.`.
    pub directory: String,
    /// The stack's name without a namespace, or the reason why it is unknown.
    pub name: Result<String, String>,
    /// What its files are.
    pub format: Format,
}

/// The kind of files that a stack consists of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Format {
    /// Compose files, which are prepared as an encoded apply set.
    #[default]
    Compose,
    /// Kubernetes manifests or a kustomization, which are prepared as a JSON list of [`LocatedObject`].
    Manifests,
}

/// A Kubernetes object from a repository.
#[derive(Serialize, Deserialize)]
pub struct LocatedObject {
    /// The object as JSON.
    pub json: String,
    /// Its file and line.
    pub location: String,
}

/// The options for turning a stack in a Git repository into a deployment request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PrepareOptions {
    /// The stack's directory in the repository, as in [`StackSource`].
    pub directory: String,
    /// The stack's name without a namespace, as in [`StackSource`].
    pub name: String,
    /// What its files are, as in [`StackSource`].
    pub format: Format,
    /// The namespace of the stack.
    pub namespace: String,
    /// Whether to run the `build` sections.
    pub build: bool,
    /// Whether the request is for a dry run, which builds nothing.
    pub dry_run: bool,
    /// Whether to remove the objects that the files no longer declare.
    pub prune: bool,
    /// Whether to deploy as `rswarm up` does, rather than as `stack deploy`.
    pub is_compose: bool,
}

/// A failure to read a repository or one of its stacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceError {
    /// Whether another attempt can succeed.
    pub kind: ErrorKind,
    /// The error message for the user, with a suggested fix.
    pub message: String,
}

/// The category of a repository error, which indicates whether a retry can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// A problem with the Git server, the access token or the cluster; a retry with the same input may succeed.
    Unavailable,
    /// The input is invalid, so retrying does not help until it changes.
    Invalid,
    /// An external secret, config, network or volume has to be created.
    MissingExternal,
}

impl ErrorKind {
    /// Creates an error of this kind whose message is `error` with its chain of causes.
    pub fn error(self, error: impl std::fmt::Display) -> SourceError {
        SourceError { kind: self, message: format!("{error:#}") }
    }
}

impl std::fmt::Display for SourceError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for SourceError {}
