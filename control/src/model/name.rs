//! Qualified names. An object's stored name begins with its namespace, as in `shop/web`, except in the namespace
//! `default`. Names from different namespaces therefore never compare equal.

use std::fmt;

/// The namespace that always exists, and contains the objects whose names have no prefix.
pub const DEFAULT_NAMESPACE: &str = "default";
/// Stands for all namespaces, in a grant or a request.
pub const ALL_NAMESPACES: &str = "*";
/// Maximum length of a namespace's name, in bytes.
pub const NAMESPACE_BYTES_MAX: usize = 40;

/// The name of a service, task, stack, network, volume, secret, config, credential or cron job.
/// It displays as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QualifiedName<'a> {
    /// The object's namespace.
    pub namespace: &'a str,
    /// The name within the namespace.
    pub local: &'a str,
}

impl<'a> QualifiedName<'a> {
    /// Splits a stored name.
    pub fn parse(name: &'a str) -> Self {
        Self::resolve(DEFAULT_NAMESPACE, name)
    }

    /// Removes a redundant `default/` from a name that a user wrote. Invalid names stay invalid.
    pub fn normalize(name: &str) -> &str {
        name.strip_prefix("default/")
            .filter(|local| !local.is_empty() && !local.contains('/'))
            .unwrap_or(name)
    }

    /// Splits a reference, which is relative to `namespace` unless it has a prefix.
    pub fn resolve(namespace: &'a str, reference: &'a str) -> Self {
        match reference.split_once('/') {
            Some((namespace, local)) if is_namespace_name(namespace) => Self { namespace, local },
            _ => Self { namespace, local: reference },
        }
    }
}

impl fmt::Display for QualifiedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keep `default/` if the local name has a slash; otherwise `default/shop/web` would become `web` in the
        // namespace `shop`.
        if self.namespace == DEFAULT_NAMESPACE && !self.local.contains('/') {
            f.write_str(self.local)
        } else {
            write!(f, "{}/{}", self.namespace, self.local)
        }
    }
}

/// The namespace of a stored name.
pub fn namespace_of(name: &str) -> &str {
    QualifiedName::parse(name).namespace
}

/// A stored name without its namespace.
pub fn local_name(name: &str) -> &str {
    QualifiedName::parse(name).local
}

/// Resolves `reference` relative to `namespace`, and returns the qualified name as it is stored.
pub fn qualify(namespace: &str, reference: &str) -> String {
    QualifiedName::resolve(namespace, reference).to_string()
}

/// Qualifies `local` with the namespace of `name`. Unlike in [`qualify`], a prefix in `local` cannot select another
/// namespace.
pub fn sibling(name: &str, local: &str) -> String {
    QualifiedName { namespace: namespace_of(name), local }.to_string()
}

/// Whether two stored names are in the same namespace.
pub fn same_namespace(one: &str, other: &str) -> bool {
    namespace_of(one) == namespace_of(other)
}

/// Describes an object for a message about the object named `viewer`, hiding the name if it is in another namespace.
pub fn describe_for(viewer: &str, kind: &str, name: &str) -> String {
    if same_namespace(viewer, name) {
        format!("{kind} {name}")
    } else {
        format!("a {kind} in another namespace")
    }
}

/// Encodes a qualified name as one path component by replacing `/` with `~`, which no name contains and URLs do not
/// escape.
pub fn file_name_of(name: &str) -> String {
    name.replace('/', "~")
}

/// The inverse of [`file_name_of`].
pub fn name_from_file_name(file_name: &str) -> String {
    file_name.replace('~', "/")
}

/// Whether a namespace can have this name: a lowercase DNS label that begins with a letter.
pub fn is_namespace_name(name: &str) -> bool {
    name.len() <= NAMESPACE_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_relative_unless_it_has_a_prefix() {
        assert_eq!(qualify("shop", "web"), "shop/web");
        assert_eq!(qualify("shop", "blog/web"), "blog/web");
        assert_eq!(qualify("shop", "default/web"), "web");
        assert_eq!(namespace_of(&qualify("shop", "default/blog/web")), "default");
        assert_eq!((namespace_of("shop/web.1"), local_name("shop/web.1")), ("shop", "web.1"));
    }
}
