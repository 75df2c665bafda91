//! Percent-encodes characters that scripts and devices send unescaped in an HTTP/1 request target. nginx and Traefik
//! accept them, but hyper's parser does not.

use std::fmt::Write as _;

/// The position in the first line of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RequestLine {
    /// Nothing has arrived yet.
    Start,
    Path,
    Query,
    /// The scan is past the request target, or these bytes are not a request line.
    #[default]
    Done,
}

impl RequestLine {
    /// Scans the next bytes of the request. Returns the encoded bytes, or `None` if nothing needs encoding.
    pub(crate) fn encode(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut start = 0;
        if *self == Self::Start {
            start = bytes.iter().take_while(|byte| byte.is_ascii_uppercase()).count() + 1;
            *self = if start > 1 && bytes[start - 1..].starts_with(b" /") { Self::Path } else { Self::Done };
        }
        if *self == Self::Done {
            return None;
        }
        let end = bytes[start..].iter().position(u8::is_ascii_whitespace).map(|length| start + length);
        let (target, rest) = bytes[start..].split_at(end.unwrap_or(bytes.len()) - start);
        let is_utf8 = str::from_utf8(target).is_ok();
        let mut encoded: Option<Vec<u8>> = None;
        for (at, byte) in target.iter().copied().enumerate() {
            if byte == b'?' {
                *self = Self::Query;
            }
            let invalid: &[u8] = if *self == Self::Path { b"<>`" } else { b"<>\"" };
            if invalid.contains(&byte) || !byte.is_ascii() && !is_utf8 {
                let mut escape = String::new();
                let _ = write!(escape, "%{byte:02X}");
                encoded.get_or_insert_with(|| bytes[..start + at].to_vec()).extend(escape.bytes());
            } else if let Some(encoded) = &mut encoded {
                encoded.push(byte);
            }
        }
        if end.is_some() {
            *self = Self::Done;
        }
        encoded.map(|encoded| [&encoded, rest].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_target_is_encoded_however_it_is_split() {
        let request = b"GET /a`b?q={\"x\"}<\xe9` HTTP/1.1\r\nx: \"<\r\n\r\n<";
        for at in 5..request.len() {
            let mut line = RequestLine::Start;
            let parts =
                [&request[..at], &request[at..]].map(|part| line.encode(part).unwrap_or(part.to_vec()));
            assert_eq!(parts.concat(), b"GET /a%60b?q={%22x%22}%3C%E9` HTTP/1.1\r\nx: \"<\r\n\r\n<");
        }
        for other in [&b"cookie: a=<\r\n"[..], b"GET", b"", "GET /ü HTTP/1.1".as_bytes()] {
            assert_eq!(RequestLine::Start.encode(other), None);
        }
    }
}
