//! The cluster's own CA for private hostnames. Its root certificate is constrained to private domains, so trusting the
//! root does not let the cluster impersonate public sites.

use super::cluster::Cluster;
use anyhow::{Context as _, Result, bail, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};
use rswarm_base::clock;
use rswarm_base::identity::ca;
use rswarm_control::admission::{FileObjectSpec, Request, RequestResult};
use rswarm_control::model::{FileObjectKind, RedactedBytes};
use rswarm_control::rules::certificates::{self, INTERNAL_CA_SECRET, PRIVATE_DOMAINS};
use std::time::{Duration, UNIX_EPOCH};
use x509_parser::prelude::{FromDer as _, X509Certificate};

const DAY: Duration = Duration::from_secs(24 * 3600);
const ROOT_DAYS: u32 = 20 * 365;
const LEAF_DAYS: u32 = 90;
/// How far certificates are backdated, for clients whose clocks are behind.
const BACKDATE: Duration = Duration::from_secs(3600);
const KEY_BEGIN: &str = "-----BEGIN PRIVATE KEY-----";

/// The root certificate and its key, in PEM.
pub struct InternalRootCa {
    /// The certificate.
    pub cert_pem: String,
    key_pem: String,
}

impl InternalRootCa {
    /// Returns the cluster's internal root CA, creating it on first use.
    pub async fn get_or_create(cluster: &Cluster) -> Result<Self> {
        if certificates::internal_ca(&cluster.state()).is_none() {
            let created = create(cluster).await;
            // Ignore the error if a concurrent caller created the CA first.
            if certificates::internal_ca(&cluster.state()).is_none() {
                created?;
            }
        }
        let state = cluster.state();
        let payload =
            certificates::internal_ca(&state).and_then(|it| state.payload(it.current_version().1.payload));
        Self::parse(payload.map_or(&[][..], |payload| &payload.bytes.0[..]))
            .with_context(|| format!("secret {INTERNAL_CA_SECRET} is not usable as the internal CA"))
    }

    /// Parses the CA's secret, and checks that it can issue certificates. Error messages never include the secret's
    /// data.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let parts = str::from_utf8(bytes).ok().and_then(|pem| Some(pem.split_at(pem.find(KEY_BEGIN)?)));
        // Every user can read the certificate part, so reject it if it contains a private key in a format other than
        // PKCS#8.
        let (cert_pem, key_pem) = parts
            .filter(|(cert_pem, _)| !cert_pem.contains("PRIVATE KEY"))
            .context("the secret must hold a CA certificate followed by its PKCS#8 key, in PEM")?;
        let der = ca::pem_to_der(cert_pem).ok().context("the secret has no certificate before the key")?;
        let (_, cert) = X509Certificate::from_der(&der).ok().context("the CA certificate is malformed")?;
        let key = KeyPair::from_pem(key_pem).ok().context("the CA key is malformed or unsupported")?;
        let can_sign = cert.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.key_cert_sign()));
        ensure!(cert.is_ca() && can_sign, "the certificate is not a CA certificate");
        ensure!(
            *cert.public_key().subject_public_key.data == *key.public_key_raw(),
            "the CA key does not match its certificate"
        );
        let valid = ca::validity(cert_pem)?;
        let now = clock::now().0 / 1000;
        ensure!(now < valid.end, "the CA certificate has expired");
        ensure!(valid.start <= now + BACKDATE.as_secs(), "the CA certificate is not valid yet");
        ensure!(Issuer::from_ca_cert_pem(cert_pem, key).is_ok(), "the CA certificate is unsupported");
        Ok(Self { cert_pem: cert_pem.to_owned(), key_pem: key_pem.to_owned() })
    }

    /// Issues a certificate for a host. Returns the certificate followed by its key, in PEM.
    pub fn issue(&self, host: &str) -> Result<String> {
        let root_key =
            KeyPair::from_pem(&self.key_pem).context("the key of the cluster's CA is not valid")?;
        let issuer =
            Issuer::from_ca_cert_pem(&self.cert_pem, root_key).context("the cluster's CA is not valid")?;
        let mut params = certificate_params(vec![host.to_owned()], "rswarm gateway", LEAF_DAYS)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(format!("{}{}", params.signed_by(&key, &issuer)?.pem(), key.serialize_pem()))
    }
}

async fn create(cluster: &Cluster) -> Result<()> {
    let id = cluster.state().cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
    let mut params = certificate_params(Vec::new(), &format!("rswarm internal CA {id}"), ROOT_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let permitted_subtrees = PRIVATE_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.to_owned())).into();
    let addresses = ["0.0.0.0/0", "::/0"].into_iter().filter_map(|cidr| cidr.parse().ok());
    let excluded_subtrees = addresses.map(GeneralSubtree::IpAddress).collect();
    params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees });
    let key = KeyPair::generate()?;
    let pem = format!("{}{}", params.self_signed(&key)?.pem(), key.serialize_pem());
    let (RequestResult::Payload(payload), _) =
        cluster.admit(&Request::AddPayload(RedactedBytes(pem.into_bytes().into()))).await?
    else {
        bail!("the root certificate was not stored");
    };
    let name = INTERNAL_CA_SECRET.to_owned();
    let labels = [(INTERNAL_CA_SECRET.to_owned(), String::new())].into();
    let secret = FileObjectSpec { kind: FileObjectKind::Secret, name, labels, template: false, payload };
    cluster.admit(&Request::CreateFileObject(secret)).await?;
    Ok(())
}

fn certificate_params(hosts: Vec<String>, name: &str, days: u32) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).context("the hostname is not valid")?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = UNIX_EPOCH + Duration::from_millis(clock::now().0);
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}
