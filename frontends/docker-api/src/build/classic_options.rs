//! The query parameters of `POST /build`.
//!
//! `rm` and `forcerm` need no handling, because steps leave no containers that a client could see. They cannot be
//! rejected either: the SDKs send `rm=false` by default.

use super::{
    parse_number, parse_ulimit, single_platform, unsupported, unsupported_external_cache,
    unsupported_remote_context,
};
use crate::{Call, Failure, pb};
use rswarm_formats::docker::get_ignoring_case;
use rswarm_formats::short::{host_address_text, parse_extra_host};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// The query parameters that rswarm does not support, each with the `docker build` flag to name in the error.
const UNSUPPORTED: [(&str, &str); 7] = [
    ("cgroupparent", "--cgroup-parent"),
    ("cpushares", "--cpu-shares"),
    ("isolation", "--isolation"),
    ("memswap", "--memory-swap"),
    ("outputs", "--output"),
    ("securityopt", "--security-opt"),
    ("squash", "--squash"),
];
const DEFAULT_CPU_PERIOD_US: u64 = 100_000;

/// Returns the build's settings, without the Dockerfile.
pub(super) fn parse(call: &Call) -> Result<pb::BuildStart, Failure> {
    reject_unsupported(call)?;
    let number = |key| parse_number(key, call.query(key));
    let values = |key| call.query_values(key).filter(|value| !value.is_empty());
    let period_us = Some(number("cpuperiod")?).filter(|period| *period > 0).unwrap_or(DEFAULT_CPU_PERIOD_US);
    let host =
        |text| parse_extra_host(text).map(|(name, address)| format!("{name}={}", host_address_text(address)));
    Ok(pb::BuildStart {
        tags: values("t").map(str::to_owned).collect(),
        target: call.query("target").to_owned(),
        args: string_map(call, "buildargs")?,
        labels: string_map(call, "labels")?,
        platform: single_platform(call.query("platform"))?,
        no_cache: call.query_flag("nocache"),
        pull: call.query_flag("pull"),
        network: match call.query("networkmode") {
            "" | "default" | "bridge" => String::new(),
            mode @ ("none" | "host") => mode.to_owned(),
            other => {
                return Err(unsupported(
                    &format!("builds on the network `{other}`"),
                    "use default, none or host",
                ));
            }
        },
        extra_hosts: values("extrahosts").map(host).collect::<Result<_, _>>().map_err(Failure::invalid)?,
        memory_bytes: number("memory")?,
        nano_cpus: number("cpuquota")?.saturating_mul(1_000_000_000) / period_us,
        shm_bytes: number("shmsize")?,
        ulimits: ulimits(call.query("ulimits"))?,
        ..Default::default()
    })
}

fn reject_unsupported(call: &Call) -> Result<(), Failure> {
    // Treat default values as unset, because clients also send parameters that the user did not specify.
    let is_set = |key| call.query_flag(key) && !matches!(call.query(key), "null" | "[]" | "default");
    if call.query("version") == "2" {
        return Err(unsupported("BuildKit through POST /build", "install buildx, or set DOCKER_BUILDKIT=0"));
    }
    if is_set("remote") {
        return Err(unsupported_remote_context());
    }
    if is_set("cachefrom") {
        return Err(unsupported_external_cache());
    }
    if !call.query("cpusetcpus").is_empty() || !call.query("cpusetmems").is_empty() {
        return Err(unsupported("--cpuset-cpus or --cpuset-mems in builds", "use --cpu-quota"));
    }
    match UNSUPPORTED.iter().find(|(key, _)| is_set(key)) {
        Some((_, flag)) => Err(unsupported(&format!("{flag} in builds"), "remove the option")),
        None => Ok(()),
    }
}

/// Parses a query parameter that holds a JSON object of strings. Null values are dropped: they are build arguments that
/// the client's environment does not define.
fn string_map(call: &Call, key: &str) -> Result<BTreeMap<String, String>, Failure> {
    let map: BTreeMap<String, Option<String>> = match call.query(key) {
        "" | "null" => BTreeMap::new(),
        text => serde_json::from_str(text)
            .map_err(|_| Failure::invalid(format!("invalid {key}: expected a JSON object of strings")))?,
    };
    Ok(map.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
}

fn ulimits(text: &str) -> Result<BTreeMap<String, pb::BuildUlimit>, Failure> {
    if matches!(text, "" | "null") {
        return Ok(BTreeMap::new());
    }
    let Ok(Json::Array(limits)) = serde_json::from_str(text) else {
        return Err(Failure::invalid("invalid ulimits: expected a JSON list"));
    };
    let parse = |limit: &Json| {
        let [name, soft, hard] = ["Name", "Soft", "Hard"].map(|key| get_ignoring_case(limit, key));
        parse_ulimit(&format!("{}={soft}:{hard}", name.as_str().unwrap_or_default()))
    };
    limits.iter().map(parse).collect()
}
