//! Converts Compose names to cluster object names, and validates them.

pub(super) use rswarm_control::util::spelling::sanitize_for_display;

/// The longest DNS label, in bytes.
const LABEL_MAX: usize = 63;
/// The longest name of a secret or a config, in characters.
pub(super) const FILE_OBJECT_NAME_MAX: usize = 64;

/// The cluster-wide name of a stack's service, from its Compose key.
pub fn service_name(stack: &str, key: &str) -> String {
    to_dns_label(&format!("{stack}_{key}"))
}

/// Converts a service or network name to a DNS label: dots become dashes, and a long name is shortened with a hash.
pub(super) fn to_dns_label(name: &str) -> String {
    let label = name.replace('.', "-");
    match label.get(..LABEL_MAX - "-".len() - 8).filter(|_| label.len() > LABEL_MAX) {
        Some(start) => format!("{start}-{:08x}", hash(name) >> 32),
        None => label,
    }
}

/// The FNV-1a hash. It must never change, because object names depend on it.
pub(super) fn hash(text: &str) -> u64 {
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Checks the name of a service or a network, which is a DNS label.
pub(super) fn check_dns_label(kind: &str, name: &str) -> Result<(), String> {
    if name.len() <= LABEL_MAX && has_valid_chars(name, "-_") {
        return Ok(());
    }
    Err(format!(
        "invalid {kind} name `{}`: names in the cluster must be 1 to {LABEL_MAX} letters, digits, `-` or \
        `_`, and start and end with a letter or digit; choose a shorter or simpler one",
        sanitize_for_display(name)
    ))
}

pub(super) fn check_secret_or_config_name(kind: &str, name: &str) -> Result<(), String> {
    if name.len() <= FILE_OBJECT_NAME_MAX && has_valid_chars(name, "-_.") {
        return Ok(());
    }
    Err(format!(
        "invalid {kind} name `{}`: names in the cluster must be 1 to {FILE_OBJECT_NAME_MAX} letters, digits, `-`, \
        `_` or `.`, and start and end with a letter or digit; choose another with `name:`",
        sanitize_for_display(name)
    ))
}

fn has_valid_chars(name: &str, extra_chars: &str) -> bool {
    let edge = |c: char| c.is_ascii_alphanumeric();
    name.starts_with(edge) && name.ends_with(edge) && name.chars().all(|c| edge(c) || extra_chars.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_into_the_cluster() {
        assert_eq!(check_dns_label("service", "shop_web-1"), Ok(()));
        for name in ["", "shop_web.api", "_web", "web-", "é", &"x".repeat(64)] {
            assert!(check_dns_label("service", name).is_err(), "{name}");
        }
        assert_eq!(check_secret_or_config_name("config", "shop_nginx.conf"), Ok(()));
        for name in ["", ".conf", "a/b", &"x".repeat(65)] {
            assert!(check_secret_or_config_name("config", name).is_err(), "{name}");
        }
    }
}
