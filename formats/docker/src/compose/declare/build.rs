//! `build` sections. Their diagnostics are kept apart, because a section that is not built must not stop a deployment.

use super::container::{parse_extra_hosts, parse_string};
use super::limits::{parse_byte_size, parse_ulimits};
use super::{
    Applied, Cursor, Key, Noted, Only, Rejected, build_secrets, env, handled_elsewhere, parse_object,
    sanitize_for_display,
};
use crate::compose::load::{is_remote_context, normalize_path};
use crate::files::Outcome;
use crate::files::build::{AdditionalContext, Build, BuildSpec, Context, canonical_name};

pub(super) const BUILD_KEYS: &[Key<BuildSpec>] = &[
    (
        "additional_contexts",
        Applied(parse_additional_contexts),
        "directories, Git URLs, `docker-image://IMAGE` and `service:NAME`",
    ),
    ("args", Applied(parse_args), "a name without a value takes it from the environment or `.env`"),
    ("cache_from", Noted, "ignored: builds use the cache on the node"),
    ("cache_to", Noted, "ignored: the build cache stays on the node"),
    (
        "context",
        Applied(|from, into| into.context = context(from, &parse_string(from))),
        "a directory or a Git URL",
    ),
    ("dockerfile", Applied(parse_dockerfile), "relative to the context"),
    ("dockerfile_inline", Applied(|from, into| into.dockerfile_inline = Some(parse_string(from))), ""),
    ("entitlements", Applied(parse_entitlements), "`network.host`"),
    ("extra_hosts", Applied(|from, into| into.extra_hosts = parse_extra_hosts(from)), ""),
    ("isolation", Only(&["default"]), "Windows only; remove this key"),
    ("labels", Applied(|from, into| into.labels = from.labels()), "of the image"),
    ("network", Applied(parse_network), "`default`, `host` or `none`"),
    ("no_cache", Applied(|from, into| into.no_cache = from.boolean()), ""),
    ("platforms", Applied(handled_elsewhere), "one, or the service's `platform`"),
    ("privileged", Rejected, "privileged builds are not supported; remove this key"),
    ("provenance", Noted, "ignored: images get no provenance attestation"),
    ("pull", Applied(|from, into| into.pull = from.boolean()), ""),
    ("sbom", Noted, "ignored: images get no SBOM attestation"),
    (
        "secrets",
        Applied(build_secrets::parse),
        "with `source` and `target`; an external secret comes from the cluster",
    ),
    ("shm_size", Applied(|from, into| into.shm_bytes = parse_byte_size(from)), ""),
    ("ssh", Applied(parse_ssh), "`default`, or `ID=SOCKET` for another agent"),
    ("tags", Applied(handled_elsewhere), ""),
    ("target", Applied(|from, into| into.target = parse_string(from)), ""),
    ("ulimits", Applied(|from, into| into.ulimits = parse_ulimits(from)), ""),
];

/// Reads the `build` section of a service, if it has one.
pub(super) fn read(service: &Cursor<'_>, key: &str) -> Option<Build> {
    let from = service.get("build")?;
    let image = service.get("image").filter(|image| image.node.text() != Some(""));
    let ((spec, name, tags), diagnostics) = from.scope.capture_diagnostics(|| {
        let tags = from.get("tags").map(|tags| tags.parse_each(parse_tag)).unwrap_or_default();
        let spec = BuildSpec { platform: parse_platform(service, &from), ..parse_spec(&from) };
        (spec, image.as_ref().and_then(|image| image.parse_with(parse_tag)), tags)
    });
    Some(Build {
        key: key.to_owned(),
        image: name.unwrap_or_else(|| default_image(from.scope.stack(), key)),
        has_image: image.is_some(),
        is_always_built: service.get("pull_policy").is_some_and(|it| it.node.text() == Some("build")),
        tags,
        spec,
        diagnostics,
        origin: from.diagnostic(Outcome::Applied, String::new()),
    })
}

/// The default name of a built image: `PROJECT-SERVICE:latest`, lowercased and with invalid runs of separators replaced
/// by `-`.
fn default_image(project: Option<&str>, key: &str) -> String {
    let name = format!("{}-{key}", project.unwrap_or_default()).to_ascii_lowercase();
    let mut image = String::new();
    let mut separator = String::new();
    for character in name.trim_start_matches(|c: char| !c.is_ascii_alphanumeric()).chars() {
        if !character.is_ascii_alphanumeric() {
            separator.push(character);
            continue;
        }
        let is_valid = [".", "_", "__"].contains(&separator.as_str()) || separator.chars().all(|c| c == '-');
        image.push_str(if is_valid { &separator } else { "-" });
        image.push(character);
        separator.clear();
    }
    canonical_name(&image)
}

fn parse_tag(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-/:[]".contains(c);
    if name.is_empty() || name.ends_with(':') || !name.chars().all(is_allowed) {
        let name = sanitize_for_display(name);
        return Err(format!("a built image cannot be named `{name}`; use NAME or NAME:TAG"));
    }
    Ok(canonical_name(name))
}

fn parse_spec(from: &Cursor<'_>) -> BuildSpec {
    let mut spec = BuildSpec::default();
    match from.node.text() {
        Some(text) => spec.context = context(from, text),
        None => parse_object(from, &[BUILD_KEYS], &mut spec),
    }
    if let Some(inline) = from.get("dockerfile").and(from.get("dockerfile_inline")) {
        inline.reject("conflicts with `dockerfile`; remove one of them");
    }
    spec
}

fn context(from: &Cursor<'_>, text: &str) -> Context {
    if is_remote_context(text) {
        Context::Remote(text.to_owned())
    } else {
        Context::Directory(normalize_path(&from.path(text)))
    }
}

fn parse_dockerfile(from: &Cursor<'_>, into: &mut BuildSpec) {
    let path = from.text().filter(|path| !path.is_empty()).map(|path| normalize_path(&from.path(path)));
    into.dockerfile = path.filter(|path| path != "Dockerfile");
}

fn parse_additional_contexts(from: &Cursor<'_>, into: &mut BuildSpec) {
    for (name, value) in from.pairs() {
        let Some(value) = value.filter(|value| !name.is_empty() && !value.is_empty()) else {
            from.reject("expected NAME=CONTEXT");
            continue;
        };
        let context = if let Some(image) = value.strip_prefix("docker-image://") {
            AdditionalContext::Image(image.to_owned())
        } else if let Some(key) = value.strip_prefix("service:") {
            if from.scope.find_service(key).and_then(|service| service.get("build")).is_none() {
                from.reject(format!(
                    "the file has no service `{}` with a `build` section; use `docker-image://IMAGE` for an existing image",
                    sanitize_for_display(key)
                ));
            }
            AdditionalContext::Service(from.scope.service_name(key))
        } else {
            AdditionalContext::Files(context(from, &value))
        };
        into.additional_contexts.insert(name, context);
    }
}

/// Parses `build.args`. Arguments without a value in the file or the environment are dropped, so the Dockerfile's
/// default applies.
fn parse_args(from: &Cursor<'_>, into: &mut BuildSpec) {
    into.args = env::parse_environment(from).into_iter().filter_map(|(name, it)| Some((name, it?))).collect();
}

fn parse_entitlements(from: &Cursor<'_>, into: &mut BuildSpec) {
    for item in from.items() {
        into.allows_host_network |= item.parse_one_of(&[("network.host", ())]).is_some();
    }
}

fn parse_network(from: &Cursor<'_>, into: &mut BuildSpec) {
    if !matches!(from.node.text(), Some("" | "bridge")) {
        into.network =
            from.parse_one_of(&[("default", ""), ("host", "host"), ("none", "none")]).unwrap_or_default();
    }
}

fn parse_ssh(from: &Cursor<'_>, into: &mut BuildSpec) {
    for (id, path) in from.pairs() {
        if id.is_empty() {
            from.reject("expected `default` or ID=SOCKET");
        }
        into.ssh.insert(id, path.filter(|path| !path.is_empty()).map(|path| from.path(&path)));
    }
}

/// Returns the platform to build for. If `build.platforms` lists several, the service's `platform` must select one.
fn parse_platform(service: &Cursor<'_>, build: &Cursor<'_>) -> String {
    let service_platform = service.get("platform").and_then(|it| it.text()).filter(|text| text.contains('/'));
    if let Some(from) = build.get("platforms") {
        match (from.strings().as_slice(), service_platform) {
            ([], _) => {}
            ([only], None) => return only.clone(),
            (_, None) => from.reject(
                "multi-platform images are not supported; list one platform, or choose one with the service's `platform`",
            ),
            (listed, Some(service_platform)) if !listed.iter().any(|it| it == service_platform) => {
                from.reject(format!("must include the service's platform, `{}`", sanitize_for_display(service_platform)));
            }
            ([_], Some(_)) => {}
            (_, Some(_)) => from.warn("only the service's `platform` is built"),
        }
    }
    service_platform.unwrap_or_default().to_owned()
}
