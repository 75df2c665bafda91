//! The gateways of three nodes: the time until all of them serve a changed route, and until a new service has a valid
//! certificate on all of them. An in-process ACME server issues the certificates.

use super::load::config;
use crate::acme::{self, AcmeServer};
use crate::figure::{Figure, Samples, Stat};
use crate::testbed::Testbed;
use crate::{demo_service, log_progress};
use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use rswarm_control::model::{HttpRoute, ServiceSpec};
use rswarm_control::rules::certificates::ORDERS_MAX;
use rswarm_control::rules::http::GATEWAY_PORTS;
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
const CHANGES_PER_TRIAL: usize = 10;
/// The service whose route changes.
const SERVICE: &str = "bench-route";
/// The timeout for all gateways to respond.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two requests to a gateway.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Changes a route ten times and orders a certificate, `trials` times.
pub async fn run(testbed: &Testbed, trials: usize) -> Result<Vec<Figure>> {
    let leader = testbed.wait_until_healthy().await?;
    let changes =
        measure_route_changes(testbed, &leader, trials * CHANGES_PER_TRIAL).await.context("route changes")?;
    let certificates = measure_issuance(testbed, &leader, trials).await.context("new certificates")?;
    let figures = [
        Figure::new(
            "gateway.change_ms",
            "from a route update until three nodes serve it, maximum",
            Stat::Max,
            &changes,
            "ms",
        )
        .map(|figure| figure.target("<=100")),
        Figure::new(
            "gateway.certificate_s",
            "from service create until three nodes serve a valid certificate, maximum",
            Stat::Max,
            &certificates,
            "s",
        )
        .map(|figure| figure.target("<=5")),
    ];
    Ok(figures.into_iter().flatten().collect())
}

/// Milliseconds until all gateways serve a changed route.
async fn measure_route_changes(testbed: &Testbed, leader: &str, count: usize) -> Result<Samples> {
    // The cluster orders no certificates for hosts without a dot.
    let host = |number: usize| format!("change-{number}");
    testbed.create(leader, &service_with_route(SERVICE, &host(0))?).await?;
    wait_until_served(testbed, &host(0), None).await?;
    let mut samples = Samples::default();
    for number in 1..=count {
        let host = host(number);
        let route: HttpRoute = host.parse()?;
        testbed.update(leader, SERVICE, |spec| spec.endpoint.http = vec![route.clone()]).await?;
        let changed = Instant::now();
        wait_until_served(testbed, &host, None).await?;
        samples.push(changed.elapsed().as_secs_f64() * 1e3);
    }
    log_progress(&format!("a route has changed {count} times"));
    Ok(samples)
}

/// Seconds until all gateways serve a new service with a valid certificate.
async fn measure_issuance(testbed: &Testbed, leader: &str, trials: usize) -> Result<Samples> {
    let machine = testbed.names().last().context("the lab has no nodes")?;
    let acme_server = Arc::new(AcmeServer::new(testbed.address(machine)?, |_, _| false)?);
    for listener in testbed.listen(acme::PORT)? {
        tokio::spawn(acme_server.clone().serve(listener));
    }
    let acme = pb::Acme {
        email: "bench@a.test".into(),
        server: acme::directory(),
        eab_kid: Default::default(),
        eab_secret: Default::default(),
    };
    let request = pb::UpdateClusterRequest { acme: Some(acme), ..Default::default() };
    let updated = testbed.client(leader).await?.control.update_cluster(request).await;
    updated.context("cannot enable ACME on the cluster")?;
    let tls = client_config(&acme_server)?;
    let mut samples = Samples::default();
    let trials = trials.min(ORDERS_MAX);
    for number in 1..=trials {
        let name = format!("bench-certificate-{number}");
        let host = format!("certificate-{number}.test");
        let spec = service_with_route(&name, &host)?;
        let started_at = Instant::now();
        testbed.create(leader, &spec).await?;
        wait_until_served(testbed, &host, Some(&tls)).await?;
        let elapsed_secs = started_at.elapsed().as_secs_f64();
        log_progress(&format!("certificate {number} of {trials}: on all nodes after {elapsed_secs:.2} s"));
        samples.push(elapsed_secs);
        testbed.remove(leader, &name).await?;
    }
    Ok(samples)
}

/// A single-task service with a route for `host`.
fn service_with_route(name: &str, host: &str) -> Result<ServiceSpec> {
    let route: HttpRoute = host.parse()?;
    let mut spec = demo_service(name, 1);
    spec.endpoint.http = vec![route];
    Ok(spec)
}

/// A TLS client configuration that trusts only this CA.
fn client_config(acme_server: &AcmeServer) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(acme_server.root_pem().as_bytes())?)?;
    config(&roots, "http/1.1")
}

/// Waits until a task responds for `host` through every node's gateway, over TLS if `tls` is set.
async fn wait_until_served(testbed: &Testbed, host: &str, tls: Option<&Arc<ClientConfig>>) -> Result<()> {
    let port = GATEWAY_PORTS[usize::from(tls.is_some())];
    let waits = testbed.names().iter().map(|node| async move {
        let gateway = SocketAddr::from((testbed.address(node)?, port));
        let served = async {
            while !is_served(gateway, host, tls).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let timeout_message = || format!("{node} did not serve {host} within {} s", WAIT_TIMEOUT.as_secs());
        timeout(WAIT_TIMEOUT, served).await.with_context(timeout_message)
    });
    try_join_all(waits).await?;
    Ok(())
}

/// Whether a task responds for `host` through a gateway.
async fn is_served(gateway: SocketAddr, host: &str, tls: Option<&Arc<ClientConfig>>) -> bool {
    matches!(timeout(RESPONSE_TIMEOUT, probe(gateway, host, tls)).await, Ok(Ok(true)))
}

async fn probe(gateway: SocketAddr, host: &str, tls: Option<&Arc<ClientConfig>>) -> Result<bool> {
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
    fn a_probe_succeeds_only_with_a_certificate_from_the_trusted_ca() {
        let acme_server = || AcmeServer::new(Ipv4Addr::LOCALHOST, |_, _| false).expect("an ACME server");
        let own = acme_server();
        let other = acme_server();
        let directory = tempfile::tempdir().expect("a directory");
        let (chain, key) = own.issue(&[HOST]).expect("a certificate");
        std::fs::write(directory.path().join("cert.pem"), chain).expect("the file is written");
        std::fs::write(directory.path().join("key.pem"), key).expect("the file is written");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let backend = backend::start().await.expect("a backend");
            let testbed = proxy::Fixture { directory: directory.path().into(), backend };
            let ports = proxy::serve_in_process(&testbed).await.expect("a gateway");
            let [own, other] =
                [own, other].map(|acme_server| client_config(&acme_server).expect("a certificate"));
            assert!(is_served(ports.tls, HOST, Some(&own)).await);
            assert!(!is_served(ports.tls, HOST, Some(&other)).await, "the CA is not trusted");
            assert!(is_served(ports.plain, HOST, None).await);
            assert!(!is_served(ports.plain, "other.test", None).await, "there is no such route");
        });
    }
}
