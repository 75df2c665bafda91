//! Garbage-collects unused versions of secrets and configs, with their data.

use crate::reconcile::plan::PlanBuilder;
use crate::state::{Change, State};
use crate::time::Timestamp;

/// The last cluster state that had no secrets or configs to garbage-collect, and when that result expires.
#[derive(Default)]
struct CollectionCache(Option<(State, Option<Timestamp>)>);

pub(crate) fn collect_unused(builder: &mut PlanBuilder) {
    let now = builder.now;
    let (cache, state) = builder.cache_and_state::<CollectionCache>();
    if state.payloads().next().is_none() {
        cache.0 = None;
        return;
    }
    let cached = cache
        .0
        .as_ref()
        .filter(|(before, next)| before.needs_the_same_payloads(state) && next.is_none_or(|next| now < next));
    let next = match cached {
        Some((_, next)) => *next,
        None => {
            let unused = state.unused_payloads(now);
            cache.0 = Some((state.clone(), unused.next));
            if !unused.is_empty() {
                cache.0 = None;
                builder.propose(Change::DropPayloads);
            }
            unused.next
        }
    };
    next.into_iter().for_each(|next| builder.wake_at(next));
}
