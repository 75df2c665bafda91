//! Registry credentials, which clients send in the `X-Registry-Auth` header.

use crate::{AUTHOR, Client, Failure};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::HeaderMap;
use rswarm_control::images::registry_host;
use rswarm_control::model::ServiceSpec;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;

/// Parses the header into the cluster's credential format. Returns `None` for an empty object, which many clients send.
pub(crate) fn read(headers: &HeaderMap) -> Result<Option<Json>, Failure> {
    let wrong = || Failure::invalid("the X-Registry-Auth header is not Base64-encoded JSON");
    let Some(header) = headers.get("x-registry-auth").filter(|header| !header.is_empty()) else {
        return Ok(None);
    };
    // Clients use both Base64 alphabets, with or without padding.
    let text = header.to_str().map_err(|_| wrong())?.replace('+', "-").replace('/', "_");
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| wrong())?;
    let json: Json = serde_json::from_slice(&bytes).map_err(|_| wrong())?;
    let text = |key: &str| json.get(key).and_then(Json::as_str).filter(|text| !text.is_empty());
    Ok(match (text("identitytoken"), text("username")) {
        (Some(token), _) => Some(json!({ "identitytoken": token })),
        (None, Some(name)) => {
            Some(json!({ "username": name, "password": text("password").unwrap_or_default() }))
        }
        (None, None) => None,
    })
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
