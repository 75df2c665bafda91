//! Maps a project's relative paths to object names. The names identify stored data, so the mapping must never change.

use super::names::FILE_OBJECT_NAME_MAX;

/// The longest part of a volume's name that comes from the path, in bytes.
const PATH_BYTES_MAX: usize = 48;

/// A path in the project, without `.`, and with `..` only at its beginning.
pub(super) type Components = Vec<String>;

/// The volume name for a directory or file. `prefix` is the name prefix of the stack's objects.
pub(super) fn volume_name(prefix: &str, path: &[String], is_file: bool) -> String {
    format!("{prefix}{}.{}", if is_file { "file" } else { "path" }, encode_path(path))
}

/// Recovers the directory from a volume's name, if possible.
pub(super) fn directory_from_name(prefix: &str, name: &str) -> Option<Components> {
    let path: Components =
        name.strip_prefix(prefix)?.strip_prefix("path.")?.split('.').map(str::to_owned).collect();
    (!path.contains(&String::new()) && volume_name(prefix, &path, false) == name).then_some(path)
}

/// The config or secret name for a file: the stack's prefix, followed by the end of the path as written.
pub fn file_object_name(prefix: &str, path: &str) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' };
    let path: String = path.chars().map(sanitize).collect();
    let available = FILE_OBJECT_NAME_MAX.saturating_sub(prefix.len());
    let end = path.get(path.len().saturating_sub(available)..).unwrap_or_default();
    format!("{prefix}{}", end.trim_matches(|c: char| !c.is_ascii_alphanumeric()))
}

/// The path as users write it: `.`, `./data` or `../data`.
pub(super) fn format_path(path: &[String]) -> String {
    match path.first().map(String::as_str) {
        None => ".".to_owned(),
        Some("..") => path.join("/"),
        Some(_) => format!("./{}", path.join("/")),
    }
}

/// The path of `inner` relative to `outer`, if it is inside `outer`.
pub(super) fn relative_to(outer: &[String], inner: &[String]) -> Option<String> {
    inner
        .strip_prefix(outer)
        .filter(|rest| rest.first().is_some_and(|first| first != ".."))
        .map(|rest| rest.join("/"))
}

pub(super) fn components(path: &str) -> Components {
    let mut components: Vec<String> = Vec::new();
    for component in path.split('/').filter(|component| !matches!(*component, "" | ".")) {
        match components.last() {
            Some(last) if component == ".." && last != ".." => drop(components.pop()),
            _ => components.push(component.to_owned()),
        }
    }
    components
}

/// Encodes a path as a unique part of a volume name: its components joined with dots, or a hash if it is long or has
/// special characters.
fn encode_path(path: &[String]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let joined = path.join(".");
    if !path.is_empty() && joined.len() <= PATH_BYTES_MAX && path.iter().all(|it| it.chars().all(is_plain)) {
        return joined;
    }
    let hash = super::names::hash(&path.join("/"));
    let last: String =
        path.last().into_iter().flat_map(|it| it.chars()).filter(|c| is_plain(*c)).take(24).collect();
    format!("{last}..{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_directory_has_one_name_of_its_own() {
        let name = |path: &str| volume_name("", &components(path), false);
        for same in ["./data/db", "data/db/", "./data//x/../db/."] {
            assert_eq!(name(same), "path.data.db");
        }
        assert_eq!(name("."), "path...cbf29ce484222325");
        assert_eq!(
            [directory_from_name("", "path.data.db"), directory_from_name("", &name("."))],
            [Some(components("data/db")), None]
        );
        let paths = ["data/db", "data.db", "data-db", "../data/db", "data/d b", "dätä", &"x".repeat(200)];
        let names: std::collections::BTreeSet<String> = paths.map(name).into();
        assert_eq!(names.len(), paths.len());
        assert!(names.iter().all(|name| rswarm_control::model::is_volume_name(name)), "{names:?}");
    }
}
