//! The part of Cloudflare's API that writes records, for the one zone `a.test` and the token `let me in`.

use super::Zone;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use tokio::net::TcpListener;

const PORT: u16 = 14001;
/// The prefix of all API paths.
const PATH_PREFIX: &str = "/client/v4";

/// The API's URL in the sandbox.
pub fn url() -> String {
    format!("http://127.0.0.1:{PORT}{PATH_PREFIX}")
}

pub async fn serve(zone: Zone) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, PORT)).await.expect("the port is free");
    while let Ok((stream, _)) = listener.accept().await {
        let zone = zone.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let zone = zone.clone();
            async move { Ok::<_, Infallible>(respond(&zone, request).await) }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn respond(zone: &Zone, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let method = request.method().clone();
    let path = request.uri().path().strip_prefix(PATH_PREFIX).unwrap_or_default().to_owned();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let is_allowed = request.headers().get("authorization").is_some_and(|value| value == "Bearer let me in");
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let query_param =
        |name: &str| query.split('&').find_map(|part| part.strip_prefix(name)).unwrap_or_default();
    let result = match (method, path.as_str()) {
        _ if !is_allowed => Err("Invalid access token"),
        (Method::GET, "/zones") if query_param("name=") == "a.test" => {
            Ok(json!([{ "id": "z1", "name": "a.test", "name_servers": ["127.0.0.1"] }]))
        }
        (Method::GET, "/zones") => Ok(json!([])),
        (Method::GET, "/zones/z1/dns_records") => {
            let texts = zone
                .txt_values()
                .into_iter()
                .filter(|text| zone.name(text).as_deref() == Some(query_param("name=")));
            let record =
                |text: String| json!({ "id": text, "type": "TXT", "content": format!("\"{text}\"") });
            Ok(texts.map(record).collect())
        }
        (Method::POST, "/zones/z1/dns_records") => {
            let record: Value = serde_json::from_slice(&body).unwrap_or_default();
            let field = |key: &str| record[key].as_str().unwrap_or_default().trim_matches('"').to_owned();
            zone.write(&field("name"), &field("content"));
            Ok(json!({ "id": field("content") }))
        }
        (Method::DELETE, path) => {
            zone.remove(path.rsplit('/').next().unwrap_or_default());
            Ok(json!({}))
        }
        _ => Err("Could not route to the path"),
    };
    let (status, payload) = match result {
        Ok(result) => (200, json!({ "success": true, "errors": [], "result": result })),
        Err(why) => {
            let errors = json!([{ "code": 1000, "message": why }]);
            (400, json!({ "success": false, "errors": errors, "result": null }))
        }
    };
    Response::builder().status(status).body(Full::new(payload.to_string().into())).expect("a valid response")
}
