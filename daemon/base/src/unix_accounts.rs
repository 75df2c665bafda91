//! Looks up the users and groups of this machine, without loading [NSS modules](rswarm_containers::name_service).
//!
//! Local accounts are read from `/etc`. For all others, such as those of LDAP or SSSD, the host's `getent` loads the
//! modules in a process of its own.

use anyhow::{Context, Result};
use std::io::{self, ErrorKind};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::timeout;

/// A client waits for this lookup.
const USER_TIMEOUT: Duration = Duration::from_secs(2);
/// The daemon's start waits for this lookup.
const GROUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Enough for the name and the ID, which come before the members of a group.
const ENTRY_BYTES_MAX: u64 = 4096;

/// The name of a user, or the numeric ID if no name is found in time.
pub async fn user_name(uid: u32) -> String {
    let number = uid.to_string();
    match find("passwd", &number, |entry| entry.id == uid, USER_TIMEOUT).await {
        Ok(entry) => entry.map_or(number, |entry| entry.name),
        Err(error) => {
            tracing::warn!(uid, error = format!("{error:#}"), "cannot look up the name of a user");
            number
        }
    }
}

/// The ID of a group that is given by name or number.
pub async fn group_id(group: &str) -> Result<u32> {
    if let Ok(id) = group.parse() {
        return Ok(id);
    }
    let entry = find("group", group, |entry| entry.name == group, GROUP_TIMEOUT)
        .await
        .with_context(|| format!("cannot look up the group `{group}`, so use a numeric group ID"))?
        .with_context(|| {
            format!("this machine has no group `{group}`: create it, or use a numeric group ID")
        })?;
    Ok(entry.id)
}

/// The fields that the lines of passwd(5) and group(5) have in common.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    name: String,
    id: u32,
}

async fn find(
    database: &str,
    key: &str,
    is_match: impl Fn(&Entry) -> bool,
    time_limit: Duration,
) -> Result<Option<Entry>> {
    // A minimal system may lack the file.
    let file = tokio::fs::read(format!("/etc/{database}")).await.unwrap_or_default();
    let local = String::from_utf8_lossy(&file).lines().filter_map(parse_entry).find(is_match);
    if local.is_some() {
        return Ok(local);
    }

    timeout(time_limit, run_getent(database, key))
        .await
        .with_context(|| format!("`getent {database}` did not respond within {} s", time_limit.as_secs()))?
        .context("cannot run getent")
}

async fn run_getent(database: &str, key: &str) -> io::Result<Option<Entry>> {
    let mut command = Command::new("getent");
    command.args([database, "--", key]).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = match command.spawn() {
        // It is part of glibc, so a host without it has no NSS modules either.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        spawned => spawned?,
    };

    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(ENTRY_BYTES_MAX).read_to_end(&mut output).await?;
    }
    child.wait().await?;
    Ok(String::from_utf8_lossy(&output).lines().find_map(parse_entry))
}

fn parse_entry(line: &str) -> Option<Entry> {
    let mut fields = line.trim_start().split(':');
    // Lines with `+` and `-` refer to NIS.
    let name = fields.next().filter(|name| !name.is_empty() && !name.starts_with(['#', '+', '-']))?;
    let id = fields.nth(1)?.parse().ok()?;
    Some(Entry { name: name.to_owned(), id })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_that_define_an_account_are_entries() {
        for (line, expected) in [
            ("www-data:x:33:34::/var/www:/bin/sh", Some(("www-data", 33))),
            ("domain users:*:4000000000:a,b", Some(("domain users", 4_000_000_000))),
            ("#old:x:33:", None),
            ("+::0:0:::", None),
            (":x:33:", None),
            ("dev:x:-1:", None),
            ("dev:x", None),
            ("", None),
        ] {
            let expected = expected.map(|(name, id)| Entry { name: name.to_owned(), id });
            assert_eq!(parse_entry(line), expected, "{line}");
        }
    }
}
