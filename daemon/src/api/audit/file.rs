//! Appends the cluster's audit records to a manager's `audit-file`. The file is opened for each batch, so it can be
//! rotated at any time. A cursor in the state directory lets a restarted daemon catch up.

use super::RETRY_DELAY;
use crate::member::Member;
use rswarm_base::background;
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_formats::docker::audit::json_line;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use tokio::fs;

/// Appends each audit record to the `audit-file` at least once, while this node is a manager.
pub(super) async fn write(member: &Member) {
    let config = &member.host_services().config;
    let Some(path) = &config.audit_file else { return };
    let cursor = config.state_dir.join("audit-cursor");
    let cluster = format!("{} ", member.identity().cluster);
    let saved = fs::read_to_string(&cursor).await.unwrap_or_default();
    let mut written: u64 = saved.strip_prefix(&cluster).and_then(|it| it.parse().ok()).unwrap_or(0);
    let mut is_writable = false;
    loop {
        if let Some(state) = member.manager().map(|manager| manager.cluster().state()) {
            let records = state.audit_records_after(written);
            if !records.is_empty() || !is_writable {
                let lines: String = records.iter().map(|record| json_line(record)).collect();
                let file = path.clone();
                let result = background::spawn_blocking(move || append_lines(&file, &lines)).await;
                let result = result.unwrap_or_else(|error| Err(io::Error::other(error)));
                is_writable = result.is_ok();
                member.set_conditions(
                    "audit-file",
                    Vec::from_iter(result.err().map(|it| write_failure_condition(path, &it))),
                );
            }
            if let Some(last) = records.last().filter(|_| is_writable) {
                written = last.sequence;
                // Ignore errors: an outdated cursor only causes duplicate records after a restart.
                let _ = fs::write(&cursor, format!("{cluster}{written}")).await;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn append_lines(path: &Path, lines: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    let before = file.metadata()?;
    if let Err(error) = file.write_all(lines.as_bytes()) {
        // Undo the partial write, so that a full disk does not leave half a line.
        let _ = file.set_len(before.len());
        return Err(error);
    }
    if before.is_file() { file.sync_data() } else { Ok(()) }
}

fn write_failure_condition(path: &Path, error: &io::Error) -> NodeCondition {
    NodeCondition {
        kind: Kind::Host.to_string(),
        message: format!("cannot write the audit file {}: {error}", path.display()),
        fix: "make the file writable, or change audit-file in the configuration".into(),
        ..NodeCondition::default()
    }
}
