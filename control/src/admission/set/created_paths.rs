//! Decides which missing bind mount sources nodes may create for a Compose project.

use crate::model::{Mount, ServiceSpec};
use std::collections::BTreeSet;

/// Removes read-only paths from `create_paths` if they exist on the deploying machine, so that a node does not mount an
/// empty directory in their place. Returns warnings about read-only paths that do not exist on that machine.
pub fn limit_created_paths<'a>(
    services: impl Iterator<Item = &'a ServiceSpec>,
    create_paths: &mut BTreeSet<String>,
    exists_locally: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mounts: Vec<&Mount> = services.flat_map(|spec| spec.task.mounts()).collect();
    let written: BTreeSet<&str> = mounts.iter().filter_map(|mount| mount.writable_data_path()).collect();
    let read: BTreeSet<&str> = mounts
        .iter()
        .filter_map(|mount| mount.read_only_data_path())
        .filter(|path| !written.contains(path))
        .collect();
    create_paths.retain(|path| !read.contains(path.as_str()) || !exists_locally(path));
    let warning = |path| {
        format!(
            "{path} does not exist locally; a new service gets an empty directory if it is also missing on its node"
        )
    };
    read.into_iter().filter(|path| create_paths.contains(*path)).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{spec, with_task};

    #[test]
    fn a_read_only_path_is_created_only_if_it_is_missing_locally_or_written_by_another_service() {
        let services =
            [("/srv/present", true), ("/srv/missing", true), ("/srv/shared", true), ("/srv/shared", false)]
                .map(|(source, read_only)| {
                    let mount = Mount::Bind {
                        source: source.into(),
                        target: "/data".into(),
                        read_only,
                        propagation: Default::default(),
                        scope: Default::default(),
                    };
                    with_task(spec("web", 1), |task| task.containers[0].mounts.push(mount))
                });
        let mut paths = BTreeSet::from(["/srv/present", "/srv/missing", "/srv/shared"].map(str::to_owned));
        let warnings = limit_created_paths(services.iter(), &mut paths, |path| path != "/srv/missing");
        assert_eq!(Vec::from_iter(paths), ["/srv/missing", "/srv/shared"]);
        assert!(
            matches!(&warnings[..], [only] if only.starts_with("/srv/missing does not exist")),
            "{warnings:?}"
        );
    }
}
