//! Changes to the certificates that the cluster manages.

use super::Transaction;
use crate::model::{HostCertificate, OrderFailure};
use crate::state::{EventKind, Object, StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn set_certificate(
        &mut self,
        host: &str,
        version: u64,
        certificate: Option<&HostCertificate>,
    ) -> Result<(), StaleProposal> {
        let existing = self.state.certificate(host).cloned();
        if existing.as_ref().map_or(0, |existing| existing.version) != version {
            return stale_error(format!("the certificate of {host} has changed"));
        }
        let has_persistent_failure = |certificate: &HostCertificate| {
            certificate.failure.as_ref().is_some_and(OrderFailure::is_persistent)
        };
        if certificate.is_some_and(has_persistent_failure)
            && !existing.is_some_and(|existing| has_persistent_failure(&existing))
        {
            self.record_event(Object::Cluster, EventKind::Updated);
        }
        match certificate {
            None => self.state.certificates.remove(host),
            Some(certificate) => {
                let certificate =
                    HostCertificate { host: host.to_owned(), version: self.index, ..certificate.clone() };
                self.state.certificates.insert(host.to_owned(), Arc::new(certificate))
            }
        };
        Ok(())
    }
}
