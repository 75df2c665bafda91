//! Client-side defaults for service settings that the user omitted.
//!
//! A spec cannot express an omitted restart condition, and leaders at feature level 6 reject an empty name, so front
//! ends call these functions before they send a request.

use crate::model::{RestartCondition, RestartPolicy, ServiceSpec};
use std::sync::Arc;

/// The name of a service that was created without one, such as `calm-heron-3fa91c`. It uses 32 bits of `random`.
pub fn generate_name(random: u64) -> String {
    const ADJECTIVES: [&str; 16] = [
        "amber", "brisk", "calm", "deep", "eager", "fair", "gentle", "hardy", "keen", "lucid", "merry",
        "noble", "quiet", "rapid", "sunny", "vivid",
    ];
    const ANIMALS: [&str; 16] = [
        "badger", "curlew", "dunlin", "falcon", "grebe", "heron", "ibis", "jackdaw", "kestrel", "lark",
        "marten", "otter", "plover", "raven", "swift", "wren",
    ];
    let pick = |shift: u32| ((random >> shift) % 16) as usize;
    format!("{}-{}-{:06x}", ADJECTIVES[pick(0)], ANIMALS[pick(4)], (random >> 8) & 0xff_ffff)
}

/// Gives a job its default restart condition in place of `any`. Other services are unchanged.
///
/// Admission rejects a job with `any`, so the call order matters. If a front end applies the user's options after this
/// call, an explicit `any` is rejected. If it applies them before, `any` is treated as omitted, as in Docker.
pub fn apply_job_defaults(spec: &mut ServiceSpec) {
    if spec.mode.is_job() {
        downgrade_to_on_failure(&mut Arc::make_mut(&mut spec.task).restart);
    }
}

/// Changes a policy that would restart a successful task to `on-failure`. Returns whether it was changed.
pub fn downgrade_to_on_failure(policy: &mut RestartPolicy) -> bool {
    let restarts_after_success = policy.condition == RestartCondition::Any;
    if restarts_after_success {
        policy.condition = RestartCondition::OnFailure;
    }
    restarts_after_success
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{Rejection, Request};
    use crate::model::Mode;
    use crate::testing::{spec, testbed, with_task};
    use std::time::Duration;

    const JOB: Mode = Mode::GlobalJob { deadline: Duration::ZERO };

    #[test]
    fn generated_names_are_valid_and_distinct() {
        let mut testbed = testbed();
        for random in (0..32).map(|bit| 1 << bit).chain([0, u64::MAX]) {
            testbed.service(spec(&generate_name(random), 0));
        }
        assert_eq!(testbed.state.services().count(), 34);
    }

    #[test]
    fn only_a_job_with_the_condition_any_is_changed() {
        use RestartCondition::{Any, None, OnFailure};
        for (mode, given, expected) in
            [(JOB, Any, OnFailure), (JOB, OnFailure, OnFailure), (JOB, None, None), (Mode::Global, Any, Any)]
        {
            let mut spec =
                with_task(ServiceSpec { mode, ..spec("web", 1) }, |task| task.restart.condition = given);
            apply_job_defaults(&mut spec);
            assert_eq!(spec.task.restart.condition, expected, "{:?} with {given:?}", spec.mode);
        }
    }

    #[test]
    fn a_job_is_admitted_with_its_defaults_but_not_with_any() {
        let mut testbed = testbed();
        let mut job = ServiceSpec { mode: JOB, ..spec("migrate", 1) };
        let rejected = testbed.submit(&Request::CreateService { spec: job.clone(), networks: Vec::new() });
        assert!(matches!(rejected, Err(Rejection::Invalid(_))), "{rejected:?}");
        apply_job_defaults(&mut job);
        testbed.submit(&Request::CreateService { spec: job, networks: Vec::new() }).expect("it can complete");
    }
}
