//! Compose's `pull_policy`, which decides whether a deployment asks the registry what a tag refers to.

use crate::short::parse_duration;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3600);
const WEEK: Duration = DAY.saturating_mul(7);

/// When a deployment takes a service's image from its registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPolicy {
    /// Every time.
    Always,
    /// Only if the cluster does not have the image.
    Missing,
    /// The cluster must have the image.
    Never,
    /// If the image is missing, or the service has been unchanged for this long.
    Every(Duration),
}

impl PullPolicy {
    /// Parses `pull_policy`, given the service's `pull_refresh_after`. `build` is not about pulling, and gives `None`.
    pub fn parse(text: &str, refresh_after: Option<&str>) -> Option<Self> {
        match text {
            "always" => Some(Self::Always),
            "missing" | "if_not_present" => Some(Self::Missing),
            "never" => Some(Self::Never),
            "daily" => Some(Self::Every(DAY)),
            "weekly" => Some(Self::Every(WEEK)),
            "refresh" => parse_period(refresh_after?).map(Self::Every),
            _ => parse_period(text.strip_prefix("every_")?).map(Self::Every),
        }
    }

    /// Whether a moved tag is followed. `unchanged_for` is `None` for a service that does not run the image yet.
    pub fn follows_tag(self, unchanged_for: Option<Duration>) -> bool {
        match self {
            Self::Always => true,
            Self::Missing | Self::Never => false,
            Self::Every(period) => unchanged_for.is_none_or(|age| age >= period),
        }
    }
}

/// Parses a duration that may begin with weeks and days, such as `1w2d12h`.
fn parse_period(mut text: &str) -> Option<Duration> {
    let mut period = Duration::ZERO;
    for (suffix, unit) in [('w', WEEK), ('d', DAY)] {
        let Some((count, rest)) = text.split_once(suffix) else { continue };
        period += unit * count.parse::<u32>().ok()?;
        if rest.is_empty() {
            return Some(period);
        }
        text = rest;
    }
    period.checked_add(parse_duration(text).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_periodic_policy_follows_the_tag_once_its_period_has_passed() {
        for (text, period) in [("daily", DAY), ("every_1w2d24h", DAY * 10), ("refresh", DAY * 3)] {
            let policy = PullPolicy::parse(text, Some("3d")).expect("it is valid");
            assert!(policy.follows_tag(Some(period)), "{text}");
            assert!(!policy.follows_tag(Some(period - Duration::from_secs(1))), "{text}");
        }
        assert_eq!(PullPolicy::parse("every_day", None), None);
    }
}
