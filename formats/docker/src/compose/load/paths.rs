//! Lexical path handling. All paths in a project are relative to the directory of its first file; paths from other
//! files are rewritten when they are loaded.

use crate::compose::tree::{Key, Node, Value};

/// Resolves `.` and `..` components lexically: `./a/../b` becomes `b`.
pub fn normalize_path(path: &str) -> String {
    let root = if path.starts_with('/') { "/" } else { "" };
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => {
                parts.pop();
            }
            ".." if !root.is_empty() => {}
            part => parts.push(part),
        }
    }
    if parts.is_empty() && root.is_empty() { ".".to_owned() } else { format!("{root}{}", parts.join("/")) }
}

/// The directory part of a path; empty for a file in the project directory.
pub fn parent_directory(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) => "/",
        Some((folder, _)) => folder,
        None => "",
    }
}

/// Converts a path relative to `folder` into one relative to the project.
pub fn join_path(folder: &str, path: &str) -> String {
    if is_remote(path) {
        path.to_owned()
    } else if folder.is_empty() || is_absolute(path) {
        normalize_path(path)
    } else {
        normalize_path(&format!("{folder}/{path}"))
    }
}

/// Whether a path is a remote URL.
pub fn is_remote(path: &str) -> bool {
    path.contains("://") || path.starts_with("git@") || path.starts_with("oci:")
}

/// Whether a build context is a URL. As in Docker, a GitHub repository needs no scheme.
pub fn is_remote_context(context: &str) -> bool {
    is_remote(context) || context.starts_with("github.com/")
}

fn is_absolute(path: &str) -> bool {
    path.starts_with(['/', '~']) || path.get(1..3) == Some(":\\")
}

/// Rewrites the paths in a tree loaded from `folder`, making them relative to the project directory.
pub fn rebase_paths(folder: &str, root: &mut Node) {
    if matches!(folder, "" | ".") {
        return;
    }
    for section in ["secrets", "configs"] {
        for_each_entry(root, section, |object| {
            update_value(object, "file", |file| rebase_path(folder, file))
        });
    }
    for_each_entry(root, "services", |service| {
        update_value(service, "extends", |extends| {
            update_value(extends, "file", |file| rebase_path(folder, file))
        });
        for key in ["env_file", "label_file"] {
            update_value(service, key, |files| for_each_item(files, |file| rebase_file(folder, file)));
        }
        update_value(service, "build", |build| rebase_build(folder, build));
        update_value(service, "volumes", |volumes| {
            for_each_item(volumes, |volume| rebase_volume(folder, volume))
        });
    });
}

/// Defaults `build.context` in an included project to that project's directory.
pub fn set_default_contexts(folder: &str, root: &mut Node) {
    for_each_entry(root, "services", |service| {
        if let Some(build) = service.get_mut("build")
            && build.get("context").is_none()
            && !folder.is_empty()
            && let Value::Map(entries) = &mut build.value
        {
            let key = Key { name: "context".to_owned(), location: build.location.clone() };
            let value = Value::Text { text: folder.to_owned(), quoted: true };
            entries.push((key, Node { location: build.location.clone(), value }));
        }
    });
}

fn rebase_build(folder: &str, build: &mut Node) {
    let rebase_context = |context: &mut Node| {
        if context.text().is_some_and(|text| !is_remote_context(text)) {
            rebase_source(folder, context);
        }
    };
    rebase_context(build);
    update_value(build, "context", rebase_context);
    for key in ["additional_contexts", "ssh"] {
        update_value(build, key, |pairs| rebase_pairs(folder, pairs));
    }
}

/// Rebases the local paths in a mapping, or in a list of `NAME=PATH`.
fn rebase_pairs(folder: &str, pairs: &mut Node) {
    let is_local = |text: &str| !text.is_empty() && !is_remote_context(text) && !text.starts_with("service:");
    match &mut pairs.value {
        Value::Map(entries) => {
            let local = entries.iter_mut().filter(|(_, value)| value.text().is_some_and(is_local));
            local.for_each(|(_, path)| rebase_path(folder, path));
        }
        _ => for_each_item(pairs, |item| {
            if let Value::Text { text, .. } = &mut item.value
                && let Some((name, path)) = text.split_once('=').filter(|(_, path)| is_local(path))
            {
                *text = format!("{name}={}", join_path(folder, path));
            }
        }),
    }
}

fn rebase_path(folder: &str, node: &mut Node) {
    if let Value::Text { text, .. } = &mut node.value
        && !text.is_empty()
    {
        *text = join_path(folder, text);
    }
}

/// Rebases a mount source, keeping a `./` prefix so that it is not mistaken for a volume name.
fn rebase_source(folder: &str, node: &mut Node) {
    rebase_path(folder, node);
    if let Value::Text { text, .. } = &mut node.value
        && !text.is_empty()
        && !is_remote(text)
        && !is_absolute(text)
        && !text.starts_with('.')
    {
        text.insert_str(0, "./");
    }
}

fn rebase_file(folder: &str, node: &mut Node) {
    match &node.value {
        Value::Text { .. } => rebase_path(folder, node),
        _ => update_value(node, "path", |path| rebase_path(folder, path)),
    }
}

fn rebase_volume(folder: &str, node: &mut Node) {
    let is_bind = node.get("type").and_then(Node::text) == Some("bind");
    match &mut node.value {
        Value::Text { text, .. } if text.starts_with('.') => {
            let (source, rest) = text.split_once(':').unwrap_or((text.as_str(), ""));
            let source = join_path(folder, source);
            let dot = if source.starts_with(['.', '/']) { "" } else { "./" };
            let colon = if rest.is_empty() { "" } else { ":" };
            *text = format!("{dot}{source}{colon}{rest}");
        }
        _ if is_bind => update_value(node, "source", |source| rebase_source(folder, source)),
        _ => {}
    }
}

fn update_value(node: &mut Node, key: &str, change: impl FnOnce(&mut Node)) {
    if let Some(value) = node.get_mut(key) {
        change(value);
    }
}

fn for_each_entry(root: &mut Node, section: &str, change: impl Fn(&mut Node)) {
    update_value(root, section, |section| {
        if let Value::Map(entries) = &mut section.value {
            entries.iter_mut().for_each(|(_, value)| change(value));
        }
    });
}

/// Applies `change` to the items of a list. A single value is treated as a list of one.
fn for_each_item(node: &mut Node, change: impl Fn(&mut Node)) {
    match &mut node.value {
        Value::List(items) => items.iter_mut().for_each(change),
        _ => change(node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_joined_as_texts() {
        for (folder, path, is) in [
            ("", "./a/../b", "b"),
            ("", "../a", "../a"),
            ("x", "a", "x/a"),
            ("x/y", "../a", "x/a"),
            ("x", "../../a", "../a"),
            ("x", "/a/./b", "/a/b"),
            ("x", "..", "."),
            ("/", "../a", "/a"),
        ] {
            assert_eq!(join_path(folder, path), is, "{folder} {path}");
        }
        assert_eq!(["a", "a/b", "/a"].map(parent_directory), ["", "a", "/"]);
    }
}
