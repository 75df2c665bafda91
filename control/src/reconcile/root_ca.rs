//! CA rotation: replaces the cluster's root certificate while all nodes can still reach each other.
//!
//! 1. Every connected node is told to trust the next root as well.
//! 2. Once all nodes confirm, the next root starts signing, and each node is told to request a new certificate.
//! 3. Once all nodes confirm again, the next root becomes the cluster's root, and the old root is no longer trusted.
//!
//! The progress is stored in the replicated state, so a new leader can continue the rotation.

use crate::ids::NodeId;
use crate::level;
use crate::model::{Cluster, Description, JoinTokens, Node, NodeStatus, Rotation, SecretString};
use crate::reconcile::liveness::Heartbeats;
use crate::reconcile::plan::PlanBuilder;
use crate::rejection::Rejection;
use crate::rules::support;
use crate::state::{Change, RequestResult, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Maximum number of superseded rotations in a row. All of their roots stay trusted until the last rotation completes.
const SUPERSEDED_ROOTS_MAX: usize = 4;
/// How often the end of a rotation is retried while it waits for a voter's removal, which does not change the state.
const VOTER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A new root certificate to replace the cluster's current root. Its key and join tokens are random.
#[derive(Clone, Debug, PartialEq)]
pub struct NextRoot {
    /// The root certificate being replaced.
    pub replaced_root: String,
    /// The certificate.
    pub cert_pem: String,
    /// The certificate's key.
    pub key_pem: SecretString,
    /// See [`Rotation::digest`].
    pub digest: String,
    /// See [`Rotation::cross_pem`].
    pub cross_pem: String,
    /// See [`Rotation::tokens`].
    pub join_tokens: JoinTokens,
}

/// The certificate authority that signs certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SigningCa<'a> {
    /// The CA certificate.
    pub cert_pem: &'a str,
    /// The CA key.
    pub key_pem: &'a SecretString,
    /// The cross-signed certificate that links this CA to the root pinned in join tokens, if the two differ.
    pub cross_pem: Option<&'a str>,
}

impl Cluster {
    /// The CA that currently signs certificates.
    pub fn signing_ca(&self) -> SigningCa<'_> {
        match self.rotation.as_deref().filter(|rotation| rotation.signs) {
            Some(next) => SigningCa {
                cert_pem: &next.cert_pem,
                key_pem: &next.key_pem,
                cross_pem: Some(&next.cross_pem),
            },
            None => SigningCa { cert_pem: &self.ca_cert_pem, key_pem: &self.ca_key_pem, cross_pem: None },
        }
    }

    /// The additional roots that nodes trust, besides the root pinned in join tokens.
    pub fn extra_trusted_roots(&self) -> impl Iterator<Item = &str> {
        self.rotation.iter().flat_map(|next| {
            std::iter::once(next.cert_pem.as_str()).chain(next.former.iter().map(String::as_str))
        })
    }
}

/// The time until a node should renew its certificate. `valid` is the validity period, in Unix seconds. Renewal is due
/// between 50% and 80% of the certificate's lifetime; `share`, in thousandths, is the node's jitter within that range.
///
/// A certificate that is not valid yet is renewed immediately: the signer's clock was ahead, so the
/// certificate would also expire too late.
pub fn time_until_renewal(valid: &Range<u64>, share: u64, now: Timestamp) -> Duration {
    let now = now.0 / 1000;
    if valid.start > now {
        return Duration::ZERO;
    }
    let lifetime = valid.end.saturating_sub(valid.start);
    let due = valid.start + lifetime / 2 + (lifetime / 10 * 3).saturating_mul(share.min(1000)) / 1000;
    Duration::from_secs(due.saturating_sub(now))
}

/// The progress of a root rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RotationProgress {
    /// The next root's digest.
    pub digest: String,
    /// When the rotation began.
    pub began_at: Timestamp,
    /// Whether the next root already signs, so that nodes request certificates from it. Until then, nodes only add it
    /// to their trusted roots.
    pub next_root_signs: bool,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of nodes that trust the next root.
    pub trusting_nodes: usize,
    /// The number of nodes with a certificate issued by the next root.
    pub reissued_nodes: usize,
    /// The nodes that must confirm before the next step.
    pub pending_nodes: Vec<NodeId>,
}

/// The progress of the current rotation, if there is one.
pub fn rotation_progress(state: &State) -> Option<RotationProgress> {
    let rotation = state.cluster()?.rotation.as_deref()?;
    let count =
        |node_ids: &BTreeSet<NodeId>| member_nodes(state).filter(|node| node_ids.contains(&node.id)).count();
    Some(RotationProgress {
        digest: rotation.digest.clone(),
        began_at: rotation.began_at,
        next_root_signs: rotation.signs,
        nodes: member_nodes(state).count(),
        trusting_nodes: count(&rotation.trusted_by),
        reissued_nodes: count(&rotation.moved),
        pending_nodes: pending_nodes(state, rotation).map(|node| node.id).collect(),
    })
}

/// The change that records a node's certificate report: the digests of the roots that it `trusts`, and of its
/// certificate's `issuer`. `None` if this is already recorded, or no rotation is in progress.
pub fn record_certificate_report(
    state: &State,
    node: NodeId,
    trusts: &[String],
    issuer: &str,
) -> Option<Change> {
    let rotation = state.cluster()?.rotation.as_deref()?;
    state.node(node)?;
    let trusts = trusts.contains(&rotation.digest);
    let moved = issuer == rotation.digest;
    let recorded = (rotation.trusted_by.contains(&node), rotation.moved.contains(&node));
    let digest = rotation.digest.clone();
    (recorded != (trusts, moved)).then_some(Change::NotePapers { node, digest, trusts, moved })
}

/// The nodes that are in the cluster or may come back to it.
fn member_nodes(state: &State) -> impl Iterator<Item = &Node> {
    state.nodes().map(AsRef::as_ref).filter(|node| node.status != NodeStatus::Left)
}

fn is_online(node: &Node) -> bool {
    matches!(node.status, NodeStatus::Ready | NodeStatus::Suspect)
}

/// The nodes that must confirm before the next step. An offline node need not trust the next root yet, because the
/// old root cross-signs it. But a node without a certificate from the next root could never reconnect once the old
/// root is dropped.
fn pending_nodes<'a>(state: &'a State, rotation: &'a Rotation) -> impl Iterator<Item = &'a Node> {
    member_nodes(state).filter(|node| {
        if rotation.signs {
            !rotation.moved.contains(&node.id)
        } else {
            is_online(node) && !rotation.trusted_by.contains(&node.id)
        }
    })
}

/// Takes the next step of the rotation once all nodes have confirmed the previous step.
pub(crate) fn advance_rotation(builder: &mut PlanBuilder, heartbeats: &Heartbeats) {
    let state = builder.state();
    let Some(cluster) = state.cluster() else { return };
    let Some(rotation) = cluster.rotation.as_deref() else { return };
    if pending_nodes(state, rotation).next().is_some() {
        return;
    }
    // A manager that has left gets no new certificate, but the quorum may need it until its vote is removed.
    if rotation.signs && heartbeats.has_departed_voter(state) {
        return builder.wake_at(builder.now.after(VOTER_POLL_INTERVAL));
    }
    let version = cluster.meta.version;
    builder.propose(if rotation.signs {
        Change::EndRotation { version }
    } else {
        Change::TurnRotation { version }
    });
}

/// Starts a rotation, superseding any that is in progress.
pub(crate) fn rotate(
    state: &State,
    next: &NextRoot,
    now: Timestamp,
) -> Result<(Vec<Change>, RequestResult), Rejection> {
    let cluster = state.cluster().ok_or_else(crate::rejection::no_cluster_error)?;
    support::check_ca_rotation(state)?;
    if cluster.ca_cert_pem != next.replaced_root {
        return Err(Rejection::Conflict(
            "the root certificate was replaced concurrently: check it with `rswarm ca` and try again".into(),
        ));
    }
    let mut former = Vec::new();
    if let Some(superseded) = cluster.rotation.as_deref() {
        former.clone_from(&superseded.former);
        // A root that has not signed yet has issued no certificates, so it need not stay trusted.
        if superseded.signs {
            former.push(superseded.cert_pem.clone());
        }
    }
    if former.len() > SUPERSEDED_ROOTS_MAX {
        return Err(Rejection::FailedPrecondition(format!(
            "{SUPERSEDED_ROOTS_MAX} unfinished CA rotations have already been superseded: wait for the current one to complete \
             (`rswarm ca` lists the nodes that it is waiting for)"
        )));
    }
    let rotation = Rotation {
        began_at: now,
        cert_pem: next.cert_pem.clone(),
        key_pem: next.key_pem.clone(),
        digest: next.digest.clone(),
        cross_pem: next.cross_pem.clone(),
        tokens: next.join_tokens.clone(),
        former,
        signs: false,
        trusted_by: BTreeSet::new(),
        moved: BTreeSet::new(),
    };
    let version = cluster.meta.version;
    Ok((vec![Change::BeginRotation { version, rotation: Box::new(rotation) }], RequestResult::Done))
}

/// Completes a rotation without waiting for offline nodes.
pub(crate) fn force_complete_rotation(state: &State) -> Result<(Vec<Change>, RequestResult), Rejection> {
    let cluster = state.cluster().ok_or_else(crate::rejection::no_cluster_error)?;
    let Some(rotation) = cluster.rotation.as_deref() else {
        return Err(Rejection::FailedPrecondition(
            "no CA rotation is in progress; start one with `rswarm ca --rotate`".into(),
        ));
    };
    if let Some(node) = pending_nodes(state, rotation).find(|node| is_online(node)) {
        let what = if rotation.signs { "has no certificate from" } else { "does not trust" };
        return Err(Rejection::FailedPrecondition(format!(
            "node {} is online but {what} the new root CA yet: try again shortly, and check its log if this persists",
            node.hostname
        )));
    }
    if !rotation.signs {
        return Err(Rejection::FailedPrecondition(
            "the nodes have not received certificates from the new root CA yet: try again shortly".into(),
        ));
    }
    Ok((vec![Change::EndRotation { version: cluster.meta.version }], RequestResult::Done))
}

/// Checks that a joining machine understands root rotations, if one is in progress.
pub(crate) fn check_joining_node(
    state: &State,
    hostname: &str,
    description: &Description,
) -> Result<(), Rejection> {
    let rotates = state.cluster().is_some_and(|cluster| cluster.rotation.is_some());
    if !rotates || level::reported_by_node(description) >= level::CA_ROTATION {
        return Ok(());
    }
    Err(Rejection::FailedPrecondition(format!(
        "a CA rotation is in progress, and the rswarm version on {hostname} does not support it: wait for it to \
         complete (run `rswarm ca` on a manager to see its progress), or install the managers' version"
    )))
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod walk;
