//! Changes of the cluster's root certificate.

use super::Transaction;
use crate::ids::NodeId;
use crate::model::Rotation;
use crate::state::{StaleProposal, stale_error};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Transaction {
    pub(super) fn begin_rotation(&mut self, version: u64, rotation: &Rotation) -> Result<(), StaleProposal> {
        self.update_cluster(version, |cluster| {
            let trusted_by = BTreeSet::new();
            let moved = BTreeSet::new();
            cluster.rotation =
                Some(Box::new(Rotation { signs: false, trusted_by, moved, ..rotation.clone() }));
        })
    }

    pub(super) fn activate_next_root(&mut self, version: u64) -> Result<(), StaleProposal> {
        if self.current_rotation().is_none_or(|rotation| rotation.signs) {
            return stale_error("no new root certificate is pending");
        }
        self.update_cluster(version, |cluster| {
            cluster.rotation.iter_mut().for_each(|rotation| rotation.signs = true);
        })
    }

    pub(super) fn end_rotation(&mut self, version: u64) -> Result<(), StaleProposal> {
        if self.current_rotation().is_none_or(|rotation| !rotation.signs) {
            return stale_error("no root rotation is ready to finish");
        }
        self.update_cluster(version, |cluster| {
            if let Some(rotation) = cluster.rotation.take() {
                cluster.ca_cert_pem = rotation.cert_pem;
                cluster.ca_key_pem = rotation.key_pem;
                cluster.tokens = rotation.tokens;
            }
        })
    }

    /// Records a node's rotation progress. Does not raise the cluster's version, so that node reports never invalidate
    /// an administrator's change.
    pub(super) fn record_rotation_progress(
        &mut self,
        node: NodeId,
        digest: &str,
        trusts_new_root: bool,
        moved: bool,
    ) -> Result<(), StaleProposal> {
        let current = self.current_rotation().is_some_and(|rotation| rotation.digest == digest);
        if !current || self.state.node(node).is_none() {
            return Ok(());
        }
        let cluster = self.state.cluster.as_mut().map(Arc::make_mut);
        if let Some(rotation) = cluster.and_then(|cluster| cluster.rotation.as_mut()) {
            set_membership(&mut rotation.trusted_by, node, trusts_new_root);
            set_membership(&mut rotation.moved, node, moved);
        }
        Ok(())
    }

    fn current_rotation(&self) -> Option<&Rotation> {
        self.state.cluster.as_ref()?.rotation.as_deref()
    }
}

fn set_membership(nodes: &mut BTreeSet<NodeId>, node: NodeId, is_member: bool) {
    if is_member {
        nodes.insert(node)
    } else {
        nodes.remove(&node)
    };
}
