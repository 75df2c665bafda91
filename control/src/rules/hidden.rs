//! Redacts environment variables, probe headers and volume options. Viewers see [`REDACTED`] instead of their values.
//! If a client sends that placeholder back in an update, the stored value is left unchanged.

use crate::model::{ContainerSpec, EnvVar, HealthTest, Mount, Probe, ServiceSpec, TaskSpec};
use crate::rejection::Rejection;
use std::sync::Arc;

/// The placeholder for a redacted value.
pub const REDACTED: &str = "***";
/// Substrings of variable names that indicate a secret.
const SECRET_SUBSTRINGS: [&str; 10] = [
    "AUTH",
    "CREDENTIAL",
    "ERLANG_COOKIE",
    "KEY",
    "PASS",
    "PRIVATE",
    "PWD",
    "RELEASE_COOKIE",
    "SECRET",
    "TOKEN",
];
/// Abbreviations that indicate a secret only as a whole word in a name.
const SECRET_WORDS: [&str; 7] = ["PAT", "PEPPER", "PSK", "PSW", "PW", "SALT", "SIG"];
/// Substrings of variable names that indicate a URL, which may contain a password.
const URL_SUBSTRINGS: [&str; 3] = ["DSN", "URI", "URL"];

/// The service or container label that lists the variables that viewers may read: `NAME,NAME` or `*`.
pub const VISIBLE_LABEL: &str = "rswarm.env.visible";

/// Which values are hidden from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Masking {
    /// Hide nothing.
    None,
    /// Hide values that look like secrets.
    Patterns,
    /// Hide all values.
    Strict,
}

impl Masking {
    /// Whether a variable is hidden. `visible` is the value of [`VISIBLE_LABEL`].
    pub fn hides(self, name: &str, value: &str, visible: &str) -> bool {
        let is_listed =
            || visible.split(',').map(str::trim).any(|it| it == "*" || it == name && !it.is_empty());
        (self == Self::Strict || self == Self::Patterns && is_secret(name, value)) && !is_listed()
    }

    /// Whether a volume option is hidden.
    pub fn hides_option(self, name: &str, value: &str) -> bool {
        self == Self::Strict && name != "type" || self != Self::None && is_secret_option(name, value)
    }

    /// The spec with its hidden values redacted; the same `Arc` if it has none. `visible` is the service's
    /// [`VISIBLE_LABEL`], which takes precedence over a container's.
    pub fn mask_task(self, spec: &Arc<TaskSpec>, visible: &str) -> Arc<TaskSpec> {
        let mut masked = TaskSpec::clone(spec);
        for container in &mut masked.containers {
            let container_label = container.labels.get(VISIBLE_LABEL).filter(|_| visible.is_empty());
            let visible = container_label.map_or(visible, String::as_str);
            let hooks = container.options.post_start.iter_mut().chain(&mut container.options.pre_stop);
            let variables = container.env.iter_mut().chain(hooks.flat_map(|hook| &mut hook.env));
            for variable in variables.filter(|it| self.hides(&it.name, &it.value, visible)) {
                REDACTED.clone_into(&mut variable.value);
            }
            for mount in &mut container.mounts {
                let Mount::Volume { spec, .. } = mount else { continue };
                let hidden = spec.options.iter_mut().filter(|(name, value)| self.hides_option(name, value));
                hidden.for_each(|(_, value)| REDACTED.clone_into(value));
            }
            // Redact every probe header, because cookies and custom headers can carry credentials under any name.
            for (_, header) in probe_headers(container).filter(|_| self != Self::None) {
                *header = redact_header(header);
            }
        }
        if masked == **spec { spec.clone() } else { Arc::new(masked) }
    }
}

/// Whether a variable looks like a secret, by its name or by its value.
pub fn is_secret(name: &str, value: &str) -> bool {
    is_secret_name(name)
        || contains_secret(value)
        || contains_any(name, &["WEBHOOK"]) && value.contains("://")
}

/// Whether a volume option is hidden. Mount options can carry credentials under any name.
pub fn is_secret_option(name: &str, value: &str) -> bool {
    !matches!(name, "type" | "device") || contains_secret(value)
}

/// Whether a text contains credentials, as connection strings, command lines and JSON do.
pub fn contains_secret(text: &str) -> bool {
    has_secret_setting(text) || has_userinfo(text) || text.contains("PRIVATE KEY-----")
}

fn is_secret_name(name: &str) -> bool {
    let is_secret = |word: &str| SECRET_WORDS.iter().any(|secret| word.eq_ignore_ascii_case(secret));
    contains_any(name, &SECRET_SUBSTRINGS) || name.split(|c: char| !c.is_ascii_alphabetic()).any(is_secret)
}

/// Looks for `password=x`, `"password": "x"` and `--password x`.
fn has_secret_setting(text: &str) -> bool {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"_-.".contains(c);
    let mut rest = text;
    while let Some(end) = rest.find(is_separator) {
        let (name, after) = rest.split_at(end);
        if !name.is_empty() {
            let next = after.trim_start_matches(['"', '\'', ' ']);
            // A colon marks an assignment only next to a quote or a space, so that `host:port` does not match.
            let is_assigned = next.starts_with('=')
                || next.starts_with(": ")
                || next.starts_with(':') && next.len() < after.len()
                || name.starts_with("--") && after.starts_with(' ');
            if is_assigned && is_secret_name(name) {
                return true;
            }
        }
        let mut chars = after.chars();
        chars.next();
        rest = chars.as_str();
    }
    false
}

/// Looks for `user:password@host`, with or without a scheme, and for `https://token@host`. Passwords may contain
/// characters that RFC 3986 forbids there.
fn has_userinfo(text: &str) -> bool {
    let parts: Vec<&str> = text.split("://").collect();
    parts.iter().enumerate().any(|(index, part)| {
        let Some((userinfo, host)) = part.rsplit_once('@') else { return false };
        let is_web = index > 0 && ["http", "https"].iter().any(|scheme| parts[index - 1].ends_with(scheme));
        let Some((user, password)) = userinfo.split_once(':') else {
            return is_web && !userinfo.contains(['/', '?', ' ']);
        };
        let is_port = password.split_once('/').is_some_and(|(port, _)| port.parse::<u16>().is_ok());
        let is_other = user == "mailto" || host.starts_with("sha256:") || password.starts_with(' ');
        !(user.contains('/') || is_web && is_port || is_other)
    })
}

fn contains_any(name: &str, parts: &[&str]) -> bool {
    let name = name.to_ascii_uppercase();
    parts.iter().any(|part| name.contains(part))
}

/// Replaces redacted values with the service's current ones. `before` is its current spec.
///
/// # Errors
/// If a variable has no current value to restore, and the placeholder is probably not meant as a literal value.
pub(crate) fn restore_redacted(
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    restore_redacted_volume_options(spec, before)?;
    restore_redacted_headers(spec, before)?;
    let variables = || spec.task.containers.iter().flat_map(|it| it.env.iter().chain(it.options.hook_env()));
    if !variables().any(|variable| variable.value == REDACTED) {
        return Ok(());
    }
    for (at, container) in Arc::make_mut(&mut spec.task).containers.iter_mut().enumerate() {
        let existing = before
            .and_then(|before| before.task.matching_container(at, &container.name))
            .map(|existing| &existing.env[..]);
        for variable in container.env.iter_mut().filter(|variable| variable.value == REDACTED) {
            variable.value = resolve_placeholder(&variable.name, existing.unwrap_or_default())?;
        }
        let previous = before
            .and_then(|before| before.task.matching_container(at, &container.name))
            .map(|it| &it.options);
        let mut previous = previous.into_iter().flat_map(|it| it.post_start.iter().chain(&it.pre_stop));
        for hook in container.options.post_start.iter_mut().chain(&mut container.options.pre_stop) {
            let existing = previous.next().map_or(&[][..], |hook| &hook.env);
            for variable in hook.env.iter_mut().filter(|variable| variable.value == REDACTED) {
                variable.value = resolve_placeholder(&variable.name, existing)?;
            }
        }
    }
    Ok(())
}

/// The headers of a container's HTTP probes and hooks, each with its `[probe index, header index]`.
fn probe_headers(container: &mut ContainerSpec) -> impl Iterator<Item = ([usize; 2], &mut String)> {
    let ContainerSpec { health, readiness, options, .. } = container;
    let health = if let HealthTest::Probe(probe) = &mut health.test { Some(probe) } else { None };
    let checks = [readiness, &mut options.startup_probe].map(|it| it.as_mut().map(|it| &mut it.probe));
    let hooks = options.post_start.iter_mut().chain(&mut options.pre_stop).map(|it| it.action.as_mut());
    [health].into_iter().chain(checks).chain(hooks).enumerate().flat_map(|(number, probe)| {
        let headers = if let Some(Probe::Http(it)) = probe { &mut it.headers[..] } else { &mut [] };
        headers.iter_mut().enumerate().map(move |(at, header)| ([number, at], header))
    })
}

fn redact_header(header: &str) -> String {
    format!("{}: {REDACTED}", header.split(':').next().unwrap_or_default())
}

fn restore_redacted_headers(spec: &mut ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), Rejection> {
    for (at, container) in Arc::make_mut(&mut spec.task).containers.iter_mut().enumerate() {
        let previous = before.and_then(|it| it.task.matching_container(at, &container.name));
        for (position, header) in probe_headers(container).filter(|(_, it)| **it == redact_header(it)) {
            let mut previous = previous.cloned();
            let current = previous
                .iter_mut()
                .flat_map(probe_headers)
                .find(|it| it.0 == position && redact_header(it.1) == *header);
            let Some((_, current)) = current else {
                return Err(Rejection::Invalid(format!(
                    "probe headers: `{REDACTED}` is a placeholder for a hidden value; specify the actual value"
                )));
            };
            header.clone_from(current);
        }
    }
    Ok(())
}

fn restore_redacted_volume_options(
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let is_hidden = |mount: &Mount| matches!(mount, Mount::Volume { spec, .. } if spec.options.values().any(|it| it == REDACTED));
    if !spec.task.containers.iter().flat_map(|container| &container.mounts).any(is_hidden) {
        return Ok(());
    }
    let existing = before.iter().flat_map(|before| &before.task.containers).flat_map(|it| &it.mounts);
    for mount in Arc::make_mut(&mut spec.task).containers.iter_mut().flat_map(|it| &mut it.mounts) {
        let Mount::Volume { source, spec, .. } = mount else { continue };
        for (name, value) in spec.options.iter_mut().filter(|(_, value)| *value == REDACTED) {
            let current = existing.clone().find_map(|mount| match mount {
                Mount::Volume { source: other, spec, .. } if other == source => spec.options.get(name),
                _ => None,
            });
            *value = current.cloned().ok_or_else(|| {
                Rejection::Invalid(format!(
                    "volume {source}: `{REDACTED}` is a placeholder for the hidden option {name}; specify the actual value"
                ))
            })?;
        }
    }
    Ok(())
}

/// The value that a client's [`REDACTED`] placeholder stands for.
fn resolve_placeholder(name: &str, existing: &[EnvVar]) -> Result<String, Rejection> {
    let now = existing.iter().rev().find(|variable| variable.name == name).map(|variable| &variable.value);
    match now {
        Some(value) => Ok(value.clone()),
        _ if is_secret_name(name) || contains_any(name, &URL_SUBSTRINGS) => Err(Rejection::Invalid(format!(
            "env {name}: `{REDACTED}` is a placeholder for a hidden value, but the service has no such value to keep; \
             specify the actual value"
        ))),
        _ => Ok(REDACTED.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Request;
    use crate::testing::{Testbed, spec, with_task};

    #[test]
    fn secrets_are_detected_by_name_or_as_passwords_in_urls() {
        for (name, value) in [
            ("DB_PASSWORD", "x"),
            ("api_key", "x"),
            ("GITHUB_TOKEN", "x"),
            ("DATABASE_URL", "postgres://app:hunter2@db/app"),
            ("SPRING_DATASOURCE_URL", "jdbc:postgresql://db/x?user=u&password=p"),
            ("DSN", "host=db user=u password = p"),
            ("ConnectionStrings__Default", "Host=db;Password=p"),
            ("DATA_SOURCE_NAME", "u:p@tcp(db:3306)/"),
            ("BROKER", "amqp://u:pass/word@mq"),
            ("BROKER", "amqp://u:12/word@mq"),
            ("CACHES", "redis://a:6379,redis://:p@b:6379"),
            ("REPO", "https://ghp_abc@git.example.org/a"),
            ("JAVA_OPTS", "-Xmx1g -Djavax.net.ssl.keyStorePassword=p"),
            ("FLAGS", "--db-password p"),
            ("SETTINGS", r#"{"db":{"password":"p"}}"#),
            ("SLACK_WEBHOOK", "https://hooks.example.org/T1/B2/c3"),
            ("DB_PW", "x"),
        ] {
            assert!(is_secret(name, value), "{name}");
        }
        for (name, value) in [
            ("VIRTUAL_HOST", "example.org"),
            ("URL", "http://db:80/a@b"),
            ("TZ", "Europe/Berlin"),
            ("PATH", "/usr/bin:/bin"),
            ("LETSENCRYPT_EMAIL", "ops@example.org"),
            ("SSO", "http://keycloak:8080/auth"),
            ("IMAGE", "nginx:1@sha256:ab"),
            ("REPO", "git@example.org:a/b.git"),
            ("DB", "postgres://app@db/app?sslmode=disable"),
        ] {
            assert!(!is_secret(name, value), "{name}");
        }
    }

    fn web(env: &[(&str, &str)]) -> ServiceSpec {
        let variable = |(name, value): &(&str, &str)| EnvVar { name: (*name).into(), value: (*value).into() };
        with_task(spec("web", 1), |task| task.containers[0].env = env.iter().map(variable).collect())
    }

    fn values(testbed: &Testbed) -> Vec<String> {
        let service = testbed.state.service_by_name("web").expect("it was made");
        service.spec.task.containers[0].env.iter().map(|variable| variable.value.clone()).collect()
    }

    #[test]
    fn a_hidden_value_that_is_written_back_stays_as_it_is() {
        let mut testbed = Testbed::new();
        let address = "postgres://app:hunter2@db/app";
        testbed.service(web(&[("PASSWORD", "hunter2"), ("DB", address), ("MASK", "+++"), ("COLOR", "blue")]));
        testbed.update(web(&[
            ("COLOR", "red"),
            ("MASK", REDACTED),
            ("DB", REDACTED),
            ("PASSWORD", REDACTED),
        ]));
        assert_eq!(values(&testbed), ["red", "+++", address, "hunter2"]);
        testbed.update(web(&[("PASSWORD", "new")]));
        assert_eq!(values(&testbed), ["new"]);
    }

    #[test]
    fn a_hidden_volume_option_that_is_written_back_stays_as_it_is() {
        let share = |options: &str| {
            let options = [("type", "cifs"), ("device", "//files/team"), ("o", options)];
            let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let mount = Mount::Volume {
                source: "team".into(),
                target: "/team".into(),
                read_only: false,
                no_copy: false,
                spec: crate::model::VolumeSpec { options, ..Default::default() },
                scope: Default::default(),
                upload: None,
            };
            with_task(spec("web", 1), |task| task.containers[0].mounts.push(mount))
        };
        let mut sent = share(REDACTED);
        let stored = share("username=u,password=p");
        assert!(restore_redacted(&mut sent.clone(), None).is_err());
        assert_eq!((restore_redacted(&mut sent, Some(&stored)), sent), (Ok(()), stored));
    }

    #[test]
    fn a_hidden_value_of_another_service_is_rejected_by_name() {
        let mut testbed = Testbed::new();
        let create = |env: &[(&str, &str)]| Request::CreateService { spec: web(env), networks: Vec::new() };
        for name in ["DB_PASSWORD", "DATABASE_URL"] {
            let message = testbed.message(&create(&[(name, REDACTED)]));
            assert!(
                message.starts_with(&format!("Invalid: env {name}: `***` is a placeholder")),
                "{message}"
            );
        }
        assert_eq!(testbed.message(&create(&[("MASK", REDACTED)])), "done");
    }
}
