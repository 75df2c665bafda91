//! Issues the API server's certificates on demand. Docker clients verify the hostname that they dialed, which the
//! server learns only during the TLS handshake.

use anyhow::Result;
use rswarm_base::authentication::{self, certificates};
use rswarm_base::identity::ca::{self, RootCa};
use rswarm_base::identity::tls::{self, Credentials};
use rswarm_base::rpc::dial::ALPN;
use rustls::ServerConfig;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
const REISSUE_INTERVAL_MS: u64 = 3_600_000;
const CACHED_MAX: usize = 64;

/// The index of the current reissue interval, and the hostname and IP addresses that the certificate covers.
type CacheKey = (u64, Option<String>, BTreeSet<IpAddr>);

/// A cache of TLS server configurations whose certificates are signed by one root CA.
pub(super) struct ServerTls {
    pub root: RootCa,
    cache: Mutex<BTreeMap<CacheKey, Arc<ServerConfig>>>,
}

impl ServerTls {
    pub fn new(root: RootCa) -> Self {
        Self { root, cache: Mutex::default() }
    }

    /// Returns a TLS configuration whose certificate covers `hostname` and `ips`. The handshake accepts an expired
    /// client certificate, so that requests can be rejected with a helpful error instead.
    pub fn config_for(&self, hostname: Option<&str>, ips: BTreeSet<IpAddr>) -> Result<Arc<ServerConfig>> {
        let now = authentication::now();
        let cache = || self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (now.0 / REISSUE_INTERVAL_MS, hostname.map(str::to_owned), ips);
        if let Some(config) = cache().get(&key) {
            return Ok(config.clone());
        }
        let (key_pem, csr) = ca::generate_key_and_csr()?;
        let cert_pem = certificates::sign_server(&self.root, &csr, hostname, &key.2, now.after(LIFETIME))?;
        let mut config =
            tls::control_server(Credentials::new(&cert_pem, &self.root.cert_pem, &key_pem)?, ALPN)?;
        // Prefer HTTP/1.1 in ALPN: gRPC clients offer only HTTP/2, and clients that offer both, such as curl, want the
        // Docker API.
        Arc::make_mut(&mut config).alpn_protocols.insert(0, b"http/1.1".to_vec());
        let mut cache = cache();
        if cache.len() >= CACHED_MAX {
            cache.pop_first();
        }
        cache.insert(key, config.clone());
        Ok(config)
    }
}
