//! The planner's input and output. In a plan, variables are expanded, defaults are applied, and paths in the image are
//! absolute. The builder hashes the serialized operations for its cache keys.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

/// The settings of a build that affect its plan.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The stage to build; `None` for the last.
    pub target: Option<String>,
    /// The values of `--build-arg`.
    pub args: BTreeMap<String, String>,
    /// Labels for the resulting image.
    pub labels: BTreeMap<String, String>,
    /// The platform of the node, such as `linux/amd64`.
    pub build_platform: String,
    /// The platform of the resulting image.
    pub target_platform: String,
    /// Additional contexts by name: an image reference, or `None` if the client has the files.
    pub contexts: BTreeMap<String, Option<String>>,
    /// The stages named by `--no-cache`.
    pub no_cache_stages: Vec<String>,
}

/// The first and last line of an instruction, from 1; both are 0 for the whole file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Lines {
    pub first: u32,
    pub last: u32,
}

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The lines of the instruction that the diagnostic refers to.
    pub lines: Lines,
    /// The cause and, if there is one, the fix.
    pub message: String,
}

/// An image that a build reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct ImageName {
    pub reference: String,
    pub platform: String,
}

/// The `config` object of an OCI image configuration: `Env`, `Cmd`, and so on.
pub type Config = Map<String, Value>;

/// The result of planning.
#[derive(Clone, Debug, PartialEq)]
pub enum PlanOutcome {
    /// The plan. The caller has supplied every image that it mentions.
    Complete(Plan),
    /// The caller must fetch the configurations of these images, and then plan again.
    NeedsImages(Vec<(ImageName, Lines)>),
}

/// The steps that build an image.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The stages that the target needs. Each depends only on earlier ones, and the last is the target.
    pub stages: Vec<Stage>,
    /// The configuration of the resulting image.
    pub config: Config,
    /// The value of MAINTAINER.
    pub author: Option<String>,
    /// SOURCE_DATE_EPOCH, from a build argument or a global ARG.
    pub source_date_epoch: Option<i64>,
    /// Problems that do not prevent the build.
    pub warnings: Vec<Diagnostic>,
}

/// A FROM instruction and the instructions after it.
#[derive(Clone, Debug, PartialEq)]
pub struct Stage {
    /// The name after AS, or `stage-N`.
    pub name: String,
    /// The lines of the stage's FROM instruction.
    pub lines: Lines,
    /// The files that the stage starts with.
    pub base: Source,
    /// The requested platform.
    pub platform: String,
    /// Whether the stage bypasses the cache, because it is listed in [`Options::no_cache_stages`].
    pub no_cache: bool,
    /// The steps for the base image's ONBUILD triggers, followed by one step for each instruction.
    pub steps: Vec<Step>,
}

/// A tree of files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// No files.
    Scratch,
    /// An image.
    Image(ImageName),
    /// An index into [`Plan::stages`].
    Stage(usize),
    /// A build context that the client sends, by name. The main context has an empty name.
    Context(String),
}

/// A build step, which corresponds to one Dockerfile instruction.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The instruction's lines in the Dockerfile.
    pub lines: Lines,
    /// The instruction in one short line, for progress output.
    pub title: String,
    /// The step's entry in the image's history.
    pub created_by: String,
    /// The step's effect on files, or `None` if it changes only the image configuration.
    pub operation: Option<Operation>,
}

/// A change to the files of a stage.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum Operation {
    Run(Run),
    Copy(Copy),
    /// Creates a directory and its missing parents, owned by `user`, the current USER.
    Workdir {
        path: String,
        user: String,
    },
}

/// A RUN instruction.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Run {
    /// The executable and its arguments.
    pub args: Vec<String>,
    /// ENV and ARG values as `NAME=value`, each name once.
    pub env: Vec<String>,
    /// Proxy variables that no ARG declares, which do not affect the cache.
    #[serde(skip)]
    pub proxy_env: Vec<String>,
    /// The current USER; empty for root.
    pub user: String,
    /// The working directory.
    pub workdir: String,
    /// The shell's executable, for debugging a failed step.
    pub shell: String,
    /// The value of `--network`.
    pub network: Network,
    /// The values of `--mount`.
    pub mounts: Vec<Mount>,
}

/// The network of a RUN instruction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "the names are those of the flag")]
pub enum Network {
    #[default]
    Default,
    None,
    Host,
}

/// A mount of a RUN instruction. `source` is a path relative to the root of `from`, or `.`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "the names are those of the flag")]
pub enum Mount {
    Bind {
        target: String,
        #[serde(skip)]
        from: Source,
        source: String,
        writable: bool,
    },
    /// A cache mount. A new cache is seeded with the files at `source` in `from`.
    Cache {
        target: String,
        id: String,
        #[serde(skip)]
        from: Source,
        source: String,
        sharing: Sharing,
        readonly: bool,
        permissions: Permissions,
    },
    Tmpfs {
        target: String,
        size_bytes: Option<u64>,
    },
    Secret {
        id: String,
        target: Option<String>,
        env: Option<String>,
        required: bool,
        permissions: Permissions,
    },
    /// An SSH agent socket. The builder sets SSH_AUTH_SOCK to the first SSH mount whose agent the client forwards.
    Ssh {
        id: String,
        target: String,
        required: bool,
        permissions: Permissions,
    },
    /// An executable file, for a heredoc that starts with `#!`.
    Script {
        target: String,
        content: String,
    },
}

/// The owner and mode of a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct Permissions {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

/// How concurrent steps use one cache mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "the names are those of the flag")]
pub enum Sharing {
    Shared,
    Private,
    Locked,
}

/// A COPY or ADD instruction.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Copy {
    /// The tree that [`CopySource::Path`] refers to.
    #[serde(skip)]
    pub from: Source,
    /// What to copy, in order.
    pub sources: Vec<CopySource>,
    /// The absolute destination path. It ends with `/` if the Dockerfile wrote it as a directory, such as `dir/` or
    /// `.`.
    pub destination: String,
    /// `USER[:GROUP]`, by name or number.
    pub chown: Option<String>,
    /// The value of `--chmod`.
    pub chmod: Option<crate::Chmod>,
    /// `--link`: the layer is reused even if earlier steps change.
    pub link: bool,
    /// `--parents`: sources keep their parent directories, starting after the `/./` in the path if there is one.
    pub parents: bool,
    /// Patterns as in `.dockerignore`, relative to each source.
    pub excludes: Vec<String>,
}

/// A source of COPY or ADD. With `unpack`, a file that is an archive is extracted.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "the names and types say it")]
pub enum CopySource {
    /// `pattern` is `.` or a normalized relative path, possibly with wildcards. With `--parents` it keeps its `/./`.
    Path {
        pattern: String,
        unpack: bool,
    },
    Heredoc {
        name: String,
        content: String,
    },
    /// `checksum` is `sha256:`, `sha384:` or `sha512:` and lower-case hexadecimal digits.
    Url {
        url: String,
        checksum: Option<String>,
        unpack: bool,
    },
    Git {
        url: String,
        checksum: Option<String>,
        keep_git_dir: bool,
    },
}
