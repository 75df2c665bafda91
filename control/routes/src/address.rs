//! Normalizes a request's host and path, for both route matching and forwarding. URLs that a task treats as equal must
//! match the same route; otherwise an alternative spelling could bypass authentication.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

/// The maximum path length, in bytes.
const PATH_MAX: usize = 64 << 10;
/// Reserved characters, whose meaning changes when they are percent-encoded (RFC 3986, section 2.2).
const RESERVED: &[u8] = b":/?#[]@!$&'()*+,;=%";

/// Why a request is rejected before routing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The host is missing or is not a valid hostname.
    Host,
    /// The path has an invalid escape, a control character or an encoded NUL, or is too long.
    Path,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "the host is not valid",
            Self::Path => "the path is not valid",
        })
    }
}

impl std::error::Error for Malformed {}

/// Returns the lowercase host of a `Host` header or an `:authority`, without the port and the trailing dot.
///
/// # Errors
/// If the host is neither a hostname nor an IP address.
pub fn parse_host(authority: &str) -> Result<String, Malformed> {
    let name = match authority.strip_prefix('[') {
        // An IPv6 address contains colons, so look for the port after the closing bracket.
        Some(rest) => rest.split_once(']').filter(|(_, port)| is_port(port)).map(|(name, _)| name),
        None => match authority.split_once(':') {
            Some((name, port)) => is_port(&format!(":{port}")).then_some(name),
            None => Some(authority),
        },
    };
    let name = name.ok_or(Malformed::Host)?;
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_valid_char = |c: u8| c.is_ascii_alphanumeric() || b"-._:".contains(&c);
    if name.is_empty() || name.len() > 253 || !name.bytes().all(is_valid_char) {
        return Err(Malformed::Host);
    }
    Ok(name.to_ascii_lowercase())
}

fn is_port(text: &str) -> bool {
    text.is_empty() || text.strip_prefix(':').is_some_and(|port| port.bytes().all(|c| c.is_ascii_digit()))
}

/// Normalizes a path without its query: decodes unreserved characters, and resolves `//`, `/./` and `/../`. Other
/// escapes are preserved, so an encoded slash is not a separator.
///
/// # Errors
/// If the path does not begin with a slash, or is unsafe to forward.
pub fn path(raw: &str) -> Result<String, Malformed> {
    if !raw.starts_with('/') || raw.len() > PATH_MAX {
        return Err(Malformed::Path);
    }
    let decoded = unescape(raw)?;
    let mut segments: Vec<&str> = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            segment => segments.push(segment),
        }
    }
    let is_directory = ["/", "/.", "/.."].iter().any(|end| decoded.ends_with(end));
    let mut path = String::with_capacity(decoded.len());
    for segment in &segments {
        path.push('/');
        path.push_str(segment);
    }
    if is_directory || path.is_empty() {
        path.push('/');
    }
    Ok(path)
}

/// Decodes unreserved characters, and converts the remaining escapes to uppercase.
fn unescape(raw: &str) -> Result<String, Malformed> {
    let mut decoded = String::with_capacity(raw.len());
    let mut rest = raw;
    while let Some(at) = rest.find('%') {
        let (before, escape) = rest.split_at(at);
        decoded.push_str(before);
        let digits = escape.get(1..3).filter(|digits| digits.bytes().all(|c| c.is_ascii_hexdigit()));
        let digits = digits.ok_or(Malformed::Path)?;
        match u8::from_str_radix(digits, 16) {
            Ok(0) | Err(_) => return Err(Malformed::Path),
            Ok(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => decoded.push(byte.into()),
            Ok(_) => {
                decoded.push('%');
                decoded.push_str(&digits.to_ascii_uppercase());
            }
        }
        rest = &escape[3..];
    }
    decoded.push_str(rest);
    if decoded.contains(char::is_control) {
        return Err(Malformed::Path);
    }
    // Encode backslashes, because some servers treat them as slashes and would see different path segments than the
    // routing rules do.
    Ok(if decoded.contains('\\') { decoded.replace('\\', "%5C") } else { decoded })
}

/// Converts a normalized path to the form that rules match. As in Traefik, only reserved characters stay encoded.
pub(crate) fn decode_for_matching(path: &str) -> Cow<'_, str> {
    decode(path, RESERVED)
}

/// How a lenient server would interpret a normalized path: encoded slashes and backslashes separate segments, and path
/// parameters are dropped. Returns `None` if that changes nothing.
pub(crate) fn lenient_path(normalized: &str) -> Option<String> {
    if !normalized.contains(['%', ';']) {
        return None;
    }
    let decoded = normalized.replace("%2F", "/").replace("%5C", "/").replace("%3B", ";");
    let segments: Vec<&str> = decoded.split('/').map(|it| it.split(';').next().unwrap_or(it)).collect();
    path(&segments.join("/")).ok().filter(|lenient| lenient != normalized)
}

/// Decodes percent escapes, except those of the `preserved` characters. Invalid escapes stay.
pub(crate) fn decode<'a>(text: &'a str, preserved: &[u8]) -> Cow<'a, str> {
    if !text.contains('%') {
        return text.into();
    }
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let digits = part.get(..2).filter(|digits| digits.bytes().all(|c| c.is_ascii_hexdigit()));
        match digits.and_then(|it| u8::from_str_radix(it, 16).ok()).filter(|byte| !preserved.contains(byte)) {
            Some(byte) => bytes.extend([byte].iter().chain(&part.as_bytes()[2..])),
            None => bytes.extend(b"%".iter().chain(part.as_bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned().into()
}

/// Encodes the characters that cannot be part of a path. Existing escapes stay.
pub(crate) fn escape(path: &str) -> Cow<'_, str> {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"#<>?\\`".contains(&byte);
    if path.bytes().all(is_plain) {
        return path.into();
    }
    let mut escaped = String::new();
    for byte in path.bytes() {
        if is_plain(byte) {
            escaped.push(byte.into());
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_host_is_compared_without_port_dot_and_capitals() {
        for (authority, name) in [
            ("a.test", "a.test"),
            ("A.Test:8080", "a.test"),
            ("a.test.", "a.test"),
            ("a.test.:80", "a.test"),
            ("[2001:DB8::1]:443", "2001:db8::1"),
            ("[::1]", "::1"),
            ("10.0.0.1:", "10.0.0.1"),
        ] {
            assert_eq!(parse_host(authority).as_deref(), Ok(name), "{authority}");
        }
        for authority in
            ["", ":80", ".", "a b", "a.test:80:80", "a.test:x", "a/b", "[::1", "[::1]x", "user@a"]
        {
            assert_eq!(parse_host(authority), Err(Malformed::Host), "{authority}");
        }
    }

    #[test]
    fn spellings_of_one_path_are_equal() {
        for (raw, expected) in [
            ("/", "/"),
            ("/a/b", "/a/b"),
            ("/a//b/", "/a/b/"),
            ("/a/./b/.", "/a/b/"),
            ("/a/../b", "/b"),
            ("/../../b/..", "/"),
            ("/%61dmin", "/admin"),
            ("/x/%2e%2E/admin", "/admin"),
            ("/a%2fb", "/a%2Fb"),
            ("/a%20b", "/a%20b"),
            ("/ü", "/ü"),
            ("/a\\b", "/a%5Cb"),
        ] {
            assert_eq!(path(raw).as_deref(), Ok(expected), "{raw}");
        }
        for raw in ["", "a", "*", "/%", "/%4", "/%zz", "/%+1", "/%00", "/a\nb", "/%ü"] {
            assert_eq!(path(raw), Err(Malformed::Path), "{raw}");
        }
        assert_eq!(path(&"/a".repeat(PATH_MAX)), Err(Malformed::Path));
    }

    proptest! {
        #[test]
        fn a_path_has_one_form(raw in "(/|\\.|%2e|%2F|%61|a|b){0,12}") {
            if let Ok(first) = path(&format!("/{raw}")) {
                prop_assert_eq!(path(&first), Ok(first.clone()));
                prop_assert!(first.starts_with('/') && !first.contains("//"));
                prop_assert!(first.split('/').all(|segment| segment != "." && segment != ".."));
            }
        }

        #[test]
        fn no_text_makes_the_readers_panic(text in any::<String>()) {
            let _ = (parse_host(&text), path(&text), path(&format!("/{text}")));
        }
    }
}
