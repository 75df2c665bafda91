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
/// All its paths begin so.
const PATH: &str = "/client/v4";

/// Its URL in the room's network.
pub fn url() -> String {
    format!("http://127.0.0.1:{PORT}{PATH}")
}

pub async fn serve(zone: Zone) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, PORT)).await.expect("the port is free");
    while let Ok((stream, _)) = listener.accept().await {
        let zone = zone.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let zone = zone.clone();
            async move { Ok::<_, Infallible>(answer(&zone, request).await) }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn answer(zone: &Zone, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let method = request.method().clone();
    let path = request.uri().path().strip_prefix(PATH).unwrap_or_default().to_owned();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let is_allowed =
        request.headers().get("authorization").is_some_and(|output| output == "Bearer let me in");
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let requested =
        |name: &str| query.split('&').find_map(|part| part.strip_prefix(name)).unwrap_or_default();
    let result = match (method, path.as_str()) {
        _ if !is_allowed => Err("Invalid access token"),
        (Method::GET, "/zones") if requested("name=") == "a.test" => {
            Ok(json!([{ "id": "z1", "name": "a.test", "name_servers": ["127.0.0.1"] }]))
        }
        (Method::GET, "/zones") => Ok(json!([])),
        (Method::GET, "/zones/z1/dns_records") => {
            let texts = zone
                .texts()
                .into_iter()
                .filter(|text| zone.name(text).as_deref() == Some(requested("name=")));
            let record =
                |text: String| json!({ "id": text, "type": "TXT", "content": format!("\"{text}\"") });
            Ok(texts.map(record).collect())
        }
        (Method::POST, "/zones/z1/dns_records") => {
            let record: Value = serde_json::from_slice(&body).unwrap_or_default();
            let word = |key: &str| record[key].as_str().unwrap_or_default().trim_matches('"').to_owned();
            zone.write(&word("name"), &word("content"));
            Ok(json!({ "id": word("content") }))
        }
        (Method::DELETE, path) => {
            zone.remove(path.rsplit('/').next().unwrap_or_default());
            Ok(json!({}))
        }
        _ => Err("Could not route to the path"),
    };
    let (status, output) = match result {
        Ok(result) => (200, json!({ "success": true, "errors": [], "result": result })),
        Err(why) => {
            let errors = json!([{ "code": 1000, "message": why }]);
            (400, json!({ "success": false, "errors": errors, "result": null }))
        }
    };
    Response::builder().status(status).body(Full::new(output.to_string().into())).expect("a valid answer")
}
