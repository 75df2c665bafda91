//! The support archive of `rswarm doctor --bundle`. It holds only what is listed here: no specs, environment variables,
//! container logs, keys or credentials. Secrets that may still appear in messages are masked.

use crate::pb;
use anyhow::Result;
use flate2::Compression;
use flate2::write::GzEncoder;
use regex::Regex;
use rswarm_control::model::TaskReason;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Each entry is truncated to this many trailing bytes.
const ENTRY_BYTES_MAX: usize = 4 << 20;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// The rswarm commands to run, by archive entry name. Stale reads work without a leader.
const RSWARM_COMMANDS: [(&str, &[&str]); 8] = [
    ("version.txt", &["version"]),
    ("status.txt", &["status"]),
    ("status.json", &["status", "--format", "json"]),
    ("nodes.txt", &["--stale", "node", "ls"]),
    ("services.txt", &["--stale", "service", "ls"]),
    ("tasks.txt", &["--stale", "node", "ps"]),
    ("networks.txt", &["--stale", "network", "ls"]),
    ("network-doctor.txt", &["network", "doctor"]),
];
/// External commands. If one is not installed, its entry says so.
const EXTERNAL_COMMANDS: [(&str, &str, &[&str]); 5] = [
    ("journal.txt", "journalctl", &["--unit", "rswarm*", "--lines", "5000", "--no-pager"]),
    ("addresses.txt", "ip", &["address"]),
    ("routes.txt", "ip", &["route", "show", "table", "all"]),
    ("nftables.txt", "nft", &["list", "ruleset"]),
    ("iptables.txt", "iptables-save", &[]),
];
const INCLUDED_FILES: [&str; 6] = [
    "/etc/os-release",
    "/etc/resolv.conf",
    "/proc/version",
    "/proc/meminfo",
    "/proc/loadavg",
    "/proc/cgroups",
];

/// Writes the archive, which only its owner can read.
pub(super) async fn write(
    path: &Path,
    socket: &Path,
    report: &pb::MachineChecks,
    checks: &str,
) -> Result<()> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let mut entries =
        vec![("doctor.txt", checks.to_owned()), ("configuration.txt", report.configuration.clone())];
    for (name, arguments) in RSWARM_COMMANDS {
        entries.push((
            name,
            capture_output(Command::new("/proc/self/exe").arg("--socket").arg(socket).args(arguments)).await,
        ));
    }
    for (name, program, arguments) in EXTERNAL_COMMANDS {
        entries.push((name, capture_output(Command::new(program).args(arguments)).await));
    }
    entries
        .extend(INCLUDED_FILES.map(|path| (path.trim_start_matches('/'), read_file_tail(Path::new(path)))));
    entries.push(("daemon.log", read_file_tail(&Path::new(&report.state_dir).join("daemon.log"))));

    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    let masks = SecretRedactor::new()?;
    for (name, text) in entries {
        let text = masks.apply(text);
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(crate::output::units::now_ms() / 1000);
        archive.append_data(&mut header, format!("rswarm-support/{name}"), text.as_bytes())?;
    }
    Ok(archive.into_inner()?.finish()?.flush()?)
}

async fn capture_output(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(COMMAND_TIMEOUT, output).await {
        Ok(Ok(output)) => {
            let bytes = [output.stdout, output.stderr].concat();
            String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(ENTRY_BYTES_MAX)..]).into_owned()
        }
        Ok(Err(error)) => format!("cannot run the command: {error}\n"),
        Err(_) => format!("the command did not finish within {} s\n", COMMAND_TIMEOUT.as_secs()),
    }
}

fn read_file_tail(path: &Path) -> String {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(ENTRY_BYTES_MAX as u64)))?;
        file.take(ENTRY_BYTES_MAX as u64).read_to_end(&mut bytes)
    });
    match read {
        Ok(_) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) => format!("cannot read {}: {error}\n", path.display()),
    }
}

/// Patterns of secrets, with their replacements.
struct SecretRedactor(Vec<(Regex, &'static str)>);

impl SecretRedactor {
    fn new() -> Result<Self> {
        // Find health probe output by its message prefix, because the archive holds only rendered text and logs, from
        // any version.
        let probes = TaskReason::PROBE_FAILURES
            .map(|reason| regex::escape(reason.message_prefix().trim_end_matches(": ")));
        let probes = probes.join("|");
        // Probe output extends to the end of the string in JSON, and to the end of the line elsewhere.
        let probe_in_json = format!(r#"(": ?"(?:[^"\\\n]|\\.)*?(?:{probes})): (?:[^"\\]|\\.)*"#);
        let probe_in_text = format!("({probes}): .*");
        let patterns = [
            (probe_in_json.as_str(), "$1 (***)"),
            (probe_in_text.as_str(), "$1 (***)"),
            // The daemon logs probe output in the field `output`, which older versions call `said`.
            (r#"\b((?:output|said)(?:=|":)).*"#, "$1***"),
            (r"RSWTKN-1-[0-9A-Za-z]+-[0-9A-Za-z]+", "RSWTKN-***"),
            (r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----", "***"),
            (r"://[^/@\s]+@", "://***@"),
            (r"\b(Bearer|Basic) [0-9A-Za-z._~+/=-]{8,}", "$1 ***"),
            (r#"(?i)((?:passw(?:or)?d|secret|token|api[_-]?key)[\w.-]*(?:=|": ?"))[^\s",]+"#, "$1***"),
        ];
        let compile = |(pattern, replacement)| Ok((Regex::new(pattern)?, replacement));
        patterns.into_iter().map(compile).collect::<Result<_>>().map(Self)
    }

    fn apply(&self, text: String) -> String {
        self.0
            .iter()
            .fold(text, |text, (pattern, replacement)| pattern.replace_all(&text, *replacement).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_messages_are_masked() {
        let masks = SecretRedactor::new().expect("the patterns are valid");
        for text in [
            "join --token RSWTKN-1-abc-hunter2 192.0.2.1",
            "cannot reach https://ann:hunter2@proxy.test:3128",
            "Authorization: Bearer hunter2hunter2",
            "exec failed: DB_PASSWORD=hunter2",
            r#"db.1 failed: unhealthy container: psql: "db": "x" rejects hunter2"#,
            r#"WARN unhealthy task=a said="redis hunter2""#,
            r#"INFO readiness task=a ready=Some(false) output="redis hunter2""#,
            "not healthy yet: hunter2",
            "web.1 is running but not ready: hunter2",
            r#"{"api-token": "hunter2"}"#,
            "-----BEGIN EC PRIVATE KEY-----\nhunter2\n-----END EC PRIVATE KEY-----",
        ] {
            let masked = masks.apply(text.into());
            assert!(!masked.contains("hunter2") && masked.contains("***"), "{masked}");
        }
        let json = r#"{"Words":"db: unhealthy container: \"hunter2\"","Kind":"tasks"}"#;
        assert_eq!(masks.apply(json.into()), r#"{"Words":"db: unhealthy container (***)","Kind":"tasks"}"#);
        let harmless = "secret db_password is used by service web at https://example.test/a";
        assert_eq!(masks.apply(harmless.into()), harmless);
    }
}
