//! Issues certificates for users and for the API server. They have the same root CA as node certificates, but never
//! carry a node's names, and each is valid only for client or only for server authentication. The current root CA signs
//! them until a rotation finishes, because clients pin it.

use super::locked;
use crate::identity::ca::{self, RootCa};
use anyhow::Result;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType};
use rswarm_containers::wall_clock;
use rswarm_control::model::Cluster;
use rswarm_control::{State, WallTime};
use rswarm_proto::access_token::{self, API_SERVER_NAME};
use rustls::pki_types::CertificateDer;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use tonic::Status;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The user, session and expiry time encoded in a client certificate.
#[derive(Debug, PartialEq, Eq)]
pub struct UserSubject {
    /// The user's name.
    pub name: String,
    /// The session that the certificate belongs to.
    pub session_id: u64,
    /// When the certificate expires.
    pub expires_at: WallTime,
}

/// Returns the cluster object, or an error if the cluster is not initialized.
pub fn cluster_of(state: &State) -> Result<&Arc<Cluster>, Status> {
    state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialized"))
}

/// Returns the cluster's current root CA certificate and key.
pub fn root_of(cluster: &Cluster) -> RootCa {
    RootCa { cert_pem: cluster.ca_cert_pem.clone(), key_pem: cluster.ca_key_pem.0.clone() }
}

/// Returns the hash of the current root CA certificate. It is cached, because every token-authenticated call needs it.
pub fn ca_hash(state: &State) -> Result<String, Status> {
    static LATEST: Mutex<(String, String)> = Mutex::new((String::new(), String::new()));
    let pem = &cluster_of(state)?.ca_cert_pem;
    let mut latest = locked(&LATEST);
    if latest.0 != *pem {
        let der = ca::pem_to_der(pem).map_err(|error| Status::internal(error.to_string()))?;
        *latest = (pem.clone(), access_token::ca_hash(&der));
    }
    Ok(latest.1.clone())
}

/// Issues a client certificate for `spiffe://CLUSTER/user/NAME`. Its organizational unit is the session ID.
pub fn sign_user(root: &RootCa, cluster: &str, csr_pem: &str, user: &UserSubject) -> Result<String> {
    let mut params = base_params("rswarm user", ExtendedKeyUsagePurpose::ClientAuth, user.expires_at);
    params.distinguished_name.push(DnType::OrganizationalUnitName, user.session_id.to_string());
    params.subject_alt_names =
        vec![SanType::URI(format!("spiffe://{cluster}/user/{}", user.name).try_into()?)];
    root.issue(csr_pem, params)
}

/// The user that a verified certificate names, if any.
pub fn parse_user(der: &CertificateDer<'_>, cluster: &str) -> Option<UserSubject> {
    let (_, cert) = X509Certificate::from_der(der).ok()?;
    let names = cert.subject_alternative_name().ok()??;
    let [GeneralName::URI(uri)] = &names.value.general_names[..] else { return None };
    let session_id = cert.subject().iter_organizational_unit().next()?.as_str().ok()?.parse().ok()?;
    let name = uri.strip_prefix(&format!("spiffe://{cluster}/user/"))?.to_owned();
    Some(UserSubject { name, session_id, expires_at: WallTime(ca::expires_at(der)?.saturating_mul(1000)) })
}

/// Issues an API server certificate for `hostname` and `ips`. A hostname under `.rswarm` is omitted, because such names
/// identify nodes.
pub fn sign_server(
    root: &RootCa,
    csr_pem: &str,
    hostname: Option<&str>,
    ips: &BTreeSet<IpAddr>,
    expires_at: WallTime,
) -> Result<String> {
    let mut params = base_params(API_SERVER_NAME, ExtendedKeyUsagePurpose::ServerAuth, expires_at);
    let hostname = hostname.map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    for name in hostname.filter(|name| !name.ends_with(".rswarm")).into_iter().chain([API_SERVER_NAME.into()])
    {
        params.subject_alt_names.push(SanType::DnsName(name.try_into()?));
    }
    params.subject_alt_names.extend(ips.iter().copied().map(SanType::IpAddress));
    root.issue(csr_pem, params)
}

fn base_params(common_name: &str, usage: ExtendedKeyUsagePurpose, expires_at: WallTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![usage];
    params.use_authority_key_identifier_extension = true;
    params.not_before = (wall_clock::now() - ca::BACKDATE).into();
    params.not_after = (UNIX_EPOCH + Duration::from_millis(expires_at.0)).into();
    params
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::rules::accounts::oidc_user_name;

    #[test]
    fn users_nodes_and_the_api_server_cannot_pass_as_each_other() {
        let root = RootCa::generate("c1", wall_clock::now()).unwrap();
        let (_, csr) = ca::generate_key_and_csr().unwrap();
        let der = |pem: Result<String>| ca::pem_to_der(&pem.unwrap()).unwrap();
        let is_for = |der: &CertificateDer<'_>, name: &str| {
            rustls::client::verify_server_name(&der.try_into().unwrap(), &name.try_into().unwrap()).is_ok()
        };
        let expires_at = WallTime(4_000_000_000_000);
        let subject = UserSubject { name: oidc_user_name("/node/n1"), session_id: 7, expires_at };
        let user = der(sign_user(&root, "c1", &csr, &subject));
        let node = der(root.sign(&csr, "n1", "c1", wall_clock::now(), Duration::from_secs(60)));
        let server = der(sign_server(&root, &csr, Some("n1.c1.RSWARM."), &BTreeSet::new(), expires_at));
        assert_eq!([&user, &node, &server].map(|it| parse_user(it, "c1")), [Some(subject), None, None]);
        assert_eq!([&user, &node, &server].map(|it| ca::parse_subject(it).is_some()), [false, true, false]);
        assert_eq!([&user, &node, &server].map(|it| is_for(it, "n1.c1.rswarm")), [false, true, false]);
        assert_eq!([&user, &node, &server].map(|it| is_for(it, API_SERVER_NAME)), [false, false, true]);
    }
}
