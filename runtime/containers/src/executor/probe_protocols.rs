//! TLS for HTTPS probes, and the gRPC health checking protocol (`grpc.health.v1.Health/Check`).

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const RESPONSE_BYTES_MAX: usize = 4096;

/// Starts TLS without verifying the certificate, as Kubernetes does. The connection never leaves the container.
pub(super) async fn start_tls(stream: TcpStream) -> Result<TlsStream<TcpStream>> {
    let config = rswarm_https::unverified::client_config();
    Ok(TlsConnector::from(Arc::new(config)).connect("localhost".try_into()?, stream).await?)
}

/// Succeeds if the service's status is `SERVING`.
pub(super) async fn check_grpc(stream: TcpStream, port: u16, service: &str) -> Result<()> {
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let mut driver = tokio::task::JoinSet::new();
    driver.spawn(connection);
    let request = http::Request::post(format!("http://localhost:{port}/grpc.health.v1.Health/Check"))
        .header(http::header::CONTENT_TYPE, "application/grpc")
        .header(http::header::TE, "trailers")
        .body(Full::new(encode_check_request(service)))?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|error| anyhow!("{error}"))?;
    // `grpc-status` is in the trailers, or in the headers of a Trailers-Only response.
    match body.trailers().unwrap_or(&head.headers).get("grpc-status").and_then(|it| it.to_str().ok()) {
        Some("0") => {}
        Some("5") => bail!("the server does not know the service {service:?}"),
        Some("12") => bail!("the server does not implement grpc.health.v1.Health"),
        Some(code) => bail!("gRPC status {code}"),
        None => bail!("not a gRPC response (HTTP {})", head.status),
    }
    // Expect an uncompressed gRPC frame (5-byte prefix) whose Protobuf field 1 is the serving status.
    match body.to_bytes()[..] {
        [0, _, _, _, _, 0x08, 1, ..] => Ok(()),
        [0, _, _, _, _, 0x08, 2, ..] => bail!("NOT_SERVING"),
        _ => bail!("UNKNOWN"),
    }
}

/// Encodes a `HealthCheckRequest` for `service` as a length-prefixed gRPC message.
fn encode_check_request(service: &str) -> Bytes {
    let mut message = vec![0x0a];
    let mut length = service.len();
    while length >= 0x80 {
        message.push(length as u8 | 0x80);
        length >>= 7;
    }
    message.push(length as u8);
    message.extend(service.bytes());
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    async fn socket_pair() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_grpc_probe_passes_only_if_the_service_is_serving() {
        for (code, status, expected) in
            [(0, 1, "passed"), (0, 2, "NOT_SERVING"), (12, 1, "does not implement")]
        {
            let (client, server) = socket_pair().await;
            let service =
                hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| async move {
                    assert_eq!(
                        request.into_body().collect().await.unwrap().to_bytes()[..],
                        *b"\0\0\0\0\x04\n\x02db"
                    );
                    let mut trailers = http::HeaderMap::new();
                    trailers.insert("grpc-status", http::HeaderValue::from(code));
                    let body = Full::new(Bytes::from(vec![0_u8, 0, 0, 0, 2, 8, status]));
                    Ok::<_, Infallible>(http::Response::new(
                        body.with_trailers(std::future::ready(Some(Ok(trailers)))),
                    ))
                });
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(server), service));
            let result =
                check_grpc(client, 1, "db").await.map_or_else(|it| it.to_string(), |()| "passed".into());
            assert!(result.contains(expected), "{result}");
        }
    }

    #[tokio::test]
    async fn an_https_probe_accepts_a_self_signed_certificate_for_another_name() {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate =
            rcgen::CertificateParams::new(["app.test".to_owned()]).unwrap().self_signed(&key).unwrap();
        let config =
            rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap())
                .unwrap();
        let (client, server) = socket_pair().await;
        let accepted = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(server);
        let (client, server) = tokio::join!(start_tls(client), accepted);
        assert!(client.is_ok() && server.is_ok());
    }
}
