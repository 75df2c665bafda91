//! Parses the short forms of container settings.

use rswarm_control::model::{Device, HOST_GATEWAY_ADDR, Ulimit, Userns, parse_cdi_name};
use std::net::IpAddr;

/// A label: `KEY=VALUE`, or `KEY` with an empty value.
pub fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.is_empty() {
        return Err("a label must be KEY=VALUE, for example tier=front".into());
    }
    Ok((key.into(), value.into()))
}

/// A line of `/etc/hosts`: `NAME:ADDRESS`, or `NAME=ADDRESS`.
pub fn parse_extra_host(text: &str) -> Result<(String, IpAddr), String> {
    let invalid = || format!("`{text}` is not NAME:ADDRESS, for example db:192.0.2.7");
    let (name, address) = text.split_once(['=', ':']).ok_or_else(invalid)?;
    let address = address.trim_start_matches('[').trim_end_matches(']');
    let address = parse_host_address(address).ok_or_else(invalid)?;
    if name.is_empty() { Err(invalid()) } else { Ok((name.into(), address)) }
}

/// Docker's keyword for the address of the container's host.
const HOST_GATEWAY: &str = "host-gateway";

/// The address in a line of `/etc/hosts`: an address, or `host-gateway`.
pub fn parse_host_address(text: &str) -> Option<IpAddr> {
    if text == HOST_GATEWAY { Some(HOST_GATEWAY_ADDR) } else { text.parse().ok() }
}

/// Formats an address; the inverse of [`parse_host_address`].
pub fn host_address_text(address: IpAddr) -> String {
    if address == HOST_GATEWAY_ADDR { HOST_GATEWAY.into() } else { address.to_string() }
}

/// A ulimit: `NAME=SOFT[:HARD]`; -1 means unlimited.
pub fn parse_ulimit(text: &str) -> Result<(String, Ulimit), String> {
    let invalid = || format!("`{text}` is not NAME=SOFT[:HARD], for example nofile=1024:4096");
    let (name, limits) = text.split_once('=').ok_or_else(invalid)?;
    let number = |text: &str| match text {
        "-1" | "unlimited" => Ok(Ulimit::UNLIMITED),
        text => text.parse().map_err(|_| invalid()),
    };
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    Ok((name.into(), Ulimit { soft: number(soft)?, hard: number(hard)? }))
}

/// A device of the node: `/dev/fuse[:TARGET[:rwm]]`, or a name in the node's CDI files.
pub fn parse_device(text: &str) -> Result<Device, String> {
    if parse_cdi_name(text).is_some() {
        return Ok(Device::from_cdi_name(text));
    }
    let parts: Vec<&str> = text.split(':').collect();
    let is_access = |text: &str| !text.is_empty() && text.chars().all(|c| "rwm".contains(c));
    let (source, target, access) = match parts[..] {
        [source] => (source, source, "rwm"),
        [source, access] if is_access(access) => (source, source, access),
        [source, target] => (source, target, "rwm"),
        [source, target, access] => (source, target, access),
        _ => return Err(format!("`{text}` is neither DEVICE[:TARGET[:rwm]] nor VENDOR/CLASS=NAME")),
    };
    Ok(Device { source: source.into(), target: target.into(), access: access.into() })
}

/// Normalizes a capability name: uppercase and without `CAP_`.
pub fn normalize_capability(name: &str) -> String {
    let upper = name.to_ascii_uppercase();
    upper.strip_prefix("CAP_").unwrap_or(&upper).to_owned()
}

/// A container's user namespace mode: `host` or `auto`.
pub fn parse_userns(text: &str) -> Result<Userns, String> {
    match text {
        "host" => Ok(Userns::Host),
        "auto" => Ok(Userns::Auto),
        _ => Err(format!("`{text}` is neither host nor auto")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_read() {
        assert_eq!(parse_label("a.b/c=d=e"), Ok(("a.b/c".into(), "d=e".into())));
        assert_eq!(parse_label("flag"), Ok(("flag".into(), String::new())));
        assert!(parse_label("=x").is_err());
    }

    #[test]
    fn settings_are_read() {
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        assert_eq!(parse_extra_host("db:192.0.2.7"), Ok(("db".into(), address("192.0.2.7"))));
        assert_eq!(
            parse_extra_host("host.docker.internal:host-gateway"),
            Ok(("host.docker.internal".into(), HOST_GATEWAY_ADDR))
        );
        assert_eq!([HOST_GATEWAY_ADDR, address("::1")].map(host_address_text), ["host-gateway", "::1"]);
        assert_eq!(parse_extra_host("six=[::1]"), Ok(("six".into(), address("::1"))));
        assert_eq!(parse_ulimit("nofile=10:20"), Ok(("nofile".into(), Ulimit { soft: 10, hard: 20 })));
        let none = Ulimit { soft: Ulimit::UNLIMITED, hard: Ulimit::UNLIMITED };
        assert_eq!(parse_ulimit("core=-1"), Ok(("core".into(), none)));
        let path = |source: &str, target: &str, access: &str| {
            Ok(Device { source: source.into(), target: target.into(), access: access.into() })
        };
        assert_eq!(parse_device("/dev/fuse"), path("/dev/fuse", "/dev/fuse", "rwm"));
        assert_eq!(parse_device("/dev/fuse:rw"), path("/dev/fuse", "/dev/fuse", "rw"));
        assert_eq!(parse_device("/dev/a:/dev/b:r"), path("/dev/a", "/dev/b", "r"));
        assert_eq!(parse_device("nvidia.com/gpu=0"), Ok(Device::from_cdi_name("nvidia.com/gpu=0")));
        assert_eq!([normalize_capability("cap_net_raw"), normalize_capability("ALL")], ["NET_RAW", "ALL"]);
        assert_eq!((parse_userns("host"), parse_userns("auto")), (Ok(Userns::Host), Ok(Userns::Auto)));
    }

    #[test]
    fn malformed_settings_are_rejected() {
        assert!(
            parse_extra_host("db").is_err()
                && parse_extra_host("db:x").is_err()
                && parse_extra_host(":192.0.2.7").is_err()
        );
        assert!(parse_ulimit("nofile=a").is_err() && parse_ulimit("nofile").is_err());
        assert!(parse_device("/dev/a:b:c:d").is_err() && parse_userns("own").is_err());
    }
}
