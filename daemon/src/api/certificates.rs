//! The client API for certificates that the cluster obtains. It never returns their PEM data.

use super::control::{Control, rejected, request_id};
use rswarm_base::clock;
use rswarm_control::admission::Request as AdmissionRequest;
use rswarm_control::model::{Acme, HostCertificate};
use rswarm_control::rules::access::View;
use rswarm_control::rules::certificates;
use rswarm_manager::{certificates::covered_names, internal_ca::InternalRootCa};
use rswarm_proto::v1 as pb;
use tonic::{Request, Status};

impl Control {
    pub(super) async fn renew(
        &self,
        request: Request<pb::RenewCertificatesRequest>,
    ) -> Result<pb::RenewCertificatesResponse, Status> {
        let request_id = request_id(&request)?;
        let state = self.read_linearizable().await?;
        let host = Some(request.get_ref().host.as_str()).filter(|host| !host.is_empty());
        let hosts_to_renew = certificates::hosts_to_renew(&state, &covered_names(&state), host, clock::now())
            .map_err(rejected)?;
        let mut response = pb::RenewCertificatesResponse::default();
        for host in hosts_to_renew {
            match certificates::request_renewal(
                &state,
                &host,
                clock::cluster_time_after(state.cluster_time()),
            ) {
                Ok(_) => response.hosts.push(host),
                Err(refusal) => response.refusals.push(refusal.to_string()),
            }
        }
        self.admit(request_id, AdmissionRequest::RenewCertificates { hosts: response.hosts.clone() }).await?;
        Ok(response)
    }

    pub(super) async fn internal_ca(&self) -> Result<pb::GetInternalCaResponse, Status> {
        self.read_linearizable().await?;
        let root = InternalRootCa::get_or_create(&self.cluster()?.unrestricted())
            .await
            .map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        Ok(pb::GetInternalCaResponse { cert_pem: root.cert_pem })
    }
}

pub(super) fn ordered_certificates(state: &View) -> Vec<pb::OrderedCertificate> {
    state.certificates().map(|certificate| to_message(certificate)).collect()
}

fn to_message(certificate: &HostCertificate) -> pb::OrderedCertificate {
    let failure = certificate.failure.as_ref();
    pb::OrderedCertificate {
        host: certificate.host.clone(),
        expires_at_ms: certificate.expires_at.0,
        renew_at_ms: certificate.renew_at.0,
        is_ordered: certificate.order.is_some(),
        problem: failure.map(|failure| failure.message.clone()).unwrap_or_default(),
        retry_at_ms: failure.map_or(0, |failure| failure.next_at().0),
        is_requested: certificate.is_requested,
    }
}

/// The requested ACME settings; `None` disables ACME.
pub(super) fn requested_acme_settings(acme: pb::Acme) -> Option<Acme> {
    let pb::Acme { email, server, eab_kid, eab_secret } = acme;
    let server = if server.is_empty() { Acme::LETS_ENCRYPT.to_owned() } else { server };
    (!email.is_empty()).then_some(Acme { email, server, eab_kid, eab_secret })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_ordered_from_lets_encrypt_unless_another_ca_is_named() {
        let server = |email: &str, server: &str| {
            requested_acme_settings(pb::Acme {
                email: email.into(),
                server: server.into(),
                ..Default::default()
            })
            .map(|acme| acme.server)
        };
        assert_eq!(server("ann@a.test", "").as_deref(), Some(Acme::LETS_ENCRYPT));
        assert_eq!(server("ann@a.test", "https://ca.test").as_deref(), Some("https://ca.test"));
        assert_eq!(server("", "https://ca.test"), None);
    }
}
