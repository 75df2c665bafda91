//! Resolves image names to digests when a service is created or updated, and decides which images managers retain.
//!
//! The registry takes precedence. If it does not supply the image, the local image of the manager where the command
//! was run is used, and then another manager's. The result does not depend on which manager is the leader.

use crate::model::{DEFAULT_NAMESPACE, Platform, ServiceSpec, namespace_of};
use crate::state::State;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The default registry, for image names without one.
pub const DOCKER_HUB: &str = "docker.io";

/// The service label with the ID of the node that built the service's image.
pub const BUILT_ON_LABEL: &str = "rswarm.built-on";

/// The registry in an image's name: `nginx` is on [`DOCKER_HUB`].
pub fn registry_host(image: &str) -> &str {
    match image.split_once('/') {
        Some(("index.docker.io", _)) | None => DOCKER_HUB,
        Some((host, _))
            if host == "localhost" || host.contains(['.', ':']) || host != host.to_lowercase() =>
        {
            host
        }
        Some(_) => DOCKER_HUB,
    }
}

/// The namespace for which nodes store the image of the service with this name; `None` for the shared images.
pub fn image_namespace(service: &str, uses_private_images: bool) -> Option<&str> {
    Some(namespace_of(service)).filter(|namespace| uses_private_images || *namespace != DEFAULT_NAMESPACE)
}

/// An image, identified by its digest on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PinnedImage {
    /// `sha256:…`
    pub digest: String,
    /// The platforms that the image was built for; empty if unknown.
    pub platforms: Vec<Platform>,
}

/// A registry's response for an image name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryResponse {
    /// The name currently resolves to this image.
    Has {
        /// The image.
        image: PinnedImage,
        /// The registry or mirror that responded.
        host: String,
    },
    /// The name has no image, or that is not known.
    Failed(LookupFailure),
}

/// Why a registry has not supplied an image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct LookupFailure {
    /// The outcome.
    pub kind: FailureKind,
    /// The description, with the registry's own reason.
    pub message: String,
}

/// The ways in which a lookup fails. If nodes disagree, the greatest says most about the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// The node that was to ask the registry did not respond.
    NotAsked,
    /// The registry did not respond, or responded with an error of its own.
    Unreachable,
    /// The registry takes no more requests for now.
    RateLimited,
    /// The registry denied access, as many do for a repository that does not exist.
    Denied,
    /// The registry has no such image.
    Missing,
}

impl LookupFailure {
    /// The failure of a lookup that has reached no registry.
    pub fn not_asked(message: impl Into<String>) -> Self {
        Self { kind: FailureKind::NotAsked, message: message.into() }
    }

    /// The more informative of two failures, or else this one.
    pub fn or_better(self, other: Self) -> Self {
        if other.kind > self.kind { other } else { self }
    }
}

/// An image that a manager holds under a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalImage {
    /// The manager's hostname.
    pub manager: String,
    /// The image.
    pub image: PinnedImage,
    /// Whether the command was run on this manager.
    pub is_request_origin: bool,
    /// Whether a user pulled, built or tagged the image on this manager, rather than it being pulled for a service.
    pub is_user_supplied: bool,
    /// Whether the image was built, loaded or given this name on this manager, rather than pulled under it.
    pub is_original: bool,
}

/// The image that a service will use for a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageChoice {
    /// The image.
    pub image: PinnedImage,
    /// The manager or registry that the choice is based on, for display.
    pub source: String,
    /// What the user may not expect: the registry has not confirmed the image, or managers have different ones.
    pub warnings: Vec<String>,
}

/// Resolves `name`, given the registry's response and the managers' local images (`local_images`).
///
/// # Errors
/// The registry's failure, if no manager has the image either.
pub fn resolve_image(
    name: &str,
    response: RegistryResponse,
    mut local_images: Vec<LocalImage>,
) -> Result<ImageChoice, LookupFailure> {
    let failure = match response {
        RegistryResponse::Has { image, host } => {
            return Ok(ImageChoice { image, source: format!("from {host}"), warnings: Vec::new() });
        }
        RegistryResponse::Failed(failure) => failure,
    };
    local_images.sort_by(|a, b| {
        (!a.is_request_origin, !a.is_user_supplied, &a.manager).cmp(&(
            !b.is_request_origin,
            !b.is_user_supplied,
            &b.manager,
        ))
    });
    let Some(first) = local_images.first().cloned() else { return Err(failure) };

    let is_original =
        local_images.iter().any(|local| local.is_original && local.image.digest == first.image.digest);
    // An image that is made in the cluster needs a name, and one without a registry counts as Docker Hub's.
    let is_private_name =
        failure.kind == FailureKind::Missing || matches!(registry_host(name), DOCKER_HUB | "localhost");
    let unconfirmed = (!(is_original && is_private_name)).then(|| {
        format!(
            "{name} may be outdated: its tag could not be checked, so the copy on node {} is used ({})",
            first.manager, failure.message
        )
    });

    let reason = if first.is_request_origin { " because the command was run there" } else { "" };
    let from = format!("from node {}", first.manager);
    let conflicting = local_images
        .iter()
        .filter(|other| other.is_user_supplied && other.image.digest != first.image.digest);
    let conflicting: Vec<String> = conflicting
        .map(|other| format!("{} has {}", other.manager, short_digest(&other.image.digest)))
        .collect();
    let conflict = (!conflicting.is_empty()).then(|| {
        format!(
            "managers have different images under the name {name}: {}, and {} has {}, which is used{reason}",
            conflicting.join(", "),
            first.manager,
            short_digest(&first.image.digest)
        )
    });
    Ok(ImageChoice {
        image: first.image,
        source: from,
        warnings: unconfirmed.into_iter().chain(conflict).collect(),
    })
}

/// Like [`resolve_image`], for a service that may already run `current` under this name. Without the registry's word,
/// only an image that a user has built or loaded replaces it, because a pulled copy may be the older one.
///
/// # Errors
/// As [`resolve_image`].
pub fn resolve_update(
    name: &str,
    response: RegistryResponse,
    local_images: Vec<LocalImage>,
    current: Option<PinnedImage>,
) -> Result<ImageChoice, LookupFailure> {
    let (RegistryResponse::Failed(failure), Some(current)) = (response.clone(), current) else {
        return resolve_image(name, response, local_images);
    };
    let choice = resolve_image(name, response, local_images.clone())?;
    let is_original = local_images.iter().any(|local| local.is_original && local.image == choice.image);
    if is_original || choice.image.digest == current.digest {
        return Ok(choice);
    }
    let warning = format!(
        "{name} may be outdated: its tag could not be checked, so the service keeps its image ({failure})"
    );
    Ok(ImageChoice { image: current, source: "as before".into(), warnings: vec![warning] })
}

/// Shortens a digest for display.
pub fn short_digest(digest: &str) -> &str {
    digest.get(.."sha256:".len() + 12).unwrap_or(digest)
}

/// An image that a service uses, or could roll back to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedImage {
    /// See [`image_namespace`].
    pub namespace: Option<String>,
    /// The name in the service's spec.
    pub name: String,
    /// The digest, if the service's spec has one; the name may contain it instead.
    pub digest: Option<String>,
    /// The platforms that the image was built for, as far as known.
    pub platforms: Vec<Platform>,
    /// When a service last requested the image, if one still uses it.
    pub last_requested_at: Option<Timestamp>,
    /// Whether this is the image most recently requested under this name.
    pub is_newest: bool,
    /// The names of the services that reference the image.
    pub services: BTreeSet<String>,
}

/// The images that services and cron jobs use or could roll back to, most recently requested first.
pub fn retained_images(state: &State) -> Vec<RetainedImage> {
    let mut images: BTreeMap<_, RetainedImage> = BTreeMap::new();
    let service_specs = state.services().filter(|service| !service.is_finished_run()).flat_map(|service| {
        let previous_specs = service.previous.iter().map(|revision| (&revision.spec, None));
        let pending = service.pending.iter().map(|pending| (&pending.spec, Some(service.rollout.at)));
        // A cron job's run does not count as a new request for the image.
        let current = (&service.spec, Some(service.spec_since).filter(|_| service.run_of.is_none()));
        previous_specs
            .chain([current])
            .chain(pending)
            .map(|(spec, since)| (service.workload_name(), spec, since))
    });
    let cron_job_specs = state.cron_jobs().map(|job| (&job.name, &job.job, Some(job.updated_at)));
    for (user, spec, since) in service_specs.chain(cron_job_specs) {
        for container in &spec.task.containers {
            let namespace = image_namespace(user, container.uses_private_images);
            let key = (container.image.as_str(), container.image_digest.as_deref(), namespace);
            let entry = images.entry(key).or_insert_with(|| RetainedImage {
                namespace: namespace.map(str::to_owned),
                name: container.image.clone(),
                digest: container.image_digest.clone(),
                platforms: spec.task.placement.platforms.clone(),
                last_requested_at: None,
                is_newest: false,
                services: BTreeSet::new(),
            });
            entry.last_requested_at = entry.last_requested_at.max(since);
            entry.services.insert(user.clone());
        }
    }
    let mut images: Vec<RetainedImage> = images.into_values().collect();
    images.sort_by_key(|entry| std::cmp::Reverse(entry.last_requested_at));
    let mut names = BTreeSet::new();
    for entry in &mut images {
        let name = entry.name.split_once('@').map_or(entry.name.as_str(), |(name, _)| name);
        entry.is_newest =
            entry.last_requested_at.is_some() && names.insert((entry.namespace.clone(), name.to_owned()));
    }
    images
}

/// The images, by name and digest, that a node must not garbage-collect: those that services use, and those that a
/// service or stack rollback would use. Only managers [retain](retained_images) the images of revisions older than the
/// previous revision.
pub fn required_images(state: &State, is_manager: bool) -> BTreeSet<(&str, Option<&str>)> {
    fn images(spec: &ServiceSpec) -> impl Iterator<Item = (&str, Option<&str>)> {
        spec.task.containers.iter().map(|it| (it.image.as_str(), it.image_digest.as_deref()))
    }
    let releases = state.releases().flat_map(|release| &release.set.services);
    let mut needed: BTreeSet<_> = releases.flat_map(|service| images(&service.spec)).collect();
    for image in state.services().flat_map(|service| &service.previous).flat_map(|old| images(&old.spec)) {
        if is_manager {
            needed.insert(image);
        } else {
            needed.remove(&image);
        }
    }
    for service in state.services() {
        needed.extend(service.previous.last().into_iter().flat_map(|previous| images(&previous.spec)));
        needed.extend(images(&service.spec).chain(images(service.desired_spec())));
    }
    needed.extend(state.cron_jobs().flat_map(|job| images(&job.job)));
    needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Testbed, spec, with_task};
    use expect_test::{Expect, expect};
    use std::time::Duration;

    fn image(letter: char) -> PinnedImage {
        PinnedImage { digest: format!("sha256:{}", String::from(letter).repeat(64)), platforms: Vec::new() }
    }

    /// Parses `n1=a`; `n2=b!` if the command was run there, `n3=c~` if the image was only pulled for a service, and
    /// `n4=d^` if a user has pulled it.
    fn held(text: &str) -> LocalImage {
        let (manager, what) = text.split_once('=').expect("a manager and its image");
        LocalImage {
            manager: manager.into(),
            image: image(what.chars().next().expect("an image")),
            is_request_origin: what.contains('!'),
            is_user_supplied: !what.contains('~'),
            is_original: !what.contains(['~', '^']),
        }
    }

    fn case(response: RegistryResponse, managers: &[&str], output: &Expect) {
        // The order of the responses must not matter.
        for rotation in 0..managers.len().max(1) {
            let mut local_images: Vec<LocalImage> = managers.iter().map(|text| held(text)).collect();
            local_images.rotate_left(rotation);
            output.assert_eq(&match resolve_image("app", response.clone(), local_images) {
                Ok(ImageChoice { image, source: from, warnings }) => {
                    [vec![format!("{}, {from}", short_digest(&image.digest))], warnings].concat().join("\n")
                }
                Err(failure) => failure.message,
            });
        }
    }

    #[test]
    fn the_registry_takes_precedence_and_then_the_originating_manager() {
        let has = || RegistryResponse::Has { image: image('f'), host: "lan:5000".into() };
        let not_found = || failed(FailureKind::Missing, "it has no such image");
        let silent = || failed(FailureKind::Unreachable, "it does not answer");
        case(has(), &["n1=a", "n2=b!"], &expect!["sha256:ffffffffffff, from lan:5000"]);
        case(
            silent(),
            &["n1=a", "n2=b!"],
            &expect![[r#"
                sha256:bbbbbbbbbbbb, from node n2
                managers have different images under the name app: n1 has sha256:aaaaaaaaaaaa, and n2 has sha256:bbbbbbbbbbbb, which is used because the command was run there"#]],
        );
        case(not_found(), &["n1=a~", "n2=b!", "n3=b"], &expect!["sha256:bbbbbbbbbbbb, from node n2"]);
        case(
            silent(),
            &["n1=a~", "n3=c", "n4=d"],
            &expect![[r"
                sha256:cccccccccccc, from node n3
                managers have different images under the name app: n4 has sha256:dddddddddddd, and n3 has sha256:cccccccccccc, which is used"]],
        );
        case(not_found(), &[], &expect!["it has no such image"]);
        case(silent(), &[], &expect!["it does not answer"]);
    }

    fn failed(kind: FailureKind, message: &str) -> RegistryResponse {
        RegistryResponse::Failed(LookupFailure { kind, message: message.into() })
    }

    #[test]
    fn a_copy_that_the_registry_has_not_confirmed_gets_a_warning_unless_the_name_is_the_clusters_own() {
        use FailureKind::{Denied, Missing, RateLimited, Unreachable};
        for (name, kind, managers, warns) in [
            ("nginx", Denied, &["n1=a~"][..], true),
            ("nginx", RateLimited, &["n1=a^"], true),
            ("nginx", Unreachable, &["n1=a~", "n2=a~"], true),
            ("nginx", Missing, &["n1=a~"], true),
            ("registry.test/app", Denied, &["n1=a"], true),
            ("registry.test/app", Unreachable, &["n1=a"], true),
            ("registry.test/app", Missing, &["n1=a"], false),
            ("app", Denied, &["n1=a~!", "n2=a"], false),
            ("localhost/app", Unreachable, &["n1=a"], false),
        ] {
            let local_images = managers.iter().map(|text| held(text)).collect();
            let choice =
                resolve_image(name, failed(kind, "the reason"), local_images).expect("a manager has it");
            assert_eq!(
                choice.warnings.concat().contains("the reason"),
                warns,
                "{name} {kind:?} {managers:?}"
            );
        }
    }

    #[test]
    fn images_of_current_and_earlier_specs_are_kept() {
        let of = |name: &str, image: &str, digest: &str| {
            with_task(spec(name, 1), |task| {
                task.containers[0].image = image.into();
                task.containers[0].image_digest = Some(digest.into());
            })
        };
        let mut testbed = Testbed::new();
        testbed.service(of("web", "app", "1"));
        testbed.service(of("db", "pg", "2"));
        testbed.pass(Duration::from_secs(1));
        testbed.update(of("web", "app", "3"));
        let report = |testbed: &Testbed| {
            let line = |entry: &RetainedImage| {
                let digest = entry.digest.as_deref().unwrap_or_default();
                let requested = if entry.last_requested_at.is_some() { "asked for" } else { "former" };
                let newest = if entry.is_newest { ", newest" } else { "" };
                format!("{}@{digest} of {:?}: {requested}{newest}", entry.name, entry.services)
            };
            retained_images(&testbed.state).iter().map(line).collect::<Vec<_>>().join("\n")
        };
        expect![[r#"
            app@3 of {"web"}: asked for, newest
            pg@2 of {"db"}: asked for, newest
            app@1 of {"web"}: former"#]]
        .assert_eq(&report(&testbed));
        testbed.pass(Duration::from_secs(1));
        testbed.service(of("again", "app", "1"));
        expect![[r#"
            app@1 of {"again", "web"}: asked for, newest
            app@3 of {"web"}: asked for
            pg@2 of {"db"}: asked for, newest"#]]
        .assert_eq(&report(&testbed));

        testbed.update(of("db", "pg", "4"));
        testbed.update(of("db", "pg", "5"));
        let digests = |is_manager| {
            required_images(&testbed.state, is_manager)
                .into_iter()
                .filter_map(|(_, digest)| digest)
                .collect::<String>()
        };
        assert_eq!([digests(true), digests(false)], ["13245", "1345"]);
    }

    #[test]
    fn a_pulled_copy_does_not_replace_a_running_image_while_the_registry_fails() {
        let pinned = |digest: &str| PinnedImage { digest: digest.into(), platforms: Vec::new() };
        let failed =
            RegistryResponse::Failed(LookupFailure { kind: FailureKind::RateLimited, message: "429".into() });
        let confirmed = RegistryResponse::Has { image: pinned("confirmed"), host: "r.test".into() };
        for (response, is_original, current, expected) in [
            (&failed, false, Some("running"), "running"),
            (&failed, true, Some("running"), "local"),
            (&failed, false, None, "local"),
            (&confirmed, false, Some("running"), "confirmed"),
        ] {
            let local = LocalImage {
                manager: "n1".into(),
                image: pinned("local"),
                is_request_origin: true,
                is_user_supplied: true,
                is_original,
            };
            let choice =
                resolve_update("r.test/web", response.clone(), vec![local], current.map(pinned)).unwrap();
            assert_eq!(choice.image.digest, expected);
            assert_eq!(choice.warnings.is_empty(), *response == confirmed);
        }
    }
}
