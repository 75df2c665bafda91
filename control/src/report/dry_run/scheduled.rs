//! Differences in cron jobs and backup policies. Only their settings are compared, so that a run does not make a plan
//! out of date.

use super::difference::{Difference, diff_values};
use super::file_objects::is_payload_path;
use crate::model::ServiceSpec;
use crate::state::State;
use std::collections::BTreeSet;

pub(super) fn differences(before: &State, requested: &State) -> Vec<Difference> {
    let states = [before, requested];
    let mut differences = Vec::new();
    let names: BTreeSet<_> = states.iter().flat_map(|state| state.cron_jobs()).map(|job| &job.name).collect();
    for name in names {
        let subject = format!("cron job {name}");
        let jobs = states.map(|state| state.cron_job(name));
        if jobs[0] == jobs[1] {
            continue;
        }
        differences.extend(diff_values(&subject, jobs[0].map(|it| &it.spec), jobs[1].map(|it| &it.spec)));
        let [old, new] = jobs.map(|job| job.map(|it| ServiceSpec { spelling: None, ..it.job.clone() }));
        differences.extend(
            diff_values(&subject, old.as_ref(), new.as_ref())
                .into_iter()
                .filter(|it| !is_payload_path(&it.path)),
        );
    }
    let policies = states.iter().flat_map(|state| state.backup_policies());
    for volume in policies.map(|policy| &policy.volume).collect::<BTreeSet<_>>() {
        let [old, new] = states.map(|state| state.backup_policy(volume).map(|it| &it.spec));
        if old != new {
            differences.extend(diff_values(&format!("backup policy {volume}"), old, new));
        }
    }
    differences
}
