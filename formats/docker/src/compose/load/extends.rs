//! `extends`: a service inherits the keys of another service, in the same file or a different file.

use super::{FileScope, Loader, paths, take};
use crate::compose::tree::{Location, Node, Value};
use std::rc::Rc;

/// The maximum length of an `extends` chain.
const CHAIN_MAX: usize = 32;

/// A file whose services are extended.
struct Source<'s> {
    file: &'s str,
    tree: &'s Node,
    /// The merged contents of all earlier files.
    earlier_files: Option<&'s Node>,
}

impl Loader<'_> {
    /// Resolves `extends` for all services in a file.
    pub(super) fn extend(&mut self, file: &str, tree: &mut Node, before: Option<&Node>, scope: &FileScope) {
        let source = Source { file, tree, earlier_files: before };
        let services = source.tree.get("services").map(Node::entries).unwrap_or_default();
        let mut extended = Vec::new();
        for (index, (key, service)) in services.iter().enumerate() {
            if service.get("extends").is_some()
                && let Some(resolved) =
                    self.resolve_extends(&source, &key.name, &key.location, scope, &mut Vec::new())
            {
                extended.push((index, resolved));
            }
        }
        if let Some(Value::Map(services)) = tree.get_mut("services").map(|services| &mut services.value) {
            for (index, resolved) in extended {
                services[index].1 = resolved;
            }
        }
    }

    /// Resolves a service with all its inherited keys. `from` is the location of the reference, and `chain` lists the
    /// services that extend this service.
    fn resolve_extends(
        &mut self,
        source: &Source<'_>,
        name: &str,
        from: &Location,
        scope: &FileScope,
        chain: &mut Vec<String>,
    ) -> Option<Node> {
        let Some(service) = find_service(source.tree, name) else {
            let earlier = source.earlier_files.and_then(|tree| find_service(tree, name));
            // Report a missing base service only once all files are loaded, because it might be in one of them.
            if earlier.is_none() && self.needed_files.is_empty() {
                let text = format!("`{}` has no service `{name}` that can be extended", source.file);
                self.reject(from, &[], text);
            }
            return self.copy(earlier?, from);
        };
        let mut service = self.copy(service, from)?;
        let Some(extends) = take(&mut service, "extends") else { return Some(service) };
        let link = format!("{name} ({})", source.file);
        if chain.contains(&link) || chain.len() >= CHAIN_MAX {
            let text = format!("circular or too deeply nested `extends`: {} → {link}", chain.join(" → "));
            self.reject(from, &[], text);
            return None;
        }
        let (other, file) = match &extends.value {
            Value::Text { text, .. } => (Some(text.as_str()), None),
            _ => (extends.get("service").and_then(Node::text), extends.get("file").and_then(Node::text)),
        };
        let Some(other) = other else {
            let text = "`extends` takes the name of a service, or `service:` and `file:`";
            self.reject(&extends.location, &["services", name, "extends"], text.to_owned());
            return None;
        };
        chain.push(link);
        let base = match file {
            None => self.resolve_extends(source, other, &extends.location, scope, chain),
            Some(file) => {
                let file = paths::join_path("", file);
                self.load_base_file(&file, scope, &extends.location).and_then(|tree| {
                    let source = Source { file: &file, tree: &tree, earlier_files: None };
                    self.resolve_extends(&source, other, &extends.location, scope, chain)
                })
            }
        };
        chain.pop();
        self.merge_values(base?, service, &["services", name])
    }

    /// The tree of a file that `extends` refers to.
    fn load_base_file(&mut self, file: &str, scope: &FileScope, from: &Location) -> Option<Rc<Node>> {
        let key = (scope.number, file.to_owned());
        if let Some(tree) = self.sources.get(&key) {
            return tree.clone();
        }
        if self.reject_if_remote(file, from) {
            return None;
        }
        let tree = self.load_file(file, paths::parent_directory(file), scope, from).map(Rc::new);
        self.sources.insert(key, tree.clone());
        tree
    }

    /// Whether a name is a URL. If so, records an error, because remote files are not fetched.
    pub(super) fn reject_if_remote(&mut self, file: &str, from: &Location) -> bool {
        let is_remote = paths::is_remote(file);
        if is_remote {
            let text = format!("remote file `{file}` is not supported; download it and use its local path");
            self.reject(from, &[], text);
        }
        is_remote
    }
}

fn find_service<'t>(tree: &'t Node, name: &str) -> Option<&'t Node> {
    tree.get("services")?.get(name)
}
