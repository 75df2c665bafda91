//! Validates the secrets and configs that a container mounts as files.

use super::Rejection;
use super::validate::{invalid, is_path};
use crate::model::{ContainerSpec, FileObjectKind, FileReference, OnChange, signal_number};
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;

/// Maximum number of files of one kind in a container.
const FILES_MAX: usize = 256;
/// All permission bits.
const MODE_MAX: u32 = 0o7777;

pub(super) fn check_mounted_files(spec: &ContainerSpec) -> Result<(), Rejection> {
    for (what, count) in [("secrets", spec.options.secrets.len()), ("configs", spec.options.configs.len())] {
        if count > FILES_MAX {
            return invalid(format!("too many {what} in a container (maximum {FILES_MAX})"));
        }
    }
    let mut used_targets: BTreeSet<String> =
        spec.mounts.iter().map(|mount| normalize_path(mount.target())).collect();
    for target in spec.options.extra_mount_targets() {
        let path = normalize_path(target);
        let target_text = sanitize_for_display(target);
        if !is_path(target) || path.is_empty() {
            return invalid(format!("mount: target `{target_text}` is not an absolute path below /"));
        }
        if !used_targets.insert(path) {
            return invalid(format!("mount: duplicate target `{target_text}`"));
        }
    }
    for (kind, file) in spec.options.file_references().filter(|(_, file)| !file.as_env) {
        check_file(kind, file)?;
        let path = file.path(kind);
        if !used_targets.insert(normalize_path(&path)) {
            return invalid(format!("{kind} {}: duplicate mount point {path}", file.name));
        }
    }
    Ok(())
}

fn check_file(kind: FileObjectKind, file: &FileReference) -> Result<(), Rejection> {
    let name = &file.name;
    let path = file.path(kind);
    let names_a_file = !matches!(path.rsplit('/').next(), None | Some("" | "."));
    if !is_path(&path) || !names_a_file {
        return invalid(format!(
            "{kind} {name}: invalid target `{}`; use a file name, or an absolute file path without `..`",
            sanitize_for_display(&file.target)
        ));
    }
    if file.mode > MODE_MAX {
        return invalid(format!("{kind} {name}: invalid file mode {:o}", file.mode));
    }
    match &file.on_change {
        OnChange::Signal(signal) if signal_number(signal).is_none() => invalid(format!(
            "{kind} {name}: invalid signal `{}`; use a form such as SIGHUP, HUP or 1",
            sanitize_for_display(signal)
        )),
        OnChange::Signal(_) | OnChange::Restart | OnChange::Nothing => Ok(()),
    }
}

/// Normalizes a path for comparison by removing empty and `.` components.
fn normalize_path(path: &str) -> String {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Mount;

    fn file(name: &str, target: &str) -> FileReference {
        let name = name.to_owned();
        let target = target.to_owned();
        FileReference { name, target, mode: FileReference::DEFAULT_MODE, ..FileReference::default() }
    }

    fn message(change: impl FnOnce(&mut ContainerSpec)) -> String {
        let mut spec = ContainerSpec::new("demo");
        change(&mut spec);
        check_mounted_files(&spec).map_or_else(|rejected| rejected.to_string(), |()| "done".into())
    }

    #[test]
    fn a_target_is_a_name_or_an_absolute_path() {
        for target in
            ["", "key", "tls/key.pem", "/etc/app/key", "/etc/../key", "../key", "/", "/etc/", "a/.", "a\0b"]
        {
            let good = ["", "key", "tls/key.pem", "/etc/app/key"].contains(&target);
            let message = message(|spec| spec.options.secrets.push(file("tls", target)));
            assert_eq!(message == "done", good, "{target:?}: {message}");
            assert!(good || message.starts_with("secret tls: ") && message.contains("invalid target `"));
        }
    }

    #[test]
    fn target_paths_must_be_unique() {
        let twice = |one: FileReference, other: FileReference| {
            message(|spec| (spec.options.secrets, spec.options.configs) = (vec![one], vec![other]))
        };
        let report = twice(file("a", ""), file("b", "/run/secrets//a"));
        assert_eq!(report, "config b: duplicate mount point /run/secrets//a");
        assert_eq!(
            twice(file("a", ""), file("a", "")),
            "done",
            "secrets and configs have folders of their own"
        );
        let report = message(|spec| {
            spec.mounts.push(Mount::anonymous("/etc/app/"));
            spec.options.configs.push(file("app", "/etc/app"));
        });
        assert_eq!(report, "config app: duplicate mount point /etc/app");
        let report = message(|spec| {
            spec.mounts.push(Mount::anonymous("/etc/app"));
            spec.options.configs.push(file("app", "/etc/app/main.conf"));
        });
        assert_eq!(report, "done", "a file may lie in a volume");
    }

    #[test]
    fn modes_signals_and_numbers_of_files_are_checked() {
        let with = |change: fn(&mut FileReference)| {
            let mut changed = file("app", "");
            change(&mut changed);
            message(|spec| spec.options.configs.push(changed))
        };
        assert_eq!(with(|file| file.mode = 0o7777), "done");
        assert_eq!(with(|file| file.mode = 0o10000), "config app: invalid file mode 10000");
        assert_eq!(with(|file| file.on_change = OnChange::Signal("SIGHUP".into())), "done");
        assert_eq!(
            with(|file| file.on_change = OnChange::Signal("SIGNOPE".into())),
            "config app: invalid signal `SIGNOPE`; use a form such as SIGHUP, HUP or 1"
        );
        let many = |count: usize| {
            let files = (0..count).map(|number| file(&format!("c{number}"), ""));
            message(|spec| spec.options.configs.extend(files))
        };
        assert_eq!(many(256), "done");
        assert_eq!(many(257), "too many configs in a container (maximum 256)");
    }
}
