//! A container's command, mounts and health checks.

use super::profile;
use crate::docker::fields::Fields;
use crate::docker::health::parse_test;
use rswarm_control::model::{
    ContainerSpec, EnvVar, HealthSpec, HealthTest, Mount, Propagation, Readiness, VolumeSpec,
};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) fn parse_spec(from: &mut Fields, before: &ContainerSpec) -> ContainerSpec {
    from.accept_only("Isolation", &["default"]);
    let image_name = from.text("Image").unwrap_or_default();
    // Keep the previous image name and digest if the client sent the pinned image reference back unchanged.
    let (image, image_digest) = if image_name == before.pinned_image() {
        (before.image.clone(), before.image_digest.clone())
    } else {
        (image_name, None)
    };
    let mut subpaths = BTreeMap::new();
    let mounts = from.objects("Mounts", |from, _| mount(from, &before.mounts, &mut subpaths));
    let keeps_subpaths = !from.has("Subpaths");
    let mut options = profile::options(from, &before.options);
    // If the client omitted `Subpaths`, keep each previous subpath only while its mount still has the same source.
    options.subpaths.retain(|target, _| {
        !keeps_subpaths
            || mount_source_for_target(&mounts, target) == mount_source_for_target(&before.mounts, target)
    });
    options.subpaths.extend(subpaths);
    ContainerSpec {
        name: before.name.clone(),
        role: before.role,
        awaits_healthy: before.awaits_healthy,
        resources: before.resources,
        image,
        image_digest,
        uses_private_images: before.uses_private_images,
        command: from.strings("Command"),
        args: from.strings("Args"),
        env: parse_env(from),
        labels: from.string_map("Labels"),
        hostname: from.text("Hostname"),
        user: from.text("User"),
        workdir: from.text("Dir"),
        mounts,
        stop_signal: from.text("StopSignal"),
        stop_grace: from.duration("StopGracePeriod").unwrap_or(ContainerSpec::new("").stop_grace),
        read_only: from.boolean("ReadOnly"),
        init: from.boolean("Init"),
        tty: from.boolean("TTY"),
        health: from.object("Healthcheck", parse_healthcheck),
        keeps_unhealthy: from.read_or_keep("KeepUnhealthy", &before.keeps_unhealthy, Fields::boolean),
        readiness: from
            .read_or_keep("Readiness", &before.readiness, |from, key| from.object(key, parse_readiness)),
        options,
    }
}

pub(super) fn parse_env(from: &mut Fields) -> Vec<EnvVar> {
    let texts = from.strings("Env");
    let variable = |text: String| match text.split_once('=') {
        Some((name, value)) => Some(EnvVar { name: name.into(), value: value.into() }),
        None => {
            from.warn("Env", format!("`{text}` has no value; the image's value is used, if it has one"));
            None
        }
    };
    texts.into_iter().filter_map(variable).collect()
}

fn mount_source_for_target<'a>(mounts: &'a [Mount], target: &str) -> Option<&'a str> {
    mounts.iter().find(|mount| mount.target() == target).map(|mount| match mount {
        Mount::Bind { source, .. } | Mount::Volume { source, .. } => source.as_str(),
        Mount::Tmpfs { .. } => "",
    })
}

fn mount(from: &mut Fields, before: &[Mount], subpaths: &mut BTreeMap<String, String>) -> Option<Mount> {
    // Ignore `Consistency`, which only applies to non-Linux hosts.
    from.skip(&["Consistency"]);
    let source = from.text("Source").unwrap_or_default();
    let target = from.text("Target").unwrap_or_default();
    let read_only = from.boolean("ReadOnly");
    // Default `Scope` to that of the previous mount with the same source, because Docker's clients drop unknown keys.
    let previous = before.iter().find(|previous| match previous {
        Mount::Bind { source: known, .. } | Mount::Volume { source: known, .. } => *known == source,
        Mount::Tmpfs { .. } => false,
    });
    let scope = from
        .parse_with("Scope", crate::short::parse_scope)
        .or(previous.map(Mount::scope))
        .unwrap_or_default();
    match from.text("Type").map(|kind| kind.to_ascii_lowercase()).as_deref() {
        None | Some("bind") => {
            let parse_propagation =
                |text: &str| Propagation::from_name(text).ok_or("expected rprivate, rslave or rshared");
            let propagation =
                from.object("BindOptions", |from| from.parse_with("Propagation", parse_propagation));
            Some(Mount::Bind {
                source,
                target,
                read_only,
                propagation: propagation.unwrap_or_default(),
                scope,
            })
        }
        Some("volume") => {
            let (no_copy, spec) = from.object("VolumeOptions", |from| {
                subpaths.extend(from.text("Subpath").map(|path| (target.clone(), path)));
                parse_volume_options(from)
            });
            let previous =
                before.iter().filter(|previous| previous.target() == target).find_map(Mount::upload);
            let upload = previous.filter(|(volume, _)| *volume == source).map(|(_, upload)| upload.clone());
            let digest = from.object("Upload", |from| from.text("Path").and(from.text("Digest")));
            if digest.is_some_and(|digest| upload.as_ref().is_none_or(|upload| upload.digest != digest)) {
                from.reject("Upload", "only `rswarm up` and `rswarm stack deploy` upload files");
            }
            Some(Mount::Volume { source, target, read_only, no_copy, spec, scope, upload })
        }
        Some("tmpfs") => {
            if !source.is_empty() || read_only {
                from.reject("Type", "a tmpfs mount cannot have a source or be read-only");
            }
            let previous = before.iter().find_map(|previous| match previous {
                Mount::Tmpfs { target: known, uid, gid, .. } if *known == target => Some((*uid, *gid)),
                _ => None,
            });
            let (uid, gid) = previous.unwrap_or_default();
            let id = |from: &mut Fields, key: &str| from.number(key).unwrap_or(0);
            Some(from.object("TmpfsOptions", |from| Mount::Tmpfs {
                target,
                size_bytes: from.nonzero_number("SizeBytes"),
                mode: from.nonzero_number("Mode"),
                exec: from.toggle_option("Options", ["noexec", "exec"]),
                uid: from.read_or_keep("UID", &uid, id),
                gid: from.read_or_keep("GID", &gid, id),
            }))
        }
        _ => {
            from.reject("Type", "expected volume, bind or tmpfs");
            None
        }
    }
}

fn parse_volume_options(from: &mut Fields) -> (bool, VolumeSpec) {
    let options = from.object("DriverConfig", |from| {
        from.accept_only("Name", &["local"]);
        from.string_map("Options")
    });
    (from.boolean("NoCopy"), VolumeSpec { labels: from.string_map("Labels"), options })
}

/// Parses a duration. Returns `None` for zero, which selects the default.
fn nonzero_duration(from: &mut Fields, key: &str) -> Option<Duration> {
    from.duration(key).filter(|time| !time.is_zero())
}

fn parse_healthcheck(from: &mut Fields) -> HealthSpec {
    HealthSpec {
        test: parse_health_test(from),
        interval: nonzero_duration(from, "Interval"),
        timeout: nonzero_duration(from, "Timeout"),
        retries: from.nonzero_number("Retries"),
        start_period: nonzero_duration(from, "StartPeriod"),
        start_interval: nonzero_duration(from, "StartInterval"),
    }
}

pub(super) fn parse_readiness(from: &mut Fields) -> Option<Readiness> {
    let test = parse_health_test(from);
    let interval = from.duration("Interval");
    let timeout = from.duration("Timeout");
    let retries = from.number("Retries");
    let HealthTest::Probe(probe) = test else { return None };
    let default = Readiness::new(probe);
    Some(Readiness {
        interval: interval.unwrap_or(default.interval),
        timeout: timeout.unwrap_or(default.timeout),
        retries: retries.unwrap_or(default.retries),
        probe: default.probe,
    })
}

fn parse_health_test(from: &mut Fields) -> HealthTest {
    parse_test(&from.strings("Test")).unwrap_or_else(|reason| {
        from.reject("Test", reason);
        HealthTest::Image
    })
}
