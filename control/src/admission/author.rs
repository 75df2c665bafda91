//! The authors of revisions and releases. The name of an authenticated client has a suffix that no client can claim.

use crate::model::IdentityKind;
use crate::rules::access::Caller;
use crate::state::Change;

/// Maximum length of a claimed name, in characters.
const CLAIMED_CHARS_MAX: usize = 64;
const VERIFIED_SUFFIX: &str = "(verified)";

/// Whether a stored author was authenticated, and not only claimed by the client.
pub fn is_verified_author(author: &str) -> bool {
    author.ends_with(VERIFIED_SUFFIX)
}

/// Sanitizes a client-supplied author name, so that it cannot pass for a verified one.
pub(super) fn sanitize_claimed_name(name: &str) -> String {
    let clean: String = name.chars().filter(|c| !c.is_control()).take(CLAIMED_CHARS_MAX).collect();
    clean.replace(VERIFIED_SUFFIX, "(unverified)")
}

/// Returns the verified author name to store for a caller, or `None` if the caller may supply any name.
pub(super) fn verified_name(caller: &Caller) -> Option<String> {
    let identity = &caller.identity;
    match identity.kind {
        IdentityKind::Socket | IdentityKind::Anonymous => None,
        IdentityKind::Service if caller.is_cluster_admin() => None,
        IdentityKind::User => Some(format!("{} {VERIFIED_SUFFIX}", identity.name)),
        IdentityKind::Token | IdentityKind::Service | IdentityKind::Sync | IdentityKind::Node => {
            Some(format!("{identity} {VERIFIED_SUFFIX}"))
        }
    }
}

pub(super) fn set_author(changes: &mut [Change], name: &str) {
    for change in changes {
        name.clone_into(match change {
            Change::CreateService(service) => &mut service.author,
            Change::UpdateService { author, .. } => author,
            Change::SetRebalance { rebalance: Some(rebalance), .. } => &mut rebalance.author,
            Change::SetPending { pending: Some(pending), .. } if pending.author.is_empty() => {
                &mut pending.author
            }
            Change::SetReplicas { author: Some(author), .. } => author,
            Change::AddRelease(release) => &mut release.author,
            _ => continue,
        });
    }
}
