//! The HTTP headers that a gateway removes, adds and changes.

use http::header::{
    CONNECTION, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING,
};
use std::collections::BTreeMap;

/// Hop-by-hop headers, which are not forwarded. `Connection` may list more.
const HOP_BY_HOP: [&str; 7] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// Removes hop-by-hop headers. `TE: trailers` is preserved, because trailers are forwarded.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) {
    if !headers.keys().any(|name| name == TE || HOP_BY_HOP.contains(&name.as_str())) {
        return;
    }
    let connection_headers: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    let wants_trailers = headers.get_all(TE).iter().any(|value| {
        value.to_str().is_ok_and(|value| value.split(',').any(|coding| coding.trim() == "trailers"))
    });
    for name in connection_headers.iter().filter(|name| **name != HOST && **name != TRAILER) {
        headers.remove(name);
    }
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
    headers.remove(TE);
    if wants_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
}

/// Whether `chunked` is the only transfer coding. Other codings would be lost when `Transfer-Encoding` is stripped.
pub(crate) fn is_only_chunked(headers: &HeaderMap) -> bool {
    headers.get_all(TRANSFER_ENCODING).iter().all(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked"))
}

/// Joins multiple `Cookie` headers, which HTTP/2 allows, into the single header that HTTP/1 requires.
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

/// A host as a header value. It shares the bytes of the `Host` header if they are the same.
pub(crate) fn host_value(headers: &HeaderMap, host: &str) -> Option<HeaderValue> {
    headers.get(HOST).filter(|value| *value == host).cloned().or_else(|| HeaderValue::from_str(host).ok())
}

/// The value of a client's cookie.
pub(crate) fn cookie(headers: &HeaderMap, name: &str) -> Option<String> {
    let fields = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies =
        fields.flat_map(|value| value.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    cookies.find(|(candidate, _)| *candidate == name).map(|(_, value)| value.to_owned())
}

/// Sets a session cookie.
pub(crate) fn set_session_cookie(headers: &mut HeaderMap, name: &str, value: &str, is_tls: bool) {
    let secure = if is_tls { "; Secure" } else { "" };
    if let Ok(cookie) =
        HeaderValue::from_str(&format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure}"))
    {
        headers.append(SET_COOKIE, cookie);
    }
}

/// Sets headers. An empty value removes the header.
pub(crate) fn apply_header_changes(headers: &mut HeaderMap, changes: &BTreeMap<String, String>) {
    for (name, value) in changes {
        set(headers, name, value);
    }
}

/// Removes the headers whose names match. Underscores are converted to hyphens before `is_match` is called, because
/// many applications treat `X_Real_Ip` as `X-Real-Ip`.
pub(crate) fn remove(headers: &mut HeaderMap, is_match: impl Fn(&str) -> bool) {
    let is_match = |name: &&HeaderName| match name.as_str() {
        name if name.contains('_') => is_match(&name.replace('_', "-")),
        name => is_match(name),
    };
    let names: Vec<HeaderName> = headers.keys().filter(is_match).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Sets a header; an empty value removes it. Invalid names and values are omitted.
pub(crate) fn set(headers: &mut HeaderMap, name: &str, value: &str) {
    let Ok(name) = name.parse::<HeaderName>() else { return };
    let hyphenated = name.as_str().replace('_', "-");
    remove(headers, |candidate| candidate == hyphenated);
    match HeaderValue::from_str(value) {
        Ok(value) if !value.is_empty() => headers.insert(name, value),
        _ => headers.remove(name),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&'static str, &'static str)]) -> HeaderMap {
        let field = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        fields.iter().map(field).collect()
    }

    fn names(headers: &HeaderMap) -> Vec<&str> {
        let mut names: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn hop_by_hop_headers_are_stripped() {
        let mut head = headers(&[
            ("connection", "close, X-Secret, host"),
            ("x-secret", "1"),
            ("host", "a.test"),
            ("te", "gzip, trailers"),
            ("keep-alive", "timeout=5"),
            ("accept", "*/*"),
        ]);
        strip_hop_by_hop(&mut head);
        assert_eq!(names(&head), ["accept", "host", "te"]);
        assert_eq!(head[TE], "trailers");
    }

    #[test]
    fn setting_a_header_removes_its_alternative_spellings() {
        let mut head = headers(&[("x_user", "root"), ("x-user", "eve"), ("x_users", "1")]);
        set(&mut head, "X-User", "ann");
        assert_eq!(names(&head), ["x-user", "x_users"]);
        assert_eq!(head["x-user"], "ann");
        head.insert("x_user", HeaderValue::from_static("root"));
        set(&mut head, "x-user", "");
        assert_eq!(names(&head), ["x_users"]);
    }

    #[test]
    fn cookies_are_joined_and_changes_applied() {
        let mut head = headers(&[("cookie", "a=1"), ("cookie", "b=2"), ("server", "x")]);
        join_cookies(&mut head);
        assert_eq!(head.get_all(COOKIE).iter().collect::<Vec<_>>(), ["a=1; b=2"]);
        let changes = [("Server", ""), ("X-Frame-Options", "DENY"), ("not a name", "1"), ("x-bad", "a\nb")];
        apply_header_changes(
            &mut head,
            &changes.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        );
        assert_eq!(names(&head), ["cookie", "x-frame-options"]);
    }
}
