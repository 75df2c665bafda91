//! A container's command and runtime settings.

use super::{Applied, Cursor, Draft, Key, handled_elsewhere, parse_object, sanitize_for_display};
use crate::docker::health::parse_test;
use crate::short;
use rswarm_control::admission::log_options;
use rswarm_control::model::{ContainerSpec, HealthSpec, HealthTest, LOG_DRIVERS, LogDriver, Probe};
use std::net::IpAddr;
use std::time::Duration;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("build", Applied(handled_elsewhere), "see [Builds](#builds)"),
    ("command", Applied(|from, into| into.container.args = command_args(from)), ""),
    ("dns", Applied(|from, into| into.container.options.dns.servers = from.parse_each(address)), ""),
    ("dns_opt", Applied(|from, into| into.container.options.dns.options = from.strings()), ""),
    ("dns_search", Applied(|from, into| into.container.options.dns.search = from.strings()), ""),
    ("domainname", Applied(|from, into| into.container.options.domainname = parse_string(from)), ""),
    ("entrypoint", Applied(parse_entrypoint), ""),
    (
        "extra_hosts",
        Applied(|from, into| into.container.options.hosts = parse_extra_hosts(from)),
        "`host-gateway` is the node of the task",
    ),
    ("group_add", Applied(|from, into| into.container.options.groups = from.strings()), ""),
    (
        "healthcheck",
        Applied(|from, into| parse_object(from, &[HEALTHCHECK_KEYS], &mut into.container.health)),
        "",
    ),
    ("hostname", Applied(|from, into| into.container.hostname = non_empty_string(from)), ""),
    ("image", Applied(|from, into| into.container.image = parse_string(from)), ""),
    ("init", Applied(|from, into| into.container.init = from.boolean()), ""),
    ("labels", Applied(|from, into| into.container.labels.extend(from.labels())), "of the containers"),
    ("logging", Applied(parse_logging), "`local`, `json-file`, `journald` or `none`; others cause a warning"),
    ("read_only", Applied(|from, into| into.container.read_only = from.boolean()), ""),
    ("stdin_open", Applied(|from, into| into.container.options.stdin = from.boolean()), ""),
    ("stop_grace_period", Applied(stop_grace), ""),
    ("stop_signal", Applied(|from, into| into.container.stop_signal = non_empty_string(from)), ""),
    ("tty", Applied(|from, into| into.container.tty = from.boolean()), ""),
    ("user", Applied(|from, into| into.container.user = non_empty_string(from)), ""),
    ("working_dir", Applied(|from, into| into.container.workdir = non_empty_string(from)), ""),
];

pub(super) fn parse_string(from: &Cursor<'_>) -> String {
    from.text().unwrap_or_default().to_owned()
}

/// Parses a string, returning `None` if it is empty.
fn non_empty_string(from: &Cursor<'_>) -> Option<String> {
    Some(parse_string(from)).filter(|text| !text.is_empty())
}

/// A command: a list of arguments, or a string that is split as in a shell.
pub(super) fn command_args(from: &Cursor<'_>) -> Vec<String> {
    match from.node.text() {
        Some(_) => from.parse_with(short::split).unwrap_or_default(),
        None => from.strings(),
    }
}

/// An empty entrypoint clears the image's entrypoint, so that the command runs on its own.
fn parse_entrypoint(from: &Cursor<'_>, into: &mut Draft) {
    into.container.command = command_args(from);
    into.drops_entrypoint = into.container.command.iter().all(String::is_empty);
}

fn address(text: &str) -> Result<IpAddr, String> {
    text.parse().map_err(|_| format!("`{}` is not an IP address", sanitize_for_display(text)))
}

/// Lines of `/etc/hosts`: `NAME:ADDRESS` or `NAME=ADDRESS` in a list, or a mapping of names to addresses.
pub(super) fn parse_extra_hosts(from: &Cursor<'_>) -> Vec<(String, IpAddr)> {
    let mut lines: Vec<(String, Cursor<'_>)> = Vec::new();
    if from.is_map() {
        for (name, value) in from.entries() {
            let addresses = value.one_or_many().into_iter();
            lines.extend(
                addresses.filter_map(|address| Some((format!("{name}={}", address.text()?), address))),
            );
        }
    } else {
        lines.extend(from.items().into_iter().filter_map(|item| Some((item.text()?.to_owned(), item))));
    }
    lines
        .iter()
        .filter_map(|(line, at)| short::parse_extra_host(line).map_err(|reason| at.reject(reason)).ok())
        .collect()
}

fn stop_grace(from: &Cursor<'_>, into: &mut Draft) {
    into.container.stop_grace = from.duration().unwrap_or(into.container.stop_grace);
}

pub(super) const LOGGING_KEYS: &[Key<LogDriver>] = &[
    ("driver", Applied(|from, into| into.name = non_empty_string(from)), ""),
    ("options", Applied(|from, into| into.options = from.labels()), ""),
];

/// An unsupported driver or option is dropped with a warning, because the service runs fine without it.
fn parse_logging(from: &Cursor<'_>, into: &mut Draft) {
    let log = &mut into.container.options.log;
    parse_object(from, &[LOGGING_KEYS], log);
    if let Some(driver) = log.name.take_if(|name| !LOG_DRIVERS.contains(&name.as_str())) {
        log.options.clear();
        return from.warn(format!(
            "log driver `{}` is not supported and is ignored; logs stay on the nodes, where `rswarm logs` reads them",
            sanitize_for_display(&driver)
        ));
    }
    let supported_options = log_options(log.name.as_deref().unwrap_or("local"));
    let unknown: Vec<String> = log
        .options
        .extract_if(.., |name, _| !supported_options.contains(&name.as_str()))
        .map(|it| it.0)
        .collect();
    if !unknown.is_empty() {
        from.warn(format!(
            "these options of the log driver have no effect: {}",
            sanitize_for_display(&unknown.join(", "))
        ));
    }
}

pub(super) const HEALTHCHECK_KEYS: &[Key<HealthSpec>] = &[
    ("disable", Applied(parse_disable), ""),
    ("interval", Applied(|from, into| into.interval = nonzero_duration(from)), ""),
    ("retries", Applied(|from, into| into.retries = from.number::<u32>().filter(|retries| *retries > 0)), ""),
    ("start_interval", Applied(|from, into| into.start_interval = nonzero_duration(from)), ""),
    ("start_period", Applied(|from, into| into.start_period = nonzero_duration(from)), ""),
    ("test", Applied(parse_health_test), "also `[HTTP, /healthz:8080]` and `[TCP, 5432]`"),
    ("timeout", Applied(|from, into| into.timeout = nonzero_duration(from)), ""),
];

/// Parses a duration. Returns `None` for zero, which selects the default.
fn nonzero_duration(from: &Cursor<'_>) -> Option<Duration> {
    from.duration().filter(|time| !time.is_zero())
}

fn parse_disable(from: &Cursor<'_>, into: &mut HealthSpec) {
    if from.boolean() {
        into.test = HealthTest::None;
    }
}

fn parse_health_test(from: &Cursor<'_>, into: &mut HealthSpec) {
    // `disable: true` takes precedence regardless of key order.
    if into.test == HealthTest::None {
        return;
    }
    if let Some(line) = from.node.text() {
        into.test = HealthTest::Probe(Probe::Shell(line.to_owned()));
        return;
    }
    match parse_test(&from.strings()) {
        Ok(test) => into.test = test,
        Err(why) => from.reject(why),
    }
}

/// Resolves settings that depend on several keys.
pub(super) fn finalize_container(container: &mut ContainerSpec, drops_entrypoint: bool) {
    if container.health.test == HealthTest::None {
        container.health = HealthSpec { test: HealthTest::None, ..HealthSpec::default() };
    }
    if drops_entrypoint && !container.args.is_empty() {
        container.command = std::mem::take(&mut container.args);
    }
}
