//! Health checks and readiness probes of containers, and their results.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

declare! {
    /// A way to check a container.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Probe [level 1] {
        /// Succeeds if this command, run in the container, exits with 0.
        Command(args: Vec<String>),
        /// Succeeds if this line, run in the container by the image's shell, exits with 0.
        Shell(line: String),
        /// Succeeds if a GET request gets a timely response with a status from 200 to 399.
        Http(request: HttpProbe),
        /// Succeeds if the container accepts connections on this port of its loopback device.
        Tcp(port: u16),
        /// Succeeds if the gRPC health checking protocol reports `SERVING`.
        Grpc(request: GrpcProbe) [level 7],
    }
}

declare! {
    /// The request of an HTTP probe. Written `PATH:PORT`: the port follows the last colon.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct HttpProbe [level 1] [wire probe::Http] {
        /// The path; begins with `/` and may contain a query.
        pub path: String,
        /// The port on the container's loopback device.
        pub port: u16,
        /// Whether the request uses HTTPS. The certificate is not verified.
        pub tls: bool [level 7],
        /// Request headers, as `Name: value`.
        pub headers: Vec<String> [level 7],
    }
}

declare! {
    /// The request of a gRPC probe.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct GrpcProbe [level 7] [wire probe::Grpc] {
        /// The port on the container's loopback device.
        pub port: u16,
        /// The service to check; empty for the whole server.
        pub service: String,
    }
}

impl FromStr for HttpProbe {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("`{text}` is not PATH:PORT, for example /healthz:8080");
        let (path, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        let port = port.parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(invalid)?;
        if !path.starts_with('/') {
            return Err(invalid());
        }
        Ok(Self { path: path.into(), port, ..Self::default() })
    }
}

impl fmt::Display for HttpProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.path, self.port)
    }
}

/// Formats the probe as users write it, prefixed with its kind.
impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(args) => write!(f, "exec {}", args.join(" ")),
            Self::Shell(line) => f.write_str(line),
            Self::Http(probe) => {
                write!(f, "{} {probe}", if probe.tls { "https" } else { "http" })?;
                // Print only the header names, because the values may be credentials.
                let mut names = probe.headers.iter().filter_map(|header| header.split(':').next());
                names.try_for_each(|name| write!(f, " +{name}"))
            }
            Self::Grpc(GrpcProbe { port, service }) => {
                f.write_str(format!("grpc {port} {service}").trim_end())
            }
            Self::Tcp(port) => write!(f, "tcp {port}"),
        }
    }
}

declare! {
    /// The health check in a service's spec. Fields that are `None` are taken from the image, and then from
    /// Docker's defaults, which are given below.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct HealthSpec [level 1] [wire HealthSpec, or default] [json "HealthConfig"] {
        /// The check.
        pub test: HealthTest [wire probe, disabled] [json "Test"],
        /// Time from the end of one probe to the next. Default: 30 s.
        pub interval: Option<Duration> [wire interval_ns] [json "Interval" by or_zero],
        /// Time after which a probe counts as failed. Default: 30 s.
        pub timeout: Option<Duration> [wire timeout_ns] [json "Timeout" by or_zero],
        /// Startup time during which failures are ignored, until a probe succeeds. Default: 0 s.
        pub start_period: Option<Duration> [wire start_period_ns] [json "StartPeriod" by or_zero],
        /// Like `interval`, but during the start period. Default: 5 s.
        pub start_interval: Option<Duration> [wire start_interval_ns] [json "StartInterval" by or_zero],
        /// Consecutive failures after which the container is unhealthy. Default: 3.
        pub retries: Option<u32> [json "Retries" by or_zero],
    }
}

declare! {
    /// The health check that a service chooses for a container.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub enum HealthTest [level 1] {
        /// The image's check.
        #[default]
        Image,
        /// No check, even if the image defines one.
        None,
        /// A probe that overrides the image's check.
        Probe(probe: Probe),
    }
}

declare! {
    /// A health check with all defaults filled in.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct HealthCheck [level 1] [wire HealthCheck] {
        /// The check.
        pub probe: Probe,
        /// Time from the end of one probe to the next.
        pub interval: Duration [wire interval_ns],
        /// Time after which a probe counts as failed.
        pub timeout: Duration [wire timeout_ns],
        /// Consecutive failures after which the container is unhealthy; at least 1.
        pub retries: u32,
        /// Startup time during which failures are ignored, until a probe succeeds.
        pub start_period: Duration [wire start_period_ns],
        /// As `interval`, but during the start period.
        pub start_interval: Duration [wire start_interval_ns],
        /// Whether the checks continue after the container has become unhealthy, so that it can recover.
        pub recovers: bool [level 7],
    }
}

impl HealthCheck {
    /// A check with Docker's default timings.
    pub fn new(probe: Probe) -> Self {
        let seconds = Duration::from_secs;
        Self {
            probe,
            interval: seconds(30),
            timeout: seconds(30),
            retries: 3,
            start_period: Duration::ZERO,
            start_interval: seconds(5),
            recovers: false,
        }
    }
}

impl HealthSpec {
    /// Merges this spec with the image's health check (`image`). `None` if the result has no check.
    pub fn merge_with_image(&self, image: &Self) -> Option<HealthCheck> {
        let test = if self.test == HealthTest::Image { &image.test } else { &self.test };
        let HealthTest::Probe(probe) = test else { return None };
        // As in Docker, the image's timings also apply to a check that the service defines.
        let default = HealthCheck::new(probe.clone());
        let time = |configured: Option<Duration>, image: Option<Duration>, default| {
            configured.or(image).unwrap_or(default)
        };
        Some(HealthCheck {
            interval: time(self.interval, image.interval, default.interval),
            timeout: time(self.timeout, image.timeout, default.timeout),
            retries: self.retries.or(image.retries).unwrap_or(default.retries).max(1),
            start_period: time(self.start_period, image.start_period, default.start_period),
            start_interval: time(self.start_interval, image.start_interval, default.start_interval),
            ..default
        })
    }
}

declare! {
    /// The readiness probe: whether a container may get connections. A container that is not ready is not
    /// replaced.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Readiness [level 1] [wire Readiness] [json "Readiness"] {
        /// The check.
        pub probe: Probe [json always "Test"],
        /// Time from the end of one probe to the next.
        pub interval: Duration [wire interval_ns] [json always "Interval"],
        /// Time after which a probe counts as failed.
        pub timeout: Duration [wire timeout_ns] [json always "Timeout"],
        /// Consecutive failures after which the container gets no more new connections; at least 1. One success
        /// makes it ready again.
        pub retries: u32 [json always "Retries"],
    }
}

impl Readiness {
    /// A readiness probe with default timings. They are shorter than a health check's, as a wrong result costs less.
    pub fn new(probe: Probe) -> Self {
        Self { probe, interval: Duration::from_secs(2), timeout: Duration::from_secs(2), retries: 2 }
    }
}

declare! {
    /// The health of a task.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Health [level 1] {
        /// The task has no health check.
        #[default]
        Unchecked = "none",
        /// The check has not succeeded yet, and has not reached the failure threshold.
        Starting = "starting",
        /// The check succeeds.
        Healthy = "healthy",
        /// The check has failed too often; the task will be stopped.
        Unhealthy = "unhealthy",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_what_follows_the_last_colon() {
        for (text, path, port) in
            [("/healthz:8080", "/healthz", 8080), ("/a:1?b=c:d:80", "/a:1?b=c:d", 80), ("/:1", "/", 1)]
        {
            let probe: HttpProbe = text.parse().expect(text);
            assert_eq!((probe.path.as_str(), probe.port), (path, port));
            assert_eq!(probe.to_string(), text);
        }
        for text in ["", "/healthz", "8080", "healthz:80", "/healthz:0", "/x:65536", "/x:", "80:/x"] {
            assert!(text.parse::<HttpProbe>().is_err(), "{text}");
        }
    }

    #[test]
    fn missing_health_settings_come_from_the_image_and_then_from_docker() {
        let test = |line: &str| HealthTest::Probe(Probe::Shell(line.into()));
        let seconds = Duration::from_secs;
        let image = HealthSpec {
            test: test("image"),
            interval: Some(seconds(7)),
            retries: Some(9),
            ..HealthSpec::default()
        };
        let check = HealthSpec::default().merge_with_image(&image).expect("the image has one");
        assert_eq!(check.probe, Probe::Shell("image".into()));
        let times = |check: &HealthCheck| (check.interval.as_secs(), check.timeout.as_secs(), check.retries);
        assert_eq!(times(&check), (7, 30, 9));
        let own = HealthSpec { test: test("own"), timeout: Some(seconds(1)), ..HealthSpec::default() };
        let check = own.merge_with_image(&image).expect("the service has one");
        assert_eq!((check.probe.to_string().as_str(), times(&check)), ("own", (7, 1, 9)));
        assert_eq!(
            own.merge_with_image(&HealthSpec::default()),
            Some(HealthCheck { timeout: seconds(1), ..HealthCheck::new(check.probe) })
        );
        assert_eq!(HealthSpec { test: HealthTest::None, ..own.clone() }.merge_with_image(&image), None);
        assert_eq!(
            own.merge_with_image(&HealthSpec { test: HealthTest::None, ..image }).map(|check| check.interval),
            Some(seconds(7))
        );
        assert_eq!(HealthSpec::default().merge_with_image(&HealthSpec::default()), None);
    }
}
