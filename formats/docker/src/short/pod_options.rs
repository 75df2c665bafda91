//! Scratch volumes, probes and lifecycle hooks.

use super::{parse_bytes, parse_duration, split_fields};
use rswarm_control::model::{GrpcProbe, HttpProbe, LifecycleHook, Probe, ScratchMount};
use rswarm_control::util::spelling::sanitize_for_display;

/// A mount of a scratch volume: `name=cache,target=/cache[,memory][,size=64m][,readonly]`.
pub fn parse_scratch(text: &str) -> Result<ScratchMount, String> {
    let mut mount = ScratchMount::default();
    for part in split_fields(text)? {
        match part.split_once('=').unwrap_or((&part, "")) {
            ("name", name) => mount.name = name.into(),
            ("target", path) => mount.target = path.into(),
            ("size", size) => mount.size_bytes = parse_bytes(size)?,
            ("memory", "") => mount.in_memory = true,
            ("readonly" | "ro", "") => mount.read_only = true,
            _ => return Err(unknown_option(&part, "name=, target=, size=, memory or readonly")),
        }
    }
    if mount.name.is_empty() || !mount.target.starts_with('/') {
        return Err("expected a name and an absolute path, such as name=cache,target=/cache".into());
    }
    Ok(mount)
}

/// A probe: `http[s]=PATH:PORT[,header=NAME:VALUE…]`, `grpc=PORT[,service=NAME]`, `tcp=PORT`, a JSON array with a
/// command, or a shell command.
pub fn parse_probe(text: &str) -> Result<Probe, String> {
    let Some((kind @ ("http" | "https" | "grpc" | "tcp"), rest)) = text.split_once('=') else {
        return Ok(serde_json::from_str(text).map_or_else(|_| Probe::Shell(text.into()), Probe::Command));
    };
    let mut parts = split_fields(rest)?.into_iter();
    let first = parts.next().unwrap_or_default();
    let port =
        || first.parse::<u16>().map_err(|_| format!("`{}` is not a port", sanitize_for_display(&first)));
    let mut probe = match kind {
        "tcp" => Probe::Tcp(port()?),
        "grpc" => Probe::Grpc(GrpcProbe { port: port()?, service: String::new() }),
        _ => Probe::Http(HttpProbe { tls: kind == "https", ..first.parse::<HttpProbe>()? }),
    };
    for part in parts {
        match (&mut probe, part.split_once('=')) {
            (Probe::Http(request), Some(("header", header))) => request.headers.push(header.into()),
            (Probe::Grpc(request), Some(("service", name))) => request.service = name.into(),
            _ => return Err(unknown_option(&part, "header= for HTTP, or service= for gRPC")),
        }
    }
    Ok(probe)
}

/// A lifecycle hook: `sleep=DURATION`, or an action in the form of a [probe](parse_probe).
pub fn parse_hook(text: &str) -> Result<LifecycleHook, String> {
    Ok(match text.strip_prefix("sleep=") {
        Some(time) => LifecycleHook { sleep: parse_duration(time)?, ..LifecycleHook::default() },
        None => LifecycleHook { action: Some(parse_probe(text)?), ..LifecycleHook::default() },
    })
}

fn unknown_option(option: &str, expected: &str) -> String {
    format!("unknown option `{}`; expected {expected}", sanitize_for_display(option))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_is_a_pause_a_request_or_a_command() {
        for (text, expected) in [
            ("sleep=5s", "sleep 5s"),
            ("https=/a?b=c:443,header=Host:x", "https /a?b=c:443 +Host"),
            ("grpc=9000,service=db", "grpc 9000 db"),
            (r#"["a", "b"]"#, "exec a b"),
            ("A=1 run", "A=1 run"),
            ("tcp=x", "`x` is not a port"),
        ] {
            assert_eq!(parse_hook(text).map_or_else(|error| error, |hook| hook.to_string()), expected);
        }
    }
}
