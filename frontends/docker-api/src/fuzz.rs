//! Entry points for untrusted bytes, used by the fuzzer (`fuzz/` beside the workspace) and by the tests that replay its
//! inputs. No input may cause a panic, and an accepted URI must survive a round trip.

use crate::address::RequestUri;
use crate::timestamp::parse_timestamp;
use crate::{Filters, exec, volumes};
use http::Uri;
use rswarm_control::model::{FileObjectKind, ServiceSpec};
use rswarm_formats::docker::read::{self, AbsentKeys};
use rswarm_formats::docker::service::sparse_spec;
use rswarm_formats::docker::value::Value;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The filters that are parsed from a URI.
const FILTERS: [&str; 4] = ["id", "label", "name", "until"];

/// Fuzzes a request URI: a path and a query, which may contain filters and timestamps.
pub fn address(bytes: &[u8]) {
    let Ok(Ok(address)) = Uri::try_from(bytes).map(|uri| RequestUri::read(&uri)) else { return };
    // Escaping may make it exceed the maximum URI length.
    if let Ok(uri) = Uri::try_from(encode_uri(&address)) {
        assert_eq!(RequestUri::read(&uri).ok(), Some(address.clone()), "{uri} does not round-trip");
    }
    for (_, value) in &address.query {
        filters(value);
        let _ = parse_timestamp(value);
    }
}

/// Fuzzes a JSON request body: a service, network, secret, config, volume or exec configuration.
pub fn body(bytes: &[u8]) {
    let Ok(json) = serde_json::from_slice::<Json>(bytes) else { return };
    if let Ok((draft, _)) = read::parse_service(&json, AbsentKeys::Default) {
        check_round_trip(&draft.spec);
    }
    let _ = read::parse_network(&json);
    for kind in [FileObjectKind::Secret, FileObjectKind::Config] {
        let _ = read::parse_file_object(&json, kind);
    }
    let _ = volumes::parse_create_request(&json);
    let _ = exec::parse_exec_config(&json);
}

/// Checks a round trip, because clients update a service by sending back a modified copy.
fn check_round_trip(spec: &ServiceSpec) {
    let text = Value::from(sparse_spec(spec)).to_json();
    let json = serde_json::from_str(&text).expect("services are written as JSON");
    let _ = read::parse_service(&json, AbsentKeys::Kept(spec));
}

/// Parses filters in both the current and the legacy format.
fn filters(text: &str) {
    let Ok(filters) = Filters::read(text, &FILTERS) else { return };
    let lists: BTreeMap<&str, &[String]> = FILTERS.iter().map(|name| (*name, filters.values(name))).collect();
    let old = Filters::read(&json!(lists).to_string(), &FILTERS).expect("lists are filters too");
    for name in FILTERS {
        assert_eq!(old.values(name), filters.values(name), "{name}");
        let _ = filters.labels(name, &BTreeMap::new());
    }
}

/// Serializes a URI, percent-encoding all bytes and not only the reserved ones.
fn encode_uri(address: &RequestUri) -> String {
    let mut text = address.version.map(|(major, minor)| format!("/v{major}.{minor}")).unwrap_or_default();
    for part in &address.path {
        text.push('/');
        escape(part, &mut text);
    }
    if text.is_empty() {
        text.push('/');
    }
    for (number, (key, value)) in address.query.iter().enumerate() {
        text.push(if number == 0 { '?' } else { '&' });
        escape(key, &mut text);
        text.push('=');
        escape(value, &mut text);
    }
    text
}

fn escape(part: &str, text: &mut String) {
    for byte in part.bytes() {
        // Writing to a string cannot fail.
        let _ = write!(text, "%{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::path::Path;

    /// Calls `each` with every input in this target's corpus.
    fn replay(target: &str, each: impl Fn(&[u8])) {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos-tests/fuzz/corpus").join(target);
        let mut count = 0;
        for file in std::fs::read_dir(&corpus).expect("the corpus is here") {
            let path = file.expect("it can be read").path();
            println!("{}", path.display());
            each(&std::fs::read(path).expect("it can be read"));
            count += 1;
        }
        assert!(count >= 5, "{} is nearly empty", corpus.display());
    }

    #[test]
    fn request_fuzz_corpus_passes() {
        replay("docker_address", address);
        replay("docker_body", body);
    }

    proptest! {
        #[test]
        fn a_uri_round_trips(
            path in prop::collection::vec("\\PC{1,8}", 0..5),
            query in prop::collection::vec(("\\PC{0,8}", "\\PC{0,8}"), 0..5),
        ) {
            let sent = RequestUri { version: Some((1, 41)), path, query };
            let uri = Uri::try_from(encode_uri(&sent)).expect("it is an address");
            prop_assert_eq!(RequestUri::read(&uri).ok(), Some(sent));
        }

        #[test]
        fn uri_parsing_never_panics(path in "[/v0-9.%a-f+]{0,16}", query in "[a-f%+&={}\":\\[\\]]{0,32}") {
            address(format!("/{path}?{query}").as_bytes());
        }

        #[test]
        fn filter_parsing_never_panics(name in "id|label|size", value in "\\PC{0,16}", on in any::<bool>()) {
            let mut values = json!({});
            values[value.as_str()] = json!(on);
            for values in [values, json!([value]), json!(value)] {
                let mut all = json!({});
                all[name.as_str()] = values;
                filters(&all.to_string());
            }
            filters(&value);
        }
    }
}
