//! Recognizes the daemon of a node in a lab (a local test cluster).
//!
//! Only the lab may start that daemon. A node shares the host's files, so a daemon with default settings would take over
//! the host's own state directory and cgroups.

use std::path::Path;

/// The file that a lab creates in the `/run` of each node whose daemon it starts.
const MARKER: &str = "lab/manages-daemon";

/// What to do if the daemon of a lab's node is not running.
pub const START_HELP: &str = "on the host, start it with `rswarm lab start NODE` (`lab reset` if its daemon crashed), or \
                              switch nodes with `rswarm lab env`";

/// Whether `socket` leads into a lab's node, or this process runs in one.
pub fn manages_daemon(socket: &Path) -> bool {
    let is_inside_node = Path::new("/run").join(MARKER).exists();
    let is_in_run_of_node = socket.with_file_name("..").join(MARKER).exists();
    // `rswarm lab env` exports a path through a symlink in `LAB/sockets`, which dangles while the node is off.
    let is_exported = socket
        .ancestors()
        .any(|directory| directory.ends_with("sockets") && directory.with_file_name("lab.json").exists());
    is_inside_node || is_in_run_of_node || is_exported
}
