//! Image references and platforms.

use crate::diagnostic::quote;

const REFERENCE_BYTES_MAX: usize = 1024;
const PLATFORM_BYTES_MAX: usize = 64;

/// Strips the default registry, `library/` and `:latest` from an image reference, for comparison with the names of
/// build contexts.
pub fn familiar_name(reference: &str) -> &str {
    let name = ["docker.io/", "index.docker.io/", "library/"]
        .into_iter()
        .fold(reference, |name, prefix| name.strip_prefix(prefix).unwrap_or(name));
    name.strip_suffix(":latest").unwrap_or(name)
}

/// Validates an image reference loosely, to catch typos and empty variables. The image store checks the complete
/// grammar.
pub fn check_reference(reference: &str) -> Result<(), String> {
    let is_part = |part: &str| {
        part.starts_with(|c| c != '-' && c != '.')
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let after_ipv6 = reference.strip_prefix('[').and_then(|rest| rest.split_once('/')).map(|(_, path)| path);
    let name = crate::path::file_name(reference).split([':', '@']).next().unwrap_or_default();
    if reference.len() <= REFERENCE_BYTES_MAX
        && reference.chars().all(|c| c.is_ascii_graphic())
        && after_ipv6.unwrap_or(reference).split(['/', ':', '@']).all(is_part)
        && !name.contains(char::is_uppercase)
    {
        return Ok(());
    }
    Err(format!("invalid image reference {}; write NAME[:TAG] with the name in lower case", quote(reference)))
}

/// Normalizes a platform to `OS/ARCH[/VARIANT]`, as containerd does.
pub fn parse_platform(text: &str, native: &str) -> Result<String, String> {
    let invalid = || format!("invalid platform {}; write it like `linux/amd64`", quote(text));
    let is_part =
        |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if text.len() > PLATFORM_BYTES_MAX || !text.split('/').all(is_part) {
        return Err(invalid());
    }
    let text = text.to_ascii_lowercase();
    let (os, architecture, variant) = match text.split('/').collect::<Vec<_>>()[..] {
        [os @ ("linux" | "windows" | "darwin" | "freebsd")] => {
            (os, native.split('/').nth(1).unwrap_or_default(), "")
        }
        [architecture] => ("linux", architecture, ""),
        [os, architecture] => (os, architecture, ""),
        [os, architecture, variant] => (os, architecture, variant),
        _ => return Err(invalid()),
    };
    Ok(match (architecture, variant) {
        ("x86_64" | "x86-64" | "amd64", "" | "v1") => format!("{os}/amd64"),
        ("aarch64" | "arm64", "" | "8" | "v8") => format!("{os}/arm64"),
        ("i386", _) => format!("{os}/386"),
        ("arm" | "armhf", "" | "7") => format!("{os}/arm/v7"),
        ("armel", _) => format!("{os}/arm/v6"),
        (_, "") => format!("{os}/{architecture}"),
        _ => format!("{os}/{architecture}/{variant}"),
    })
}
