//! Parses the URI of a request.

use crate::Failure;
use http::{Method, Uri};
use rswarm_control::model::is_namespace_name;

/// A parsed request URI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestUri {
    /// The version of the API, if the path begins with one.
    pub(crate) version: Option<(u32, u32)>,
    /// The decoded path segments after the version. No segment is empty.
    pub(crate) path: Vec<String>,
    /// The keys and values of the query, decoded, in their order.
    pub(crate) query: Vec<(String, String)>,
}

impl RequestUri {
    pub(crate) fn read(uri: &Uri) -> Result<Self, Failure> {
        let mut path = uri.path().split('/').skip(1).map(percent_decode).collect::<Result<Vec<_>, _>>()?;
        // Some clients end the path with a slash.
        while path.last().is_some_and(String::is_empty) {
            path.pop();
        }
        let version = path.first().and_then(|first| version(first));
        if version.is_some() {
            path.remove(0);
        }
        // Reject empty segments, because an empty name would match any object.
        if path.iter().any(String::is_empty) {
            return Err(Failure::invalid("the URL path contains an empty segment"));
        }
        let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let pair = |pair: &str| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok((percent_decode(&key.replace('+', " "))?, percent_decode(&value.replace('+', " "))?))
        };
        let query = pairs.map(pair).collect::<Result<_, Failure>>()?;
        Ok(Self { version, path, query })
    }
}

/// Merges a qualified name such as `shop/web` into one path segment, because Docker clients do not escape its slash.
/// `/services/shop/logs` still means the logs of the service `shop`.
pub(crate) fn join_qualified_name(method: &Method, path: &mut Vec<String>) {
    let [kind, namespace, name, action @ ..] = path.as_slice() else { return };
    let is_qualified = match (kind.as_str(), action.is_empty() && method != Method::DELETE) {
        ("services" | "tasks", true) if name == "logs" => false,
        ("containers", may_be_action) => !may_be_action,
        ("services" | "tasks" | "networks" | "secrets" | "configs" | "volumes", may_be_action) => {
            !may_be_action || method != Method::POST
        }
        _ => false,
    };
    if is_qualified && is_namespace_name(namespace) {
        path[1] = format!("{namespace}/{name}");
        path.remove(2);
    }
}

/// Parses an API version such as `v1.41`.
pub(crate) fn version(text: &str) -> Option<(u32, u32)> {
    let (major, minor) = text.strip_prefix('v')?.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// Percent-decodes a URI component.
fn percent_decode(text: &str) -> Result<String, Failure> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let mut digit = || rest.next().and_then(|digit| char::from(digit).to_digit(16));
        let (Some(high), Some(low)) = (digit(), digit()) else {
            return Err(Failure::invalid("the URL contains invalid percent-encoding".to_owned()));
        };
        bytes.push((high * 16 + low) as u8);
    }
    String::from_utf8(bytes).map_err(|_| Failure::invalid("the URL is not valid UTF-8".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<RequestUri, u16> {
        let uri: Uri = text.parse().expect("it is an address");
        RequestUri::read(&uri).map_err(|failure| failure.status.as_u16())
    }

    #[test]
    fn a_path_is_decoded() {
        assert_eq!(percent_decode("library%2Fnginx%3A1").as_deref().ok(), Some("library/nginx:1"));
        assert!(
            percent_decode("%4").is_err() && percent_decode("%ff").is_err() && percent_decode("%zz").is_err()
        );
    }

    #[test]
    fn only_the_version_prefix_is_stripped_from_the_path() {
        assert_eq!(version("v1.41"), Some((1, 41)));
        assert_eq!((version("volumes"), version("v1"), version("1.41")), (None, None, None));
        let listed = read("/v1.41/tasks/?a=b+c&a&&").expect("it is whole");
        let query = vec![("a".to_owned(), "b c".to_owned()), ("a".to_owned(), String::new())];
        assert_eq!(listed, RequestUri { version: Some((1, 41)), path: vec!["tasks".to_owned()], query });
    }

    #[test]
    fn a_qualified_name_is_one_segment() {
        for (method, expected) in [
            (Method::GET, "services shop/web"),
            (Method::GET, "services shop logs"),
            (Method::DELETE, "services shop/logs"),
            (Method::POST, "services shop update"),
            (Method::POST, "secrets shop/key update"),
            (Method::HEAD, "containers web archive"),
            (Method::GET, "containers shop/web.1 json"),
            (Method::GET, "images shop web json"),
        ] {
            let mut path = expected.split([' ', '/']).map(String::from).collect();
            join_qualified_name(&method, &mut path);
            assert_eq!(path.join(" "), expected);
        }
    }

    #[test]
    fn an_empty_path_segment_is_rejected() {
        assert_eq!((read("/v1.41/services//update"), read("//services")), (Err(400), Err(400)));
    }
}
