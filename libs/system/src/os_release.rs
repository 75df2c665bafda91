//! The name of the Linux distribution.

use std::fs::read_to_string;

/// The name in `/etc/os-release`, or `Linux`.
pub fn distribution() -> String {
    pretty_name(&read_to_string("/etc/os-release").unwrap_or_default()).unwrap_or_else(|| "Linux".into())
}

fn pretty_name(release: &str) -> Option<String> {
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="))?;
    Some(name.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pretty_name_is_found_among_others() {
        let release = "NAME=\"Debian\"\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n";
        assert_eq!((pretty_name(release).as_deref(), pretty_name("")), (Some("Debian GNU/Linux 12"), None));
    }
}
