//! State accessors for the certificates that the cluster manages.

use super::State;
use crate::ids::PayloadId;
use crate::model::HostCertificate;
use std::sync::Arc;

impl State {
    /// The certificate of a host, if the cluster has ordered one.
    pub fn certificate(&self, host: &str) -> Option<&Arc<HostCertificate>> {
        self.certificates.get(host)
    }

    /// The private keys of certificates that a CA has yet to issue.
    pub(crate) fn pending_order_keys(&self) -> impl Iterator<Item = PayloadId> {
        self.certificates().filter_map(|certificate| Some(certificate.order.as_ref()?.key))
    }

    /// Whether the two states are known to have the same managed certificates. It only compares pointers, so false
    /// negatives are possible.
    pub(crate) fn shares_certificates_with(&self, other: &Self) -> bool {
        self.certificates.ptr_eq(&other.certificates)
    }
}
