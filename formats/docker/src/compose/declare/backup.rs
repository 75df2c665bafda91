//! `x-backup`, the backup policy of a volume.

use super::objects::{Objects, find};
use super::schedule::parse_schedule;
use super::{Applied, Cursor, Key, handled_elsewhere, parse_object, sanitize_for_display};
use crate::files::Declared;
use rswarm_control::model::{BackupSpec, Consistency, Retention};
use rswarm_control::reconcile::backups::Destination;
use rswarm_control::util::spelling::typo_hint;
use std::time::Duration;

pub(super) const BACKUP_KEYS: &[Key<BackupSpec>] = &[
    ("after", Applied(|from, into| into.after = parse_hook(from)), "as `before`"),
    (
        "before",
        Applied(|from, into| into.before = parse_hook(from)),
        "a shell command, or a list of arguments",
    ),
    ("consistency", Applied(parse_consistency), "`freeze`, `stop` or `hook`"),
    ("credentials", Applied(handled_elsewhere), "a key under `secrets`"),
    ("hook_timeout", Applied(|from, into| into.hook_timeout = parse_time_limit(from)), ""),
    ("keep", Applied(parse_retention), "`last`, `hourly`, `daily`, `weekly`, `monthly` and `yearly`"),
    ("max_freeze", Applied(|from, into| into.freeze_max = parse_time_limit(from)), ""),
    (
        "schedule",
        Applied(handled_elsewhere),
        "an expression or a list; without it, backups run only on request",
    ),
    ("service", Applied(handled_elsewhere), "the key of the service that runs the hooks"),
    ("timezone", Applied(handled_elsewhere), ""),
    ("to", Applied(parse_destinations), "required; a destination or a list"),
];

const KEEP_KEYS: &[Key<Retention>] = &[
    ("daily", Applied(|from, into| into.daily = from.number().unwrap_or_default()), ""),
    ("hourly", Applied(|from, into| into.hourly = from.number().unwrap_or_default()), ""),
    ("last", Applied(|from, into| into.last = from.number().unwrap_or_default()), ""),
    ("monthly", Applied(|from, into| into.monthly = from.number().unwrap_or_default()), ""),
    ("weekly", Applied(|from, into| into.weekly = from.number().unwrap_or_default()), ""),
    ("yearly", Applied(|from, into| into.yearly = from.number().unwrap_or_default()), ""),
];

/// Adds the backup policies of a project's volumes. Must run after the services have been parsed.
pub(super) fn add_policies(top: &Cursor<'_>, objects: &Objects, declared: &mut Declared) {
    let volumes =
        top.get("volumes").filter(Cursor::is_map).map(|section| section.entries()).unwrap_or_default();
    for (key, at) in volumes {
        let Some((from, volume)) = at.get_even_if_null("x-backup").zip(objects.volumes.get(key)) else {
            continue;
        };
        let Some(mut spec) = parse_policy(&from, objects) else { continue };
        let secret =
            from.get("credentials").and_then(|at| find(&objects.secrets, "secrets", &at, at.text()?));
        if volume.value.0.is_node_independent() {
            from.reject(
                "only volumes on a node's disk can be backed up; back this one up where it is stored",
            );
        }
        if top.scope.error_count() > 0 {
            continue;
        }
        if volume.is_external {
            declared.external.insert(("volume", volume.name.clone()));
        } else if !declared.services.values().any(|it| it.spec.task.volumes().any(|name| name == volume.name))
        {
            from.warn("the backup policy is not applied, because no service of the active profiles mounts this volume");
            continue;
        }
        if let Some(secret) = secret {
            spec.credentials.clone_from(&secret.name);
            declared.external.extend(secret.is_external.then(|| ("secret", secret.name.clone())));
        }
        match declared.backups.insert(volume.name.clone(), spec) {
            None => from.record_declared(format!("backup policy {}", volume.name)),
            Some(_) => from.reject("another volume with the same `name` has `x-backup` too; remove one"),
        }
    }
}

fn parse_policy(from: &Cursor<'_>, objects: &Objects) -> Option<BackupSpec> {
    if !from.is_map() {
        from.reject("expected a mapping, such as `{schedule: \"@daily\", to: \"node:NAME\"}`");
        return None;
    }
    let mut spec = BackupSpec { schedule: parse_schedule(from), ..BackupSpec::default() };
    parse_object(from, &[BACKUP_KEYS], &mut spec);
    if from.get("to").is_none_or(|to| to.is_empty_or_false()) {
        from.reject("`to` is missing; set it to `node:NAME` or `s3://BUCKET/PREFIX`");
    }
    let has_s3 = spec.destinations.iter().any(|it| matches!(it.parse(), Ok(Destination::S3(_))));
    if has_s3 && from.get("credentials").is_none() {
        from.reject("`credentials` is missing; set it to a secret with RESTIC_PASSWORD and the S3 keys");
    }
    let service = from.get("service").and_then(|at| {
        at.parse_with(|key| match from.scope.find_service(key) {
            Some(service) if service.get("x-cron").is_some() => {
                Err("a cron job cannot run hooks; choose a service that keeps running".to_owned())
            }
            Some(_) => Ok(from.scope.service_name(key)),
            None => Err(format!(
                "the file has no service `{}`{}",
                sanitize_for_display(key),
                typo_hint(key, objects.services.iter().map(String::as_str))
            )),
        })
    });
    Some(BackupSpec { service: service.unwrap_or_default(), ..spec })
}

fn parse_hook(from: &Cursor<'_>) -> Vec<String> {
    match from.node.text() {
        Some("") => Vec::new(),
        Some(script) => ["/bin/sh", "-c", script].map(str::to_owned).into(),
        None => from.strings(),
    }
}

fn parse_time_limit(from: &Cursor<'_>) -> Duration {
    let limit = from.duration();
    if limit == Some(Duration::ZERO) {
        from.reject("the time limit must be greater than zero; remove this key to use the default");
    }
    limit.unwrap_or_default()
}

fn parse_consistency(from: &Cursor<'_>, into: &mut BackupSpec) {
    let variants = [Consistency::Freeze, Consistency::Stop, Consistency::Hook];
    into.consistency = from.parse_one_of(&variants.map(|it| (it.word(), it))).unwrap_or_default();
}

fn parse_destinations(from: &Cursor<'_>, into: &mut BackupSpec) {
    into.destinations = from.parse_each(|text| text.parse::<Destination>().map(|_| text.to_owned()));
}

fn parse_retention(from: &Cursor<'_>, into: &mut BackupSpec) {
    let mut retention = Retention::default();
    let errors = from.scope.error_count();
    parse_object(from, &[KEEP_KEYS], &mut retention);
    if retention == Retention::default() && from.scope.error_count() == errors {
        from.reject("no snapshot would be kept; set a count, such as `daily: 7`");
    }
    into.retention = Some(retention);
}
