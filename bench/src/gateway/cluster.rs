//! The gateways of three nodes: the time until all of them serve a changed route, and until a new service has a valid
//! certificate on all of them. An in-process ACME server issues the certificates.

use super::load::config;
use crate::authority::{self, AcmeServer};
use crate::figure::{Figure, Of, Samples};
use crate::site::Site;
use crate::{demo_service, note};
use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use rswarm_control::certificates::ORDERS_MAX;
use rswarm_control::http::GATEWAY_PORTS;
use rswarm_control::model::{HttpRoute, ServiceSpec};
use rswarm_proto::v1 as pb;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The number of nodes.
pub const NODES: u8 = 3;
/// The number of changes in each trial. One takes much less time than a certificate.
const CHANGES: usize = 10;
/// The service whose route changes.
const SERVICE: &str = "bench-route";
/// The timeout for all gateways to respond.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two requests to a gateway.
const PAUSE: Duration = Duration::from_millis(5);

/// Changes a route ten times and orders a certificate, `trials` times.
pub async fn run(site: &Site, trials: usize) -> Result<Vec<Figure>> {
    let leader = site.whole().await?;
    let changes = changes(site, &leader, trials * CHANGES).await.context("changes of a route")?;
    let certificates = certificates(site, &leader, trials).await.context("new certificates")?;
    let figures = [
        Figure::new(
            "gateway.change_ms",
            "a changed route, from the answer to the request until three nodes follow it, the slowest",
            Of::Max,
            &changes,
            "ms",
        )
        .map(|figure| figure.target("<=100")),
        Figure::new(
            "gateway.certificate_s",
            "service create until three nodes answer with a valid certificate, the slowest",
            Of::Max,
            &certificates,
            "s",
        )
        .map(|figure| figure.target("<=5")),
    ];
    Ok(figures.into_iter().flatten().collect())
}

/// Milliseconds until all gateways serve a changed route.
async fn changes(site: &Site, leader: &str, count: usize) -> Result<Samples> {
    // The cluster orders no certificates for hosts without a dot.
    let host = |number: usize| format!("change-{number}");
    site.create(leader, &routed(SERVICE, &host(0))?).await?;
    answered(site, &host(0), None).await?;
    let mut samples = Samples::default();
    for number in 1..=count {
        let host = host(number);
        let route: HttpRoute = host.parse()?;
        site.update(leader, SERVICE, |spec| spec.endpoint.http = vec![route.clone()]).await?;
        let changed = Instant::now();
        answered(site, &host, None).await?;
        samples.push(changed.elapsed().as_secs_f64() * 1e3);
    }
    note(&format!("a route has changed {count} times"));
    Ok(samples)
}

/// Seconds until all gateways serve a new service with a valid certificate.
async fn certificates(site: &Site, leader: &str, trials: usize) -> Result<Samples> {
    let machine = site.names().last().context("a lab has a node")?;
    let acme_server = Arc::new(AcmeServer::new(site.address(machine)?, |_, _| false)?);
    for listener in site.listen(authority::PORT)? {
        tokio::spawn(acme_server.clone().serve(listener));
    }
    let acme = pb::Acme {
        email: "bench@a.test".into(),
        server: authority::directory(),
        eab_kid: Default::default(),
        eab_secret: Default::default(),
    };
    let request = pb::UpdateClusterRequest { acme: Some(acme), ..Default::default() };
    let ordering = site.client(leader).await?.control.update_cluster(request).await;
    ordering.context("the cluster orders no certificates")?;
    let tls = trusting(&acme_server)?;
    let mut samples = Samples::default();
    let trials = trials.min(ORDERS_MAX);
    for number in 1..=trials {
        let (name, host) = (format!("bench-certificate-{number}"), format!("certificate-{number}.test"));
        let spec = routed(&name, &host)?;
        let requested = Instant::now();
        site.create(leader, &spec).await?;
        answered(site, &host, Some(&tls)).await?;
        let took = requested.elapsed().as_secs_f64();
        note(&format!("certificate {number} of {trials}: on all nodes after {took:.2} s"));
        samples.push(took);
        site.remove(leader, &name).await?;
    }
    Ok(samples)
}

/// A single-task service with a route for `host`.
fn routed(name: &str, host: &str) -> Result<ServiceSpec> {
    let route: HttpRoute = host.parse()?;
    let mut spec = demo_service(name, 1);
    spec.endpoint.http = vec![route];
    Ok(spec)
}

/// A TLS client configuration that trusts only this CA.
fn trusting(acme_server: &AcmeServer) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(acme_server.root_pem().as_bytes())?)?;
    config(&roots, "http/1.1")
}

/// Waits until a task responds for `host` through every node's gateway, over TLS if `tls` is set.
async fn answered(site: &Site, host: &str, tls: Option<&Arc<ClientConfig>>) -> Result<()> {
    let port = GATEWAY_PORTS[usize::from(tls.is_some())];
    let requested = site.names().iter().map(|node| async move {
        let gateway = SocketAddr::from((site.address(node)?, port));
        let answered = async {
            while !is_answered(gateway, host, tls).await {
                tokio::time::sleep(PAUSE).await;
            }
        };
        let late = || format!("{node} does not answer for {host} within {} s", WAIT_TIMEOUT.as_secs());
        timeout(WAIT_TIMEOUT, answered).await.with_context(late)
    });
    try_join_all(requested).await?;
    Ok(())
}

/// Whether a task responds for `host` through a gateway.
async fn is_answered(gateway: SocketAddr, host: &str, tls: Option<&Arc<ClientConfig>>) -> bool {
    matches!(timeout(RESPONSE_TIMEOUT, ask(gateway, host, tls)).await, Ok(Ok(true)))
}

async fn ask(gateway: SocketAddr, host: &str, tls: Option<&Arc<ClientConfig>>) -> Result<bool> {
    let stream = TcpStream::connect(gateway).await?;
    match tls {
        None => succeeds(stream, host).await,
        Some(tls) => {
            let name = ServerName::try_from(host.to_owned())?;
            succeeds(TlsConnector::from(tls.clone()).connect(name, stream).await?, host).await
        }
    }
}

/// Whether a request on this connection gets a successful response.
async fn succeeds(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> Result<bool> {
    let request = format!("GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut start = [0; 12];
    stream.read_exact(&mut start).await?;
    Ok(start.ends_with(b" 200"))
}

#[cfg(test)]
mod tests {
    use super::super::load::HOST;
    use super::super::{backend, proxy};
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn an_answer_counts_only_with_a_certificate_of_the_authority() {
        let acme_server = || AcmeServer::new(Ipv4Addr::LOCALHOST, |_, _| false).expect("an authority");
        let (own, other) = (acme_server(), acme_server());
        let directory = tempfile::tempdir().expect("a directory");
        let (chain, key) = own.issue(&[HOST]).expect("a certificate");
        std::fs::write(directory.path().join("cert.pem"), chain).expect("it is written");
        std::fs::write(directory.path().join("key.pem"), key).expect("it is written");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let backend = backend::start().await.expect("a backend");
            let site = proxy::Site { directory: directory.path().into(), backend };
            let ports = proxy::serve_here(&site).await.expect("a gateway");
            let [own, other] = [own, other].map(|acme_server| trusting(&acme_server).expect("a certificate"));
            assert!(is_answered(ports.tls, HOST, Some(&own)).await);
            assert!(!is_answered(ports.tls, HOST, Some(&other)).await, "its authority is not trusted");
            assert!(is_answered(ports.plain, HOST, None).await);
            assert!(!is_answered(ports.plain, "other.test", None).await, "there is no such route");
        });
    }
}
