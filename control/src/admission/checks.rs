//! The checks that every request passes, in this order:
//!
//! 1. role (`authorization::request`)
//! 2. validity and feature level, and
//! 3. names, references, ports and routes, both while its changes are drafted
//! 4. strategy and autoscaling
//! 5. volume data
//! 6. quotas and policies
//! 7. host access and indirect effects (`authorization::changes`)
//!
//! What the cluster does by itself continues a client's request, and so is exempt from 1, 6 and 7.

use super::{DataPolicy, Rejection, Request, autoscale, data_guard, strategy, sync};
use crate::reconcile::history::judge;
use crate::reconcile::namespaces;
use crate::state::{Change, State};
use crate::time::Timestamp;

/// Who asks for changes.
#[derive(Clone, Copy)]
pub(super) enum Actor<'a> {
    Client(&'a Request),
    /// The cluster, which rolls back a failed update or activates a pending one.
    Cluster(DataPolicy),
}

/// Runs checks 4 to 6 on drafted changes, and adds the changes that follow from them.
pub(super) fn finish(
    state: &State,
    mut changes: Vec<Change>,
    actor: Actor<'_>,
    now: Timestamp,
) -> Result<Vec<Change>, Rejection> {
    changes.extend(strategy::check_updates(state, &changes, now)?);
    let data_policy = match actor {
        Actor::Client(request) => {
            autoscale::check_policy_conflicts(state, &changes, now)?;
            request.options().data
        }
        // An autoscaling policy that was set since must not keep a broken version running.
        Actor::Cluster(policy) => policy,
    };
    changes.extend(data_guard::apply_data_policy(state, &changes, data_policy, now)?);
    if let Actor::Client(request) = actor {
        changes.extend(namespaces::check(state, &changes)?);
        changes.extend(sync::record_manual_changes(state, request, &changes, now));
    }
    changes.extend(judge::final_outcomes(state, &changes, now));
    Ok(changes)
}
