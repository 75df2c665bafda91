//! Parses a canary rollout's traffic weight and replica count.

use rswarm_control::model::CanaryConfig;

/// Parses a canary's share of the traffic, such as `10%`.
///
/// # Errors
/// If it is not a whole percentage within the limit.
pub fn parse_canary_weight(text: &str) -> Result<u32, String> {
    let weight = text.strip_suffix('%').and_then(|number| number.parse().ok());
    weight.filter(|weight| *weight <= CanaryConfig::WEIGHT_MAX).ok_or_else(|| {
        format!("expected a whole percentage from 0% to {}%, such as 10%", CanaryConfig::WEIGHT_MAX)
    })
}

/// Parses a number of canary tasks or `all`, into [`CanaryConfig::replicas`] and [`CanaryConfig::blue_green`].
///
/// # Errors
/// If it is neither.
pub fn parse_canary_replicas(text: &str) -> Result<(u32, bool), String> {
    match text.parse() {
        Ok(count @ 1..) => Ok((count, false)),
        _ if text == "all" => Ok((0, true)),
        _ => Err("expected a positive number, or `all` for a blue/green rollout".into()),
    }
}
