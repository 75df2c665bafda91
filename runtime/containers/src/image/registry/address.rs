//! URLs in registry responses: redirect targets and same-origin checks.

use http::header::{CONTENT_RANGE, HeaderMap, LOCATION};
use http::{Response, Uri};
use hyper::body::Incoming;

use super::RequestError;

/// The scheme, host and port of a URL. A default port is omitted, because some proxies spell it out.
pub fn url_origin(url: &str) -> String {
    let Ok(uri) = url.parse::<Uri>() else { return String::new() };
    let scheme = uri.scheme_str().unwrap_or_default();
    let host = uri.host().unwrap_or_default();
    let port = uri.port_u16().filter(|port| !matches!((scheme, *port), ("https", 443) | ("http", 80)));
    let port = port.map_or(String::new(), |port| format!(":{port}"));
    format!("{scheme}://{}{port}", host.to_ascii_lowercase())
}

/// Whether two URLs name the same host, on whatever port.
pub fn is_same_host(one: &str, other: &str) -> bool {
    let host = |url: &str| Some(url.parse::<Uri>().ok()?.host()?.to_ascii_lowercase());
    host(one).is_some_and(|one| host(other) == Some(one))
}

/// Upgrades a URL to HTTPS. Port 80 becomes the default HTTPS port; other ports are kept.
pub fn with_tls(url: &str) -> String {
    let Some(rest) = url.strip_prefix("http://") else { return url.to_owned() };
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    format!("https://{}{path}", host.strip_suffix(":80").unwrap_or(host))
}

/// The target of a redirect. A relative target is resolved against the host of the request.
pub fn redirect_target(response: &Response<Incoming>, from: &str) -> Result<String, RequestError> {
    let to = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    match to {
        Some(to) if to.starts_with("http://") || to.starts_with("https://") => Ok(to.to_owned()),
        Some(to) if to.starts_with('/') && !to.starts_with("//") => Ok(format!("{}{to}", url_origin(from))),
        _ => Err(RequestError::Protocol("the response has no valid Location header".into())),
    }
}

/// The offset of the first byte in a partial response, from `Content-Range: bytes 100-199/200`.
pub fn content_range_start(headers: &HeaderMap) -> Option<u64> {
    let range = headers.get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split('-').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_scheme_host_and_port() {
        assert_eq!(url_origin("https://a:5/b?c"), "https://a:5");
        for (one, other) in [("https://a/b", "https://A:443/c"), ("http://[::1]/b", "http://[::1]:80")] {
            assert_eq!(url_origin(one), url_origin(other));
        }
        for other in ["http://a/b", "https://a.evil/b", "https://a:80/b", "http://a:443/b"] {
            assert_ne!(url_origin("https://a/b"), url_origin(other));
        }
    }

    #[test]
    fn an_address_without_tls_becomes_one_with_tls() {
        for (describe_error, with) in [
            ("http://harbor.lan/service/token", "https://harbor.lan/service/token"),
            ("http://harbor.lan:80?x", "https://harbor.lan?x"),
            ("http://harbor.lan:8080/x", "https://harbor.lan:8080/x"),
            ("https://harbor.lan/x", "https://harbor.lan/x"),
        ] {
            assert_eq!(with_tls(describe_error), with);
        }
    }

    #[test]
    fn hosts_are_compared_without_ports() {
        assert!(is_same_host("http://a/b", "https://A:8443/c"));
        assert!(!is_same_host("https://a/b", "https://a.evil/b"));
        assert!(!is_same_host("", ""));
    }
}
