//! Where backups go: another node, a directory on a node, or S3-compatible storage.

use super::ParseError;
use crate::model::{BackupSpec, Consistency, Node, Role};
use crate::rejection::Rejection;
use crate::rules::lookup::find_node;
use crate::rules::volume_use::VolumeIndex;
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use crate::{level, reconcile::volumes};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Leaves space for the names of a repository's files within S3's key limit of 1,024 bytes.
const DESTINATION_BYTES_MAX: usize = 512;

/// A location that holds repositories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A node, by hostname or ID.
    Node(String),
    /// A directory on a node, such as a mounted NAS.
    Directory {
        /// The node's hostname or ID.
        node: String,
        /// An absolute path without a trailing slash.
        path: String,
    },
    /// S3-compatible storage.
    S3(S3Location),
}

/// A prefix in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Location {
    /// `SCHEME://HOST[:PORT]`; `None` for the endpoint in the credentials, or else AWS.
    pub endpoint: Option<String>,
    /// The bucket's name.
    pub bucket: String,
    /// The key prefix, without leading and trailing slashes. It may be empty.
    pub prefix: String,
}

impl Destination {
    /// The name of the node that stores the backups.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Node(node) | Self::Directory { node, .. } => Some(node),
            Self::S3(_) => None,
        }
    }

    /// The node that stores the backups; `None` for S3.
    ///
    /// # Errors
    /// If there is no such node, or a version is too old for this destination.
    pub fn find_node(&self, state: &State) -> Result<Option<Arc<Node>>, Rejection> {
        let Some(name) = self.node() else { return Ok(None) };
        let node = destination_node(state, name)?;
        let is_old = !state.stores_history() || level::reported_by_node(&node.description) < level::HISTORY;
        if is_old && matches!(self, Self::Directory { .. }) {
            return Err(Rejection::FailedPrecondition(format!(
                "upgrade {name} and all managers before you use a directory for backups"
            )));
        }
        Ok(Some(node))
    }
}

/// In a cluster of one node, a path stands for a directory on that node.
pub fn complete_destination(state: &State, text: &mut String) {
    let mut nodes = state.nodes();
    if let (Some(only), None) = (nodes.next(), nodes.next())
        && text.starts_with('/')
    {
        *text = format!("node:{}:{text}", only.hostname);
    }
}

impl FromStr for Destination {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        // A URL with `@` or `?` may contain an access key, so the error does not quote it.
        if text.contains(['@', '?']) {
            return Err(ParseError(
                "a destination cannot contain `@` or `?`; put keys into the credentials file".into(),
            ));
        }
        let parsed = match text.split_once(':') {
            _ if text.len() > DESTINATION_BYTES_MAX => Err("it is too long"),
            _ if text.contains(|c: char| c.is_control() || c.is_whitespace()) => {
                Err("it contains whitespace or control characters")
            }
            Some(("node", name)) if !name.is_empty() && !name.contains('/') => {
                Ok(Self::Node(name.to_owned()))
            }
            Some(("node", rest)) if rest.contains(":/") => parse_directory(rest),
            _ if text.starts_with('/') => {
                Err("name the node that has this directory, as in node:NAME:/mnt/backup")
            }
            Some(("s3", rest)) => parse_s3(rest).map(Self::S3),
            _ => Err("expected node:NAME[:/DIRECTORY], s3://BUCKET/PREFIX or s3:https://HOST/BUCKET/PREFIX"),
        };
        parsed.map_err(|reason| {
            ParseError(format!("invalid destination `{}`: {reason}", sanitize_for_display(text)))
        })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => write!(f, "node:{name}"),
            Self::Directory { node, path } => write!(f, "node:{node}:{path}"),
            Self::S3(S3Location { endpoint, bucket, prefix }) => {
                let separator = if prefix.is_empty() { "" } else { "/" };
                write!(f, "s3:{}/{bucket}{separator}{prefix}", endpoint.as_deref().unwrap_or("/"))
            }
        }
    }
}

/// The node of the destination `node:NAME`. A machine that replaces a lost one of the same name takes its place.
///
/// # Errors
/// If there is no such node, or it is too old to store backups.
pub fn destination_node(state: &State, name: &str) -> Result<Arc<Node>, Rejection> {
    let live: Vec<_> = state.nodes().filter(|node| node.hostname == name && !node.status.is_lost()).collect();
    let node = match live[..] {
        [only] => only.clone(),
        // Omit the suggestion of a similar name, because that node would not have these backups.
        _ => find_node(state, name).map_err(|error| match error {
            Rejection::NotFound(_) => {
                Rejection::NotFound(format!("no such node: {}", sanitize_for_display(name)))
            }
            other => other,
        })?,
    };
    check_version(&node).map_err(Rejection::FailedPrecondition)?;
    Ok(node)
}

/// Returns warnings for a backup policy that is valid but gives less protection than the user may expect.
pub fn warnings(state: &State, volume: &str, spec: &BackupSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for text in &spec.destinations {
        let Ok(destination) = text.parse::<Destination>() else { continue };
        let Ok(Some(node)) = destination.find_node(state) else { continue };
        if let (Destination::Node(_), Err(warning)) =
            (destination, check_backup_is_off_node(state, volume, &node))
        {
            warnings.push(warning);
        } else if !volume.is_empty() && !spec.credentials.is_empty() {
            warnings.push(format!(
                "backups of volume {volume} to {text} have no password, like the volume itself"
            ));
        }
    }
    let index = VolumeIndex::new(state);
    if volume.contains("{{") {
        warnings.extend(super::replicas::own_policy_warning(state, &index, volume));
    }
    let mut writers = index.users(volume).filter(|(_, used)| used.is_writable);
    if spec.consistency == Consistency::Freeze
        && let Some(job) = writers.find_map(|(unit, _)| unit.service.run_of.as_ref())
    {
        warnings.push(format!(
            "cron job {job} writes to volume {volume}, so a manual backup, or one during a long run, may contain \
             the files of an unfinished run; consistency `stop` always waits for runs"
        ));
    }
    warnings
}

/// Checks that a backup on `destination` would survive the loss of the node that has the data.
///
/// # Errors
/// If `destination` holds the volume or, for a cluster backup, is the only manager.
pub fn check_backup_is_off_node(state: &State, volume: &str, destination: &Node) -> Result<(), String> {
    let host = &destination.hostname;
    let reason = match volume {
        "" if destination.role == Role::Manager && state.manager_count() == 1 => {
            format!("{host} is the only manager")
        }
        _ if volumes::node_with_copy(state, volume).is_ok_and(|home| home.id == destination.id) => {
            format!("volume {volume} is on {host}")
        }
        _ => return Ok(()),
    };
    Err(format!(
        "{reason}, so backups to it fail, because they would not leave the node; choose another destination"
    ))
}

/// Checks that a node can make and store backups.
pub(super) fn check_version(node: &Node) -> Result<(), String> {
    if level::reported_by_node(&node.description) < level::VOLUME_OBJECTS {
        Err(format!("{} runs an rswarm version without backups; upgrade it first", node.hostname))
    } else {
        Ok(())
    }
}

/// Splits `[SCHEME://]HOST[:PORT][/PATH]` into the endpoint and the path.
pub(super) fn split_endpoint(url: &str) -> Option<(String, &str)> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) =
        authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, "443"));
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => is_plain_name(host),
    };
    let is_valid = matches!(scheme, "http" | "https") && is_host && port.parse::<u16>().is_ok();
    is_valid.then(|| (format!("{scheme}://{authority}"), path))
}

/// Whether a name can be part of a URL's host.
pub(super) fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'))
}

fn parse_directory(text: &str) -> Result<Destination, &'static str> {
    let (node, path) = text
        .split_once(":/")
        .filter(|(node, _)| !node.is_empty() && !node.contains('/'))
        .ok_or("expected node:NAME:/DIRECTORY")?;
    let path = path.trim_end_matches('/');
    if path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err("the directory cannot be `/`, or contain `//`, `.` or `..`");
    }
    Ok(Destination::Directory { node: node.to_owned(), path: format!("/{path}") })
}

fn parse_s3(text: &str) -> Result<S3Location, &'static str> {
    let (endpoint, path) = match text.strip_prefix("//") {
        Some(path) => (None, path),
        None => {
            let (endpoint, path) =
                split_endpoint(text).ok_or("expected http[s]://HOST[:PORT] after `s3:`")?;
            (Some(endpoint), path)
        }
    };
    let path = path.trim_end_matches('/');
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if !is_plain_name(bucket) {
        return Err("expected a bucket name, as in s3://BUCKET/PREFIX or s3:https://HOST/BUCKET/PREFIX");
    }
    if !prefix.is_empty() && prefix.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err("the prefix cannot contain `//`, `.` or `..`");
    }
    Ok(S3Location { endpoint, bucket: bucket.to_owned(), prefix: prefix.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_have_a_canonical_form() {
        for (text, canonical) in [
            ("node:n2", "node:n2"),
            ("node:n2:/mnt/nas/", "node:n2:/mnt/nas"),
            ("s3://bucket", "s3://bucket"),
            ("s3://bucket/a/b/", "s3://bucket/a/b"),
            ("s3:example.com/bucket", "s3:https://example.com/bucket"),
            ("s3:http://[::1]:9000/bucket/a", "s3:http://[::1]:9000/bucket/a"),
            ("s3:[::1]/bucket", "s3:https://[::1]/bucket"),
        ] {
            assert_eq!(text.parse::<Destination>().expect(text).to_string(), canonical);
        }
    }

    #[test]
    fn invalid_destinations_are_rejected_without_showing_keys() {
        let cases = "n2 node: node::/a node:a:/ node:a:/b/.. /backups s3:// s3:host s3://host:9000/b s3:ftp://host/b s3:host:port/b s3://b/../a \
                     s3://b//a s3://b/\u{1b} s3:https://key:hunter2@host/b";
        for text in cases.split(' ') {
            let error = text.parse::<Destination>().expect_err(text).to_string();
            assert!(!error.contains("hunter2") && !error.contains('\u{1b}'), "{error}");
        }
    }
}
