//! Relative directories in bind mounts. Each becomes a volume of the cluster, which starts empty or is imported once.

use super::cursor::Cursor;
use super::names::shown;
use crate::files::Directory;

/// The longest part of a volume's name that comes from the path, in bytes.
const PATH_BYTES_MAX: usize = 48;

/// The volume for a relative directory, and whether it has to exist already.
pub(super) fn volume(
    from: &Cursor<'_>,
    source: &str,
    directory: Directory,
    read_only: bool,
) -> Option<(String, bool)> {
    let (path, shown) = (components(source), shown(source));
    let name = from.scope.scoped(&key(&path));
    if directory == Directory::Filled && read_only {
        from.refuse(format!(
            "`{shown}` is a read-only directory of the machine that deploys, and such directories are not copied into \
             the cluster; mount its files one by one, which makes them configs, or put them into the image"
        ));
        return None;
    }
    let mut known = from.scope.directories.borrow_mut();
    let is_nested =
        |other: &&Vec<String>| **other != path && (other.starts_with(&path) || path.starts_with(other));
    if let Some(other) = known.iter().find(is_nested) {
        from.refuse(format!(
            "`{shown}` and `./{}` become separate volumes, so one would not contain the other; mount the outer \
             directory in both places, or use directories beside each other",
            super::names::shown(&other.join("/"))
        ));
        return None;
    }
    known.insert(path);
    from.note(match directory {
        Directory::Empty => format!("`{shown}` becomes volume {name} of the cluster; nothing is written to this directory"),
        Directory::Filled => format!(
            "`{shown}` becomes volume {name} of the cluster, which gets the directory's files only by `rswarm volume \
             import {name} DIRECTORY`; later changes to them need `--replace` there"
        ),
    });
    Some((name, directory == Directory::Filled))
}

fn components(path: &str) -> Vec<String> {
    let mut components: Vec<String> = Vec::new();
    for component in path.split('/').filter(|component| !matches!(*component, "" | ".")) {
        match components.last() {
            Some(last) if component == ".." && last != ".." => drop(components.pop()),
            _ => components.push(component.to_owned()),
        }
    }
    components
}

/// A name that no other path has. It identifies stored data, so it must never change.
fn key(path: &[String]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let joined = path.join(".");
    if !path.is_empty() && joined.len() <= PATH_BYTES_MAX && path.iter().all(|it| it.chars().all(is_plain)) {
        return format!("path.{joined}");
    }
    let fnv1a = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let hash = path.join("/").bytes().fold(0xcbf2_9ce4_8422_2325, fnv1a);
    let last: String =
        path.last().into_iter().flat_map(|it| it.chars()).filter(|c| is_plain(*c)).take(24).collect();
    format!("path.{last}..{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_directory_has_one_name_of_its_own() {
        let name = |path: &str| key(&components(path));
        for same in ["./data/db", "data/db/", "./data//x/../db/."] {
            assert_eq!(name(same), "path.data.db");
        }
        assert_eq!(name("."), "path...cbf29ce484222325");
        let paths = ["data/db", "data.db", "data-db", "../data/db", "data/d b", "dätä", &"x".repeat(200)];
        let names: std::collections::BTreeSet<String> = paths.map(name).into();
        assert_eq!(names.len(), paths.len());
        assert!(names.iter().all(|name| rswarm_control::model::is_volume_name(name)), "{names:?}");
    }
}
