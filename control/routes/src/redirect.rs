//! Redirects to another scheme or URL.

use crate::Pattern;
use serde::{Deserialize, Serialize};

/// Where a client is redirected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Redirect {
    /// To the same URL with another scheme.
    Scheme {
        /// `http` or `https`.
        scheme: String,
        /// The port, unless it is the scheme's default.
        port: Option<u16>,
    },
    /// To the result of a regular expression replacement on the URL.
    Regex {
        /// The regular expression, which is matched against the whole URL.
        pattern: Pattern,
        /// The replacement, with `${1}` for the first group.
        replacement: String,
    },
    /// To a fixed URL, with the rest of the request path after `prefix` and the query appended.
    Url {
        /// The route's path prefix, which is stripped before the request path is appended to `url`.
        prefix: String,
        /// The target URL. If it has a query or a fragment, nothing is appended.
        url: String,
    },
}

impl Redirect {
    /// The redirect from HTTP to HTTPS.
    pub fn https() -> Self {
        Self::Scheme { scheme: "https".into(), port: None }
    }

    /// Returns the `Location` to redirect a request to, or `None` if no redirect is needed. `target` is the path and
    /// query as the client sent them, and `path` is the normalized path after any rewrite.
    pub fn location(&self, scheme: &str, host: &str, target: &str, path: &str) -> Option<String> {
        let query = target.find('?').map_or("", |at| &target[at..]);
        let current = || format!("{scheme}://{host}{}{query}", if path.is_empty() { "/" } else { path });
        match self {
            Self::Scheme { scheme: same, .. } if same == scheme => None,
            Self::Scheme { scheme: other, port } => {
                let default = if other == "https" { 443 } else { 80 };
                let port = port.filter(|port| *port != default).map(|port| format!(":{port}"));
                Some(format!("{other}://{host}{}{target}", port.unwrap_or_default()))
            }
            Self::Regex { pattern, replacement } => {
                pattern.replace(&current(), replacement).filter(|location| *location != current())
            }
            Self::Url { url, .. } if url.contains(['?', '#']) => Some(url.clone()),
            Self::Url { prefix, url } => {
                let rest = path.strip_prefix(prefix.trim_end_matches('/')).unwrap_or_default();
                let base = if rest.is_empty() { url } else { url.trim_end_matches('/') };
                Some(format!("{base}{rest}{query}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_redirected_once() {
        let www =
            Redirect::Regex { pattern: "^https?://www\\.(.+)".into(), replacement: "https://${1}".into() };
        let url = |url: &str| Redirect::Url { prefix: "/x".into(), url: url.into() };
        let port = Redirect::Scheme { scheme: "https".into(), port: Some(8443) };
        for (redirect, scheme, host, location) in [
            (Redirect::https(), "http", "a.test", Some("https://a.test/x/y?z=1")),
            (Redirect::https(), "https", "a.test", None),
            (port, "http", "a.test", Some("https://a.test:8443/x/y?z=1")),
            (www.clone(), "http", "www.a.test", Some("https://a.test/x/y?z=1")),
            (www, "https", "a.test", None),
            (url("https://b.test/new/"), "http", "a.test", Some("https://b.test/new/y?z=1")),
            (url("https://b.test/?from=a"), "http", "a.test", Some("https://b.test/?from=a")),
        ] {
            assert_eq!(
                redirect.location(scheme, host, "/x/y?z=1", "/x/y").as_deref(),
                location,
                "{redirect:?}"
            );
        }
    }
}
