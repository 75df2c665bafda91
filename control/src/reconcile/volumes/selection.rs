//! Selects volumes by the sources of their mounts, which may be templates.

use crate::model::{Service, sibling};

/// The pattern for the anonymous volumes of a Compose service.
pub fn anonymous_volume_pattern(service: &Service) -> String {
    sibling(&service.spec.name, &format!("{:016x}{{{{}}}}", service.id.0))
}

/// Whether a mount with the source `pattern` can have created the volume `name`. A slot stands for digits, and any other
/// placeholder for any text.
pub fn matches_volume_pattern(pattern: &str, name: &str) -> bool {
    // The offsets in `name` that the pattern so far can reach.
    let mut offsets = vec![0];
    let mut rest = pattern;
    while let Some((literal, tail)) = rest.split_once("{{")
        && let Some((placeholder, tail)) = tail.split_once("}}")
    {
        let is_allowed = |byte: &u8| byte.is_ascii_digit() || !placeholder.contains(".Task.Slot");
        let after_literal =
            offsets.iter().filter_map(|offset| name.as_bytes()[*offset..].strip_prefix(literal.as_bytes()));
        let ends = after_literal.flat_map(|remainder| {
            let start = name.len() - remainder.len();
            start + 1..=start + remainder.iter().take_while(|byte| is_allowed(byte)).count()
        });
        offsets = ends.collect();
        offsets.sort_unstable();
        offsets.dedup();
        rest = tail;
    }
    offsets.iter().any(|offset| name.as_bytes()[*offset..] == *rest.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_only_what_its_mount_can_create() {
        for (pattern, name, expected) in [
            ("shop_data", "shop_data", true),
            ("shop_data", "shop_data2", false),
            ("data-{{.Task.Slot}}", "data-12", true),
            ("data-{{.Task.Slot}}", "data-old", false),
            ("data-{{.Task.Slot}}", "data-", false),
            ("{{.Node.Hostname}}-{{.Task.Slot}}-x", "a-1-2-x", true),
            ("{{.Node.Hostname}}-x", "a-y", false),
        ] {
            assert_eq!(matches_volume_pattern(pattern, name), expected, "{pattern} and {name}");
        }
    }
}
