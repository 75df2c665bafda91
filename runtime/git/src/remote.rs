//! The address of a repository, and the choice of one of its refs.

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use url::Url;

/// Refs by their full names.
pub type Refs = BTreeMap<String, Head>;

/// A Git repository's URL, credentials and connection settings.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// The clone URL, without credentials.
    pub url: String,
    /// The user that the token belongs to. Most servers ignore it.
    pub username: String,
    /// The access token; empty for a public repository.
    pub token: String,
    /// CA certificates to trust besides the system's.
    pub ca_pem: String,
    /// Whether `http://` is allowed.
    pub insecure: bool,
    /// Whether the server may have a loopback or link-local address.
    pub allows_host_addresses: bool,
}

/// The ref to follow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revision {
    /// The branch that the server's `HEAD` names.
    DefaultBranch,
    /// The branch with this name.
    Branch(String),
    /// The highest version among the tags that match this pattern.
    Tag(String),
}

/// A ref and its target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The full name, such as `refs/heads/main`.
    pub reference: String,
    /// The ID of the commit or the annotated tag.
    pub object: String,
    /// The ID of the commit.
    pub commit: String,
}

impl Remote {
    /// The name of the directory that `git clone` would create.
    pub fn repository_name(&self) -> String {
        let path = self.url.trim_end_matches('/').trim_end_matches(".git").trim_end_matches('/');
        path.rsplit('/').next().unwrap_or_default().to_owned()
    }

    /// Parses the repository's URL or a redirect's. Errors do not quote it, because it may contain a token.
    pub(crate) fn parse_url(&self, text: &str) -> Result<Url> {
        const URL_FORMAT_ERROR: &str = "the URL must have the form https://HOST/PATH; SSH is not supported";
        let url = Url::parse(text).ok().context(URL_FORMAT_ERROR)?;
        match url.scheme() {
            "https" => {}
            "http" => ensure!(self.insecure, "http:// is not encrypted; use https://, or add --insecure"),
            _ => bail!(URL_FORMAT_ERROR),
        }
        let has_login = !url.username().is_empty() || url.password().is_some();
        ensure!(!has_login, "the URL contains credentials; use --username and --token-file");
        ensure!(url.query().or(url.fragment()).is_none(), "the URL cannot contain `?` or `#`");
        Ok(url)
    }
}

impl std::fmt::Debug for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remote").finish_non_exhaustive()
    }
}

impl Revision {
    /// The start of the names of all refs that can match.
    pub(crate) fn prefix(&self) -> String {
        match self {
            Self::DefaultBranch => "HEAD".to_owned(),
            Self::Branch(name) => format!("refs/heads/{name}"),
            Self::Tag(glob) => {
                format!("refs/tags/{}", glob.split(['*', '?', '[']).next().unwrap_or_default())
            }
        }
    }

    /// Chooses among a server's refs. `matches` compares a pattern with a tag's name.
    pub fn select(&self, mut refs: Refs, matches: fn(&str, &str) -> bool) -> Result<Head> {
        match self {
            Self::DefaultBranch => refs
                .remove("HEAD")
                .context("the repository is empty or has no default branch; push a commit, or set --branch"),
            Self::Branch(name) => {
                refs.remove(&self.prefix()).with_context(|| format!("the repository has no branch `{name}`"))
            }
            Self::Tag(glob) => refs
                .into_iter()
                .filter(|(name, _)| name.strip_prefix("refs/tags/").is_some_and(|tag| matches(glob, tag)))
                .max_by_key(|(name, _)| version_key(name))
                .map(|(_, head)| head)
                .with_context(|| format!("the repository has no tag that matches `{glob}`")),
        }
    }
}

impl Head {
    /// The name of the tag, if the ref is one.
    pub fn tag(&self) -> Option<&str> {
        self.reference.strip_prefix("refs/tags/")
    }

    /// Whether the ref is a tag with a lower version than `other`, which is empty for no tag.
    pub fn precedes_tag(&self, other: &str) -> bool {
        !other.is_empty() && self.tag().is_some_and(|tag| version_key(tag) < version_key(other))
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum VersionPart {
    Prerelease(Vec<u8>),
    End,
    Text(Vec<u8>),
    Number(u128),
}

/// A sort key for version tags, which compares numbers by value and puts `1.0-rc1` before `1.0`.
fn version_key(name: &str) -> Vec<VersionPart> {
    let runs = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let parts = runs.map(|run| match run {
        [b'0'..=b'9', ..] => VersionPart::Number(String::from_utf8_lossy(run).parse().unwrap_or(u128::MAX)),
        [b'-', letter, ..] if letter.is_ascii_alphabetic() => VersionPart::Prerelease(run.to_vec()),
        _ => VersionPart::Text(run.to_vec()),
    });
    parts.chain([VersionPart::End]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_ordered_as_versions() {
        let tags = "v1.2 v1.9.0 v1.10.0-beta v1.10.0-rc2 v1.10.0-rc10 v1.10.0 v1.10.0-2 v1.10.1 v2";
        assert!(tags.split(' ').map(version_key).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn an_unusable_url_is_rejected_without_being_quoted() {
        for (url, fix) in [
            ("http://a.test/secret", "--insecure"),
            ("git@a.test:secret.git", "SSH is not supported"),
            ("file:///secret", "https://HOST"),
            ("https://secret@a.test/a", "--token-file"),
            ("https://a.test/a?secret", "`?`"),
        ] {
            let error = Remote::default().parse_url(url).unwrap_err().to_string();
            assert!(error.contains(fix) && !error.contains("secret"), "{error}");
        }
    }
}
