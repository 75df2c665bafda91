//! Certificates that the cluster obtains automatically, one per host, from an ACME CA (RFC 8555).

use crate::ids::{FileObjectId, PayloadId};
use crate::time::Timestamp;
use std::time::Duration;

/// The label of a secret with a certificate that the cluster obtained through ACME. Its value is the host.
pub const ACME_LABEL: &str = "rswarm.acme";

declare! {
    /// The ACME CA from which the cluster obtains certificates.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Acme [level 6] [wire Acme] {
        /// The contact address of the ACME account.
        pub email: String,
        /// The ACME directory URL.
        pub server: String,
        /// The key ID for external account binding (RFC 8555, section 7.3.4); empty if the account has no binding.
        pub eab_kid: String [level 7],
        /// The name of the secret that holds the HMAC key for external account binding.
        pub eab_secret: String [level 7],
    }
}

impl Acme {
    /// The directory of Let's Encrypt, which is used unless an administrator names another.
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
}

declare! {
    /// The certificate of a host, and its ACME order if one is in progress.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct HostCertificate [level 6] [wire store::HostCertificate] {
        /// The host.
        pub host: String,
        /// The index of the log entry that last changed this record.
        pub version: u64,
        /// The secret that holds the certificate, once there is one.
        pub secret: Option<FileObjectId>,
        /// When the certificate was issued; zero if there is no certificate yet.
        pub issued_at: Timestamp [wire issued_at_ms],
        /// When the certificate expires; zero if there is no certificate yet.
        pub expires_at: Timestamp [wire expires_at_ms],
        /// When the certificate is due for renewal; zero if there is no certificate yet.
        pub renew_at: Timestamp [wire renew_at_ms],
        /// The times of the orders placed in the last day, oldest first.
        pub ordered: Vec<Timestamp> [wire ordered_ms],
        /// The order in progress.
        pub order: Option<CertificateOrder>,
        /// The last failure, if no certificate has been issued since.
        pub failure: Option<OrderFailure>,
        /// The [CA](crate::rules::certificates::Issuer::id) of the certificate; empty if that is not known.
        pub issuer: String [level 7],
        /// Whether an administrator has requested a new certificate.
        pub is_requested: bool [level 7],
        /// Whether TLS-ALPN-01 has obtained the certificate, so that its renewal tries that before HTTP-01.
        pub prefers_tls: bool [level 8],
    }
}

declare! {
    /// An order in progress.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct CertificateOrder [level 6] [wire store::CertificateOrder] {
        /// The order's URL; empty until the CA has assigned one.
        pub url: String,
        /// The private key of the new certificate.
        pub key: PayloadId,
        /// The challenge responses that the CA validates.
        pub challenge_responses: Vec<ChallengeResponse>,
        /// The CA of the order; empty if that is not known.
        pub issuer: String [level 7],
    }
}

declare! {
    /// The response to an ACME challenge, which proves that the cluster controls a host. It is not secret.
    #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub struct ChallengeResponse [level 6] [wire ChallengeResponse] {
        /// The host.
        pub host: String,
        /// The challenge token.
        pub token: String,
        /// The response.
        pub text: String,
        /// Whether the challenge is TLS-ALPN-01 rather than HTTP-01.
        pub by_tls: bool,
    }
}

declare! {
    /// Failures of a host's orders.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct OrderFailure [level 6] [wire store::OrderFailure] {
        /// The time of the first failure since the last certificate was issued.
        pub since: Timestamp [wire since_ms],
        /// The time of the last failure.
        pub at: Timestamp [wire at_ms],
        /// Number of failures since the last certificate was issued.
        pub count: u32,
        /// The error message of the last failure.
        pub message: String,
        /// No attempt is made before this time. The actual next attempt can be [later](Self::next_at).
        pub retry_at: Timestamp [wire retry_at_ms],
        /// Whether the CA rejects orders for all hosts until `retry_at`.
        pub for_all: bool,
        /// Whether the CA imposed the wait, so that not even an administrator may skip it.
        pub is_rate_limit: bool [level 7],
    }
}

impl OrderFailure {
    /// How long a renewal may keep failing before it needs an administrator's attention.
    const PERSISTENT_AFTER: Duration = Duration::from_secs(2 * 24 * 3600);

    /// Whether orders have failed for days.
    pub fn is_persistent(&self) -> bool {
        self.at.since(self.since) >= Self::PERSISTENT_AFTER
    }
}
