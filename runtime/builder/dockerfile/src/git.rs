//! Recognizes Git repositories in build contexts and ADD instructions.

use crate::path;

/// `REMOTE#REFERENCE:DIRECTORY`, or the same with the query parameters `ref`, `branch`, `tag` and `subdir`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GitUrl {
    /// The repository, with any other query parameters.
    pub remote: String,
    /// A branch, tag or commit; empty for the default branch.
    pub reference: String,
    /// A relative path without `..`; empty for the root.
    pub directory: String,
}

impl GitUrl {
    /// Returns `None` for local paths, and for HTTP URLs whose path does not end with `.git`.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (address, query) = address.split_once('?').unwrap_or((address, ""));
        let mut remote = match address.split_once("://") {
            Some(("git" | "ssh", _)) => address.to_owned(),
            Some(("http" | "https", rest)) if rest.contains('/') && rest.ends_with(".git") => {
                address.to_owned()
            }
            None if address.starts_with("github.com/") => format!("https://{address}"),
            None if is_scp_style(address) => address.to_owned(),
            _ => return None,
        };
        let (reference, mut directory) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut reference = reference.to_owned();
        let qualify = |prefix: &str, name: &str| format!("{prefix}{}", name.trim_start_matches(prefix));
        let mut others = Vec::new();
        for parameter in query.split_terminator('&') {
            match parameter.split_once('=') {
                Some(("ref", name)) if reference.is_empty() => reference = name.to_owned(),
                Some(("branch", name)) if reference.is_empty() => reference = qualify("refs/heads/", name),
                Some(("tag", name)) if reference.is_empty() => reference = qualify("refs/tags/", name),
                Some(("subdir", name)) if directory.is_empty() => directory = name,
                _ => others.push(parameter),
            }
        }
        if !others.is_empty() {
            remote = format!("{remote}?{}", others.join("&"));
        }
        let directory = Some(path::relative(directory)).filter(|path| path != ".").unwrap_or_default();
        Some(Self { remote, reference, directory })
    }
}

/// Whether the address has the form `USER@HOST:PATH`, and Git or SSH could not mistake it for an option.
fn is_scp_style(address: &str) -> bool {
    let is_name = |name: &str, extra: char| {
        name.starts_with(|c| c != '-')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == extra)
    };
    let login = address.split_once(':').and_then(|(login, _)| login.split_once('@'));
    login.is_some_and(|(user, host)| is_name(user, '_') && is_name(host, '.'))
}
