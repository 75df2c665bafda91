//! TLS and QUIC configuration for connections between nodes, and identification of peers by their certificates.

use std::{
    any::Any,
    sync::Arc,
    time::{Duration, Instant},
};

use quinn_proto::{
    AckFrequencyConfig, ClientConfig, Connection, EndpointConfig, HashedConnectionIdGenerator, IdleTimeout,
    MtuDiscoveryConfig, RttEstimator, ServerConfig, TransportConfig, VarInt, congestion,
    crypto::rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig},
};
use ring::{
    hmac,
    rand::{SecureRandom, SystemRandom},
};
use rustls::{CipherSuite, crypto::CryptoProvider, pki_types::CertificateDer};

use super::Underlay;
use crate::table::NodeId;

/// The ALPN protocol name. It must change whenever the meaning of datagrams or streams changes.
const ALPN: &[u8] = b"rswarm-overlay/1";
/// The maximum UDP payload until the path is probed, in bytes. Ethernet allows a little more, but there may be a
/// tunnel on the path. A smaller MTU is detected as a black hole, and QUIC then falls back to 1200.
const INITIAL_MTU: u16 = 1452;
/// The granularity of MTU discovery, in bytes. It is exact, because networks use the largest MTU that fits.
const MTU_STEP: u16 = 1;
/// The idle timeout, after which a connection is closed and its streams are reset. The peer is marked as unresponsive
/// much earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The QUIC keepalive interval. QUIC does not see sealed packets, so it would otherwise consider a busy connection
/// idle, and its path measurements would be outdated.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The assumed RTT before the first measurement. A lost handshake packet is retransmitted after three RTTs.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// The fixed congestion window, in bytes. The tunneled flows have their own congestion control, and adding QUIC's
/// halves the throughput at 0.5% loss. A window above `u32::MAX` also disables pacing.
const CONGESTION_WINDOW: u64 = 1 << 33;

/// Finds the node that a certificate belongs to.
pub trait Identity: Send + Sync + 'static {
    /// Returns the ID of the node in the certificate `chain` (leaf first), which TLS has already verified.
    fn node_of(&self, chain: &[CertificateDer<'_>]) -> Option<NodeId>;
}

impl<F: Fn(&[CertificateDer<'_>]) -> Option<NodeId> + Send + Sync + 'static> Identity for F {
    fn node_of(&self, chain: &[CertificateDer<'_>]) -> Option<NodeId> {
        self(chain)
    }
}

/// Returns the crypto provider for the overlay's TLS: *ring*, preferring its fastest cipher suite (AES-128-GCM).
pub fn crypto_provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

/// The configuration of all endpoints of this node. With the same secret as before a restart, the node
/// recognizes packets of its earlier connections, and responds with a stateless reset.
pub(super) fn endpoint_config(secret: Option<[u8; 32]>, underlay: Underlay) -> EndpointConfig {
    let mut config = EndpointConfig::default();
    let generate = || {
        let mut secret = [0; 32];
        SystemRandom::new().fill(&mut secret).is_ok().then_some(secret)
    };
    if let Some(secret) = secret.or_else(generate) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        let ids = hmac::sign(&key, b"connection ids");
        let ids = ids.as_ref().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
        config.reset_key(Arc::new(key));
    }
    // Keep the QUIC bit fixed, to distinguish QUIC packets from packets sealed outside of QUIC.
    config.grease_quic_bit(false);
    config.max_udp_payload_size(underlay.payload_max()).expect("the payload size is valid for QUIC");
    config
}

/// Builds the overlay's QUIC server and client configurations from the given TLS configurations.
pub(super) fn quic_configs(
    server: &rustls::ServerConfig,
    client: &rustls::ClientConfig,
    underlay: Underlay,
) -> Result<(Arc<ServerConfig>, ClientConfig), NoInitialCipherSuite> {
    let transport = Arc::new(transport_config(underlay));
    let mut server = server.clone();
    server.alpn_protocols = vec![ALPN.to_vec()];
    let mut server = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server)?));
    server.transport_config(transport.clone()).migration(false);
    let mut client = client.clone();
    client.alpn_protocols = vec![ALPN.to_vec()];
    let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(client)?));
    client.transport_config(transport);
    Ok((Arc::new(server), client))
}

/// Returns the node ID in the certificate chain that the peer presented.
pub(super) fn peer_node_id(identity: &dyn Identity, presented: Option<Box<dyn Any>>) -> Option<NodeId> {
    let chain = presented?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    identity.node_of(&chain)
}

fn transport_config(underlay: Underlay) -> TransportConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(underlay.payload_max()).minimum_change(MTU_STEP);
    let mut ack = AckFrequencyConfig::default();
    ack.ack_eliciting_threshold(VarInt::from_u32(100)).max_ack_delay(Some(Duration::from_millis(10)));
    let mut transport = TransportConfig::default();
    transport
        .initial_mtu(INITIAL_MTU.min(underlay.payload_max()))
        .mtu_discovery_config(Some(discovery))
        .initial_rtt(INITIAL_RTT)
        .max_idle_timeout(Some(IdleTimeout::try_from(IDLE_TIMEOUT).expect("the idle timeout is in range")))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .ack_frequency_config(Some(ack))
        .datagram_receive_buffer_size(Some(16 << 20))
        .datagram_send_buffer_size(4 << 20)
        .max_concurrent_bidi_streams(VarInt::from_u32(4096))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(512 << 10))
        .receive_window(VarInt::from_u32(512 << 20))
        .send_window(64 << 20)
        .congestion_controller_factory(Arc::new(FixedWindow::default()));
    transport
}

/// No congestion control: the window never closes. It also counts acknowledged packets, which QUIC does not
/// report otherwise.
#[derive(Debug, Clone, Default)]
struct FixedWindow {
    acknowledged: u64,
}

/// How many distinct packets the peer has acknowledged. Counting ACK frames would not work: a peer repeats them even
/// when it no longer receives packets.
pub fn acked_packets(connection: &Connection) -> u64 {
    let state = connection.congestion_state().clone_box().into_any();
    state.downcast::<FixedWindow>().map_or(0, |window| window.acknowledged)
}

impl congestion::Controller for FixedWindow {
    fn on_ack(&mut self, _: Instant, _: Instant, _: u64, _: bool, _: &RttEstimator) {
        self.acknowledged += 1;
    }

    fn on_congestion_event(&mut self, _: Instant, _: Instant, _: bool, _: u64) {}

    fn on_mtu_update(&mut self, _: u16) {}

    fn window(&self) -> u64 {
        CONGESTION_WINDOW
    }

    fn clone_box(&self) -> Box<dyn congestion::Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        CONGESTION_WINDOW
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

impl congestion::ControllerFactory for FixedWindow {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn congestion::Controller> {
        Box::new(Self::default())
    }
}
