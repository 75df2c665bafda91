//! The cluster's own certificate authority. A certificate only proves the identity of a node; the node's
//! permissions are looked up in the replicated state at each request.

use anyhow::{Context, Result, anyhow};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::ops::Range;
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

/// The lifetime of a root certificate.
const ROOT_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// How far certificates are back-dated, in case clocks disagree.
pub const BACKDATE: Duration = Duration::from_secs(3600);

/// A root certificate with its key, both in PEM.
pub struct RootCa {
    /// The certificate.
    pub cert_pem: String,
    /// The private key (PKCS #8).
    pub key_pem: String,
}

impl RootCa {
    /// Generates a cluster's first root CA. `cluster` is the cluster's ID.
    pub fn generate(cluster: &str, now: SystemTime) -> Result<Self> {
        Self::with_common_name("rswarm root", cluster, now)
    }

    /// Generates the next root CA and a cross-signed certificate for it. The cross-signed certificate lets nodes that
    /// know only the current root trust certificates issued by the next root.
    pub fn next(&self, cluster: &str, now: SystemTime) -> Result<(Self, String)> {
        // A random suffix in the common name distinguishes this root CA from earlier ones.
        let number = u32::from_le_bytes(rswarm_proto::secret::random_bytes());
        let common = format!("rswarm root {number:08x}");
        let next = Self::with_common_name(&common, cluster, now)?;
        let key = KeyPair::from_pem(&next.key_pem).context("cannot parse the newly generated key")?;
        let cross = root_params(&common, cluster, now).signed_by(&key, &self.issuer()?);
        let cross = cross.context("cannot cross-sign the new root certificate")?;
        Ok((next, cross.pem()))
    }

    fn with_common_name(common: &str, cluster: &str, now: SystemTime) -> Result<Self> {
        let key = KeyPair::generate().context("cannot generate the root CA key")?;
        let params = root_params(common, cluster, now);
        let cert = params.self_signed(&key).context("cannot sign the cluster's root certificate")?;
        Ok(Self { cert_pem: cert.pem(), key_pem: key.serialize_pem() })
    }

    /// Signs a CSR. Only the CSR's public key is used; the subject names are derived from `node`.
    pub fn sign(
        &self,
        csr_pem: &str,
        node: &str,
        cluster: &str,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<String> {
        self.issue(csr_pem, leaf_params(node, cluster, now, lifetime)?)
    }

    /// Issues a certificate with these contents for the public key in a CSR.
    pub fn issue(&self, csr_pem: &str, params: CertificateParams) -> Result<String> {
        let issuer = self.issuer()?;
        let mut csr = CertificateSigningRequestParams::from_pem(csr_pem)
            .context("cannot parse the certificate signing request")?;
        csr.params = params;
        Ok(csr.signed_by(&issuer).context("cannot sign the certificate")?.pem())
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>> {
        let key = KeyPair::from_pem(&self.key_pem).context("cannot read the cluster's root key")?;
        Issuer::from_ca_cert_pem(&self.cert_pem, key).context("cannot read the cluster's root certificate")
    }
}

fn root_params(common: &str, cluster: &str, now: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(common, cluster);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + ROOT_LIFETIME).into();
    params
}

/// Whether a certificate's issuer is this root. Each root of a cluster has a distinct name.
pub fn is_issued_by(cert_pem: &str, root_pem: &str) -> bool {
    let (Ok(cert), Ok(root)) = (pem_to_der(cert_pem), pem_to_der(root_pem)) else { return false };
    match (X509Certificate::from_der(&cert), X509Certificate::from_der(&root)) {
        (Ok((_, cert)), Ok((_, root))) => cert.issuer().as_raw() == root.subject().as_raw(),
        _ => false,
    }
}

/// Generates a key and a certificate signing request for it, both in PEM.
pub fn generate_key_and_csr() -> Result<(String, String)> {
    let key = KeyPair::generate().context("cannot generate a node key")?;
    let csr = CertificateParams::default().serialize_request(&key).context("cannot create a CSR")?;
    Ok((key.serialize_pem(), csr.pem().context("cannot encode the CSR")?))
}

/// The name that a client expects in a node's certificate.
pub fn server_name(node: &str, cluster: &str) -> String {
    format!("{node}.{cluster}.rswarm")
}

/// The placeholder for the node ID in a TLS server name, used when any node of the cluster is acceptable.
pub const ANY_NODE: &str = "node";

/// A name in every certificate of the cluster, for connections that are not meant for a specific node.
pub fn any_node_name(cluster: &str) -> String {
    server_name(ANY_NODE, cluster)
}

/// The cluster and node that a certificate names in its URI `spiffe://<cluster>/node/<node>`.
pub fn parse_subject(cert: &CertificateDer<'_>) -> Option<(String, String)> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let names = cert.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => {
            let (cluster, node) = uri.strip_prefix("spiffe://")?.split_once("/node/")?;
            Some((cluster.to_owned(), node.to_owned()))
        }
        _ => None,
    })
}

/// A certificate's validity period, in seconds since the Unix epoch.
pub fn validity(cert_pem: &str) -> Result<Range<u64>> {
    validity_period(&pem_to_der(cert_pem)?).context("the certificate cannot be read")
}

fn validity_period(cert: &CertificateDer<'_>) -> Option<Range<u64>> {
    let (_, cert) = X509Certificate::from_der(cert).ok()?;
    let seconds = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
    Some(seconds(cert.validity().not_before)..seconds(cert.validity().not_after))
}

/// A certificate's expiry time, in seconds since the Unix epoch; `None` if it cannot be parsed.
pub fn expires_at(cert: &CertificateDer<'_>) -> Option<u64> {
    Some(validity_period(cert)?.end)
}

/// Whether a certificate has expired by this node's clock.
pub fn has_expired(cert: &CertificateDer<'_>) -> bool {
    let now = rswarm_containers::wall_clock::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    expires_at(cert).is_none_or(|end| end < now.as_secs())
}

/// The time at which a certificate chain is checked: now, or the latest start date in the chain if that is in
/// the future.
///
/// Only the cluster's root signs certificates, and each is valid as soon as it is signed. A `notBefore` in the future
/// means that a clock was ahead then, or is behind now. Rejecting it would lock out nodes whose clock was never set,
/// and whole clusters after a wrong clock was corrected. `notAfter` is checked normally.
pub fn verification_time<'a>(chain: impl Iterator<Item = &'a CertificateDer<'a>>, now: UnixTime) -> UnixTime {
    let not_before = chain.filter_map(validity_period).map(|valid| valid.start).max().unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_secs(not_before.max(now.as_secs())))
}

/// The first certificate of a PEM text.
pub fn pem_to_der(cert_pem: &str) -> Result<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(cert_pem.as_bytes())
        .map_err(|error| anyhow!("the certificate cannot be read: {error}"))
}

fn leaf_params(node: &str, cluster: &str, now: SystemTime, lifetime: Duration) -> Result<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(node, cluster);
    params.subject_alt_names = vec![
        SanType::DnsName(server_name(node, cluster).try_into().context("invalid subject alternative name")?),
        SanType::DnsName(any_node_name(cluster).try_into().context("invalid subject alternative name")?),
        SanType::URI(
            format!("spiffe://{cluster}/node/{node}")
                .try_into()
                .context("invalid subject alternative name")?,
        ),
    ];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + lifetime).into();
    Ok(params)
}

fn distinguished_name(common: &str, organization: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name.push(DnType::OrganizationName, organization);
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_subject_is_the_node_regardless_of_the_csr() {
        let now = SystemTime::now();
        let root = RootCa::generate("c1", now).unwrap();
        let (_, csr) = generate_key_and_csr().unwrap();
        let pem = root.sign(&csr, "n1", "c1", now, Duration::from_secs(86_400)).unwrap();
        assert_eq!(parse_subject(&pem_to_der(&pem).unwrap()), Some(("c1".to_owned(), "n1".to_owned())));
        let valid = validity(&pem).unwrap();
        assert_eq!(valid.end - valid.start, 86_400 + 3600);
    }

    #[test]
    fn invalid_input_is_rejected() {
        let now = SystemTime::now();
        let root = RootCa::generate("c1", now).unwrap();
        assert!(root.sign("rubbish", "n1", "c1", now, Duration::from_secs(1)).is_err());
        assert!(pem_to_der("rubbish").is_err());
    }
}
