//! Published ports.

use rswarm_control::model::{PortMode, PortSpec, Protocol};
use rswarm_control::util::spelling::sanitize_for_display;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// Parses one published port as [`port`] does, or a range: `8000-8009:80-89/udp`, `8000-8009:80`. It may be prefixed
/// with an address: `127.0.0.1:8080:80`, `[::1]::80`.
pub fn port_range(text: &str) -> Result<Vec<PortSpec>, String> {
    if text.contains('=') {
        return port(text).map(|port| vec![port]);
    }
    let (ports, protocol) = text.split_at(text.find('/').unwrap_or(text.len()));
    let (rest, targets) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
    // Parse a placeholder port to get the settings that all ports of the range share.
    let template = PortSpec { host_ip: parse_host_ip(address)?, ..port(&format!("1{protocol}"))? };
    let pairs = port_pairs(published, targets)?.into_iter();
    Ok(pairs.map(|(published, target)| PortSpec { published, target, ..template.clone() }).collect())
}

/// The address to which a port is bound; `None` for all addresses.
pub(crate) fn parse_host_ip(text: &str) -> Result<Option<IpAddr>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let address: IpAddr =
        bare.parse().map_err(|_| format!("`{}` is not an IP address", sanitize_for_display(text)))?;
    Ok(Some(address.to_canonical()).filter(|address| !address.is_unspecified()))
}

/// Pairs the ports of a published range with those of a target range, which may be a single port. If `published` is
/// empty, the managers assign the ports.
pub(crate) fn port_pairs(published: &str, targets: &str) -> Result<Vec<(Option<u16>, u16)>, String> {
    let targets = parse_range(targets)?;
    if published.is_empty() {
        return Ok(targets.map(|target| (None, target)).collect());
    }
    let published = parse_range(published)?;
    match (published.len(), targets.len()) {
        (_, 1) => Ok(published.map(|published| (Some(published), *targets.start())).collect()),
        (published_count, target_count) if published_count == target_count => {
            Ok(published.map(Some).zip(targets).collect())
        }
        (published_count, target_count) => {
            Err(format!("cannot map {published_count} published ports to {target_count} container ports"))
        }
    }
}

/// Parses a port or a port range: `80` or `8000-8010`.
fn parse_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let number = |number: &str| {
        let port = number.parse::<u16>().ok().filter(|port| *port > 0);
        port.ok_or_else(|| {
            format!("`{}` is not a port; a port is a number from 1 to 65535", sanitize_for_display(number))
        })
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = number(first)?..=number(last)?;
    if range.is_empty() {
        Err(format!("the range `{}` ends before it begins", sanitize_for_display(text)))
    } else {
        Ok(range)
    }
}

/// A published port: `8080:80/tcp`, `80`, or
/// `published=8080,target=80,protocol=tcp,mode=ingress,proxy-protocol=v2`.
pub fn port(text: &str) -> Result<PortSpec, String> {
    let number = |text: &str| {
        let number = text.parse::<u16>().ok().filter(|port| *port > 0);
        number.ok_or_else(|| format!("`{text}` is not a port; a port is a number from 1 to 65535"))
    };
    let mut spec = PortSpec {
        published: None,
        target: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        host_ip: None,
    };
    if !text.contains('=') {
        let (ports, protocol_name) = text.split_once('/').unwrap_or((text, "tcp"));
        spec.protocol = parse_protocol(protocol_name)?;
        let (published, target) = match ports.split_once(':') {
            Some((_, rest)) if rest.contains(':') => {
                return Err("expected PUBLISHED:TARGET, without an address".into());
            }
            Some((published, target)) => (Some(number(published)?), target),
            None => (None, ports),
        };
        (spec.published, spec.target) = (published, number(target)?);
        return Ok(spec);
    }
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("published", value)) => spec.published = Some(number(value)?),
            Some(("target", value)) => spec.target = number(value)?,
            Some(("protocol", value)) => spec.protocol = parse_protocol(value)?,
            Some(("mode", "ingress")) => spec.mode = PortMode::Ingress,
            Some(("mode", "host")) => spec.mode = PortMode::Host,
            Some(("mode", value)) => {
                return Err(format!("`{value}` is not a mode; expected ingress or host"));
            }
            Some(("proxy-protocol", "v2")) => spec.proxy_protocol = true,
            Some(("proxy-protocol", value)) => {
                return Err(format!("PROXY protocol version `{value}` is not supported; use v2"));
            }
            _ => {
                return Err(format!(
                    "unknown port option `{part}`; expected published=, target=, protocol=, mode= or proxy-protocol="
                ));
            }
        }
    }
    if spec.target == 0 {
        Err("target= is missing; set it to the port in the container".into())
    } else {
        Ok(spec)
    }
}

/// Parses `tcp` or `udp`, case-insensitively.
pub(crate) fn parse_protocol(text: &str) -> Result<Protocol, String> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        _ => Err(format!("`{}` is not a protocol; expected tcp or udp", sanitize_for_display(text))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_publishes_each_port() {
        let read = |text: &str| {
            let ports = port_range(text)?;
            Ok::<_, String>(ports.iter().map(|port| (port.published, port.target)).collect::<Vec<_>>())
        };
        for (text, expected) in [
            ("8080:80", vec![(Some(8080), 80)]),
            ("published=8080,target=80", vec![(Some(8080), 80)]),
            ("8000-8001:80-81", vec![(Some(8000), 80), (Some(8001), 81)]),
            ("8000-8001:80", vec![(Some(8000), 80), (Some(8001), 80)]),
            ("80-81/udp", vec![(None, 80), (None, 81)]),
            ("0.0.0.0:8080:80/TCP", vec![(Some(8080), 80)]),
            ("0.0.0.0:90-91:90-91", vec![(Some(90), 90), (Some(91), 91)]),
        ] {
            assert_eq!(read(text), Ok(expected), "{text}");
        }
        for (text, address) in
            [("127.0.0.1:80:80", Some("127.0.0.1")), ("[::1]::80", Some("::1")), ("[::]:80:80", None)]
        {
            let bound = port_range(text).expect(text)[0].host_ip;
            assert_eq!(bound.map(|it| it.to_string()).as_deref(), address);
        }
        assert!(port_range("80-81/udp").is_ok_and(|ports| ports[1].protocol == Protocol::Udp));
        for (text, why) in [
            ("1-3:1-2", "cannot map 3 published ports to 2"),
            ("3-1:80", "ends before it begins"),
            ("80-x", "is not a port"),
            ("80-81/sctp", "expected tcp or udp"),
            ("localhost:80:80", "`localhost` is not an IP address"),
        ] {
            let error = port_range(text).expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn ports_are_published_short_and_long() {
        let spec = |published, target, protocol, mode| PortSpec {
            published,
            target,
            protocol,
            mode,
            proxy_protocol: false,
            host_ip: None,
        };
        use {PortMode::*, Protocol::*};
        for (text, is) in [
            ("8080:80", spec(Some(8080), 80, Tcp, Ingress)),
            ("80", spec(None, 80, Tcp, Ingress)),
            ("53:5353/udp", spec(Some(53), 5353, Udp, Ingress)),
            ("published=8080,target=80", spec(Some(8080), 80, Tcp, Ingress)),
            ("target=80,mode=host,protocol=udp", spec(None, 80, Udp, Host)),
            (
                "target=80,proxy-protocol=v2",
                PortSpec { proxy_protocol: true, ..spec(None, 80, Tcp, Ingress) },
            ),
        ] {
            assert_eq!(port(text), Ok(is), "{text}");
        }
        for (text, why) in [
            ("", "is not a port"),
            ("0:80", "is not a port"),
            ("80/sctp", "expected tcp or udp"),
            ("127.0.0.1:80:80", "without an address"),
            ("published=80", "target= is missing"),
            ("target=80,mode=dns", "expected ingress or host"),
            ("target=80,x=1", "unknown port option"),
            ("target=80,proxy-protocol=v1", "use v2"),
            ("99999", "is not a port"),
        ] {
            let error = port(text).expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
