//! Rules: which hosts and paths belong to a route. Users write `HOST[/PATH]`. In the host, `*` matches one label, or
//! any host if it stands alone.

use crate::address;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The hosts and paths that a route matches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// The hosts that the rule matches.
    pub host: HostRule,
    /// The paths that the rule matches.
    pub path: PathRule,
}

/// The hosts of a rule. If several rules match a request, the earlier variant takes precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostRule {
    /// One host.
    Name(String),
    /// Direct subdomains of this domain. The rule `*.a.test` is stored as `a.test`.
    Wildcard(String),
    /// All hosts that a regular expression matches.
    Pattern(String),
    /// All hosts.
    Any,
}

/// The paths of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PathRule {
    /// The path; an empty path matches every request.
    pub path: String,
    /// How request paths are compared with `path`.
    pub kind: PathMatch,
}

/// How a path is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathMatch {
    /// By whole segments: `/api` matches `/api` and `/api/x`, but not `/apix`.
    #[default]
    Segments,
    /// By characters, as Traefik's `PathPrefix`: `/api` also matches `/apix`.
    Prefix,
    /// Only the path itself matches.
    Exact,
}

impl HostRule {
    /// Whether a normalized host matches. Always `false` for `Pattern`, which the router compiles and matches itself.
    pub(crate) fn matches(&self, host: &str) -> bool {
        match self {
            Self::Name(name) => name == host,
            Self::Wildcard(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
            Self::Pattern(_) => false,
            Self::Any => true,
        }
    }
}

impl PathRule {
    /// Creates a path rule. Unless `kind` is `Exact`, the path `/` yields the rule that matches every path.
    pub fn new(path: &str, kind: PathMatch) -> Self {
        if path == "/" && kind != PathMatch::Exact {
            Self::default()
        } else {
            Self { path: path.into(), kind }
        }
    }

    /// Returns this rule with its path [decoded for matching](address::decode_for_matching).
    pub(crate) fn decode_for_matching(&self) -> Self {
        Self { path: address::decode_for_matching(&self.path).into_owned(), kind: self.kind }
    }

    /// Whether a path matches.
    pub fn matches(&self, path: &str) -> bool {
        let Some(rest) = path.strip_prefix(self.path.as_str()) else { return false };
        match self.kind {
            PathMatch::Segments => rest.is_empty() || self.path.ends_with('/') || rest.starts_with('/'),
            PathMatch::Prefix => true,
            PathMatch::Exact => rest.is_empty(),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            HostRule::Name(name) => f.write_str(name)?,
            HostRule::Wildcard(domain) => write!(f, "*.{domain}")?,
            HostRule::Pattern(pattern) => write!(f, "({pattern})")?,
            HostRule::Any => f.write_str("*")?,
        }
        f.write_str(&self.path.path)?;
        f.write_str(if self.path.kind == PathMatch::Exact { " (this path only)" } else { "" })
    }
}

/// The error for text that is not a valid rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseRuleError(String);

impl fmt::Display for ParseRuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ParseRuleError {}

impl FromStr for Rule {
    type Err = ParseRuleError;

    fn from_str(text: &str) -> Result<Self, ParseRuleError> {
        let invalid = |reason: &str| ParseRuleError(format!("invalid route `{text}`: {reason}"));
        if text.contains("://") {
            return Err(invalid("leave out the scheme, as in example.com/api"));
        }
        let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        if host.contains(':') {
            return Err(invalid(
                "routes are served on ports 80 and 443; for the container's port, write HOST=PORT",
            ));
        }
        let host = match host {
            "*" => HostRule::Any,
            _ => match host.strip_prefix("*.") {
                Some(domain) => HostRule::Wildcard(parse_hostname(domain).map_err(invalid)?),
                None => HostRule::Name(parse_hostname(host).map_err(invalid)?),
            },
        };
        if path.contains(['?', '#', '*']) {
            return Err(invalid("the path cannot contain `?`, `#` or `*`; it already matches all subpaths"));
        }
        if path.is_empty() {
            return Ok(Self { host, path: PathRule::default() });
        }
        match address::path(path) {
            Ok(same) if same == path => Ok(Self { host, path: PathRule::new(path, PathMatch::Segments) }),
            Ok(other) => Err(invalid(&format!("write its path as {other}"))),
            Err(_) => Err(invalid("the path is not valid")),
        }
    }
}

/// Validates a hostname, and returns it in lowercase.
pub(crate) fn parse_hostname(text: &str) -> Result<String, &'static str> {
    let is_label = |label: &str| {
        let is_valid_char = |c: u8| c.is_ascii_alphanumeric() || c == b'-' || c == b'_';
        (1..=63).contains(&label.len()) && label.bytes().all(is_valid_char) && !label.starts_with('-')
    };
    if text.contains('*') {
        return Err("`*` must be the whole host or its first label, as in *.example.com");
    }
    if !text.is_ascii() {
        return Err("write the host in Punycode, as in xn--bcher-kva.example");
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    if name.len() <= 253 && name.split('.').all(is_label) {
        Ok(name.to_ascii_lowercase())
    } else {
        Err("the host is not a valid name")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str) -> Result<Rule, String> {
        text.parse().map_err(|error: ParseRuleError| error.to_string())
    }

    #[test]
    fn a_route_is_written_as_host_and_path() {
        for (text, rendered) in [
            ("a.test", "a.test"),
            ("A.Test./", "a.test"),
            ("a.test/api", "a.test/api"),
            ("a.test/api/", "a.test/api/"),
            ("*.a.test/x", "*.a.test/x"),
            ("*", "*"),
            ("*/api", "*/api"),
            ("10.0.0.1", "10.0.0.1"),
        ] {
            let rule = rule(text).expect(text);
            assert_eq!(rule.to_string(), rendered);
            assert_eq!(rendered.parse(), Ok(rule), "what is shown can be written");
        }
        for (text, why) in [
            ("https://a.test", "leave out the scheme"),
            ("a.test:8080", "write HOST=PORT"),
            ("", "not a valid name"),
            ("/api", "not a valid name"),
            ("a..test", "not a valid name"),
            ("a.*.test", "`*` must be the whole host"),
            ("bücher.test", "in Punycode"),
            ("a.test/x*", "cannot contain `?`"),
            ("a.test//x", "write its path as /x"),
            ("a.test/%zz", "the path is not valid"),
        ] {
            let error = rule(text).expect_err(text);
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_path_covers_those_below_it() {
        let matching = |path: &str, kind| {
            let rule = PathRule::new(path, kind);
            ["/", "/api", "/api/", "/api/x", "/apix"]
                .into_iter()
                .filter(|it| rule.matches(it))
                .collect::<Vec<_>>()
        };
        assert_eq!(matching("/api", PathMatch::Segments), ["/api", "/api/", "/api/x"]);
        assert_eq!(matching("/api/", PathMatch::Segments), ["/api/", "/api/x"]);
        assert_eq!(matching("/api", PathMatch::Prefix), ["/api", "/api/", "/api/x", "/apix"]);
        assert_eq!(matching("/api", PathMatch::Exact), ["/api"]);
        assert_eq!(matching("/", PathMatch::Segments).len(), 5);
    }
}
