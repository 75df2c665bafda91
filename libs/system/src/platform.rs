//! Image platforms: operating system, architecture and variant.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// As in Docker, these stand for a platform by themselves.
const ARCHITECTURES: [&str; 10] =
    ["386", "aarch64", "amd64", "arm", "arm64", "loong64", "ppc64le", "riscv64", "s390x", "x86_64"];

/// The platform of an image: `linux/arm64`, `linux/arm/v7`.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Platform {
    /// The operating system: `linux`.
    #[serde(default)]
    pub os: String,
    /// The architecture: `amd64`, `arm64`, …
    #[serde(default)]
    pub architecture: String,
    /// The CPU variant, such as `v7`; empty if the architecture has only one variant.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

/// The error for a string that is not a platform.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is not a platform; expected for example linux/amd64 or linux/arm/v7")]
pub struct ParsePlatformError(String);

impl Platform {
    /// The platform of this machine.
    pub fn host() -> Self {
        Self { os: "linux".into(), architecture: architecture().into(), variant: String::new() }
    }

    /// Ranks how well an image built for `offered` suits this platform. Lower is better; `None` means it cannot run.
    pub fn match_rank(&self, offered: &Self) -> Option<u32> {
        if self.os != offered.os || self.architecture != offered.architecture {
            return None;
        }
        // Image indexes list arm64 either with variant v8 or with no variant; both mean the same.
        let is_default =
            |variant: &str| variant.is_empty() || self.architecture == "arm64" && variant == "v8";
        match (&*self.variant, &*offered.variant) {
            (ours, theirs) if ours == theirs || is_default(ours) && is_default(theirs) => Some(0),
            (_, "") => Some(1),
            // Prefer the lowest variant: every amd64 CPU supports the baseline, but may be too old for a later variant.
            ("", theirs) if self.architecture == "amd64" => Some(variant_level(theirs).saturating_sub(1)),
            // Prefer the newest variant up to v7, which most machines support; later variants rank last.
            ("", theirs) => {
                Some(10 - variant_level(theirs).min(7) + if variant_level(theirs) > 7 { 100 } else { 0 })
            }
            // An ARM machine can also run images for older variants; prefer the newest of those.
            (ours, theirs) if self.architecture == "arm" && variant_level(theirs) < variant_level(ours) => {
                Some(10 - variant_level(theirs))
            }
            _ => None,
        }
    }
}

/// The OCI name of this machine's architecture.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}

fn variant_level(variant: &str) -> u32 {
    variant.strip_prefix('v').and_then(|level| level.parse().ok()).unwrap_or(0).min(9)
}

impl FromStr for Platform {
    type Err = ParsePlatformError;

    fn from_str(text: &str) -> Result<Self, ParsePlatformError> {
        let error = || ParsePlatformError(text.chars().take(100).collect());
        let implied_os = ARCHITECTURES.contains(&text).then_some("linux");
        let mut parts = implied_os.into_iter().chain(text.split('/')).map(str::to_ascii_lowercase);
        let mut next = || {
            let part = parts.next()?;
            let is_valid = !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
            Some(if is_valid { Ok(part) } else { Err(error()) })
        };
        let (Some(os), Some(architecture), variant, None) = (next(), next(), next(), next()) else {
            return Err(error());
        };
        let architecture = match &*architecture? {
            "x86_64" => "amd64".to_owned(),
            "aarch64" => "arm64".to_owned(),
            other => other.to_owned(),
        };
        Ok(Self { os: os?, architecture, variant: variant.transpose()?.unwrap_or_default() })
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let or_unknown = |text: &str| if text.is_empty() { "unknown".to_owned() } else { text.to_owned() };
        write!(f, "{}/{}", or_unknown(&self.os), or_unknown(&self.architecture))?;
        if !self.variant.is_empty() {
            write!(f, "/{}", self.variant)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platforms_are_read_and_written() {
        for text in ["linux/amd64", "linux/arm/v7", "windows/amd64"] {
            assert_eq!(text.parse::<Platform>().unwrap().to_string(), text);
        }
        assert_eq!("linux/x86_64".parse::<Platform>().unwrap().to_string(), "linux/amd64");
        assert_eq!("arm64".parse::<Platform>().unwrap().to_string(), "linux/arm64");
        for text in ["", "linux", "linux/", "/amd64", "linux/arm/v7/x", "a b/c"] {
            assert!(text.parse::<Platform>().is_err(), "{text}");
        }
    }

    #[rustfmt::skip]
    #[test]
    fn the_best_matching_platform_is_chosen() {
        for (wanted, offers, chosen) in [
            ("linux/arm64",  &["linux/amd64", "linux/arm64/v8"][..],                   Some("linux/arm64/v8")),
            ("linux/amd64",  &["linux/amd64/v3", "linux/amd64"],                       Some("linux/amd64")),
            ("linux/amd64",  &["linux/amd64/v3", "linux/amd64/v1", "linux/amd64/v2"],  Some("linux/amd64/v1")),
            ("linux/amd64",  &["linux/amd64/v4", "linux/amd64/v3"],                    Some("linux/amd64/v3")),
            ("linux/arm",    &["linux/arm/v5", "linux/arm/v7", "linux/arm/v6"],        Some("linux/arm/v7")),
            ("linux/arm/v6", &["linux/arm/v5", "linux/arm/v7", "linux/arm/v6"],        Some("linux/arm/v6")),
            ("linux/arm/v6", &["linux/arm/v5", "linux/arm/v7"],                        Some("linux/arm/v5")),
            ("linux/arm/v5", &["linux/arm/v7"],                                        None),
            ("linux/amd64",  &["windows/amd64", "linux/arm64"],                        None),
        ] {
            let wanted: Platform = wanted.parse().unwrap();
            let offers: Vec<Platform> = offers.iter().map(|text| text.parse().unwrap()).collect();
            let best = offers.iter().filter_map(|offer| Some((wanted.match_rank(offer)?, offer))).min_by_key(|(fit, _)| *fit);
            assert_eq!(best.map(|(_, offer)| offer.to_string()).as_deref(), chosen, "{wanted}");
        }
    }
}
