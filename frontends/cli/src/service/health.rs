//! The health and readiness options of `service create` and `service update`, and their `--pretty` output.

use crate::Failure;
use crate::output::units::{format_duration, parse_duration};
use rswarm_control::model::{ContainerSpec, HealthSpec, HealthTest, HttpProbe, Probe, Readiness};
use rswarm_formats::short::parse_probe;
use std::fmt::Write;
use std::time::Duration;

/// The options for checks of health and readiness.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Health and readiness")]
pub struct HealthOptions {
    /// Command to run to check health, as a shell command or JSON array; empty to use the image's
    #[arg(long, value_name = "COMMAND", value_parser = parse_health_command, group = "health_probe", allow_hyphen_values = true)]
    health_cmd: Option<HealthCommand>,
    /// Check health with an HTTP GET to this path and port; the port follows the last colon
    #[arg(long, value_name = "PATH:PORT", group = "health_probe")]
    health_http: Option<HttpProbe>,
    /// Check health with a TCP connection to this port
    #[arg(long, value_name = "PORT", value_parser = parse_port, group = "health_probe")]
    health_tcp: Option<u16>,
    /// Check health with any probe, such as https=/healthz:8443,header=Host:app or grpc=9000,service=app
    #[arg(long, value_name = "PROBE", value_parser = parse_probe, group = "health_probe")]
    health_test: Option<Probe>,
    /// Time between checks [default: the image's, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_interval: Option<Duration>,
    /// Maximum time for one check [default: the image's, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_timeout: Option<Duration>,
    /// Consecutive failures needed to report unhealthy [default: the image's, or 3]
    #[arg(long, value_name = "N")]
    health_retries: Option<u32>,
    /// Startup period in which failures are ignored [default: the image's, or 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_start_period: Option<Duration>,
    /// Time between checks in the start period [default: the image's, or 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_start_interval: Option<Duration>,
    /// Disable health checks, including the image's
    #[arg(long, conflicts_with_all = [
        "health_probe", "health_interval", "health_timeout", "health_retries", "health_start_period",
        "health_start_interval",
    ])]
    no_healthcheck: bool,
    /// Command to run to check readiness for connections
    #[arg(long, value_name = "COMMAND", value_parser = parse_health_command, group = "ready_probe", allow_hyphen_values = true)]
    ready_cmd: Option<HealthCommand>,
    /// Check readiness with an HTTP GET to this path and port
    #[arg(long, value_name = "PATH:PORT", group = "ready_probe")]
    ready_http: Option<HttpProbe>,
    /// Check readiness with a TCP connection to this port
    #[arg(long, value_name = "PORT", value_parser = parse_port, group = "ready_probe")]
    ready_tcp: Option<u16>,
    /// Check readiness with any probe, as for --health-test
    #[arg(long, value_name = "PROBE", value_parser = parse_probe, group = "ready_probe")]
    ready_test: Option<Probe>,
    /// Time between readiness checks [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ready_interval: Option<Duration>,
    /// Maximum time for one readiness check [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ready_timeout: Option<Duration>,
    /// Consecutive failures after which a task stops receiving connections [default: 2]
    #[arg(long, value_name = "N")]
    ready_retries: Option<u32>,
    /// Disable readiness checks, and route to tasks as soon as they are running and healthy
    #[arg(long, conflicts_with_all = ["ready_probe", "ready_interval", "ready_timeout", "ready_retries"])]
    no_readiness: bool,
}

/// A shell command, or an exec-form command if the text is a JSON array; `None` if it is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
struct HealthCommand(Option<Probe>);

fn parse_health_command(text: &str) -> Result<HealthCommand, String> {
    if text.trim().is_empty() {
        return Ok(HealthCommand(None));
    }
    match serde_json::from_str::<Vec<String>>(text) {
        Ok(args) if args.is_empty() => Err("the command array must not be empty".into()),
        Ok(args) => Ok(HealthCommand(Some(Probe::Command(args)))),
        Err(_) => Ok(HealthCommand(Some(Probe::Shell(text.into())))),
    }
}

fn parse_port(text: &str) -> Result<u16, String> {
    let port = text.parse::<u16>().ok().filter(|port| *port > 0);
    port.ok_or_else(|| format!("invalid port `{text}`: expected a number from 1 to 65535"))
}

impl HealthOptions {
    pub fn apply(self, container: &mut ContainerSpec) -> Result<(), Failure> {
        let health = &mut container.health;
        if self.no_healthcheck {
            *health = HealthSpec { test: HealthTest::None, ..HealthSpec::default() };
        }
        let uses_image_check = self.health_cmd == Some(HealthCommand(None));
        let custom_probe =
            probe_from_flags(self.health_cmd, self.health_http, self.health_tcp).or(self.health_test);
        let times = [
            (&mut health.interval, self.health_interval),
            (&mut health.timeout, self.health_timeout),
            (&mut health.start_period, self.health_start_period),
            (&mut health.start_interval, self.health_start_interval),
        ];
        let mut has_options = uses_image_check || custom_probe.is_some() || self.health_retries.is_some();
        for (field, time) in times {
            if let Some(time) = time {
                has_options = true;
                // Zero restores the image's value, as in Docker.
                *field = Some(time).filter(|time| !time.is_zero());
            }
        }
        if let Some(retries) = self.health_retries {
            health.retries = Some(retries).filter(|retries| *retries > 0);
        }
        match custom_probe {
            Some(custom_probe) => health.test = HealthTest::Probe(custom_probe),
            None if uses_image_check || has_options && health.test == HealthTest::None => {
                health.test = HealthTest::Image
            }
            None => {}
        }
        let readiness = &mut container.readiness;
        let is_ready_cleared = self.ready_cmd == Some(HealthCommand(None));
        if self.no_readiness || is_ready_cleared {
            *readiness = None;
        }
        if let Some(probe) =
            probe_from_flags(self.ready_cmd, self.ready_http, self.ready_tcp).or(self.ready_test)
        {
            match readiness {
                Some(readiness) => readiness.probe = probe,
                None => *readiness = Some(Readiness::new(probe)),
            }
        }
        let times = [self.ready_interval, self.ready_timeout];
        match readiness {
            Some(readiness) => {
                readiness.interval = self.ready_interval.unwrap_or(readiness.interval);
                readiness.timeout = self.ready_timeout.unwrap_or(readiness.timeout);
                readiness.retries = self.ready_retries.unwrap_or(readiness.retries);
            }
            None if times.iter().any(Option::is_some) || self.ready_retries.is_some() => {
                let failure = Failure::general("readiness options require a readiness probe");
                return Err(failure.with_help("define one with --ready-http, --ready-tcp or --ready-cmd"));
            }
            None => {}
        }
        Ok(())
    }
}

fn probe_from_flags(cmd: Option<HealthCommand>, http: Option<HttpProbe>, tcp: Option<u16>) -> Option<Probe> {
    cmd.and_then(|HealthCommand(probe)| probe).or(http.map(Probe::Http)).or(tcp.map(Probe::Tcp))
}

/// Writes a container's probes, hooks, scratch volumes and subpaths for `service inspect --pretty`.
pub fn write_pretty(out: &mut String, container: &ContainerSpec) -> std::fmt::Result {
    let HealthSpec { test, interval, timeout, retries, start_period, start_interval } = &container.health;
    if container.health != HealthSpec::default() {
        writeln!(out, " Healthcheck:")?;
    }
    match test {
        HealthTest::Image => {}
        HealthTest::None => writeln!(out, "  Test = none")?,
        HealthTest::Probe(probe) => writeln!(out, "  Test = {probe}")?,
    }
    for (label, time) in [
        ("Interval", interval),
        ("Timeout", timeout),
        ("Start Period", start_period),
        ("Start Interval", start_interval),
    ] {
        if let Some(time) = time {
            writeln!(out, "  {label} = {}", format_duration(*time))?;
        }
    }
    if let Some(retries) = retries {
        writeln!(out, "  Retries = {retries}")?;
    }
    if let Some(Readiness { probe, interval, timeout, retries }) = &container.readiness {
        writeln!(out, " Readiness:\n  Test = {probe}\n  Interval = {}", format_duration(*interval))?;
        writeln!(out, "  Timeout = {}\n  Retries = {retries}", format_duration(*timeout))?;
    }
    super::pod_flags::write_pretty(out, &container.options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;

    fn apply(container: &mut ContainerSpec, argv: &[&str]) -> Result<(), String> {
        let options: HealthOptions =
            arguments(["x"].iter().chain(argv)).map_err(|error| error.to_string())?;
        options.apply(container).map_err(|failure| failure.to_string())
    }

    fn applied(argv: &[&str]) -> ContainerSpec {
        let mut container = ContainerSpec::new("x");
        apply(&mut container, argv).expect("it applies");
        container
    }

    #[test]
    fn every_kind_of_probe_is_parsed() {
        let command = |args: &[&str]| Probe::Command(args.iter().map(|arg| (*arg).to_owned()).collect());
        for (argv, probe) in [
            (
                ["--health-cmd", "curl -f localhost || exit 1"],
                Probe::Shell("curl -f localhost || exit 1".into()),
            ),
            (["--health-cmd", "[ -f /tmp/well ]"], Probe::Shell("[ -f /tmp/well ]".into())),
            (["--health-cmd", r#"["/check", "-x"]"#], command(&["/check", "-x"])),
            (
                ["--health-http", "/healthz:8080"],
                Probe::Http(HttpProbe { path: "/healthz".into(), port: 8080, ..HttpProbe::default() }),
            ),
            (["--health-tcp", "5432"], Probe::Tcp(5432)),
        ] {
            assert_eq!(applied(&argv).health.test, HealthTest::Probe(probe.clone()), "{argv:?}");
            let ready = [argv[0].replace("health", "ready"), argv[1].to_owned()];
            let ready = applied(&[&ready[0], &ready[1]]);
            assert_eq!(ready.readiness, Some(Readiness::new(probe)), "{argv:?}");
        }
    }

    #[test]
    fn later_options_replace_earlier_ones() {
        let mut container = applied(&["--health-tcp=80", "--health-interval=10s", "--health-retries=5"]);
        apply(&mut container, &["--health-interval=0", "--health-timeout=1s"]).expect("it applies");
        let health = &container.health;
        assert_eq!(
            (health.interval, health.timeout, health.retries),
            (None, Some(Duration::from_secs(1)), Some(5))
        );
        apply(&mut container, &["--no-healthcheck"]).expect("it applies");
        assert_eq!(container.health, HealthSpec { test: HealthTest::None, ..HealthSpec::default() });
        apply(&mut container, &["--health-interval=3s"]).expect("it applies");
        assert_eq!(container.health.test, HealthTest::Image, "as in Docker");
        apply(&mut container, &["--health-tcp=80"]).expect("it applies");
        apply(&mut container, &["--health-cmd="]).expect("it applies");
        assert_eq!(container.health.test, HealthTest::Image);
        apply(&mut container, &["--ready-tcp=80", "--ready-interval=1s"]).expect("it applies");
        apply(&mut container, &["--ready-http=/:80", "--ready-retries=9"]).expect("it applies");
        let readiness = container.readiness.clone().expect("one");
        assert_eq!((readiness.interval, readiness.retries), (Duration::from_secs(1), 9));
        apply(&mut container, &["--no-readiness"]).expect("it applies");
        assert_eq!(container.readiness, None);
    }

    #[test]
    fn invalid_values_are_rejected() {
        for message in [
            &["--health-cmd=x", "--health-tcp=80"][..],
            &["--no-healthcheck", "--health-interval=1s"],
            &["--no-healthcheck", "--health-tcp=80"],
            &["--health-tcp=0"],
            &["--health-http=healthz:80"],
            &["--health-http=/healthz"],
            &["--health-cmd=[]"],
            &["--ready-interval=1s"],
            &["--ready-tcp=1", "--no-readiness"],
        ] {
            assert!(apply(&mut ContainerSpec::new("x"), message).is_err(), "{message:?}");
        }
    }

    #[test]
    fn probes_are_shown_as_they_were_written() {
        let container = applied(&["--health-http=/healthz:80", "--health-retries=2", "--ready-tcp=80"]);
        let mut out = "ContainerSpec:\n".to_owned();
        write_pretty(&mut out, &container).expect("a string takes everything");
        expect_test::expect![[r"
            ContainerSpec:
             Healthcheck:
              Test = http /healthz:80
              Retries = 2
             Readiness:
              Test = tcp 80
              Interval = 2s
              Timeout = 2s
              Retries = 2
        "]]
        .assert_eq(&out);
    }
}
