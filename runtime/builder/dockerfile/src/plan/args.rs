//! Global build arguments, including the predefined ones for platforms and proxies.

use std::collections::BTreeMap;

use super::{Build, names};
use crate::Options;
use crate::diagnostic::{Diagnostics, quote};
use crate::expand::{Expander, Variables};
use crate::parse::{Command, Dockerfile};

pub const SOURCE_DATE_EPOCH: &str = "SOURCE_DATE_EPOCH";
const PROXIES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];
/// The end of the year 9999, the last that RFC 3339 can represent.
const EPOCH_MAX: i64 = 253_402_300_799;

pub fn evaluate_globals(build: &Build, file: &Dockerfile, errors: &mut Diagnostics) -> Variables {
    let mut globals = predefined_args(build.options, file);
    for instruction in &file.globals {
        let Command::Arg(args) = &instruction.command else { continue };
        for (name, default) in args {
            let value = match (build.options.args.get(name), default) {
                _ if build.budget.is_exhausted() => return globals,
                (Some(value), _) => build.budget.spend(value.len()).map(|()| value.clone()),
                (None, Some(default)) => Expander::new(&globals, &build.budget, build.escape).expand(default),
                (None, None) => continue,
            };
            if let Some(value) = errors.record(instruction.lines, value) {
                globals.set(name, &value);
            }
        }
    }
    globals
}

/// The proxy variables in both upper and lower case, because programs disagree about which to read.
pub fn proxies(options: &Options) -> BTreeMap<String, &str> {
    let proxy_args = options.args.iter().filter(|(name, value)| is_proxy(name) && !value.is_empty());
    proxy_args
        .flat_map(|(name, value)| {
            [name.to_uppercase(), name.to_lowercase()].map(|name| (name, value.as_str()))
        })
        .collect()
}

pub fn is_proxy(name: &str) -> bool {
    PROXIES.iter().any(|proxy| proxy.eq_ignore_ascii_case(name))
}

pub fn source_date_epoch(build: &Build) -> Result<Option<i64>, String> {
    let build_arg = build.options.args.get(SOURCE_DATE_EPOCH).map(String::as_str);
    let text = build_arg.or(build.globals.get(SOURCE_DATE_EPOCH)).unwrap_or_default();
    match text.parse() {
        Ok(seconds @ 0..=EPOCH_MAX) => Ok(Some(seconds)),
        _ if text.is_empty() => Ok(None),
        _ => Err(format!("invalid {SOURCE_DATE_EPOCH} {}; use seconds since 1970", quote(text))),
    }
}

fn predefined_args(options: &Options, file: &Dockerfile) -> Variables {
    let mut variables = Variables::default();
    let mut set =
        |name: &str, value: &str| variables.set(name, options.args.get(name).map_or(value, String::as_str));
    for (prefix, platform) in [("BUILD", &options.build_platform), ("TARGET", &options.target_platform)] {
        let platform = names::parse_platform(platform, &options.build_platform).unwrap_or_default();
        set(&format!("{prefix}PLATFORM"), &platform);
        let mut parts = platform.split('/');
        for suffix in ["OS", "ARCH", "VARIANT", "OSVERSION"] {
            set(&format!("{prefix}{suffix}"), parts.next().unwrap_or_default());
        }
    }
    let last = file.stages.last().and_then(|stage| stage.from.name.as_deref());
    set("TARGETSTAGE", options.target.as_deref().or(last).unwrap_or("default"));
    variables
}
