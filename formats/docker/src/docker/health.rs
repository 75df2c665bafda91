//! Health checks and readiness probes.

use super::declared::{Keys as _, impl_to_value};
use super::value::{Struct, Value};
use rswarm_control::model::{GrpcProbe, HealthTest, HttpProbe, Probe, Readiness};

// Render probes as Docker's `Test` array. Probe types that Docker lacks are named `HTTP`, `HTTPS`, `GRPC` and `TCP`.
impl_to_value! {
    Probe => |probe| probe_to_test_args(probe);
    HealthTest => |test| match test {
        HealthTest::Image => Vec::new(),
        HealthTest::None => vec!["NONE".to_owned()],
        HealthTest::Probe(probe) => probe_to_test_args(probe),
    };
}

pub(super) fn render_readiness(spec: &Option<Readiness>) -> Struct {
    spec.as_ref().map_or_else(|| Struct::new(Readiness::KIND), Readiness::keys)
}

fn probe_to_test_args(probe: &Probe) -> Vec<String> {
    match probe {
        Probe::Command(args) => std::iter::once("CMD".to_owned()).chain(args.iter().cloned()).collect(),
        Probe::Shell(line) => vec!["CMD-SHELL".into(), line.clone()],
        Probe::Http(probe) => {
            let kind = if probe.tls { "HTTPS" } else { "HTTP" };
            [kind.to_owned(), probe.to_string()].into_iter().chain(probe.headers.iter().cloned()).collect()
        }
        Probe::Grpc(GrpcProbe { port, service }) => {
            let service = Some(service.clone()).filter(|name| !name.is_empty());
            ["GRPC".to_owned(), port.to_string()].into_iter().chain(service).collect()
        }
        Probe::Tcp(port) => vec!["TCP".into(), port.to_string()],
    }
}

/// Parses a health check's `Test` array.
pub fn parse_test(args: &[String]) -> Result<HealthTest, String> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let probe = match args[..] {
        [] | [""] => return Ok(HealthTest::Image),
        ["NONE"] => return Ok(HealthTest::None),
        ["CMD", _, ..] => Probe::Command(args[1..].iter().map(ToString::to_string).collect()),
        ["CMD-SHELL", line] => Probe::Shell(line.to_owned()),
        [kind @ ("HTTP" | "HTTPS"), request, ref headers @ ..] => {
            let headers = headers.iter().map(ToString::to_string).collect();
            Probe::Http(HttpProbe { tls: kind == "HTTPS", headers, ..request.parse::<HttpProbe>()? })
        }
        ["GRPC", port] | ["GRPC", port, _] => Probe::Grpc(GrpcProbe {
            port: port.parse().map_err(|_| format!("`{port}` is not a port"))?,
            service: args[2..].concat(),
        }),
        ["TCP", port] => Probe::Tcp(port.parse().map_err(|_| format!("`{port}` is not a port"))?),
        _ => return Err("expected CMD with a command, CMD-SHELL with a shell command, or NONE".into()),
    };
    Ok(HealthTest::Probe(probe))
}
