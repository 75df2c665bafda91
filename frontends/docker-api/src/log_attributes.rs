//! The attributes of log lines.

use rswarm_control::model::ContainerSpec;

/// Encodes the labels and environment variables that the log options attach to each line, in the format of `docker logs
/// --details`.
pub(crate) fn encode(container: &ContainerSpec) -> String {
    let escape = |text: &str| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
        let encode =
            |byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
        text.bytes().map(encode).collect::<String>()
    };
    let pairs = container
        .log_attributes()
        .into_iter()
        .map(|(name, value)| format!("{}={}", escape(name), escape(value)));
    pairs.collect::<Vec<_>>().join(",")
}
