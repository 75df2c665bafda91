//! An authenticated request: its target, parameters and body.

use crate::error::{ApiError, Result};
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use rswarm_client::Client;
use rswarm_control::rules::access::Caller;
use rswarm_kubernetes::json::Json as _;
use rswarm_kubernetes::manifest::Reader;
use rswarm_kubernetes::object::Object;
use rswarm_kubernetes::{patch, schema};
use rswarm_proto::v1 as pb;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum size of a body, as in Kubernetes.
const BODY_BYTES_MAX: u64 = 3 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Bodies above this size need a permit, which bounds their memory.
const LARGE_BODY_BYTES: u64 = 64 << 10;
static LARGE_BODIES: Semaphore = Semaphore::const_new(8);
const FIELD_MANAGER_CHARS_MAX: usize = 128;

const APPLY_PATCH: &str = "application/apply-patch+yaml";

pub(crate) struct Call {
    pub caller: Caller,
    pub client: Client,
    pub method: Method,
    pub headers: HeaderMap,
    /// The path, without the slashes around it.
    pub path: String,
    pub target: Target,
    pub body: Bytes,
    pub upgrade: Option<OnUpgrade>,
    /// The warnings for the response.
    pub warnings: Vec<String>,
    query: Vec<(String, String)>,
    _permit: Option<SemaphorePermit<'static>>,
}

/// The Kubernetes resource that a request path refers to. Absent parts are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub api_version: String,
    pub namespace: Option<String>,
    pub plural: String,
    pub name: String,
    pub subresource: String,
}

impl Target {
    fn parse(path: &str) -> Self {
        let segments: Vec<&str> = path.split('/').collect();
        let (api_version, rest) = match &segments[..] {
            // Treat a path with an empty segment as unknown, so that an empty name cannot turn a request for one object
            // into a request for the whole collection.
            all if all.contains(&"") => return Self::default(),
            ["api", version, rest @ ..] => ((*version).to_owned(), rest),
            ["apis", group, version, rest @ ..] => (format!("{group}/{version}"), rest),
            _ => return Self::default(),
        };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] if !matches!(rest, [] | ["status"]) => {
                (Some(decode(namespace)), rest)
            }
            _ => (None, rest),
        };
        let [plural, name] = [0, 1].map(|at| rest.get(at).map(|it| decode(it)).unwrap_or_default());
        Self {
            api_version,
            namespace,
            plural,
            name,
            subresource: rest.get(2..).unwrap_or_default().join("/"),
        }
    }

    /// The namespace; empty if the path has none.
    pub fn namespace_or_empty(&self) -> &str {
        self.namespace.as_deref().unwrap_or_default()
    }
}

impl Call {
    pub async fn receive(request: Request<Incoming>, caller: Caller, client: Client) -> Result<Self> {
        let (mut parts, body) = request.into_parts();
        let received = tokio::time::timeout(BODY_TIMEOUT, receive_body(body)).await;
        let (body, permit) = received.map_err(|_| {
            ApiError::new(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body")
        })??;
        let query = parts.uri.query().unwrap_or_default().replace('+', " ");
        let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let path = parts.uri.path().trim_matches('/').to_owned();
        Ok(Self {
            caller,
            client,
            method: parts.method,
            headers: parts.headers,
            target: Target::parse(&path),
            path,
            body,
            upgrade: parts.extensions.remove(),
            warnings: Vec::new(),
            query: pairs.map(|(name, value)| (decode(name), decode(value))).collect(),
            _permit: permit,
        })
    }

    pub fn param(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn params<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub fn flag(&self, name: &str) -> bool {
        self.param(name).is_some_and(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>> {
        let number = self.param(name).filter(|value| !value.is_empty()).map(str::parse).transpose();
        number.map_err(|_| ApiError::bad_request(format!("the parameter {name} must be a number")))
    }

    /// Whether the request is a dry run. Deletions and evictions can also set `dryRun` in their body.
    pub fn is_dry_run(&self) -> bool {
        let is_set =
            |body: Value| [&body, &body["deleteOptions"]].iter().any(|it| !it["dryRun"].items().is_empty());
        self.param("dryRun").is_some()
            || (self.method == Method::DELETE || self.target.subresource == "eviction")
                && self.json().is_ok_and(is_set)
    }

    /// Whether the body is a configuration for server-side apply.
    pub fn is_apply(&self) -> bool {
        self.method == Method::PATCH
            && self.content_type() == APPLY_PATCH
            && self.target.subresource.is_empty()
    }

    /// The request's field manager. Server-side apply requires the `fieldManager` parameter; other requests default to
    /// the program name in `User-Agent`.
    pub fn field_manager(&self) -> Result<pb::KubernetesFieldManager> {
        let apply = self.is_apply();
        let force = self.flag("force");
        let agent = self.headers.get(USER_AGENT).and_then(|it| it.to_str().ok()?.split('/').next());
        let name = match self.param("fieldManager").unwrap_or_default() {
            "" if apply => {
                return Err(ApiError::invalid("server-side apply needs the parameter fieldManager"));
            }
            "" => agent.unwrap_or("unknown").chars().take(FIELD_MANAGER_CHARS_MAX).collect(),
            name if name.chars().count() > FIELD_MANAGER_CHARS_MAX || name.contains(char::is_control) => {
                return Err(ApiError::invalid(format!(
                    "fieldManager must have at most {FIELD_MANAGER_CHARS_MAX} printable characters"
                )));
            }
            name => name.to_owned(),
        };
        if force && self.content_type() != APPLY_PATCH {
            return Err(ApiError::invalid("the parameter force is only for server-side apply"));
        }
        Ok(pb::KubernetesFieldManager { name, apply, force, subresource: self.target.subresource.clone() })
    }

    pub fn accepts(&self, text: &str) -> bool {
        self.headers.get_all(ACCEPT).iter().any(|value| value.to_str().is_ok_and(|it| it.contains(text)))
    }

    pub fn content_type(&self) -> &str {
        let value = self.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        value.and_then(|value| value.split(';').next()).unwrap_or_default().trim()
    }

    /// The body, which may be JSON, YAML or protobuf; null if it is empty.
    pub fn json(&self) -> Result<Value> {
        let parsed = match self.content_type() {
            _ if self.body.is_empty() => Ok(Value::Null),
            "application/vnd.kubernetes.protobuf" => schema::decode_protobuf(&self.body),
            APPLY_PATCH | "application/yaml" => serde_json::from_slice(&self.body).or_else(|_| {
                let mut documents = Reader::default().read_values("body", &self.body)?;
                let document = documents.pop().filter(|_| documents.is_empty());
                document.map(|(value, _)| value).ok_or_else(|| "expected one YAML document".to_owned())
            }),
            _ => serde_json::from_slice(&self.body).map_err(|error| error.to_string()),
        };
        parsed.map_err(|reason| ApiError::bad_request(format!("invalid request body: {reason}")))
    }

    /// Applies the body to an object, as the kind of patch that the content type names.
    pub fn patch(&self, object: &mut Object) -> Result<()> {
        let kind = object.kind().to_owned();
        let body = self.json()?;
        let patched = match self.content_type() {
            "application/strategic-merge-patch+json" | APPLY_PATCH => {
                patch::strategic(&kind, &mut object.0, &body)
            }
            "application/merge-patch+json" => patch::merge(&mut object.0, &body),
            "application/json-patch+json" => patch::json(&mut object.0, &body),
            other => {
                return Err(ApiError::new(
                    StatusCode::UNSUPPORTED_MEDIA_TYPE,
                    format!("unsupported patch type {other:?}"),
                ));
            }
        };
        patched.map_err(ApiError::invalid)
    }
}

async fn receive_body(body: Incoming) -> Result<(Bytes, Option<SemaphorePermit<'static>>)> {
    let is_large = body.size_hint().upper().is_none_or(|bytes| bytes > LARGE_BODY_BYTES);
    let permit = if is_large { LARGE_BODIES.acquire().await.ok() } else { None };
    match Limited::new(body, BODY_BYTES_MAX as usize).collect().await {
        Ok(body) => Ok((body.to_bytes(), permit)),
        Err(error) if error.is::<LengthLimitError>() => Err(ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the request body exceeds {} MiB", BODY_BYTES_MAX >> 20),
        )),
        Err(_) => Err(ApiError::bad_request("the request body is incomplete")),
    }
}

fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_its_target() {
        for (path, expected) in [
            ("api/v1/namespaces/shop", "v1||namespaces|shop|"),
            ("api/v1/namespaces/shop/pods", "v1|shop|pods||"),
            ("apis/apps/v1/namespaces/shop/deployments/a%3Ab/scale", "apps/v1|shop|deployments|a:b|scale"),
            ("api/v1/namespaces//pods", "||||"),
            ("apis/apps", "||||"),
        ] {
            let it = Target::parse(path);
            assert_eq!(
                [it.api_version, it.namespace.unwrap_or_default(), it.plural, it.name, it.subresource]
                    .join("|"),
                expected
            );
        }
    }
}
