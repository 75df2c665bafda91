//! Registry credentials, which clients send in the `X-Registry-Auth` and `X-Registry-Config` headers.

use crate::{AUTHOR, Client, Failure};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::HeaderMap;
use rswarm_control::model::ServiceSpec;
use rswarm_control::rules::images::registry_host;
use rswarm_formats::docker::get_ignoring_case;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// Parses the header into the cluster's credential format. Returns `None` for an empty object, which many clients send.
pub(crate) fn read(headers: &HeaderMap) -> Result<Option<Json>, Failure> {
    Ok(to_cluster_credentials(&decode(headers, "X-Registry-Auth")?))
}

/// The credentials for a build in the cluster's format, by registry host.
pub(crate) fn read_all(headers: &HeaderMap) -> Result<BTreeMap<String, Bytes>, Failure> {
    let entry = |(address, json): (&String, &Json)| {
        let host = match address.rsplit("://").next()?.split('/').next()? {
            "index.docker.io" | "registry-1.docker.io" => "docker.io",
            host => host,
        };
        Some((host.to_owned(), to_cluster_credentials(json)?.to_string().into()))
    };
    Ok(decode(headers, "X-Registry-Config")?.as_object().into_iter().flatten().filter_map(entry).collect())
}

fn decode(headers: &HeaderMap, name: &str) -> Result<Json, Failure> {
    let invalid = || Failure::invalid(format!("the {name} header is not Base64-encoded JSON"));
    let Some(header) = headers.get(name).filter(|header| !header.is_empty()) else {
        return Ok(Json::Null);
    };
    // Clients use both Base64 alphabets, with or without padding.
    let text = header.to_str().map_err(|_| invalid())?.replace('+', "-").replace('/', "_");
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| invalid())?;
    serde_json::from_slice(&bytes).map_err(|_| invalid())
}

fn to_cluster_credentials(json: &Json) -> Option<Json> {
    // The Python SDK capitalizes the keys of credentials that come from a credential store.
    let text = |key: &str| get_ignoring_case(json, key).as_str().filter(|text| !text.is_empty());
    match (text("identitytoken"), text("username")) {
        (Some(token), _) => Some(json!({ "identitytoken": token })),
        (None, Some(name)) => {
            Some(json!({ "username": name, "password": text("password").unwrap_or_default() }))
        }
        (None, None) => None,
    }
}

/// Stores credentials in the cluster for the registries of a service's images, replacing any earlier credentials.
pub(crate) async fn store(
    client: &mut Client,
    credentials: Option<Json>,
    spec: &ServiceSpec,
) -> Result<(), Failure> {
    let Some(credentials) = credentials else { return Ok(()) };
    let payload = client.add_payload(credentials.to_string().into()).await?;
    let registries: BTreeSet<&str> =
        spec.task.containers.iter().map(|container| registry_host(&container.image)).collect();
    for registry in registries {
        client.store_credentials(registry, &payload, AUTHOR).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};

    #[test]
    fn build_credentials_are_keyed_by_host() {
        let ann = json!({ "Username": "ann", "Password": "x" });
        let json = json!({ "https://index.docker.io/v1/": ann, "lan:5000": ann, "empty": {} });
        let mut headers = HeaderMap::new();
        headers
            .insert("x-registry-config", BASE64_URL_SAFE.encode(json.to_string()).parse().expect("a value"));
        assert_eq!(
            Vec::from_iter(read_all(&headers).expect("it is valid").keys()),
            ["docker.io", "lan:5000"]
        );
    }

    #[test]
    fn credentials_are_read_in_all_forms() {
        let output = |text: String| {
            let mut headers = HeaderMap::new();
            headers.insert("x-registry-auth", text.parse().expect("a value"));
            read(&headers).map_err(|failure| failure.status.as_u16())
        };
        let json = r#"{"username":"ann","password":"~~~???","serveraddress":"lan:5000"}"#;
        let ann = Some(json!({ "username": "ann", "password": "~~~???" }));
        for engine in [BASE64_STANDARD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD] {
            assert_eq!(output(engine.encode(json)), Ok(ann.clone()));
        }
        let token = output(BASE64_URL_SAFE.encode(r#"{"username":"ann","identitytoken":"t"}"#));
        assert_eq!(token, Ok(Some(json!({ "identitytoken": "t" }))));
        assert_eq!((output(BASE64_URL_SAFE.encode("{}")), output(String::new())), (Ok(None), Ok(None)));
        assert_eq!((output("!".to_owned()), output(BASE64_URL_SAFE.encode("x"))), (Err(400), Err(400)));
        assert_eq!(read(&HeaderMap::new()).ok(), Some(None));
    }
}
