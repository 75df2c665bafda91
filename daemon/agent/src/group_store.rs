//! Persists container groups, so that a restarted daemon can resume them without the managers. The layout (a reduced
//! task spec) is stored in a label on each container, and the progress in a file that a reboot removes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message;
use rswarm_containers::executor::{Container, Executor};
use rswarm_control::ids::TaskId;
use rswarm_control::model::{ContainerSpec, TaskSpec};
use rswarm_control::worker::group::{History, Progress};
use rswarm_proto::v1 as pb;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

const LAYOUT_LABEL: &str = "rswarm.group";

/// Builds the container label that stores a reduced task spec, with only the settings needed to resume a container
/// group. `None` if the task is not a group.
pub(super) fn layout_label(spec: &TaskSpec) -> Option<(String, String)> {
    let containers = spec.containers.iter().map(|it| ContainerSpec {
        name: it.name.clone(),
        role: it.role,
        awaits_healthy: it.awaits_healthy,
        stop_grace: it.stop_grace,
        readiness: it.readiness.clone(),
        ..ContainerSpec::new(&it.image)
    });
    spec.is_group().then(|| {
        let restart = spec.restart.clone();
        let on_node_loss = spec.on_node_loss;
        let layout =
            TaskSpec { containers: containers.collect(), restart, on_node_loss, ..TaskSpec::default() };
        (LAYOUT_LABEL.to_owned(), STANDARD_NO_PAD.encode(pb::TaskSpec::from(&layout).encode_to_vec()))
    })
}

/// Whether a container belongs to a group, and so may run again after it has exited.
pub fn is_in_group(container: &Container) -> bool {
    container.labels.contains_key(LAYOUT_LABEL)
}

/// Decodes the reduced task spec of a container's group from its label.
pub(super) fn parse_layout(container: &Container) -> Option<TaskSpec> {
    let bytes = STANDARD_NO_PAD.decode(container.labels.get(LAYOUT_LABEL)?).ok()?;
    pb::TaskSpec::decode(bytes.as_slice()).ok()?.try_into().ok()
}

/// The reduced task spec of a container group. `None` if the task is not a group, or its containers do not all exist
/// yet.
pub(super) fn task_layout(executor: &Executor, task: TaskId) -> Option<TaskSpec> {
    parse_layout(&executor.inspect(&task.container(0).to_string()).ok()?)
}

#[derive(Serialize, Deserialize)]
struct StoredProgress {
    has_run: bool,
    result_of: Option<usize>,
    containers: Vec<StoredHistory>,
}

#[derive(Serialize, Deserialize)]
struct StoredHistory(#[serde(with = "HistoryFields")] History);

#[derive(Serialize, Deserialize)]
#[serde(remote = "History")]
struct HistoryFields {
    pid: Option<u32>,
    up_since_ms: Option<u64>,
    passes_readiness: bool,
    restarts: u32,
    failures: u32,
    failing_since_ms: u64,
    restart_at_ms: Option<u64>,
    is_done: bool,
    exit_code: Option<i32>,
    last_exit: String,
}

/// The file on a tmpfs that stores a container group's progress across daemon restarts.
pub(super) struct ProgressFile(PathBuf);

impl ProgressFile {
    pub(super) fn new(run_dir: &Path, task: TaskId) -> Self {
        Self(run_dir.join(format!("group-{task}.json")))
    }

    pub(super) fn load(&self) -> Option<Progress> {
        let StoredProgress { has_run, result_of, containers } =
            serde_json::from_slice(&std::fs::read(&self.0).ok()?).ok()?;
        Some(Progress { has_run, result_of, containers: containers.into_iter().map(|it| it.0).collect() })
    }

    pub(super) fn save(&self, progress: &Progress) -> std::io::Result<()> {
        use std::io::Write as _;
        use std::os::unix::fs::OpenOptionsExt as _;
        let containers = progress.containers.iter().cloned().map(StoredHistory).collect();
        let stored = StoredProgress { has_run: progress.has_run, result_of: progress.result_of, containers };
        let temporary = self.0.with_extension("tmp");
        // Make the file private, because exit descriptions may contain probe output.
        let mut file =
            std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all(&serde_json::to_vec(&stored)?)?;
        std::fs::rename(temporary, &self.0)
    }

    pub(super) fn discard(&self) {
        // A task's ID is never reused, so a leftover file is harmless.
        let _ = std::fs::remove_file(&self.0);
    }
}
