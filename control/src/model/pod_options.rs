//! Container options that correspond to Kubernetes pod fields: scratch volumes, lifecycle hooks and the downward API.

use super::{EnvVar, Probe};
use std::fmt;
use std::time::Duration;

declare! {
    /// A mount of a scratch volume, which starts empty and lives as long as its task (Kubernetes' `emptyDir`).
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct ScratchMount [level 7] [wire ScratchMount] [json "ScratchMount"] {
        /// The volume's name. All mounts with this name in a task share its files.
        pub name: String [json always "Name"],
        /// Absolute path in the container.
        pub target: String [json always "Target"],
        /// Whether this mount is read-only.
        pub read_only: bool [json "ReadOnly"],
        /// Whether the volume is a tmpfs instead of a directory on disk.
        pub in_memory: bool [json "InMemory"],
        /// The size limit; zero for none. Beyond it, writes to a tmpfs fail, and a container that uses a directory is stopped.
        pub size_bytes: u64 [json "SizeBytes"],
    }
}

impl ScratchMount {
    /// Whether this is a valid name for a scratch volume.
    pub fn is_name(name: &str) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&name.len()) && name.bytes().all(is_allowed)
    }
}

/// Whether `path` is relative and has no `..`. Symbolic links are checked when it is mounted.
pub fn is_subpath(path: &str) -> bool {
    (1..4096).contains(&path.len())
        && !path.starts_with('/')
        && !path.contains('\0')
        && path.split('/').all(|name| name != "..")
}

declare! {
    /// An action after a container starts, or before it is stopped.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct LifecycleHook [level 7] [wire LifecycleHook] [json "LifecycleHook"] {
        /// The command or request.
        pub action: Option<Probe> [json "Action"],
        /// Time to wait, after the action if there is one.
        pub sleep: Duration [wire sleep_ns] [json "Sleep"],
        /// The user that runs the hook's command; empty for the container's user.
        pub user: String [json "User"],
        /// The working directory of a command; empty for the container's.
        pub workdir: String [json "Dir"],
        /// Additional environment variables for the hook's command.
        pub env: Vec<EnvVar> [json "Env"],
    }
}

impl fmt::Display for LifecycleHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.action {
            Some(action) if self.sleep.is_zero() => write!(f, "{action}"),
            Some(action) => write!(f, "{action}, then sleep {:?}", self.sleep),
            None => write!(f, "sleep {:?}", self.sleep),
        }
    }
}

declare! {
    /// A fact about a task that is known only on its node (Kubernetes' downward API).
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum TaskField [level 7] {
        /// `SERVICE.SLOT.ID`.
        Name = "task.name",
        /// The task's ID.
        Id = "task.id",
        /// The task's slot.
        Slot = "task.slot",
        /// The hostname in the task's containers.
        Hostname = "task.hostname",
        /// The address on the task's first network, or the node's with host networking.
        Ip = "task.ip",
        /// The task's namespace.
        NamespaceName = "task.namespace",
        /// The node's hostname.
        NodeName = "node.name",
        /// The node's advertised address.
        NodeIp = "node.ip",
        /// The task's slot, counted from 0.
        Index = "task.index" [level 8],
    }
}

impl std::str::FromStr for TaskField {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::of(text).ok_or_else(|| {
            let choices: Vec<_> = Self::ALL.iter().map(|field| field.word()).collect();
            format!("unknown field `{}`; expected one of {}", text.escape_debug(), choices.join(", "))
        })
    }
}

declare! {
    /// A read-only file that describes the task.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct FieldFile [level 7] [wire FieldFile] [json "FieldFile"] {
        /// Absolute path in the container.
        pub target: String [json always "Target"],
        /// Literal text at the start of the file, such as a list of labels.
        pub text: String [json "Text"],
        /// The field whose value follows the text.
        pub field: Option<TaskField> [json "Field"],
        /// The permission bits.
        pub mode: u32 [json always "Mode"],
    }
}
