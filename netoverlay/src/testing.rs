//! Certificates and meshes for tests.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::{
    RootCertStore,
    client::WebPkiServerVerifier,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::WebPkiClientVerifier,
};

/// The name all test certificates carry.
pub const SERVER_NAME: &str = "rswarm";

/// A test CA that records the holder of each certificate.
pub struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    known: Arc<Mutex<HashMap<Vec<u8>, String>>>,
}

/// The TLS configurations of one node.
pub struct Keys {
    pub server: Arc<rustls::ServerConfig>,
    pub client: Arc<rustls::ClientConfig>,
}

impl TestCa {
    pub fn new() -> Self {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Self { issuer, known: Arc::default() }
    }

    /// Certificates and verifiers for `node`.
    pub fn keys(&self, node: &str, provider: rustls::crypto::CryptoProvider) -> Keys {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![SERVER_NAME.into()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        self.known.lock().unwrap().insert(certificate.der().to_vec(), node.into());
        let chain = vec![certificate.der().clone()];
        let private = || PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        let roots = Arc::new(roots);
        let provider = Arc::new(provider);
        let clients =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build().unwrap();
        let server = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), private())
            .unwrap();
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build().unwrap();
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_webpki_verifier(servers)
            .with_client_auth_cert(chain, private())
            .unwrap();
        Keys { server: Arc::new(server), client: Arc::new(client) }
    }

    /// Looks up the holder of a chain's leaf certificate, and converts its name to an ID.
    pub fn holder<T: 'static>(
        &self,
        id: fn(String) -> T,
    ) -> impl Fn(&[CertificateDer<'_>]) -> Option<T> + Send + Sync + 'static + use<T> {
        let identities = self.known.clone();
        move |chain| identities.lock().unwrap().get(&chain.first()?.to_vec()).cloned().map(id)
    }
}

/// Polls `condition` until it returns true, for at most ten seconds.
pub async fn eventually(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < Duration::from_secs(10), "never happened: {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Reproducible random numbers (SplitMix64).
#[allow(dead_code, reason = "the integration tests include this file too")]
pub struct Random(u64);

#[allow(dead_code, reason = "the integration tests include this file too")]
impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }
}
