//! The secrets of builds. They are sent to the builder on request, and are not stored in the cluster.

use super::cursor::ParseContext;
use super::file_objects::redacted_bytes;
use super::objects::name_and_external;
use super::{Applied, Cursor, Key, Noted, handled_elsewhere, parse_object, sanitize_for_display};
use crate::compose::tree::Node;
use crate::files::build::{BuildSpec, Secret};
use rswarm_control::util::spelling::typo_hint;
use std::collections::BTreeSet;

const SET_IN_DOCKERFILE: &str = "ignored: set it in the Dockerfile's `RUN --mount=type=secret`";

pub(super) const SECRET_KEYS: &[Key<()>] = &[
    ("gid", Noted, SET_IN_DOCKERFILE),
    ("mode", Noted, SET_IN_DOCKERFILE),
    ("source", Applied(handled_elsewhere), ""),
    ("target", Applied(handled_elsewhere), "the secret's ID in the Dockerfile"),
    ("uid", Noted, SET_IN_DOCKERFILE),
];

/// The keys of the secrets that builds use and no service mounts, in any profile.
pub(super) fn build_only_secret_keys<'a>(scope: &'a ParseContext<'a>) -> BTreeSet<&'a str> {
    let mut built = BTreeSet::new();
    let mut mounted = BTreeSet::new();
    for (_, service) in scope.all_services() {
        mounted.extend(secret_keys(service.node));
        built.extend(service.node.get("build").into_iter().flat_map(secret_keys));
    }
    let volumes = scope.root().node.get("volumes").into_iter().flat_map(|section| section.entries());
    mounted.extend(volumes.filter_map(|(_, volume)| volume.get("x-backup")?.get("credentials")?.text()));
    &built - &mounted
}

pub(super) fn parse(from: &Cursor<'_>, into: &mut BuildSpec) {
    into.secrets = from.items().iter().filter_map(parse_item).collect();
}

fn secret_keys(parent: &Node) -> impl Iterator<Item = &str> {
    let items = parent.get("secrets").into_iter().flat_map(Node::items);
    items.filter_map(|item| item.get("source").unwrap_or(item).text())
}

fn parse_item(from: &Cursor<'_>) -> Option<(String, Secret)> {
    if from.is_map() {
        parse_object(from, &[SECRET_KEYS], &mut ());
        if from.get("source").is_none() {
            from.reject("`source` is missing; set it to the name of the secret");
            return None;
        }
    }
    let key = from.get("source").as_ref().unwrap_or(from).text()?;
    let section = from.scope.root().get("secrets");
    let Some(secret) = section.as_ref().and_then(|section| section.get(key)) else {
        let known =
            section.iter().flat_map(|section| section.node.entries()).map(|(known, _)| known.name.as_str());
        let hint = typo_hint(key, known.filter(|known| *known != key));
        let key = sanitize_for_display(key);
        from.reject(format!(
            "the file does not declare `{key}`; add it under the top-level `secrets:`{hint}"
        ));
        return None;
    };
    let id = from.get("target").and_then(|target| target.text()).unwrap_or(key);
    Some((id.to_owned(), parse_source(&secret, key)?))
}

fn parse_source(from: &Cursor<'_>, key: &str) -> Option<Secret> {
    if let (name, true) = name_and_external(from, key) {
        return Some(Secret::Cluster(name));
    }
    for driver in ["driver", "template_driver"].iter().filter_map(|key| from.get(key)) {
        driver.reject("not supported for a build secret; remove this key");
    }
    let value = |text: &str| Secret::Value(redacted_bytes(text.as_bytes()));
    match ["file", "environment", "content"].map(|key| from.get(key)) {
        [Some(file), None, None] => Some(Secret::File(file.path(file.text()?))),
        [None, Some(variable), None] => variable.parse_with(|name| {
            from.scope.variable(name).map(value).ok_or_else(|| {
                format!("the variable `{}` is not set; set it where you build", sanitize_for_display(name))
            })
        }),
        [None, None, Some(content)] => content.text().map(value),
        _ => {
            from.reject("a secret needs exactly one of `file`, `environment`, `content` or `external: true`");
            None
        }
    }
}
