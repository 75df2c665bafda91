//! The OCI image configuration: the defaults for running a container from an image.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{Digest, Result, rejected_error};

/// An image's defaults for the container process. A service can override all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageConfig {
    /// The executable and its fixed arguments.
    pub entrypoint: Vec<String>,
    /// The default arguments, used unless the service sets its own.
    pub cmd: Vec<String>,
    /// Variables as `NAME=value`, in order.
    pub env: Vec<String>,
    /// The user as `user[:group]`, by name or number; empty for root.
    pub user: String,
    /// The absolute path of the working directory; empty for `/`.
    pub working_dir: String,
    /// Ports such as `80/tcp`, sorted. They are documentation only, and are not published.
    pub exposed_ports: Vec<String>,
    /// Paths that the image declares as volumes, sorted.
    pub volumes: Vec<String>,
    /// The stop signal, as `SIGTERM` or a number; empty for the default.
    pub stop_signal: String,
    /// The image's labels.
    pub labels: BTreeMap<String, String>,
    /// The image's health check, if it has one.
    pub healthcheck: Option<Healthcheck>,
    /// The shell for health checks of the form `CMD-SHELL`; empty for `/bin/sh -c`.
    pub shell: Vec<String>,
    /// The architecture: `amd64`, `arm64`, …
    pub architecture: String,
    /// The operating system: `linux`.
    pub os: String,
    /// The time of creation in RFC 3339, if known.
    pub created: Option<String>,
}

/// A health check that an image declares. Missing durations take the orchestrator's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Healthcheck {
    /// `["NONE"]`, `["CMD", program, …]` or `["CMD-SHELL", line]`.
    pub test: Vec<String>,
    /// The time between two checks.
    pub interval: Option<Duration>,
    /// How long a check may take.
    pub timeout: Option<Duration>,
    /// The time after the start during which failures are ignored.
    pub start_period: Option<Duration>,
    /// The time between two checks in the start period.
    pub start_interval: Option<Duration>,
    /// The number of successive failures after which the container is unhealthy.
    pub retries: Option<u32>,
}

/// Deserializes `null` as the default value, because some image builders write `null` for an empty list.
fn null_as_default<'de, D: serde::Deserializer<'de>, T: DeserializeOwned + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(from)?.unwrap_or_default())
}

#[derive(Deserialize)]
struct RawImageConfig {
    #[serde(default, deserialize_with = "null_as_default")]
    architecture: String,
    #[serde(default, deserialize_with = "null_as_default")]
    os: String,
    created: Option<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    config: RawProcessConfig,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    #[serde(default, deserialize_with = "null_as_default")]
    diff_ids: Vec<Digest>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct RawProcessConfig {
    #[serde(deserialize_with = "null_as_default")]
    entrypoint: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    cmd: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    env: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    user: String,
    #[serde(deserialize_with = "null_as_default")]
    working_dir: String,
    #[serde(deserialize_with = "null_as_default")]
    exposed_ports: BTreeMap<String, serde::de::IgnoredAny>,
    #[serde(deserialize_with = "null_as_default")]
    volumes: BTreeMap<String, serde::de::IgnoredAny>,
    #[serde(deserialize_with = "null_as_default")]
    stop_signal: String,
    #[serde(deserialize_with = "null_as_default")]
    labels: BTreeMap<String, String>,
    healthcheck: Option<RawHealthcheck>,
    #[serde(deserialize_with = "null_as_default")]
    shell: Vec<String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct RawHealthcheck {
    #[serde(deserialize_with = "null_as_default")]
    test: Vec<String>,
    interval: Option<u64>,
    timeout: Option<u64>,
    start_period: Option<u64>,
    start_interval: Option<u64>,
    retries: Option<u32>,
}

/// Parses an image's configuration blob. Returns the settings, and the diff ids of the layers, lowest first.
pub(super) fn parse(digest: &Digest, bytes: &[u8]) -> Result<(ImageConfig, Vec<Digest>)> {
    let document: RawImageConfig = match serde_json::from_slice(bytes) {
        Ok(document) => document,
        Err(error) => return rejected_error(format!("image configuration {digest}"), error.to_string()),
    };
    let RawProcessConfig {
        entrypoint,
        cmd,
        env,
        user,
        working_dir,
        exposed_ports,
        volumes,
        stop_signal,
        labels,
        healthcheck,
        shell,
    } = document.config;
    // Map a zero duration to `None`: in an image's health check, zero means "inherit the default".
    let time = |nanos: Option<u64>| nanos.filter(|nanos| *nanos > 0).map(Duration::from_nanos);
    let config = ImageConfig {
        entrypoint,
        cmd,
        env,
        user,
        working_dir,
        exposed_ports: exposed_ports.into_keys().collect(),
        volumes: volumes.into_keys().collect(),
        stop_signal,
        labels,
        healthcheck: healthcheck.filter(|check| !check.test.is_empty()).map(|check| Healthcheck {
            test: check.test,
            interval: time(check.interval),
            timeout: time(check.timeout),
            start_period: time(check.start_period),
            start_interval: time(check.start_interval),
            retries: check.retries.filter(|retries| *retries > 0),
        }),
        shell,
        architecture: document.architecture,
        os: document.os,
        created: document.created,
    };
    if !matches!(&*config.os, "" | "linux") {
        return rejected_error(
            format!("image configuration {digest}"),
            format!("the image is for {}, not Linux", config.os),
        );
    }
    Ok((config, document.rootfs.diff_ids))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_and_missing_fields_are_empty() {
        let bytes = br#"{"os":"linux","architecture":"amd64","config":{"Cmd":null,"Env":["A=b"],"ExposedPorts":{"80/tcp":{}},
            "Healthcheck":{"Test":["CMD","/x"],"Interval":5000000000,"Retries":0}},"rootfs":{"type":"layers","diff_ids":null}}"#;
        let (config, layers) = parse(&Digest::compute(bytes), bytes).unwrap();
        assert_eq!((config.cmd.len(), &config.env[..], layers.len()), (0, &["A=b".to_owned()][..], 0));
        assert_eq!(config.exposed_ports, ["80/tcp"]);
        let check = config.healthcheck.unwrap();
        assert_eq!((check.interval, check.retries), (Some(Duration::from_secs(5)), None));
    }

    #[test]
    fn windows_images_and_invalid_input_are_rejected() {
        for (bytes, why) in
            [(&br#"{"os":"windows","rootfs":{}}"#[..], "not Linux"), (b"{", "EOF"), (b"{}", "rootfs")]
        {
            let error = parse(&Digest::compute(bytes), bytes).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
