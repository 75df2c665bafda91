//! Deletes finished Jobs after their `ttlSecondsAfterFinished`. A stack's Job stays, because the stack's next deployment would
//! otherwise run it again.

use super::Planner;
use crate::json::Json as _;
use crate::object::Object;
use crate::{status, stored};
use rswarm_control::model::{Activity, Manifest};
use rswarm_control::state::State;
use rswarm_control::time::Timestamp;
use std::time::Duration;

const TTL_FIELD: &str = "ttlSecondsAfterFinished";

/// When the next finished Job is to be deleted.
pub fn next_job_expiry(state: &State) -> Option<Timestamp> {
    state.manifests().filter_map(|manifest| expires_at(state, manifest)).min()
}

pub(super) fn expires_at(state: &State, manifest: &Manifest) -> Option<Timestamp> {
    if manifest.kind != "Job" || !manifest.owner.is_empty() || !manifest.json.contains(TTL_FIELD) {
        return None;
    }
    let ttl = Duration::from_secs(stored::parse(manifest).0["spec"][TTL_FIELD].integer::<u32>()?.into());
    let finished_at = status::job_finished_at(state, manifest)?;
    (!state.holds_work_from(Activity::Deletions, finished_at)).then(|| finished_at.after(ttl))
}

impl Planner<'_> {
    pub(super) fn warn_of_kept_job(&mut self, object: &Object) {
        let is_of_stack =
            self.manifests.get(&object.key()).is_some_and(|manifest| !manifest.owner.is_empty());
        if let Some(ttl) = object.at("spec").at(TTL_FIELD).present().filter(|_| is_of_stack) {
            self.plan
                .diagnostics
                .warn(&ttl, "ignored: a stack keeps its finished Job, so as not to run it again");
        }
    }
}
