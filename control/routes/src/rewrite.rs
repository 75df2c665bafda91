//! Rewrites of the path that a task sees.

use crate::Pattern;
use crate::address::{self, Malformed};
use serde::{Deserialize, Serialize};

/// A rewrite of the request path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathRewrite {
    /// Removes the first matching prefix from the path.
    StripPrefix(Vec<String>),
    /// Removes the first match at the beginning of the path.
    StripPrefixRegex(Vec<Pattern>),
    /// Prepends this prefix to the path.
    AddPrefix(String),
    /// Replaces the path.
    Replace(String),
    /// Replaces the matches of an expression.
    ReplaceRegex(Pattern, String),
}

/// The result of a rewrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewritten {
    /// The new path. As in Traefik, an empty path means `/`, but a later `AddPrefix` adds no trailing slash.
    pub path: String,
    /// The header that carries the removed or replaced path to the task.
    pub header: Option<(&'static str, String)>,
}

impl PathRewrite {
    /// Rewrites a normalized path. Returns `None` if the rewrite does not apply to it.
    ///
    /// # Errors
    /// If the result has a dot segment: stripping `/api` from `/api../admin` would reach a path that no rule checked.
    pub fn apply(&self, path: &str) -> Result<Option<Rewritten>, Malformed> {
        let strip = |prefix: &str| {
            let rest = path.strip_prefix(&*address::escape(prefix)).filter(|_| !prefix.is_empty())?;
            Some((rest.to_owned(), Some(("x-forwarded-prefix", prefix.to_owned()))))
        };
        let replaced = |new: String| (new, Some(("x-replaced-path", path.to_owned())));
        let result = match self {
            Self::StripPrefix(prefixes) => prefixes.iter().find_map(|prefix| strip(prefix)),
            Self::StripPrefixRegex(patterns) => patterns.iter().find_map(|it| strip(it.find(path)?)),
            Self::AddPrefix(prefix) => Some((format!("{}{path}", prefix.trim_end_matches('/')), None)),
            Self::Replace(new) => Some(replaced(new.clone())),
            Self::ReplaceRegex(pattern, new) => pattern.replace(path, new).map(replaced),
        };
        let Some((new, header)) = result else { return Ok(None) };
        if new.split('/').any(|segment| segment == "." || segment == "..") {
            return Err(Malformed::Path);
        }
        let slash = if new.is_empty() || new.starts_with('/') { "" } else { "/" };
        let path = format!("{slash}{}", address::escape(&new));
        Ok(Some(Rewritten { path, header }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_rewritten_for_the_upstream() {
        let strip = PathRewrite::StripPrefix(vec!["/api".into(), "/old/".into()]);
        let version = PathRewrite::StripPrefixRegex(vec!["/v[0-9]+".into()]);
        let regex = PathRewrite::ReplaceRegex("^/a/(.*)".into(), "/b/$1?".into());
        for (rewrite, path, seen) in [
            (&strip, "/api/x", Ok(Some("/x"))),
            (&strip, "/api", Ok(Some(""))),
            (&strip, "/apix", Ok(Some("/x"))),
            (&strip, "/old/x", Ok(Some("/x"))),
            (&strip, "/other", Ok(None)),
            (&strip, "/api../admin", Err(Malformed::Path)),
            (&version, "/v12/x", Ok(Some("/x"))),
            (&version, "/x/v12", Ok(None)),
            (&regex, "/a/c", Ok(Some("/b/c%3F"))),
            (&PathRewrite::AddPrefix("/v1".into()), "/x", Ok(Some("/v1/x"))),
            (&PathRewrite::Replace("/y".into()), "/x", Ok(Some("/y"))),
        ] {
            let new = rewrite.apply(path).map(|it| it.map(|it| it.path));
            assert_eq!(new, seen.map(|it| it.map(str::to_owned)), "{rewrite:?} {path}");
        }
    }
}
